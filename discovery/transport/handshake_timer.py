"""The time limit of a handshake, which does not blame the peer for delays of this node's own event loop.

A handshake takes several iterations of the loop at each end. On an overloaded node one iteration can take seconds, so
a plain timer would end every handshake, and each retry would start from nothing.

The limit is therefore counted in ticks, and each tick is scheduled when the previous one has run. However late the loop
is, a tick uses up only its own length. On a loop that is not late, this is the same as a plain timer.

Received bytes never extend the limit, so a peer gains nothing by sending slowly. Only the owner of the timer extends
it, when the handshake has completed a step.

Rejected: more time for connections from members' addresses, which unauthenticated peers on the same machine would get
too.
"""

import asyncio
from collections.abc import Callable

TICKS = 6
"""The number of ticks in a limit, and so the number of loop iterations that a handshake gets at least."""

_LAST_READ = 0.001
"""Seconds from the end of a silent peer's time to its expiry, in which the loop reads what has arrived."""


class HandshakeTimer:
    """Calls a function when a handshake has taken too long. It starts when it is created.

    Attributes:
        own_delay: The seconds by which this node's event loop has been late so far.
    """

    def __init__(
        self, seconds: float, on_expired: Callable[[], object], has_begun: Callable[[], bool] = lambda: True
    ) -> None:
        """Start the timer.

        Args:
            seconds: The time limit.
            on_expired: Called when the time is over.
            has_begun: Returns whether this node has answered the peer's first message. Until then the peer has not
                been waiting for this node, so it gets `seconds` and no more, however late the loop is.
        """
        self.own_delay = 0.0
        self._loop = asyncio.get_running_loop()
        self._seconds = seconds
        self._tick_seconds = seconds / TICKS
        self._on_expired = on_expired
        self._has_begun = has_begun
        self._seconds_left = seconds
        self._plain_deadline = self._loop.time() + seconds
        """When a plain timer would expire."""
        self._tick_due = 0.0
        self._handle: asyncio.TimerHandle | None = None
        """The next tick. None once the timer has expired or was cancelled."""
        self._schedule_tick()

    def restart(self, seconds: float | None = None) -> None:
        """Give the next step of the handshake the whole limit, or `seconds`. Does nothing if the timer has ended."""
        if self._handle is None:
            return
        self.cancel()
        self._seconds_left = self._seconds if seconds is None else seconds
        self._plain_deadline = self._loop.time() + self._seconds_left
        self._schedule_tick()

    def cancel(self) -> None:
        """End the timer without calling `on_expired`."""
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None
            self._record_delay()

    def _schedule_tick(self) -> None:
        now = self._loop.time()
        wait = self._tick_seconds
        if not self._has_begun():
            wait = min(wait, self._plain_deadline - now)
        self._tick_due = now + wait
        self._handle = self._loop.call_later(wait, self._tick, wait)

    def _tick(self, waited: float) -> None:
        self._record_delay()
        self._seconds_left -= waited
        if self._seconds_left < _LAST_READ:  # not 0, because of rounding
            self._expire()
        elif not self._has_begun() and self._loop.time() >= self._plain_deadline:
            # The peer's first message may have arrived while the loop was blocked, and uvloop runs timers before it
            # reads. So decide only in the next iteration.
            self._tick_due = self._loop.time() + _LAST_READ
            self._handle = self._loop.call_later(_LAST_READ, self._expire_unless_begun)
        else:
            self._schedule_tick()

    def _expire_unless_begun(self) -> None:
        if self._has_begun():
            self._schedule_tick()
        else:
            self._expire()

    def _expire(self) -> None:
        self._handle = None
        self._on_expired()

    def _record_delay(self) -> None:
        self.own_delay += max(self._loop.time() - self._tick_due, 0.0)
