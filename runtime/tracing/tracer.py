"""`Tracer`: decides which calls, turns and steps get a span, and under which parent.

A message brings its sender's context in `Envelope.cause`, or from another node in its trace field. The turn's span
wraps `Host.invoke`, outside the middleware. In a trace that is not sampled no span is made: only the context travels.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from opentelemetry.context import Context
from opentelemetry.trace import INVALID_SPAN, Span, SpanContext, SpanKind, get_current_span

from ringcast._timing.clock import monotonic

from ...actors.actor import Actor
from ...actors.messages import Message
from ...actors.turn import running_turn
from ..activation.cell import Cell
from ..activation.messages.delivery import DeliveryAttempt
from ..activation.messages.envelope import Envelope, ReplyTarget
from ..activation.placement.hosted_classes import HostedClasses
from ..activation.tracer import TracedStep
from ..activation.turns.carry import MARK
from ..activation.turns.handlers import Invoke
from ..links.sealed_calls import SealedReplies
from ..logs.trace_ids import trace_ids
from ..routing.streams import StreamReader
from .propagation import attach, attach_field, chain_name, current_context, decode, detach, encode, has_span, is_sampled
from .spans import OpenSpan, Spans, is_traced


@dataclass(slots=True, eq=False)
class Cause:
    """The place of a message in its trace.

    Attributes:
        origin: The context of the sender, or of the code that set the timer or reminder.
        has_span: Whether the turn gets a span. If not, it runs in `origin`, and many messages may share this object.
        queued_at: The monotonic time of arrival on this node; None for the ticks of a timer or reminder.
        turn: The context of the turn's span, once that has begun.
    """

    origin: Context
    has_span: bool
    queued_at: float | None = None
    turn: Context | None = None


class CallSpan(OpenSpan):
    """The caller's side of a message; see `activation.tracer.CallSpan`."""

    __slots__ = ("cause", "field")

    def __init__(self, span: Span, context: Context, ids: SpanContext) -> None:
        """Describe a message that is sent now in `context`, whose current span has these `ids`."""
        self.span = span
        self.context = context
        self.field = encode(context, ids)
        self.cause: Any = Cause(context, ids.trace_flags.sampled, monotonic())

    def end_with_call(self, call: Any, stream: StreamReader | None) -> None:
        """End the span when an ask has its answer, or else when its `stream` ends."""
        if self.span is INVALID_SPAN:
            return
        if stream is not None:
            stream.on_end = self.end
        elif isinstance(call, tuple):
            self.end()
        else:
            call.add_done_callback(self._end_with)

    def _end_with(self, done: asyncio.Future[Any]) -> None:
        self.end(asyncio.CancelledError() if done.cancelled() else done.exception())

    def end_when_taken(self, waiting: Awaitable[None] | None) -> Awaitable[None] | None:
        """End the span when a tell is accepted. Return what its sender awaits instead of `waiting`."""
        if waiting is None or self.span is INVALID_SPAN:
            self.end()
            return waiting
        return self._taken(waiting)

    async def _taken(self, waiting: Awaitable[None]) -> None:
        with self:
            await waiting


class Tracer:
    """The tracing hook of one node; `activation.tracer.Tracer` describes its methods."""

    def __init__(self, node_id: str, classes: HostedClasses, *, has_keys: bool) -> None:
        """Record spans of the node `node_id`, with the actors' keys if it `has_keys`."""
        self.context: Any = current_context
        self.chain_name = chain_name
        self.log_fields = trace_ids
        self._spans = Spans(node_id, classes, has_keys=has_keys)
        self._failed_in: WeakKeyDictionary[Cell, Context] = WeakKeyDictionary()
        """The context of the turn that failed an actor, until the restart."""
        self._unsampled: CallSpan | None = None
        """The last call in a trace that is not sampled. It serves the next ones too: a request makes many."""
        self._decoded: tuple[str, Context | None] = "", None
        """The last trace field that has arrived, and its context."""

    # ---- calls -----------------------------------------------------------------------------------

    def call(
        self, message: Message, key: Any, link: ReplyTarget | None, is_told: bool = False, parent: str | None = None
    ) -> CallSpan | None:
        """Start the caller's span under the current span, or else under `parent`."""
        context: Context | None = current_context()
        if not (context or parent) or not is_traced(message.class_name):
            return None
        if self._unsampled is not None and self._unsampled.context is context:
            return self._unsampled
        if not (context and (span := get_current_span(context).get_span_context()).is_valid):
            if (context := decode(parent)) is None:
                return None
            span = get_current_span(context).get_span_context()
        if not span.trace_flags.sampled:
            self._unsampled = CallSpan(INVALID_SPAN, context, span)
            return self._unsampled
        owner = None if link is None else link.peer
        opened = self._spans.message(SpanKind.PRODUCER if is_told else SpanKind.CLIENT, message, key, context, owner)
        return CallSpan(opened.span, opened.context, get_current_span(opened.context).get_span_context())

    def context_for_process(self) -> Callable[[], object] | None:
        context = current_context()
        return partial(attach_field, encode(context)) if has_span(context) else None

    def field(self) -> str | None:
        """Return the trace field that names the current span, if that is recorded."""
        return encode(context) if (context := current_context()) and is_sampled(context) else None

    # ---- turns -----------------------------------------------------------------------------------

    def cause_in(self, message: Message, field: str) -> Cause | None:
        """Return the cause of a message that arrives now. The runtime's own messages have none."""
        if not field.startswith("00-") or message.attribute is None or not is_traced(message.class_name):
            return None
        if (field := field.partition(MARK)[0]) != self._decoded[0]:
            self._decoded = field, decode(field)
        origin = self._decoded[1]
        return None if origin is None else Cause(origin, is_sampled(origin), monotonic())

    def cause_of_ticks(self) -> Cause:
        """Return the cause of ticks. Each begins a trace of its own, which the sampler decides about."""
        return Cause(current_context(), True)

    def around(self, invoke: Invoke) -> Invoke:
        """Return `invoke`, with each handler in the span or at least the context that its message calls for."""

        async def in_span(cell: Cell, envelope: Envelope, cause: Cause) -> Any:
            turn = self._spans.message(_kind_of(envelope, cause), envelope.message, cell.key, cause.origin)
            if cause.queued_at is not None:
                turn.span.set_attribute("ringcast.queue_seconds", monotonic() - cause.queued_at)
            cause.turn = turn.context
            with turn:
                return await invoke(cell, envelope)

        async def in_context(cell: Cell, envelope: Envelope, context: Context) -> Any:
            token = attach(context)
            try:
                return await invoke(cell, envelope)
            except GeneratorExit:  # the garbage collector closes the turn, in another context
                token = None
                raise
            finally:
                if token is not None:
                    detach(token)

        def tracing(cell: Cell, envelope: Envelope) -> Awaitable[Any]:
            cause: Cause | None = envelope.cause
            if cause is None and envelope.trace is not None:  # a peer's ask that starts inline
                cause = envelope.cause = self.cause_in(envelope.message, envelope.trace)
            if cause is None:
                return invoke(cell, envelope)
            if not cause.has_span:
                return in_context(cell, envelope, cause.origin)
            return in_span(cell, envelope, cause) if is_traced(cell.actor_class.name) else invoke(cell, envelope)

        return tracing

    def failed(self, cell: Cell, cause: Cause | None) -> None:
        """Keep the context of the turn that has failed an actor, for the link of its restart."""
        if cause is not None and cause.turn is not None:
            self._failed_in[cell] = cause.turn

    # ---- the other steps of an activation --------------------------------------------------------

    def step(self, step: TracedStep, cell: Cell) -> OpenSpan | None:
        """Start the span of a load, a start or a save, if that gets one."""
        if not is_traced(cell.actor_class.name):
            return None
        if step in ("load", "save"):
            parent = _first_waiting(cell) if step == "load" else _saving_in(cell)
            return (
                self._spans.storage(step, cell.actor_class.name, cell.key, parent)
                if parent and is_sampled(parent)
                else None
            )
        if not _start_has_span(step, cell):
            return None
        cause = self._failed_in.pop(cell, None) or _first_waiting(cell)
        return self._spans.message(SpanKind.INTERNAL, cell.actor_class.hooks["on_start"], cell.key, cause)


def _kind_of(envelope: Envelope, cause: Cause) -> SpanKind:
    """Return the kind of a turn's span."""
    if cause.queued_at is None:
        return SpanKind.INTERNAL
    reply_to = envelope.reply_to
    is_told = (
        reply_to is None
        or isinstance(reply_to, DeliveryAttempt)
        or (isinstance(reply_to, SealedReplies) and reply_to.is_told)
    )
    return SpanKind.CONSUMER if is_told else SpanKind.SERVER


def _start_has_span(step: TracedStep, cell: Cell) -> bool:
    """Return whether a step is the one that stands for a restart, or an `on_start` hook that has a cause."""
    if step == "make":  # the only step of a class that can start inline
        return cell.life.failures > 0 and cell.actor_class.can_start_inline
    has_hook = cell.actor_class.actor.cls.on_start is not Actor.on_start
    return cell.life.failures > 0 or (has_hook and (cell.spawn_state is not None or is_sampled(_first_waiting(cell))))


def _first_waiting(cell: Cell) -> Context:
    """Return the context of the message for which an actor starts."""
    cause: Cause | None = cell.queue[0].cause if cell.queue else None
    return Context() if cause is None else cause.origin


def _saving_in(cell: Cell) -> Context | None:
    """Return the parent of a save: the current span inside a handler or hook, and after a handler its turn's span."""
    if cell.transaction is None:
        return None
    turn = cell.transaction.turn
    if turn.is_same(running_turn()) and has_span(context := current_context()):  # an inline save has its caller's
        return context
    cause: Cause | None = turn.envelope.cause
    return None if cause is None else cause.turn
