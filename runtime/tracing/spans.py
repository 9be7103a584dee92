"""Creates a node's spans, with the names and attributes of OpenTelemetry's conventions for RPC and messaging."""

import asyncio
import contextlib
from typing import Any

from opentelemetry.context import Context
from opentelemetry.trace import (
    INVALID_SPAN,
    Link,
    Span,
    SpanKind,
    StatusCode,
    get_current_span,
    get_tracer,
    set_span_in_context,
)

from ringcast.errors import CallError, RingcastError
from ringcast.version import __version__

from ...actors.messages import Message
from ...actors.ref import is_spawned
from ...discovery.partitions.groups import BUILT_IN
from ...discovery.transport.address import split_address
from ..activation.placement.hosted_classes import HostedClasses
from .propagation import attach, detach

_OPERATIONS = {SpanKind.PRODUCER: "send", SpanKind.CONSUMER: "process"}


class OpenSpan:
    """A started span, and the context in which it is current; see `activation.tracer.Span`."""

    __slots__ = ("_token", "context", "span")

    def __init__(self, span: Span, context: Context) -> None:
        """Pair `span` with its context."""
        self.span = span
        self.context = context

    def __enter__(self) -> None:
        """Make the span current."""
        self._token = attach(self.context)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object, /) -> None:
        """End the span with the outcome of the block."""
        if isinstance(error, Exception) and not isinstance(error, RingcastError):  # ours name actors with keys
            with contextlib.suppress(Exception):  # its `__str__` may fail
                self.span.record_exception(error)
        self.end(error)
        with contextlib.suppress(ValueError):  # the garbage collector closes an abandoned turn in another context
            detach(self._token)

    def end(self, error: BaseException | None = None) -> None:
        """End the span, unless it has ended."""
        if self.span.is_recording():
            if error is not None:
                set_error(self.span, error)
            self.span.end()


def set_error(span: Span, error: BaseException) -> None:
    """Record why an operation did not complete. Cancellation is not an error: it is how a reader closes a stream."""
    if isinstance(error, asyncio.CancelledError | GeneratorExit):
        span.set_attribute("ringcast.cancelled", True)
        return
    span.set_status(StatusCode.ERROR)
    span.set_attribute("error.type", type(error).__qualname__)
    if isinstance(error, CallError):
        facts = {"certainty": error.certainty.name, "place": error.place, "node": error.node}
        span.add_event("ringcast.call_error", {f"ringcast.{name}": fact for name, fact in facts.items() if fact})


def is_traced(class_name: str) -> bool:
    """Return whether a class gets spans. The built-in actors behind locks, topics and queues serve many traces."""
    return not class_name.startswith(BUILT_IN)


class Spans:
    """Starts the spans of one node."""

    def __init__(self, node_id: str, classes: HostedClasses, *, has_keys: bool) -> None:
        """Use the global tracer provider, which the application may also set later."""
        self._tracer = get_tracer("ringcast", __version__)
        self._node_id = node_id
        self._classes = classes
        self._has_keys = has_keys

    def message(
        self, kind: SpanKind, message: Message, key: Any, origin: Context, owner: str | None = None
    ) -> OpenSpan:
        """Start a span for sending or handling a message. CONSUMER and INTERNAL spans start a linked trace."""
        cause = get_current_span(origin).get_span_context()
        name = f"{_dotted(message.class_name)}/{message.name}"
        attributes: dict[str, str | int] = {"rpc.system.name": "ringcast", "rpc.method": name}
        if (member := self._classes.members.get(owner or self._node_id)) is not None:
            attributes["server.address"], attributes["server.port"] = split_address(member.address)
        if (operation := _OPERATIONS.get(kind)) is not None:
            attributes["messaging.system"] = "ringcast"
            attributes["messaging.destination.name"] = name
            attributes["messaging.operation.type"] = attributes["messaging.operation.name"] = operation
            name = f"{operation} {name}"
        parent = origin
        links = list[Link]()
        if kind in (SpanKind.CONSUMER, SpanKind.INTERNAL):
            parent = set_span_in_context(INVALID_SPAN, origin)
            links = [Link(cause)] if cause.is_valid else []
        return _opened(self._tracer.start_span(name, parent, kind, attributes | self._place(key), links), origin)

    def storage(self, operation: str, class_name: str, key: Any, parent: Context) -> OpenSpan:
        """Start the span of a ``load`` or ``save``."""
        name = f"{operation} {_dotted(class_name)}"
        return _opened(self._tracer.start_span(name, parent, attributes=self._place(key)), parent)

    def _place(self, key: Any) -> dict[str, str | int]:
        attributes: dict[str, str | int] = {"ringcast.node": self._node_id}
        if self._has_keys:
            attributes["ringcast.actor.key"] = str(key[1] if is_spawned(key) else key)
        return attributes


def _opened(span: Span, origin: Context) -> OpenSpan:
    """Pair a span with its context. A process without an SDK makes no spans, and passes the context on unchanged."""
    own = span.get_span_context()
    if not own.is_valid or own == get_current_span(origin).get_span_context():
        return OpenSpan(INVALID_SPAN, origin)
    return OpenSpan(span, set_span_in_context(span, origin))


def _dotted(class_name: str) -> str:
    return class_name.replace(":", ".")
