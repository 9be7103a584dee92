"""Re-authorizes pending calls, so that revoking a permission also ends the calls in progress.

`Node(authorize=…)` is called when a message arrives, but streams and queued calls can last much longer. The hook is
also the only way to block one client before its credential expires. So it is called again about once a second for every
pending call from outside the node, and the calls that it now refuses are ended.

A node has one `Reauthorizer`. It covers the calls that the node makes for clients and HTTP users, and those that other
nodes have sent to its actors and indexes, because either end may be the only one with a hook. The hook is application
code and there may be thousands of streams, so the review uses at most `SHARE` of the event loop's time, and runs less
often if necessary.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from itertools import chain
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, NotAllowed

from ...security.identity import Identity
from ..activation.messages.envelope import Envelope, Sink, key_of
from ..activation.messages.idempotency import IdempotentCall
from .link import PeerLink
from .sealed_calls import SealedReplies

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..activation.host import Host
    from .authorization import AuthorizationGuard

PAUSE = 1.0
"""Seconds between two rounds."""
SLICE = 0.001
"""Seconds a round may run before it yields to the event loop."""
SHARE = 0.02
"""The fraction of the event loop's time that a round may use."""


class Reauthorizer:
    """Runs rounds of re-authorization while any call is pending."""

    def __init__(self, host: Host, *looks: Callable[[], Iterator[bool]]) -> None:
        """Create an idle review.

        Args:
            host: Runs the background task.
            looks: Each runs a part of a round. After each step it yields whether that step found a pending call.
        """
        self._host = host
        self._looks = (*looks, self._look_at_watched)
        self._watched: dict[asyncio.Future[Any], Callable[[], None]] = {}
        self._is_needed = False
        self._task: asyncio.Task[None] | None = None

    def begin(self) -> None:
        """Have another round follow, because a call has arrived."""
        self._is_needed = True
        if self._task is None:
            self._task = self._host.background(self._run_rounds())

    def watch(self, pending: asyncio.Future[Any], check: Callable[[], None]) -> None:
        """Call `check` in each round until `pending` is done. This is for calls that no look would find."""
        self._watched[pending] = check
        pending.add_done_callback(self._watched.pop)
        self.begin()

    def _look_at_watched(self) -> Iterator[bool]:
        for pending, check in list(self._watched.items()):
            if not pending.done():
                check()
            yield True

    async def _run_rounds(self) -> None:
        try:
            while self._is_needed:
                await asyncio.sleep(PAUSE)
                self._is_needed, begun = False, monotonic()
                for is_under_way in chain.from_iterable(look() for look in self._looks):
                    self._is_needed |= is_under_way
                    if (took := monotonic() - begun) > SLICE:
                        await asyncio.sleep(took / SHARE)
                        begun = monotonic()
        finally:
            self._task = None


def reauthorize(
    guard: AuthorizationGuard, caller: Identity, class_name: str, key: Any, method: str
) -> NotAllowed | None:
    """Authorize a pending call again. Return the error that ends it, or None if it is still allowed."""
    try:
        guard.check(caller, class_name, key, method)
    except NotAllowed as error:
        guard.record_refusal(caller, error)
        ended = NotAllowed(f"{error}; it was under way, and has been ended")
        ended.certainty = MAYBE_EXECUTED
        return ended
    return None


def review_peer_calls(host: Host, guard: AuthorizationGuard) -> Iterator[bool]:
    """Look at the calls that other nodes have sent to this node's actors, including those for clients."""
    for cell in host.walk():
        for envelope in cell.calls():
            message, sink = envelope.message, envelope.sink
            for asker, number in sink.waiting() if isinstance(sink, IdempotentCall) else [(sink, envelope.number)]:
                caller = None if asker is None else _caller(guard, asker)
                if asker is None or caller is None:
                    yield False
                    continue
                if (error := reauthorize(guard, caller, cell.kind.name, cell.key, message.name)) is not None:
                    asker.fail(number, error)  # a caller that has been answered meanwhile ignores this
                    withdraw(cell, asker, number, envelope)
                yield True
        yield False


def _caller(guard: AuthorizationGuard, asker: Sink) -> Identity | None:
    """Return the caller behind a sink, or None if it is this node, or someone for whom this node calls."""
    if isinstance(asker, SealedReplies):
        return asker.caller if isinstance(asker.inner, PeerLink) else None
    return guard.identity_of(asker) if isinstance(asker, PeerLink) else None


def withdraw(cell: Cell, asker: Sink, number: int, known: Envelope | None = None) -> None:
    """Remove a queued call from an activation, or cancel a running one where possible. `known` saves the search.

    A run goes on. A running call with an idempotency key completes, because its reply is cached. A queued one stays as
    long as other callers wait for it.
    """
    if cell.revoke_call(asker, number):
        return
    for envelope in cell.calls() if known is None else [known]:
        sink = envelope.sink
        if isinstance(sink, IdempotentCall) and (asker, number) in sink.waiting():
            sink.dismiss(asker, number)
            if not sink.waiting() and (cell.is_queued(key := key_of(envelope)) or key in (cell.parked or ())):
                sink.forget()
                cell.revoke_call(sink, envelope.number)
            return
