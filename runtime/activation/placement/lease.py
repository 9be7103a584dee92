"""Holds work back while this node has no lease, then resumes or refuses it.

The membership thread renews the lease and writes its expiry time to the `Gate`. The actors' loop finds the gate closed
in two cases. A renewal may be late, on a busy machine or during a view change; then the lease returns shortly. Or a
majority of the voters is unreachable; then it returns only when the network heals.

Work therefore waits at first: messages in mailboxes and routes, and the output of turns in the links' buffers. This is
safe. If the lease returns, no view without this node was decided. And a partition is not handed over before the output
of its turns is written (`PartitionOwnership`).

After `grace_period`, the length of one lease, waiting messages fail with NOT_SENT and the replies of finished turns
with MAYBE_EXECUTED. New work then fails immediately until the lease returns. Before its first lease a node waits
without a limit.

Where the store decides, a gap usually stops every node, and ends within seconds. There is no other node to call, so the
watch is *patient*: it reports the loss at the same time, but each call waits until its own time is over.

Fencing the node discards the waiters; see `fence_activations`.

References:
    The protocol documentation, "Leases".
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Protocol

from ringcast.clock import boot_time, monotonic
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, Certainty, Unreachable
from ringcast.logger import get_logger

from ....discovery.lease_gate import Gate

_LONG_LOST_LEASES = 5
"""Lease durations without a lease after which its return is not expected soon."""

REFUSE_INTERVAL = 0.25
"""Seconds between sweeps that refuse the messages queued behind running turns, while the lease is lost."""


class LeaseWaiter(Protocol):
    """A component that waits for the lease."""

    def resume(self) -> None:
        """Resume, because the lease is back."""
        ...

    def give_up(self) -> None:
        """Fail the waiting work, because the lease is lost."""
        ...


class LeaseWatch:
    """Monitors one node's lease, on the actors' loop."""

    def __init__(self, node_id: str, gate: Gate, grace_period: float, permit_timeout: float = math.inf) -> None:
        """Create a watch that starts with the first lease. The node sets `loop`.

        Args:
            node_id: The node's id, for errors and logs.
            gate: Holds the lease's expiry time.
            grace_period: Seconds that work may wait without a lease.
            permit_timeout: Seconds that `permit` waits while the watch is patient.
        """
        self.loop: asyncio.AbstractEventLoop
        self.gate = gate
        self.is_lost = False
        """Whether the lease is considered lost, so that work fails instead of waiting."""
        self.is_overdue = False
        """Whether the lease has been missing for `grace_period`, and that was reported."""
        self.waits_out_gaps: Callable[[], bool] = lambda: False
        """Returns whether work goes on waiting for a lease that is overdue."""
        self.first = asyncio.Event()
        """Set when the node gets its first lease."""
        self.on_changed: Callable[[bool], None] = lambda is_serving: None
        """Called with False when the lease is lost, and with True when it returns."""
        self.on_leased: Callable[[], None] = lambda: None
        """Called whenever the gate has opened."""
        self.waits_for: Callable[[], str] = lambda: ""
        """Returns what the node waits for if the store has a say in that, and otherwise an empty string."""
        self.refused: list[LeaseWaiter] = []
        """Components whose `give_up` is called when the lease is lost, and `resume` when it returns, without `hold`."""
        self._node_id = node_id
        self._grace_period, self._permit_timeout = grace_period, permit_timeout
        self._waiting: dict[LeaseWaiter, None] = {}
        self._closed_at: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._has_ended = ""
        """The reason why the lease has ended permanently, for errors; empty until then."""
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

    def hold(self, waiter: LeaseWaiter) -> bool:
        """Register a waiter that found the gate closed; return False if it must give up instead."""
        if self.is_lost:
            return False
        self._waiting[waiter] = None
        self._closed()
        return True

    async def permit(self) -> None:
        """Wait until the node holds its lease.

        Raises:
            Unreachable: If the lease is lost, or stays overdue.
        """
        while not self.gate.is_open:
            pause = _FutureWaiter(self, monotonic() + self._permit_timeout)
            if not self.hold(pause):
                pause.give_up()
            await pause.over

    async def wait_out_gap(self) -> bool:
        """Wait out a gap in the lease if there is one and the watch is patient; return whether it did."""
        if self.gate.is_open or not self.waits_out_gaps():
            return False
        try:
            await self.permit()
        except Unreachable:
            return False
        return True

    def leased(self) -> None:
        """Resume the waiters when the node gains or regains its lease."""
        if self._has_ended or not self.gate.is_open:
            return
        was_lost, self.is_lost = self.is_lost, False
        was_overdue, self.is_overdue = self.is_overdue, False
        self._closed_at = None
        self.first.set()
        waiting, self._waiting = self._waiting, {}
        for waiter in waiting | dict.fromkeys(self.refused if was_lost else ()):
            waiter.resume()
        if was_overdue:
            self._log.info("this node has its lease again, and serves")
            self.on_changed(True)
        self.on_leased()
        self._check_after(self.lease_left)

    def fenced(self) -> None:
        """Discard the waiters of a fenced node. Later waiters wait for the lease that it gets on rejoining."""
        for one in self._waiting:
            if isinstance(one, _FutureWaiter):  # a caller of `permit` may be no turn, and so is not cancelled
                one.give_up()
        self._waiting.clear()
        self._closed()

    def end(self) -> None:
        """Fail all current and future waiters, because the node has left its cluster."""
        self._has_ended = f"node {self._node_id} has left its cluster"
        self.is_lost = True
        if self._timer is not None:
            self._timer.cancel()
        self._give_up()

    def forked(self, why: str) -> None:
        """Mark the lease as ended in a forked child, without touching the parent's loop."""
        self._has_ended, self.is_lost = why, True

    def refusal(self, actor: str, method: str) -> Unreachable:
        """Return the error for a message that is refused because the lease is lost."""
        return Unreachable(
            f"{actor}.{method} was not sent: {self._why}; call through another node, or again later",
            certainty=NOT_SENT,
            actor=actor,
            method=method,
            node=self._node_id,
        )

    def timed_out(self, actor: str, method: str, certainty: Certainty) -> Unreachable:
        """Return the error for a call whose time has run out while the lease was overdue."""
        if certainty is NOT_SENT:
            return self.refusal(actor, method)
        what = f"{actor}.{method} did not answer within its time limit: {self._why}"
        return Unreachable(what, certainty=certainty, actor=actor, method=method, node=self._node_id)

    def suppressed(self, certainty: Certainty = MAYBE_EXECUTED) -> Unreachable:
        """Count a suppressed effect, and return the error that the caller gets instead."""
        self.gate.suppressed += 1
        return Unreachable(
            f"the output of a turn on node {self._node_id} was held back: {self._why}; another node may have taken "
            f"its actors over",
            certainty=certainty,
            node=self._node_id,
        )

    @property
    def _why(self) -> str:
        if self._has_ended:
            return self._has_ended
        since = "" if self._closed_at is None else f" for {monotonic() - self._closed_at:.1f} s"
        if waits_for := self.waits_for():
            return f"node {self._node_id} has not served{since}, and goes on by itself: it waits for {waits_for}"
        return (
            f"node {self._node_id} has had no lease{since}: it is cut off from the majority of its cluster, serves "
            f"nothing until it reaches it, and then goes on by itself"
        )

    # ---- the timer -------------------------------------------------------------------------------

    def _check_after(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.loop.call_later(max(seconds, 0.0), self._check)

    def _check(self) -> None:
        """Poll the gate. Renewals of a valid lease trigger no callback."""
        if self.gate.is_open:
            if self._closed_at is None:
                self._check_after(self.lease_left)
            else:
                self.leased()
        elif self._closed_at is None:
            self._closed()
        else:
            self._miss()

    def _closed(self) -> None:
        """Start the `grace_period` timeout when the gate is first found closed."""
        if self._closed_at is None and self.first.is_set():
            self._closed_at = monotonic()
            self._check_after(self._grace_period)

    def _miss(self) -> None:
        """Fail the waiters of an overdue lease, or those whose time is over; and report it the first time."""
        was_overdue, self.is_overdue = self.is_overdue, True
        self.is_lost = self.is_lost or not self.waits_out_gaps()
        if self.is_lost:
            self._give_up()
        for one in [one for one in self._waiting if isinstance(one, _FutureWaiter) and one.is_late]:
            del self._waiting[one]
            one.give_up()
        self._check_after(REFUSE_INTERVAL)
        if not was_overdue:
            self._log_loss()
            self.on_changed(False)

    def _log_loss(self) -> None:
        if waits_for := self.waits_for():
            calls = "fail at once" if self.is_lost else "wait for that, each until its own timeout"
            self._log.warning("this node serves nothing, and goes on by itself", waits_for=waits_for, calls=calls)
        else:
            self._log.warning(
                "this node has lost its lease, and serves nothing: it does not reach a majority of its cluster. It "
                "goes on by itself when it does; see whether the other nodes run, and the network between them",
                after=self._grace_period,
            )

    def _give_up(self) -> None:
        waiting, self._waiting = self._waiting, {}
        for waiter in (*waiting, *self.refused):
            waiter.give_up()


class _FutureWaiter:
    """Adapts `LeaseWaiter` to a future, for `LeaseWatch.permit`."""

    def __init__(self, lease_watch: LeaseWatch, until: float) -> None:
        """Create the future. A patient watch keeps it until the monotonic time `until`."""
        self.over: asyncio.Future[None] = lease_watch.loop.create_future()
        self._lease_watch, self._until = lease_watch, until

    @property
    def is_late(self) -> bool:
        """Whether its time is over, or nobody awaits it any more."""
        return self.over.done() or monotonic() >= self._until

    def resume(self) -> None:
        """Resolve the future."""
        if not self.over.done():
            self.over.set_result(None)

    def give_up(self) -> None:
        """Fail the future with `Unreachable`."""
        if not self.over.done():
            self.over.set_exception(self._lease_watch.suppressed(NOT_SENT))
