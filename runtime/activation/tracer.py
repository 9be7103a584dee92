"""The hook through which the message path reports to `runtime.tracing`, on a node that has a `tracer`.

A hook only watches: a traced call takes the same path as any other. The context of a span crosses nodes as text, in the
*trace field* of a message. A *cause* is the tracer's own record of the span that a later turn's span follows.

Rejected: subclasses of the cell, the host and the router, which give traced calls a separate path.
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Final, Literal, Protocol

if TYPE_CHECKING:
    from ...actors.messages import Message
    from .messages.envelope import ReplyTarget

TracedStep = Literal["load", "make", "start", "save"]
"""Work of an activation beside its handlers: claiming its row, ``__init__``, `on_start`, and a write."""

NO_SPAN: Final[AbstractContextManager[None]] = nullcontext()
"""Stands in for a span where there is none."""


class SpanPort(Protocol):
    """An operation that has begun. As a context manager it is the current span for a block, and ends with that."""

    def __enter__(self) -> None:
        """Make the span current."""
        ...

    def __exit__(self, kind: object, error: BaseException | None, traceback: object, /) -> None:
        """End the span."""
        ...

    def end(self, error: BaseException | None = None) -> None:
        """End the span, unless it has ended."""
        ...


class CallSpanPort(SpanPort, Protocol):
    """The caller's side of a message.

    Attributes:
        field: The message's trace field.
        cause: The message's `Envelope.cause`.
    """

    field: str
    cause: Any

    def end_with_call(self, call: Any, stream: Any) -> None:
        """End the span when an ask has its answer, or else when its `stream` ends."""
        ...

    def end_when_taken(self, waiting: Awaitable[None] | None) -> Awaitable[None] | None:
        """End the span when a tell is accepted. Return what its sender awaits instead of `waiting`."""
        ...


class TracerPort(Protocol):
    """Makes the spans of one node. Those of turns come from its wrapper of `Host.invoke`."""

    context: Callable[[], object]
    """Returns a false value if the running code is certainly in no trace."""

    def call(
        self, message: Message, key: Any, link: ReplyTarget | None, is_told: bool = False, parent: str | None = None
    ) -> CallSpanPort | None:
        """Start the span of a call that goes over `link`, or else stays on this node. Return None outside a trace.

        `parent` is a trace field whose span stands in if there is no current one.
        """
        ...

    def step(self, step: TracedStep, cell: Any) -> SpanPort | None:
        """Start the span of an activation's load, construction, start or save. Return None if that is not traced."""
        ...

    def cause_in(self, message: Message, field: str) -> object:
        """Return the `Envelope.cause` of a message that arrives now with this trace field, or None."""
        ...

    def cause_of_ticks(self) -> object:
        """Return the `Envelope.cause` for the ticks of a timer or reminder that the running code sets."""
        ...

    def field(self) -> str | None:
        """Return the trace field that names the current span, if that is recorded."""
        ...

    def context_for_process(self) -> Callable[[], object] | None:
        """Return a function that can be pickled, and makes the present span current where it is called. Or None."""
        ...

    def chain_name(self, field: str) -> str:
        """Return a trace field with a span's context replaced by its trace id."""
        ...

    def log_fields(self) -> dict[str, str]:
        """Return the ids of the current span, for a log record."""
        ...

    def failed(self, cell: Any, cause: Any) -> None:
        """Record that the turn of a message with this cause has failed its actor."""
        ...
