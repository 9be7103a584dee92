"""Authorizes pending calls again and again, so that revoking a permission also ends the calls in progress.

`Node(authorize=…)` is called when a message arrives, but streams and queued calls can last much longer. The hook is
also the only way to block one client before its credential expires. So it is called again about once a second, in a
*round*, for every pending call from outside the node, and the calls that it now refuses are ended.

A node has one `Reauthorizer`. It covers the calls that the node makes for clients and HTTP users, and those that other
nodes have sent to its actors and indexes, because either end may be the only one with a hook. The hook is application
code and there may be thousands of streams, so rounds use at most `SHARE` of the event loop's time, and run less often
if necessary.

A call's reply target shows its origin: it is the `PeerLink` to another node, a `SealedReplies` for a client, or an
`IdempotentCall` for all callers that have used one idempotency key.
"""

import asyncio
from collections.abc import Callable, Iterator
from itertools import chain
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, NotAllowed
from ringcast.security.identity import Identity

from ..activation.messages.envelope import Envelope, ReplyTarget, key_of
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

Scan = Callable[[], Iterator[bool]]
"""Checks the pending calls in one place. After each small step it yields whether that step has found a call."""


class Reauthorizer:
    """Runs rounds of re-authorization for as long as they find a pending call."""

    def __init__(self, host: Host, *scans: Scan) -> None:
        """Create an idle reauthorizer. Each round runs all `scans`, in a background task of `host`."""
        self._host = host
        self._scans = (*scans, self._scan_watched)
        self._watched: dict[asyncio.Future[Any], Callable[[], None]] = {}
        self._needs_round = False
        self._task: asyncio.Task[None] | None = None

    def begin(self) -> None:
        """Have another round follow, because a call has arrived."""
        self._needs_round = True
        if self._task is None:
            self._task = self._host.background(self._run_rounds())

    def watch(self, pending: asyncio.Future[Any], check: Callable[[], None]) -> None:
        """Call `check` in each round until `pending` is done. This is for calls that no scan would find."""
        self._watched[pending] = check
        pending.add_done_callback(self._watched.pop)
        self.begin()

    def _scan_watched(self) -> Iterator[bool]:
        """Run the checks that `watch` has registered."""
        for pending, check in list(self._watched.items()):
            if not pending.done():
                check()
            yield True

    async def _run_rounds(self) -> None:
        """Run rounds until one finds no pending call, and none has arrived during it."""
        try:
            while self._needs_round:
                await asyncio.sleep(PAUSE)
                self._needs_round = False
                slice_start = monotonic()
                for found_call in chain.from_iterable(scan() for scan in self._scans):
                    if found_call:
                        self._needs_round = True
                    seconds_used = monotonic() - slice_start
                    if seconds_used > SLICE:
                        await asyncio.sleep(seconds_used / SHARE)
                        slice_start = monotonic()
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
    """Check the calls that other nodes have sent to this node's actors, and end those that are no longer allowed.

    This is a `Scan`: after each small step it yields whether that step has found such a call.
    """
    for cell in host.walk():
        for envelope in cell.calls():
            reply_to = envelope.reply_to
            # Calls with the same idempotency key share one message, and each has its own caller.
            askers = reply_to.waiting() if isinstance(reply_to, IdempotentCall) else [(reply_to, envelope.number)]
            for asker, number in askers:
                caller = None if asker is None else _remote_caller(guard, asker)
                if asker is None or caller is None:
                    yield False
                    continue
                error = reauthorize(guard, caller, cell.actor_class.name, cell.key, envelope.message.name)
                if error is not None:
                    asker.fail(number, error)  # a caller that has been answered meanwhile ignores this
                    withdraw(cell, asker, number, envelope)
                yield True
        yield False


def _remote_caller(guard: AuthorizationGuard, asker: ReplyTarget) -> Identity | None:
    """Return who waits behind a reply target: another node, or a client of another node's gateway.

    None stands for this node and for its own clients, whose calls the gateway's scan checks.
    """
    if isinstance(asker, SealedReplies):
        return asker.caller if isinstance(asker.inner, PeerLink) else None
    return guard.identity_of(asker) if isinstance(asker, PeerLink) else None


def withdraw(cell: Cell, asker: ReplyTarget, number: int, known: Envelope | None = None) -> None:
    """Remove a queued call from an activation, or cancel a running one where possible.

    A workflow continues. A running call with an idempotency key completes, because its reply is cached. A queued one
    stays as long as other callers wait for it.

    Args:
        cell: The activation.
        asker: Where the call's reply would go.
        number: The call's number there.
        known: The call's message, if the caller has it. That saves a search.
    """
    if cell.revoke_call(asker, number):
        return
    # The call may be one of several that share a message, because they have the same idempotency key.
    for envelope in cell.calls() if known is None else [known]:
        shared = envelope.reply_to
        if not isinstance(shared, IdempotentCall) or (asker, number) not in shared.waiting():
            continue
        shared.dismiss(asker, number)  # this caller will not get the reply
        if not shared.waiting():
            call_key = key_of(envelope)
            has_not_begun = cell.is_queued(call_key) or call_key in (cell.parked or ())
            if has_not_begun:
                shared.forget()  # frees the idempotency key
                cell.revoke_call(shared, envelope.number)
        return
