"""Holds work back while this node has no lease, and then resumes or refuses it.

A node may run actors only while it holds a *lease* from a majority of the voters, who promise not to hand its actors to
another node before the lease expires. The membership thread renews it, and writes its expiry time to the `Gate`,
which is *open* until then.

The actors' loop finds the gate closed in two cases. A renewal may be late, on a busy machine or during a view change;
then the lease returns shortly. Or a majority of the voters is unreachable; then it returns only when the network heals.
So the watch goes through these states:

1. *Waiting.* Messages wait in mailboxes and routes, and the output of turns in the links' buffers. This is safe. If the
   lease returns, no view without this node was decided. And a partition is not handed over before the output of its
   turns is written (`PartitionOwnership`). Before its first lease a node waits without a limit.
2. *Overdue*, after the length of one lease. That is logged and reported.
3. *Lost*, usually at the same moment. Waiting messages fail with NOT_SENT, and the replies of finished turns with
   MAYBE_EXECUTED. New work fails at once until the lease returns.

Where the store grants the leases, a gap usually stops every node, and ends within seconds. There is no other node to
call, so the watch *waits out* the gap: it stays overdue, and each call waits until its own time is over.

Fencing the node discards the waiters; see `fence_activations`.

References:
    The protocol documentation, "Leases".
"""

import asyncio
import math
from collections.abc import Callable
from typing import Protocol

from ringcast._timing.clock import boot_time, monotonic
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, Certainty, Unreachable
from ringcast.logger import get_logger

from ....discovery.lease_gate import Gate

_LONG_LOST_LEASES = 5
"""Lease durations without a lease after which its return is not expected soon."""

REFUSE_INTERVAL = 0.25
"""Seconds between sweeps that refuse the messages queued behind running turns, while the lease is lost."""


class LeaseWaiter(Protocol):
    """A part of the node that holds work back until the lease returns."""

    def resume(self) -> None:
        """Resume the work, because the lease is back."""
        ...

    def give_up(self) -> None:
        """Fail the work, because the lease is lost."""
        ...


class LeaseWatch:
    """Monitors one node's lease, on the actors' loop."""

    def __init__(self, node_id: str, gate: Gate, grace_period: float, permit_timeout: float = math.inf) -> None:
        """Create a watch that starts with the first lease. The node sets `loop` and the callbacks.

        Args:
            node_id: The node's id, for errors and logs.
            gate: Holds the lease's expiry time.
            grace_period: Seconds without a lease after which it is overdue: the length of one lease.
            permit_timeout: Seconds that `permit` waits while the watch waits out a gap.
        """
        self.loop: asyncio.AbstractEventLoop
        self.gate = gate
        self.is_overdue = False
        """Whether the lease has been missing for `grace_period`, and that was reported."""
        self.is_lost = False
        """Whether work fails instead of waiting for the lease."""
        self.first = asyncio.Event()
        """Set when the node gets its first lease."""
        self.refused: list[LeaseWaiter] = []
        """Permanent waiters: without `hold`, they give up whenever the lease is lost, and resume when it returns."""

        self.waits_out_gaps: Callable[[], bool] = lambda: False
        """Returns whether work keeps waiting for a lease that is overdue."""
        self.waits_for: Callable[[], str] = lambda: ""
        """Returns what the node waits for if the store has a say in that, and otherwise an empty string."""
        self.continues_after: Callable[[], float | None] = lambda: None
        """Returns the seconds after which the node goes on without a majority; None if it waits for one."""
        self.on_changed: Callable[[bool], None] = lambda is_serving: None
        """Called with False when the lease becomes overdue, and with True when it then returns."""
        self.on_leased: Callable[[], None] = lambda: None
        """Called whenever the gate has opened."""

        self._node_id = node_id
        self._grace_period = grace_period
        self._permit_timeout = permit_timeout
        self._waiting: dict[LeaseWaiter, None] = {}
        self._closed_at: float | None = None
        """The monotonic time at which the gate was found closed; None while it is believed open."""
        self._timer: asyncio.TimerHandle | None = None
        self._end_reason = ""
        """Why the lease has ended permanently, for errors; empty until then."""
        self._log = get_logger("ringcast").bind(node=node_id)

    @property
    def lease_left(self) -> float:
        """Seconds until the lease ends; 0 without one."""
        return max(self.gate.until - boot_time(), 0.0)

    @property
    def is_waiting(self) -> bool:
        """Whether the lease has expired but is not yet considered lost."""
        return self._closed_at is not None and not self.is_lost

    @property
    def seconds_without_lease(self) -> float:
        """Seconds since the gate was found closed; 0 while the node has its lease."""
        return 0.0 if self._closed_at is None else monotonic() - self._closed_at

    @property
    def is_long_lost(self) -> bool:
        """Whether the lease has been missing for so long that a leaving node should not wait for the other members."""
        return self.seconds_without_lease >= _LONG_LOST_LEASES * self._grace_period

    # ---- for work that finds the gate closed -----------------------------------------------------

    def hold(self, waiter: LeaseWaiter) -> bool:
        """Have a waiter resumed or failed later, once. Return False if the lease is lost, and it must give up now."""
        if self.is_lost:
            return False
        self._waiting[waiter] = None
        self._found_closed()
        return True

    async def permit(self) -> None:
        """Wait until the node holds its lease.

        Raises:
            Unreachable: If the lease is lost, or stays overdue for `permit_timeout`.
        """
        while not self.gate.is_open:
            waiter = _PermitWaiter(self, monotonic() + self._permit_timeout)
            if not self.hold(waiter):
                waiter.give_up()
            await waiter.outcome

    async def wait_out_gap(self) -> bool:
        """Wait for a missing lease, if this watch waits out gaps. Return whether one was missing and has returned."""
        if self.gate.is_open or not self.waits_out_gaps():
            return False
        try:
            await self.permit()
        except Unreachable:
            return False
        return True

    # ---- events of the membership ----------------------------------------------------------------

    def leased(self) -> None:
        """Resume the waiters, because the node has gained or regained its lease."""
        if self._end_reason or not self.gate.is_open:
            return
        was_lost = self.is_lost
        was_overdue = self.is_overdue
        self.is_lost = False
        self.is_overdue = False
        self._closed_at = None
        self.first.set()

        waiters = self._waiting
        self._waiting = {}
        if was_lost:
            waiters |= dict.fromkeys(self.refused)
        for waiter in waiters:
            waiter.resume()

        if was_overdue:
            self._log.info("this node has its lease again, and serves")
            self.on_changed(True)
        self.on_leased()
        self._check_after(self.lease_left)

    def fenced(self) -> None:
        """Discard the waiters of a node that was declared lost. Later ones wait for the lease it gets on rejoining."""
        for waiter in self._waiting:
            # Fencing cancels all turns. But a caller of `permit` may be no turn, and would wait for ever.
            if isinstance(waiter, _PermitWaiter):
                waiter.give_up()
        self._waiting.clear()
        self._found_closed()

    def end(self) -> None:
        """Fail all current and future waiters, because the node has left its cluster."""
        self._end_reason = f"node {self._node_id} has left its cluster"
        self.is_lost = True
        if self._timer is not None:
            self._timer.cancel()
        self._fail_waiters()

    def forked(self, why: str) -> None:
        """Mark the lease as ended in a forked child, without touching the parent's loop."""
        self._end_reason = why
        self.is_lost = True

    # ---- errors ----------------------------------------------------------------------------------

    def refusal(self, actor: str, method: str) -> Unreachable:
        """Return the error for a message that is refused because the lease is lost."""
        what = f"{actor}.{method} was not sent: {self._explanation()}; call through another node, or retry later"
        return Unreachable(what, certainty=NOT_SENT, actor=actor, method=method, node=self._node_id)

    def timed_out(self, actor: str, method: str, certainty: Certainty) -> Unreachable:
        """Return the error for a call whose time has run out while the lease was overdue."""
        if certainty is NOT_SENT:
            return self.refusal(actor, method)
        what = f"{actor}.{method} did not answer within its time limit: {self._explanation()}"
        return Unreachable(what, certainty=certainty, actor=actor, method=method, node=self._node_id)

    def suppressed(self, certainty: Certainty = MAYBE_EXECUTED) -> Unreachable:
        """Count a reply or another effect that is dropped for want of a lease. Return the error that replaces it."""
        self.gate.suppressed += 1
        what = (
            f"the output (a reply or a message) of a turn on node {self._node_id} was held back: "
            f"{self._explanation()}; another node may have taken its actors over"
        )
        return Unreachable(what, certainty=certainty, node=self._node_id)

    def _explanation(self) -> str:
        """Say why the node has no lease, and for how long."""
        if self._end_reason:
            return self._end_reason
        since = "" if self._closed_at is None else f" for {monotonic() - self._closed_at:.1f} s"
        waits_for = self.waits_for()
        if waits_for:
            return (
                f"node {self._node_id} has not served calls{since}, and will resume automatically: "
                f"it waits for {waits_for}"
            )
        continues_after = self.continues_after()
        if continues_after is not None:
            return (
                f"node {self._node_id} has had no lease{since}: it is cut off from the majority of its cluster, and "
                f"continues with the nodes that it reaches once that has lasted {continues_after:g} s"
            )
        return (
            f"node {self._node_id} has had no lease{since}: it is cut off from the majority of its cluster, "
            "serves nothing until it reaches it, and then resumes automatically"
        )

    # ---- the timer -------------------------------------------------------------------------------

    def _check_after(self, seconds: float) -> None:
        """Replace the pending `_check` by one in `seconds`."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.loop.call_later(max(seconds, 0.0), self._check)

    def _check(self) -> None:
        """Poll the gate, and move to the next state. Polling is needed because renewals trigger no callback."""
        was_open = self._closed_at is None
        is_open = self.gate.is_open
        if was_open and is_open:  # the lease was renewed in time
            self._check_after(self.lease_left)
        elif is_open:
            self.leased()
        elif was_open:
            self._found_closed()
        else:
            self._handle_overdue()

    def _found_closed(self) -> None:
        """Begin to count towards `grace_period`, unless that has begun or the node has never had a lease."""
        if self._closed_at is None and self.first.is_set():
            self._closed_at = monotonic()
            self._check_after(self._grace_period)

    def _handle_overdue(self) -> None:
        """Fail all waiters, or if gaps are waited out those whose time is over. Repeats until the lease returns."""
        was_overdue = self.is_overdue
        self.is_overdue = True
        if not self.is_lost and not self.waits_out_gaps():
            self.is_lost = True
        if self.is_lost:
            self._fail_waiters()
        expired = [waiter for waiter in self._waiting if isinstance(waiter, _PermitWaiter) and waiter.is_expired]
        for waiter in expired:
            del self._waiting[waiter]
            waiter.give_up()
        self._check_after(REFUSE_INTERVAL)
        if not was_overdue:
            self._log_loss()
            self.on_changed(False)

    def _log_loss(self) -> None:
        waits_for = self.waits_for()
        continues_after = self.continues_after()
        if waits_for:
            calls = "fail at once" if self.is_lost else "wait for that, each until its own timeout"
            self._log.warning("this node serves nothing, and goes on by itself", waits_for=waits_for, calls=calls)
        elif continues_after is not None:
            self._log.warning(
                "this node has lost its lease, and pauses: it does not reach a majority of its cluster. Unless that "
                "changes within takeover_after seconds, it continues with the nodes that it reaches",
                after=self._grace_period,
                takeover_after=continues_after,
            )
        else:
            self._log.warning(
                "this node has lost its lease, and serves nothing: it does not reach a majority of its cluster. It "
                "goes on by itself when it does; see whether the other nodes run, and the network between them",
                after=self._grace_period,
            )

    def _fail_waiters(self) -> None:
        """Make the held and the permanent waiters give up."""
        waiters = [*self._waiting, *self.refused]
        self._waiting = {}
        for waiter in waiters:
            waiter.give_up()


class _PermitWaiter:
    """The `LeaseWaiter` of one caller of `LeaseWatch.permit`, who awaits `outcome`."""

    def __init__(self, lease_watch: LeaseWatch, deadline: float) -> None:
        """Create the future. While the watch waits out a gap, it fails at about the monotonic time `deadline`."""
        self.outcome: asyncio.Future[None] = lease_watch.loop.create_future()
        self._lease_watch = lease_watch
        self._deadline = deadline

    @property
    def is_expired(self) -> bool:
        """Whether its time is over, or its caller was cancelled."""
        return self.outcome.done() or monotonic() >= self._deadline

    def resume(self) -> None:
        if not self.outcome.done():
            self.outcome.set_result(None)

    def give_up(self) -> None:
        if not self.outcome.done():
            self.outcome.set_exception(self._lease_watch.suppressed(NOT_SENT))
