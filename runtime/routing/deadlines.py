"""Times out a node's outstanding calls, and the tells whose senders wait for room in a mailbox.

A timer for each call would cost more than the call, so one periodic *sweep* compares all deadlines. It runs only while
something is outstanding. It is a generator that yields the cost of its work, and is run in slices (see `flow.slices`),
so that very many calls do not block the event loop.

A call that expires while it is still queued here has certainly not run. For one that was sent, the owner is first asked
where it is, so that the error can say whether it has run. The owner has `REPORT` seconds for that.

The sweep also reports the calls and tells that have used much of their time, from which `overload` starts its work.

A route's `ask_load` and `tell_load` are those estimates of how long a message would wait, and are None without
overload. A route or a call whose `link` is None is local. `CHECK`, `UPDATE` and `SHORT` are estimated costs of work.

A timeout can fire one period of the sweep late. ``@handler(timeout=…)`` uses a real timer.

Rejected: a timer or heap entry for each call. Almost none expires, and it adds noticeably to a few microseconds.
"""

import asyncio
from collections.abc import Callable
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from ringcast._timing.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, CallError, CallTimeout, Certainty

from ..flow.overload import BEHIND_FRACTION
from ..flow.slices import CHECK, SHORT, UPDATE, SlicedWork, consume, run_slice
from ..links.calls import OutboundMessage, OutstandingCall
from .timeout_errors import expired_in_queue

if TYPE_CHECKING:
    from ...actors.messages import Message
    from ..activation.placement.lease import LeaseWatch
    from ..links.route import Route
    from .overload import OverloadControl

SWEEP = 0.025
"""Seconds between two sweeps."""

REPORT = 0.1
"""Seconds the owner has to report where an expired call is."""

SCANS_PER_SECOND = 400_000
"""Maximum calls scanned per second. With very many outstanding calls, sweeps run less often."""

SCAN_BATCH = 2000
"""The number of calls whose deadlines are compared in a short slice."""

COPIES_PER_UNIT = 25
"""The number of calls copied for one unit of cost. Copying very many takes a slice of its own."""

SLOW_CHECKS_MAX = 1000
"""Maximum calls tested for slowness per sweep. With short timeouts, every call would be tested."""

_LEFT_WHEN_SLOW = 1.0 - BEHIND_FRACTION
"""A message counts as slow once no more than this fraction of its timeout is left."""


class _WaitingTell(NamedTuple):
    """A tell whose sender waits until it is sent, or accepted by a local mailbox."""

    deadline: float
    timeout: float
    route: Route
    message: Message


class DeadlineSweeper:
    """Expires one node's outstanding calls and waiting tells.

    Attributes:
        is_scheduled: Whether a sweep is scheduled or under way. Whoever adds a call must `schedule` one otherwise.
        put_off: May move the deadline of a call that is about to expire, and returns whether it has.
    """

    loop: asyncio.AbstractEventLoop
    """Set when the node starts."""

    def __init__(
        self,
        node_id: str,
        calls: dict[int, OutstandingCall],
        ask_where: Callable[[OutstandingCall], bool],
        overload: OverloadControl,
        ask_timeout: float,
        lease_watch: LeaseWatch,
    ) -> None:
        """Create an idle sweeper.

        Args:
            node_id: The id of this node.
            calls: The outstanding calls, by number.
            ask_where: Asks the owner where an expired call is; its answer fails the call. Returns False if the actor
                is local and does not have the call.
            overload: Is told of slow calls and tells.
            ask_timeout: The default timeout in seconds.
            lease_watch: Explains a timeout while the node has no lease.
        """
        self.is_scheduled = False
        self.put_off: Callable[[OutstandingCall], bool] = lambda call: False
        self._node_id = node_id
        self._calls = calls
        self._lease_watch = lease_watch
        self._ask_where = ask_where
        self._overload = overload
        self._ask_timeout = ask_timeout
        self._asked: set[int] = set()
        """The numbers of the expired calls whose owners have been asked where they are."""
        self._tells: dict[asyncio.Future[None], _WaitingTell] = {}
        """By the future that the sender awaits."""
        self._next_slice: asyncio.Handle | None = None

    def schedule(self) -> None:
        """Schedule a sweep, unless one is scheduled."""
        if not self.is_scheduled:
            self.is_scheduled = True
            pause = max(SWEEP, (len(self._calls) + len(self._tells)) / SCANS_PER_SECOND)
            self._next_slice = self.loop.call_later(pause, self._sweep)

    async def wait_until_accepted(
        self,
        accepted: asyncio.Future[None],
        route: Route,
        message: Message,
        timeout: float,  # noqa: ASYNC109
    ) -> None:
        """Wait for the future of a tell, which is resolved when it is sent or a local mailbox has room for it.

        Raises:
            MailboxFull: If there is no room within `timeout` seconds.
            Unreachable: If the owner is not connected when that time is over.
        """
        self._tells[accepted] = _WaitingTell(monotonic() + timeout, timeout, route, message)
        self.schedule()
        try:
            await accepted
        finally:
            del self._tells[accepted]

    def has_expired(self, call: OutstandingCall) -> bool:
        """Return whether a call's time has run out, so that a sweep will fail it."""
        # Asking the owner moves the deadline by `REPORT`.
        return call.deadline <= monotonic() or call.number in self._asked

    def stop(self) -> None:
        """Cancel the next sweep, or the rest of the present one."""
        if self._next_slice is not None:
            self._next_slice.cancel()

    # ---- the sweep ---------------------------------------------------------------------------------

    def _sweep(self) -> None:
        self._run_slice(self._find_and_expire())

    def _run_slice(self, sweep: SlicedWork) -> None:
        """Run one slice of a sweep, and schedule the next slice or, after the last, the next sweep."""
        self.is_scheduled = False
        is_finished = run_slice(sweep)
        if not is_finished:
            self.is_scheduled = True
            self._next_slice = self.loop.call_soon(self._run_slice, sweep)
        elif self._calls or self._tells:
            self.schedule()

    def _find_and_expire(self) -> SlicedWork:
        """Make one sweep: report the slow calls, handle the waiting tells, and expire the calls that are late."""
        now = monotonic()
        if self._asked:
            self._asked = self._calls.keys() & self._asked
        # One comparison with this time rules out most calls: with the default timeout, they are not slow yet.
        soon = now + _LEFT_WHEN_SLOW * self._ask_timeout
        calls = list(self._calls.values())
        expired: list[OutstandingCall] = []
        slow: list[OutstandingCall] = []
        checks_left = SLOW_CHECKS_MAX
        yield len(calls) // COPIES_PER_UNIT

        while calls:
            due_soon = [call for call in calls[:SCAN_BATCH] if call.deadline <= soon]
            del calls[:SCAN_BATCH]
            due = [call for call in due_soon if call.deadline <= now and not self.put_off(call)]
            expired += due
            slow += [call for call in due if call.route.link is not None]
            # A slow call only starts its route's load estimate, so routes that have one are skipped.
            to_check = list(islice((call for call in due_soon if call.route.ask_load is None), checks_left))
            checks_left -= len(to_check)
            slow += [call for call in to_check if self._is_slow(call, now)]
            yield (SHORT + len(due_soon) // 4) if calls else 0

        if slow:
            self._overload.on_slow_calls(slow, now)
        if self._tells:
            yield from self._sweep_tells(now)
        yield from self._expire_all(expired)

    def _is_slow(self, call: OutstandingCall, now: float) -> bool:
        """Return whether a call is remote, and has used so much of its timeout that its actor may be overloaded."""
        if call.route.link is None:
            return False
        # A call on the fast path records no timeout, and counts as having that of its handler or the default.
        own_timeout = call.outbound.limit if isinstance(call.outbound, OutboundMessage) else None
        timeout = own_timeout or call.message.options.timeout or self._ask_timeout
        return call.deadline - now <= _LEFT_WHEN_SLOW * timeout

    def _sweep_tells(self, now: float) -> SlicedWork:
        """Fail the waiting tells whose time is over, and start a load estimate for each route with a slow one."""
        newly_slow: set[Route] = set()
        futures = list(self._tells)
        yield len(futures) // COPIES_PER_UNIT
        for accepted in futures:
            yield 1
            if accepted.done() or accepted not in self._tells:
                continue
            tell = self._tells[accepted]
            route = tell.route
            seconds_left = tell.deadline - now
            if seconds_left > _LEFT_WHEN_SLOW * tell.timeout:
                continue
            if route.tell_load is None and route.link is not None and route.link.is_up:
                newly_slow.add(route)
                self._overload.on_slow_tell(route, tell.deadline)
            if seconds_left <= 0:
                error = expired_in_queue(route, tell.message, self._node_id)
                accepted.set_exception(error)
                route.actor_class.count_error(error)
                yield 2 * UPDATE
        if not newly_slow:
            return

        # The new estimates begin with the tells that wait already. Later ones are counted when they are admitted.
        for accepted in futures:
            if not accepted.done() and accepted in self._tells:
                tell = self._tells[accepted]
                load = tell.route.tell_load
                if tell.route in newly_slow and load is not None:
                    load.count_teller(accepted, tell.timeout, monotonic())  # pending until it is accepted or refused
            yield 1

    # ---- expired calls -----------------------------------------------------------------------------

    def _expire_all(self, expired: list[OutstandingCall]) -> SlicedWork:
        """Expire calls, except those that have ended since an earlier slice found them."""
        for call in consume(expired):
            if self._calls.get(call.number) is call:
                now = monotonic()
                if call.deadline <= now:
                    self._expire(call, now)
                    yield 2 * UPDATE
            yield CHECK

    def _expire(self, call: OutstandingCall, now: float) -> None:
        """Fail a call whose deadline has passed, or first ask its owner where it is."""
        number = call.number
        if call.is_waiting:  # still queued in its route
            del self._calls[number]
            call.fail(self._unsent_error(call))
            return

        is_disconnected = call.link is not None and not call.link.is_up
        if number in self._asked or is_disconnected:
            del self._calls[number]
            call.fail(self._timeout_error(call, "its progress is unknown: the owner did not report it"))
            return

        # The owner's report fails the call. If none comes, a later sweep takes the branch above.
        self._asked.add(number)
        call.deadline = now + REPORT
        if not self._ask_where(call):
            call.fail(self._timeout_error(call, "its progress is unknown"))
        if call.link is None:
            self._calls.pop(number, None)  # a local actor has reported at once

    def _unsent_error(self, call: OutstandingCall) -> CallError:
        """Return the error for a call that expired in its route's queue."""
        link = call.route.link
        if link is not None and call.route.is_waiting_for_ping and not link.is_silent:
            # Nobody suspects the peer, so it is probably just busy: a timeout, and not `Unreachable`.
            return self._timeout_error(call, f"waiting for a sign of life from node {link.peer}", NOT_SENT)
        return expired_in_queue(call.route, call.message, self._node_id)

    def _timeout_error(self, call: OutstandingCall, place: str, certainty: Certainty = MAYBE_EXECUTED) -> CallError:
        """Return a `CallTimeout` that says where the call was. If this node's lease is overdue, blame that instead."""
        if self._lease_watch.is_overdue:
            return self._lease_watch.timed_out(call.route.name, call.message.name, certainty)
        return CallTimeout(
            f"{call.route.name}.{call.message.name} did not answer within its time limit; "
            "raise the timeout with using(ref, timeout=…), or see with `ringcast doctor` whether its node is healthy",
            certainty=certainty,
            actor=call.route.name,
            method=call.message.name,
            node=self._node_id if call.link is None else call.link.peer,
            place=place,
        )
