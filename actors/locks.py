"""The public interface of locks, semaphores and rate limiters."""

import math
from contextlib import AbstractAsyncContextManager
from typing import cast

from .shared import SharedAccess, checked_name

COUNT_MAX = 10**12


class LockAccess(SharedAccess):
    """Provides `lock`, `semaphore` and `limiter` to nodes and contexts. Tasks may share and reuse their results."""

    __slots__ = ()

    def lock(
        self, name: str, *, timeout: float | None = None, durable: bool = False
    ) -> AbstractAsyncContextManager[int, None]:
        """Return a distributed lock, which one task in the cluster holds at a time, in order of arrival.

        Entering it returns a fencing token, an int that increases with every holder. Pass the token to the system that
        the block modifies::

            async with node.lock("nightly-report") as fence:
                await db.execute("update report set fence = $1 where fence <= $1", fence)

        Args:
            name: The cluster-wide name.
            timeout: The maximum time to wait for the lock, in seconds. 0 makes one attempt, and None waits
                indefinitely.
            durable: Whether to refuse a cluster without a store, whose tokens rely on the clock after all nodes have
                stopped.

        Raises:
            TimeoutError: If the lock was not free within `timeout`.
            LockLost: If this node lost its lease or left the cluster. The block is cancelled first.
            RuntimeError: If the current task already holds the lock.
            ConfigError: If `durable` is set and the cluster has no store.
            StoreError: If the store is needed for a fence and is unavailable.
        """
        made = self._open("semaphore", "lock", checked_name("lock", name), 1, _timeout(timeout), bool(durable))
        return cast("AbstractAsyncContextManager[int, None]", made)

    def semaphore(
        self, name: str, places: int, *, timeout: float | None = None, durable: bool = False
    ) -> AbstractAsyncContextManager[int, None]:
        """Return a semaphore that limits concurrent holders: ``async with node.semaphore("gpu-jobs", 4) as fence``.

        Each holder gets its own fencing token. If callers specify different capacities, the most recent applies. See
        `lock` for the other arguments and the errors.
        """
        name = checked_name("semaphore", name)
        places = _count("places", places)
        made = self._open("semaphore", "semaphore", name, places, _timeout(timeout), bool(durable))
        return cast("AbstractAsyncContextManager[int, None]", made)

    def limiter(
        self, name: str, limit: int, period: float, *, timeout: float | None = None
    ) -> AbstractAsyncContextManager[None, None]:
        """Return a rate limiter for the whole cluster: ``async with node.limiter("smtp", 100, 60.0)``.

        It may allow a little less than its limit, and can pause for a few seconds when the members change.

        Args:
            name: The cluster-wide name. If callers specify different rates, the most recent applies.
            limit: The maximum number of acquisitions in any `period`.
            period: The length of the sliding window in seconds.
            timeout: The maximum time to wait, in seconds. 0 makes one attempt, and None waits indefinitely.

        Raises:
            TimeoutError: If the limiter could not be acquired within `timeout`.
            ConfigError: If this node switches back to an earlier `period` for this name before that period has elapsed.
        """
        if isinstance(period, bool) or not isinstance(period, (int, float)) or not 0.001 <= period < math.inf:
            raise ValueError(f"period={period!r:.100}: it takes seconds, at least 0.001")
        name = checked_name("limiter", name)
        limit = _count("limit", limit)
        made = self._open("limiter", name, limit, float(period), _timeout(timeout))
        return cast("AbstractAsyncContextManager[None, None]", made)


def _count(option: str, value: int) -> int:
    if type(value) is not int or not 1 <= value <= COUNT_MAX:
        raise ValueError(f"{option}={value!r:.100}: it takes a whole number from 1 to {COUNT_MAX:,}")
    return value


def _timeout(seconds: float | None) -> float | None:
    if seconds is None or seconds == math.inf:
        return None
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or not seconds >= 0:
        raise ValueError(f"timeout={seconds!r:.100}: it takes seconds, 0 to try once, or None")
    return seconds
