"""The caller's deadlines for pending calls, and for tells that wait for mailbox space.

One periodic sweep replaces a timer per call. When a call expires, the owner has `REPORT` seconds to report where the
call is. A call that was still queued for sending has certainly not run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from itertools import islice
from typing import TYPE_CHECKING

from ringcast.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, CallError, CallTimeout, Certainty, MailboxFull, Unreachable

from ...actors.messages import Message
from ..flow.overload import EARLY, PART
from ..flow.refusals import mailbox_full
from ..flow.slices import CHECK, SHORT, UPDATE, Job, consume, run_slice
from ..links.calls import OutboundMessage, OutstandingCall

NO_NODE = "nowhere"
"""The peer name of the placeholder link for actors whose node is unknown."""

GATEWAY = "gateway"
"""The peer name of a client's only link, whichever node it is connected to."""

if TYPE_CHECKING:
    from ..activation.placement.lease import LeaseWatch
    from ..links.route import Route

SWEEP = 0.025
"""Seconds between two sweeps."""
REPORT = 0.1
"""Seconds the owner has to report where an expired call is."""
SCANS_PER_SECOND = 400_000
"""Maximum calls scanned per second. With very many pending calls, sweeps run less often."""
SCAN_BATCH = 2000
"""The number of calls whose deadlines are compared in a short slice."""
COPIES_PER_UNIT = 25
"""The number of calls copied for one unit of cost. Copying very many takes a slice of its own."""
SLOW_CHECKS_MAX = 1000
"""Maximum calls tested for slowness per sweep. With short timeouts, every call would be tested."""


class DeadlineSweeper:
    """Expires one node's pending calls and waiting tells."""

    def __init__(
        self,
        node_id: str,
        calls: dict[int, OutstandingCall],
        ask_where: Callable[[OutstandingCall], bool],
        on_slow_calls: Callable[[Collection[OutstandingCall], float], None],
        on_slow_tell: Callable[[Route, float], None],
        ask_timeout: float,
        lease_watch: LeaseWatch,
    ) -> None:
        """Create an idle sweeper.

        Args:
            node_id: The id of this node.
            calls: The pending calls, by number.
            ask_where: Asks the owner where an expired call is. Returns False if a local call is not found.
            on_slow_calls: Called with the calls that have used much or all of their timeout, and the time.
            on_slow_tell: Called with a route in which a tell has waited long, and that tell's deadline.
            ask_timeout: The default timeout in seconds.
            lease_watch: Explains a timeout while the node has no lease.
        """
        self.loop: asyncio.AbstractEventLoop
        self.are_watched = False
        self._node_id = node_id
        self._calls = calls
        self._lease_watch = lease_watch
        self._ask_where = ask_where
        self._on_slow_calls = on_slow_calls
        self._on_slow_tell = on_slow_tell
        self._ask_timeout = ask_timeout
        self._asked: set[int] = set()
        self._tellers: dict[asyncio.Future[None], tuple[float, float, Route, Message]] = {}
        self._sweeper: asyncio.Handle | None = None

    def watch(self) -> None:
        """Schedule a sweep, unless one is scheduled."""
        if not self.are_watched:
            self.are_watched = True
            self._sweeper = self.loop.call_later(
                max(SWEEP, (len(self._calls) + len(self._tellers)) / SCANS_PER_SECOND), self._sweep
            )

    async def wait_until_accepted(
        self, accepted: asyncio.Future[None], route: Route, message: Message, limit: float
    ) -> None:
        """Wait until a tell is accepted.

        Raises:
            MailboxFull: If there is no space within `limit` seconds.
            Unreachable: If the owner is not connected when that time is over.
        """
        self._tellers[accepted] = (monotonic() + limit, limit, route, message)
        self.watch()
        try:
            await accepted
        finally:
            del self._tellers[accepted]

    def is_over(self, call: OutstandingCall) -> bool:
        """Return whether a pending call's time has run out, so that a sweep will fail it."""
        return call.deadline <= monotonic() or call.number in self._asked

    def stop(self) -> None:
        """Cancel the next sweep."""
        if self._sweeper is not None:
            self._sweeper.cancel()

    def _sweep(self) -> None:
        self._continue(self._find_and_expire())

    def _find_and_expire(self) -> Job:
        now = monotonic()
        if self._asked:
            self._asked = self._calls.keys() & self._asked
        soon = now + (1.0 - EARLY) * self._ask_timeout
        calls, late, checks = list(self._calls.values()), list[OutstandingCall](), SLOW_CHECKS_MAX
        slow = list[OutstandingCall]()
        yield len(calls) // COPIES_PER_UNIT
        while calls:
            near = [call for call in calls[:SCAN_BATCH] if call.deadline <= soon]
            del calls[:SCAN_BATCH]
            late += (expired := [call for call in near if call.deadline <= now])
            slow += [call for call in expired if call.route.link is not None]
            unwatched = list(islice((call for call in near if call.route.ask_load is None), checks))
            checks -= len(unwatched)
            slow += [call for call in unwatched if self._is_slow(call, now)]
            yield SHORT + len(near) // 4 if calls else 0
        if slow:
            self._on_slow_calls(slow, now)
        if self._tellers:
            yield from self._sweep_tellers(now)
        yield from self._expire_all(late)

    def _continue(self, expiring: Job) -> None:
        """Run one slice of a sweep. The next sweep is scheduled after the last slice."""
        self.are_watched = False
        if not run_slice(expiring):
            self.are_watched = True
            self._sweeper = self.loop.call_soon(self._continue, expiring)
        elif self._calls or self._tellers:
            self.watch()

    def _expire_all(self, late: list[OutstandingCall]) -> Job:
        for call in consume(late):
            if self._calls.get(call.number) is call and call.deadline <= (now := monotonic()):
                self._expire(call, now)
                yield 2 * UPDATE
            yield CHECK

    def _sweep_tellers(self, now: float) -> Job:
        new: set[Route] = set()
        tellers = list(self._tellers)
        yield len(tellers) // COPIES_PER_UNIT
        for accepted in tellers:
            yield 1
            if accepted.done() or accepted not in self._tellers:
                continue
            deadline, limit, route, message = self._tellers[accepted]
            left = deadline - now
            if left > (1.0 - EARLY) * limit:
                continue
            if route.tell_load is None and route.link is not None and route.link.is_up:
                new.add(route)
                self._on_slow_tell(route, deadline)
            if left <= 0:
                accepted.set_exception(error := not_taken(route, message, self._node_id))
                route.kind.count_error(error)
                yield 2 * UPDATE
        for accepted in tellers if new else ():  # later tells are counted when they are admitted
            if not accepted.done() and accepted in self._tellers:
                _, limit, route, _ = self._tellers[accepted]
                if route in new and route.tell_load is not None:
                    route.tell_load.count_teller(accepted, limit, monotonic())
            yield 1

    def _is_slow(self, call: OutstandingCall, now: float) -> bool:
        """Return whether a remote call has used at least the fraction `EARLY` of its timeout."""
        if call.route.link is None:
            return False
        outbound = call.outbound
        limit = outbound.limit if isinstance(outbound, OutboundMessage) else None
        limit = limit or call.message.options.timeout or self._ask_timeout
        return call.deadline - now <= (1.0 - EARLY) * limit

    def _expire(self, call: OutstandingCall, now: float) -> None:
        number = call.number
        if call.is_waiting:
            del self._calls[number]
            if (link := call.route.link) is not None and _waits_for_ping(call.route) and not link.is_silent:
                call.fail(self._timed_out(call, f"waiting for a sign of life from node {link.peer}", NOT_SENT))
            else:
                call.fail(not_taken(call.route, call.message, self._node_id))
        elif number in self._asked or (call.link is not None and not call.link.is_up):
            del self._calls[number]
            call.fail(self._timed_out(call, "its place is unknown: the owner did not say"))
        else:
            self._asked.add(number)
            call.deadline = now + REPORT
            if not self._ask_where(call):
                call.fail(self._timed_out(call, "its place is unknown"))
            if call.link is None:
                self._calls.pop(number, None)

    def _timed_out(self, call: OutstandingCall, place: str, certainty: Certainty = MAYBE_EXECUTED) -> CallError:
        if self._lease_watch.is_overdue:
            return self._lease_watch.timed_out(call.route.name, call.message.name, certainty)
        return CallTimeout(
            f"{call.route.name}.{call.message.name} did not answer within its time limit; give it more with "
            f"using(ref, timeout=…), or see with `ringcast doctor` whether its node is healthy",
            certainty=certainty,
            actor=call.route.name,
            method=call.message.name,
            node=self._node_id if call.link is None else call.link.peer,
            place=place,
        )


def _waits_for_ping(route: Route) -> bool:
    """Return whether a route waits for a sign of life. A ping may also be under way while it waits for room."""
    link = route.link
    return link is not None and (link.is_silent or (link.is_pinged and route.hidden_credit > 0 and not link.is_held))


def not_taken(route: Route, message: Message, node_id: str) -> CallError:
    """Return the error for a message that expired before it was sent or accepted."""
    link = route.link
    if link is not None and (_waits_for_ping(route) or not link.is_up):
        node = link.peer if link.peer not in (NO_NODE, GATEWAY) else None
        why = f"node {node}, which owns the actor, is not connected ({link.down_reason})"
        if link.is_up:
            why = f"node {node}, which owns the actor, does not answer"
        elif node is None:
            why = (
                link.down_reason
                if link.peer == NO_NODE
                else f"no node of this client is connected ({link.down_reason})"
            )
        return Unreachable(
            f"{route.name}.{message.name} was not sent: {why}; the message waited for its whole time "
            f"limit: `ringcast doctor` says more",
            certainty=NOT_SENT,
            actor=route.name,
            method=message.name,
            node=node,
        )
    owner = node_id if link is None else link.peer
    return mailbox_full(route.name, message.name, owner, "waiting for room in the mailbox")


def not_in_time(route: Route, message: Message, ahead: int, wait: float, left: float, node_id: str) -> MailboxFull:
    """Return the error for an ask that is refused because too many calls are ahead of it."""
    return MailboxFull(
        f"{route.name} is overloaded: {message.name} was not sent, because calls like it have just been late or "
        f"refused, and the {ahead} that this node has pending take about {wait:.3g} s, over {PART:.0%} of the "
        f"{max(left, 0.0):.3g} s that it has left; send less, give it more time, or split the actor",
        certainty=NOT_SENT,
        actor=route.name,
        method=message.name,
        node=None if route.link is None else route.link.peer,
        place=f"refused at node {node_id}",
    )


def no_room_in_time(route: Route, message: Message, ahead: int, wait: float, limit: float, node_id: str) -> MailboxFull:
    """Return the error for a tell that is refused because too many already wait for mailbox space."""
    return MailboxFull(
        f"{route.name} has a full mailbox: {message.name} was not sent because {ahead} messages of this node wait for "
        f"room there, which takes about {wait:.3g} s, over {PART:.0%} of its limit of {limit:.3g} s; send less, give "
        f"it more time, or split the actor",
        certainty=NOT_SENT,
        actor=route.name,
        method=message.name,
        node=None if route.link is None else route.link.peer,
        place=f"refused at node {node_id}",
    )


def no_time(route: Route, message: Message, node_id: str) -> CallTimeout:
    """Return the error for a call that a handler makes after its own deadline."""
    return CallTimeout(
        f"{route.name}.{message.name} was not sent: the time limit of the running turn is over; use "
        f"using(ref, detached=True) for a call that outlives its caller's limit",
        certainty=NOT_SENT,
        actor=route.name,
        method=message.name,
        node=node_id,
    )
