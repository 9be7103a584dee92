"""`TracingRouter`: gives each ask, tell and stream inside a trace a span, and sends its context along."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import copy_context
from functools import partial
from typing import Any

from ...actors.messages import Message
from ...actors.ref import ActorRef
from ...actors.turn import Turn
from ..activation.carry import MARK
from ..activation.context import open_transaction
from ..activation.interfaces import Transaction
from ..links.calls import Call
from ..links.route import Route
from ..routing.router import Router
from ..routing.streams import StreamReader
from .propagation import current_context
from .spans import OpenSpan, Spans
from .traced_message import mark

_TRACE_ID = slice(3, 35)
"""The trace id in a ``traceparent``."""


class TracingRouter(Router):
    """The router of a node with tracing."""

    is_tracing = True
    spans: Spans

    def tell(
        self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Awaitable[None] | None:
        """See `Router.tell`."""
        if current_context():
            return self._tell(ref, self.aim(ref, message), message, args, kwargs)
        return Router.tell(self, ref, message, args, kwargs)

    def aim(self, ref: ActorRef, message: Message) -> Route:
        """See `Router.aim`. A call that finds no route gets a failed span."""
        try:
            return super().aim(ref, message)
        except Exception as error:
            nowhere = Route(self.host.kinds.named(ref._type_name), ref._key, None)
            if (span := self.spans.call(nowhere, message)) is not None:
                span.end(error)
            raise

    def ask(
        self,
        ref: ActorRef,
        message: Message,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        stream: StreamReader | None = None,
        trace: str | None = None,
    ) -> Call | tuple[Any]:
        """See `Router.ask`."""
        if not current_context() or (span := self.spans.call(route := self.aim(ref, message), message)) is None:
            return Router.ask(self, ref, message, args, kwargs, stream, trace)
        try:
            call = super().ask(ref, _marked(route, message, span), args, kwargs, stream, span.field)
        except BaseException as error:
            span.end(error)
            raise
        assert isinstance(call, Call), "a traced turn does not start inline"
        if stream is None:
            call.add_done_callback(span.end_with)
        else:
            stream.on_end = span.end
        return call

    def _tell(
        self,
        ref: ActorRef,
        route: Route,
        message: Message,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        saved: Turn | None = None,
        trace: str | None = None,
    ) -> Awaitable[None] | None:
        is_refused = ref._options is not None and ref._options.idempotency_key is not None
        if is_refused or not current_context() or (saved is None and open_transaction() is not None):
            return Router._tell(self, ref, route, message, args, kwargs, saved, trace)
        if (span := self.spans.call(route, message, is_told=True)) is None:
            return super()._tell(ref, route, message, args, kwargs, saved, trace)
        try:
            waiting = super()._tell(ref, route, _marked(route, message, span), args, kwargs, saved, span.field)
        except BaseException as error:
            span.end(error)
            raise
        if waiting is not None:
            return _accepted(waiting, span)
        span.end()
        return None

    def _defer(self, transaction: Transaction, send: Callable[[], None]) -> None:
        super()._defer(transaction, partial(copy_context().run, send) if current_context() else send)  # under its span

    def trace_of(self, turn: Turn) -> str:
        """Name a traced call chain by its trace id. Calls that have a span send that span's context instead."""
        name = Router.trace_of(self, turn)
        if not name.startswith("00-"):
            return name
        return (name[_TRACE_ID] or name) + "".join(name.partition(MARK)[1:])


def _marked(route: Route, message: Message, span: OpenSpan) -> Message:
    """Mark a local message. A remote one is marked when its owner admits it."""
    return mark(message, span.context) if route.link is None else message


async def _accepted(waiting: Awaitable[None], span: OpenSpan) -> None:
    with span.running():
        await waiting
