"""Rate limiters: lets a node's tasks enter in order, from the shares that `limiter_rules` hands out."""

import asyncio
import math
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.errors import ConfigError

from ....actors.turn import BetweenSteps, running_turn
from ...flow.wakeup import Signal, WaitingLine
from ..owner import RETRY, OwnedService, Owner, shard_of
from ..shared import Shared
from .limiter_rules import Allowance, LimiterRules, LimiterState

HOLD, HOLD_SECONDS_MAX = 0.02, 0.1
"""A node returns the rest of a share after this fraction of the period, and after these seconds at the latest."""


class LimiterOwner(Owner[LimiterRules], name="ringcast:Limiters"):
    """The owner of one shard of limiters."""

    def __init__(self) -> None:
        """Start the roll call."""
        super().__init__(Limiters, LimiterRules)


class WaitQueue:
    """The tasks of one node that wait for one limiter."""

    def __init__(self, limiters: Limiters, name: str) -> None:
        """Register with the node's `LimiterState`."""
        self._limiters = limiters
        self._name = name
        self.link = limiters.link(shard_of(name))
        self.allowance = self.link.state.allowances[name] = Allowance(self._answered)
        self.limit = 1
        self.period = 1.0
        self._line = WaitingLine()
        self.waiters = self._line.places
        self._trying_once: dict[Signal, None] = {}
        self._errors: dict[Signal, BaseException] = {}
        self._timer: asyncio.TimerHandle | None = None

    async def enter(self, end: float, tries_once: bool) -> bool:
        """Take an entry, after the tasks that came earlier. Return False at the monotonic time `end`."""
        allowance = self.allowance
        me = Signal()
        if tries_once:
            self._trying_once[me] = None
        try:
            while me not in self._errors:
                is_first = self._line.join(me)
                if is_first and not allowance.left:
                    self.link.state.want(self._name, self.limit, self.period, len(self.waiters))
                    self.link.flush()
                if is_first and allowance.left and self._limiters.host.gate.is_open:
                    allowance.left -= 1
                    return True
                if monotonic() >= end or (tries_once and allowance.is_full):
                    return False
                if me not in self._errors:
                    await me.wait(min(end, monotonic() + RETRY) if is_first and allowance.left else end)
            raise self._errors[me]
        finally:
            self._trying_once.pop(me, None)
            self._errors.pop(me, None)
            self._line.leave(me)

    def fail(self, error: BaseException) -> None:
        """Raise `error` in all waiting tasks."""
        for waiter in self.waiters:
            self._errors[waiter] = error
            waiter()

    def _answered(self) -> None:
        if self.allowance.is_full:
            for waiter in self._trying_once:
                waiter()
        else:
            self._line.wake()
            self._hold()

    def _hold(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        seconds = min(max(self.period * HOLD, 0.001), HOLD_SECONDS_MAX) if self.waiters else 0.0
        self._timer = self._limiters.host.loop.call_later(seconds, self._give_back)

    def _give_back(self) -> None:
        if self.allowance.request is not None:
            return
        if self.waiters:
            self._hold()
            return
        self.link.state.give_back(self._name)
        del self.link.state.allowances[self._name], self._limiters.queues[self._name]
        self.link.flush()


class Limiters(OwnedService[LimiterState]):
    """The limiters that one node uses."""

    name = "limiters"
    owner_class = "ringcast:Limiters"

    def __init__(self, shared: Shared) -> None:
        super().__init__(shared, LimiterState)
        self.queues: dict[str, WaitQueue] = {}
        self._replaced: dict[tuple[str, float], float] = {}
        """The names and periods that this node has replaced, each with the time until which its entries would count."""

    def use_period(self, name: str, period: float) -> None:
        """Let a period take over from the one in use, with a warning.

        A shorter period makes the owner forget entries, so two that alternate would not keep to the longer one. Nodes
        of two releases of an application do alternate for a while; only a node that does so itself is refused.

        Raises:
            ConfigError: If this node has replaced that very period, and entries made under it would still count.
        """
        in_use = self.link(shard_of(name)).state.period_of(name)
        queue = self.queues.get(name)
        if in_use is None and queue is not None and queue.waiters:
            in_use = queue.period
        if self._replaced and monotonic() < self._replaced.get((name, period), -math.inf):
            raise ConfigError(
                f"limiter {name!r}: node {self.host.node_id} has just replaced the period of {period:g} s, and now "
                f"returns to it. Give each period a name of its own, and enter both limiters to keep to both rates"
            )
        if in_use is None or in_use == period or (now := monotonic()) < self._replaced.get((name, in_use), -math.inf):
            return
        self._replaced = {use: until for use, until in self._replaced.items() if until > now}
        self._replaced[name, in_use] = now + in_use
        if self.shared.is_news("limiter", name):
            self.host.log.info(
                "a limiter is used with another period, and the latest counts",
                limiter=name,
                period=period,
                before=in_use,
                advice="to keep to both rates, give each period a name of its own, and enter both limiters",
            )

    def fail(self, state: LimiterState, error: BaseException) -> None:
        """Fail the tasks that wait for the limiters in `state`."""
        for name in state.allowances:
            self.queues[name].fail(error)

    def snapshot(self) -> list[dict[str, Any]]:
        """Return the limiters that tasks of this node are entering."""
        return [
            {"name": name, "limit": e.limit, "period": e.period, "waiting": len(e.waiters), "owner": e.link.owner}
            for name, e in self.queues.items()
        ]


class Limiter:
    """The result of `Node.limiter`."""

    def __init__(self, shared: Shared, name: str, limit: int, period: float, timeout: float | None) -> None:
        """Describe the limiter; this sends nothing."""
        self._shared = shared
        self._name = name
        self._limit = limit
        self._period = period
        self._timeout = timeout
        self._what = f"limiter {name!r} ({limit} in {period:g} s)"

    def __repr__(self) -> str:
        """Show the name and the rate."""
        return f"<{self._what}>"

    async def __aenter__(self) -> None:
        """Wait for an entry."""
        if type(turn := running_turn()) is BetweenSteps:
            await turn.steps.locks.pay(f"limiter {self._name!r}", self._enter)
        else:
            await self._enter()

    async def _enter(self) -> None:
        self._shared.require_member(self._what)
        limiters = self._shared.service(Limiters)
        timeout = self._timeout
        limiters.use_period(self._name, self._period)
        queue = limiters.queues.get(self._name)
        if queue is None:
            queue = limiters.queues[self._name] = WaitQueue(limiters, self._name)
        if (queue.limit, queue.period) != (self._limit, self._period):
            queue.limit = self._limit
            queue.period = self._period
            queue.link.state.set_rate(self._name, self._limit, self._period)
            queue.link.flush()
        end = math.inf if timeout is None else monotonic() + (timeout or self._shared.router.ask_timeout)
        if not await queue.enter(end, timeout == 0):
            raise TimeoutError(
                f"{self._what} did not admit the call within {timeout} s: "
                "raise the timeout, or reduce the rate of calls"
            )

    async def __aexit__(self, *error: object) -> None:
        """Do nothing: an entry counts from when it began."""
