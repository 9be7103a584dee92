"""Tells what a step calls, which decides how the step is made to take effect once."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from .....actors.ref import ActorRef
from .....actors.serialization_marks import masks_result
from ....codec.result_stamp import ResultStamp

if TYPE_CHECKING:
    from .....actors.messages import Message
    from ..actor_host import ActorHost


class StepTarget:
    """The callable of one step.

    Attributes:
        call: The callable, bound to its arguments.
        function: The callable alone.
        ref: If it is a handler of an actor's ref, as in ``context.ref(Account, 1).add``, that ref. Otherwise None.
        handler: In that case, the description of the handler.
        is_own_method: Whether it is a method of the workflow's own actor, and so runs as a turn.
        is_durable_ask: Whether it asks a durable actor under an idempotency key, so that it can safely be asked again.
    """

    __slots__ = ("call", "function", "handler", "is_durable_ask", "is_own_method", "ref")

    def __init__(self, call: Callable[[], Any], actor: ActorHost, *, once: bool) -> None:
        """Describe `call`, for a step of `actor` that has the option `once`."""
        self.call = call
        self.function: Any = call.func if isinstance(call, partial) else call
        self.is_own_method = actor.is_turn_method(self.function)
        self.ref: ActorRef | None = None
        self.handler: Message | None = None
        self.is_durable_ask = False
        owner = getattr(self.function, "__self__", None)
        if isinstance(owner, ActorRef):
            self.ref = owner
            self.handler = getattr(self.function, "__ringcast_message__", None)
            self.is_durable_ask = self._can_ask_with_key(once=once)

    def _can_ask_with_key(self, *, once: bool) -> bool:
        """Return whether the other actor saves the handler's reply with its state, or the handler changes nothing."""
        handler = self.handler
        if handler is None or not handler.is_transaction or handler.streams:
            return False
        if not once:
            return True
        # With `once`, the other actor must save that the handler has begun. It does not for a handler that only reads,
        # nor under a key that is not the step's own, except that a child workflow always does. Such a step is treated
        # like a plain function, whose beginning is saved here.
        return not handler.options.read_only and (self.own_key is None or self.is_child)

    @property
    def is_child(self) -> bool:
        """Whether it is a workflow, called through a ref. The run that this starts is a *child* of the step's run."""
        return self.handler is not None and self.handler.options.resumable

    @property
    def has_masked_result(self) -> bool:
        """Whether the return annotation of the function or handler hides a part of the result."""
        return masks_result(self.function if self.handler is None else self.handler.function)

    @property
    def result_stamp(self) -> ResultStamp:
        """The declared type of the result."""
        return ResultStamp.of_step(self.function if self.handler is None else self.handler.function)

    @property
    def own_key(self) -> str | None:
        """The idempotency key that the program has set with ``using(ref, idempotency_key=…)``, if any."""
        options = None if self.ref is None else self.ref._options
        return (options and options.idempotency_key) or None

    @property
    def own_timeout(self) -> float | None:
        """The seconds that the program has set with ``using(ref, timeout=…)``, if any."""
        options = None if self.ref is None else self.ref._options
        return (options and options.timeout) or None

    @property
    def is_single_ringcast_call(self) -> bool:
        """Whether it is one call of ringcast's own API, such as a ref's or a queue's, and none of the user's code."""
        owner = getattr(self.function, "__self__", None)
        return self.ref is not None or type(owner).__module__.startswith("ringcast.")
