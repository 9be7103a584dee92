"""Rations the event loop's time that one credential uses on a node, whichever way its calls arrive.

Work such as decoding a call's arguments cannot be divided. So it is charged afterwards, and the credential's next work
waits until the quota has recovered. With a share of a half, a stall is followed by at least as much time for others.

Long work is measured in CPU time, so a busy machine is not charged to clients. A share below `ORDINARY_SHARE` applies
only to the long steps that a client's input causes. It is meant against stalls, and must not slow down small calls.

References:
    ITU-T I.371, Annex A: the virtual scheduling algorithm, which `TimeQuota` implements.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Hashable
from time import thread_time
from weakref import WeakValueDictionary

from ringcast._timing.clock import monotonic
from ringcast.interpreter.memory import collections_since_full

LONG = 0.001
"""Steps longer than this many seconds are charged at the quota's own share."""

BURST = 0.01
"""Burst allowance: seconds of long steps available to an idle client, enough for a few large messages."""

ORDINARY_SHARE = 0.5
"""The lowest share for short steps, for replies, and for steps in which a full garbage collection runs."""

STRANGERS_SHARE = 0.005
"""The share of a connection that has shown no credential yet."""

_SWEEP_MIN = 64
"""The number of quotas from which unused ones are forgotten."""


class TimeQuota:
    """A rate limit on the event loop time of one credential.

    Attributes:
        used: The seconds charged so far. Who times a step subtracts what was charged within it.
        queue: Is held by the one task that awaits `allowed`. New requests then alternate with those that are waiting to
            be decoded, instead of all passing them.
    """

    def __init__(self, share: float) -> None:
        """Create an unused quota for the fraction `share` of the time."""
        self.used = 0.0
        self.queue = asyncio.Lock()
        self._share = share
        self._ordinary_share = max(share, ORDINARY_SHARE)
        self._paid_until = float("-inf")
        self._waiters: deque[Callable[[], None]] = deque()

    def spend(self, seconds: float, now: float, *, is_ordinary: bool = False) -> None:
        """Charge `seconds` at monotonic time `now`; see `ORDINARY_SHARE`."""
        self.used += seconds
        share = self._ordinary_share if is_ordinary else self._share
        self._paid_until = max(self._paid_until, now) + seconds / share

    def wait(self, now: float) -> float:
        """Return the seconds until the next step is allowed; zero or less if it is allowed now."""
        return self._paid_until - now - BURST / self._share

    def is_full(self, now: float) -> bool:
        """Return whether the quota has fully recovered."""
        return self._paid_until <= now

    def charge[T](self, work: Callable[..., T], *args: object, is_ordinary: bool = False) -> T:
        """Return ``work(*args)``, and charge its time, also if it raises."""
        young = collections_since_full()
        began = monotonic()
        cpu_before = thread_time()
        try:
            return work(*args)
        finally:
            now = monotonic()
            took = now - began
            if took > LONG:
                took = thread_time() - cpu_before
            has_collected = collections_since_full() < young
            self.spend(took, now, is_ordinary=is_ordinary or took <= LONG or has_collected)

    def when_allowed(self, resume: Callable[[], None]) -> None:
        """Call `resume` once a step is allowed. Waiters take turns, so none is starved by another."""
        self._waiters.append(resume)
        if len(self._waiters) == 1:
            self._resume_later()

    async def allowed(self) -> None:
        """Wait until a step is allowed, behind those who wait already."""
        if self._waiters or self.wait(monotonic()) > 0:
            turn = asyncio.Event()
            self.when_allowed(turn.set)
            await turn.wait()

    def _resume_later(self) -> None:
        loop = asyncio.get_running_loop()
        wait = self.wait(monotonic())
        if wait > 0:
            loop.call_later(max(wait, LONG), self._resume_next)  # a shorter timer may fire before its time
        else:
            loop.call_soon(self._resume_next)

    def _resume_next(self) -> None:
        """Resume one waiter. A task that it wakes does its work, and is charged, before the next is looked at."""
        try:
            if self.wait(monotonic()) <= 0:
                try:
                    self._waiters[0]()
                finally:
                    self._waiters.popleft()
        finally:
            if self._waiters:
                self._resume_later()


class TimeQuotas:
    """The quotas of one node, by credential. One is kept while anything refers to it, or it has not recovered."""

    def __init__(self, share: float) -> None:
        """Give each credential the fraction `share` of the time."""
        self._share = share
        self._all: WeakValueDictionary[Hashable, TimeQuota] = WeakValueDictionary()
        self._recent: dict[Hashable, TimeQuota] = {}
        self._sweep_at = _SWEEP_MIN

    def of(self, credential: Hashable) -> TimeQuota:
        """Return a credential's quota."""
        quota = self._recent.get(credential)
        if quota is None:
            if len(self._recent) >= self._sweep_at:
                self._forget_recovered()
            quota = self._all.setdefault(credential, TimeQuota(self._share))
            self._recent[credential] = quota
        return quota

    def _forget_recovered(self) -> None:
        now = monotonic()
        self._recent = {name: quota for name, quota in self._all.items() if not quota.is_full(now)}
        self._sweep_at = max(2 * len(self._all), _SWEEP_MIN)
