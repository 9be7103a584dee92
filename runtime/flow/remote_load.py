"""Load shedding at the caller, for an actor on another node that replies late.

An overloaded actor serves its oldest message first, so eventually every reply comes too late. Once a call has waited
half its timeout, this node starts to track its pending calls to the actor and the rate of replies. A new ask is refused
unsent if the calls ahead of it would use more than a fraction of its timeout. Admitted calls then finish in time,
refused calls cost the owner nothing, and message order is preserved.

A call that waited here for credit is checked again before it is sent. It has less time left by then, and the owner's
queue is as long as before.

A long wait can also mean that the actor paused, or that its turns are just long. So until the first refusal or timeout,
the fraction is close to 1 and a few replies must be seen first. Afterwards it is lower, to shrink the queue.

By Little's law, latency is the number of pending calls divided by replies per second. Each node measures its own share
of the actor's throughput, so many nodes together fill the queue no further than one would. Time counts only while calls
are pending, so a rarely used actor does not look slow. After a timeout, an estimate without data admits every call, and
one that sees no replies admits fewer and fewer.

Tells have no replies. A separate estimate measures how quickly waiting tells are accepted. It starts once a tell has
waited half its timeout, and refuses tells that would not be accepted in time. `read_only` calls run concurrently and
streams have a timeout per item, so neither is counted or refused.

References:
    J. D. C. Little, "A Proof for the Queuing Formula L = λW", Operations Research 9 (1961).
    K. Nichols, V. Jacobson, "Controlling Queue Delay", ACM Queue 10 (2012): queueing time matters, not length.
"""

from __future__ import annotations

from asyncio import Future
from collections.abc import Callable
from typing import Final, Protocol, Self

from ringcast.clock import monotonic

EARLY: Final = 0.5
"""Tracking starts when a call has waited this fraction of its timeout."""
FIRST_PART: Final = 0.85
"""Fraction of a call's remaining time that earlier calls may use. The rest is for its turn and the network."""
PART: Final = 0.6
"""Replaces `FIRST_PART` after a timeout or refusal, to shrink the queue."""
ENOUGH: Final = 4.0
"""Replies needed to trust the measured rate before the first refusal."""
FEW: Final = 4
"""With fewer pending calls, none is refused: it would save little, and a timeout tells the caller more."""
HORIZON: Final = 1.0
"""Busy seconds after which earlier measurements are halved in weight."""
CALM: Final = 5.0
"""Seconds without a refusal or timeout after which tracking ends."""


class PendingCall(Protocol):
    """The future of a call whose completion is measured."""

    @property
    def is_answered(self) -> bool:
        """Whether the finished call got a reply from its handler."""
        ...

    def add_done_callback(self, callback: Callable[[Self], object], /) -> None:
        """See `asyncio.Future`."""


class RemoteLoad:
    """How far one actor is behind, as seen from this node."""

    __slots__ = ("_answered", "_busy", "_part", "_seen", "_until", "ahead")

    def __init__(self, now: float) -> None:
        """Start measuring at monotonic time `now`."""
        self.ahead = 0
        """Number of pending calls."""
        self._answered = 0.0
        self._part = FIRST_PART
        self._busy = 0.0
        """Seconds with calls pending, over which `_answered` replies arrived."""
        self._seen = now
        self._until = now + CALM

    @property
    def wait(self) -> float:
        """A low estimate of the seconds that the pending calls will take."""
        return self.ahead * self._busy / (self._answered + 1.0)

    def admits(self, left: float, now: float, behind: int = 0) -> bool:
        """Return whether to send a call with `left` seconds remaining and `behind` pending calls queued after it."""
        self._advance(now)
        if (self._part == FIRST_PART and self._answered < ENOUGH) or self.ahead - behind < FEW:
            return True
        if (self.ahead - behind) * self._busy <= self._part * left * (self._answered + 1.0):
            return True
        self.late(now)
        return False

    def late(self, now: float) -> None:
        """Record a timeout, or a refusal that avoided one."""
        self._part = PART
        self._until = now + CALM

    def is_over(self, now: float) -> bool:
        """Return whether `CALM` seconds have passed without a timeout or refusal."""
        return now >= self._until

    def count(self, call: PendingCall) -> None:
        """Count a call as pending until it is done."""
        self.ahead += 1
        call.add_done_callback(self._done)

    def count_teller(self, taken: Future[None]) -> None:
        """Count a tell as pending until it is accepted or refused."""
        self.ahead += 1
        taken.add_done_callback(self._taken)

    def _taken(self, taken: Future[None]) -> None:
        self._advance(monotonic())
        self.ahead -= 1
        if not taken.cancelled() and taken.exception() is None:
            self._answered += 1.0

    def _done(self, call: PendingCall) -> None:
        self._advance(monotonic())
        self.ahead -= 1
        if call.is_answered:
            self._answered += 1.0

    def _advance(self, now: float) -> None:
        if self.ahead:
            self._busy += now - self._seen
        self._seen = now
        if self._busy > HORIZON:
            self._busy *= 0.5
            self._answered *= 0.5
