"""How late an event loop has been, for the text of a timeout: behind a slow loop, the other side is not to blame.

A node's watchdog measures the delays. They are found through the running loop, because a store does not know its node.
"""

import asyncio
import weakref
from collections import deque

from .clock import monotonic

SLOW = 0.3
"""A loop that was late for this fraction of a timeout may have caused it."""

_delays = weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, deque[tuple[float, float]]]()


def publish_delays(loop: asyncio.AbstractEventLoop, delays: deque[tuple[float, float]]) -> None:
    """Make a loop's recent heartbeats known: the time at which each ran, and by how many seconds it was late."""
    _delays[loop] = delays


def seconds_held_up(timeout: float) -> float | None:
    """Return how late the running loop was during a timeout that has just ended; None if too little to be the cause."""
    began = monotonic() - timeout
    delays = _delays.get(asyncio.get_running_loop(), ())
    late = sum(min(delay, at - began) for at, delay in delays if at > began)
    return None if late < SLOW * timeout else late


def slow_loop_reason(timeout: float) -> str | None:
    """Return a sentence that blames the running loop, if it was slow during a timeout that has just ended."""
    late = seconds_held_up(timeout)
    if late is None:
        return None
    return (
        f"This node's event loop was held up for {late:.0f} s of that time, so the server may have answered in time. "
        "Look for code that computes or blocks, and for a CPU limit: `ringcast status` shows both"
    )
