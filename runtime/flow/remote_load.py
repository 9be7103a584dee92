"""Spares a swamped node the calls that it would answer too late, by refusing them at their caller.

The owner sees the real line, and applies the rule of `overload` to it. That fails only if its event loop is swamped:
calls then wait where it cannot see them, and a refusal costs about as much as a turn. A caller sees little, so it is
timid. It judges each handler by the calls to that handler alone, and refuses a call only if all of this holds:

* `SAMPLES_MIN` calls with a similar or longer time limit have timed out or were refused by the owner.
* The last miss or refusal is less than `CALM_SECONDS` old, and calls have been pending since.
* At the measured rate of replies, the calls ahead would take more than the fraction `WAIT_FRACTION` of its time.

Counting starts once a call has waited half its timeout. Each node measures its own share of the replies, so many nodes
together fill the mailbox no further than one would. A call that has waited here for credit is checked again before it
is sent, because the owner cannot know of that wait.

Tells have no replies: a second `RemoteLoad` measures how quickly those that wait for room are accepted.
"""

import math
from asyncio import Future
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol, Self

from ringcast._timing.clock import monotonic
from ringcast.errors import MailboxFull

from .overload import CALLS_AHEAD_MIN, CALM_SECONDS, SAMPLES_MIN, WAIT_FRACTION, TurnTime

SIMILAR: Final = 2.0
"""A miss speaks of calls with up to this many times its time. The first are counted when half of theirs is over."""
LULL: Final = 0.25
"""Seconds after a refusal in which having no pending call proves nothing, since a swamped node replies in batches."""
TELLS: Final = ""
"""The name of the handler that all tells count under."""


class MeasuredCall(Protocol):
    """The future of a call whose completion is measured."""

    @property
    def is_answered(self) -> bool:
        """Whether the finished call got a reply from its handler."""
        ...

    def cancelled(self) -> bool: ...

    def exception(self) -> BaseException | None: ...

    def add_done_callback(self, callback: Callable[[Self], object], /) -> None: ...


class _Share:
    """The pending calls to one handler, and what became of the earlier ones."""

    __slots__ = ("_began", "_limits", "_missed_at", "_refused_at", "_replies", "_running", "_seen", "pending")

    def __init__(self, now: float) -> None:
        self.pending = 0
        self._replies = TurnTime()
        """From one reply to the next, while calls are pending."""
        self._running = 0.0
        self._began = self._seen = now
        self._limits: list[float] = []
        """The `SAMPLES_MIN` longest timeouts of the missed calls, in seconds, ascending."""
        self._missed_at = self._refused_at = -math.inf

    def advance(self, now: float) -> None:
        if self.pending:
            self._running += now - self._seen
        self._seen = now
        if now - max(self._missed_at, self._refused_at) >= CALM_SECONDS:
            self._limits.clear()

    def served(self) -> None:
        self._replies.add(self._running)
        self._running = 0.0

    def missed(self, limit: float, now: float) -> None:
        self._limits = sorted([*self._limits, limit])[-SAMPLES_MIN:]
        self._missed_at = now

    def refused(self, now: float) -> None:
        self._refused_at = now

    def has_missed(self, left: float) -> bool:
        return len(self._limits) == SAMPLES_MIN and left <= SIMILAR * self._limits[0]

    def is_measured(self, now: float) -> bool:
        """Return whether there were enough replies, or a silence too long for one slow turn ahead of quick ones."""
        return self._replies.count >= SAMPLES_MIN or now - self._began >= CALM_SECONDS + self._limits[-1]

    def wait(self, ahead: int) -> float:
        """Return the seconds that `ahead` calls take: at least as long as no reply has come, so a backlog can drain."""
        return max(ahead * self._replies.including(self._running), self._running)

    def is_idle(self, now: float) -> bool:
        return not self.pending and now - self._refused_at >= LULL


class RemoteLoad:
    """How far one actor is behind, as seen from this node. Times are in monotonic seconds."""

    __slots__ = ("_actor", "_shares", "_until")

    def __init__(self, actor: str, deadline: float) -> None:
        """Start measuring the actor of this name, because a call with this `deadline` is slow."""
        self._actor = actor
        self._shares: dict[str, _Share] = {}
        self._until = deadline + CALM_SECONDS

    def ahead(self, handler: str, behind: int = 0) -> int:
        """Return the number of pending calls to a handler, less the `behind` that are queued after the one in hand."""
        return self._shares[handler].pending - behind if handler in self._shares else 0

    def too_long(self, handler: str, ahead: int, left: float, now: float) -> float | None:
        """Return the seconds that `ahead` calls take, if that is a reason to refuse one with `left` seconds."""
        share = self._share(handler, now)
        if ahead < CALLS_AHEAD_MIN or not share.has_missed(left):
            return None
        if handler != TELLS and not share.is_measured(now):  # a tell waits behind a whole mailbox in any case
            return None
        wait = share.wait(ahead)
        return wait if wait > WAIT_FRACTION * left else None

    def refused(self, handler: str, now: float) -> None:
        """Note a refusal, which stands for the miss that it has avoided."""
        self._share(handler, now).refused(now)
        self._until = max(self._until, now + CALM_SECONDS)

    def is_over(self, now: float) -> bool:
        """Return whether to stop measuring: nothing is pending, or nothing was late for a while."""
        return now >= self._until or all(share.is_idle(now) for share in self._shares.values())

    def count(self, call: MeasuredCall, handler: str, deadline: float, now: float) -> None:
        """Count a call as pending until it is done."""
        self._share(handler, now).pending += 1
        call.add_done_callback(partial(self._done, handler, deadline - now, deadline))

    def count_teller(self, taken: Future[None], limit: float, now: float) -> None:
        """Count a tell as pending until it is accepted or refused."""
        self._share(TELLS, now).pending += 1
        taken.add_done_callback(partial(self._taken, limit))

    def _share(self, handler: str, now: float) -> _Share:
        """Return what is known of a handler now. An idle one starts anew."""
        share = self._shares.get(handler)
        if share is None or share.is_idle(now):
            share = self._shares[handler] = _Share(now)
        share.advance(now)
        return share

    def _taken(self, limit: float, taken: Future[None]) -> None:
        is_served = not taken.cancelled() and taken.exception() is None
        self._end(TELLS, limit, is_served=is_served, is_missed=self._is_refused(taken))

    def _done(self, handler: str, limit: float, deadline: float, call: MeasuredCall) -> None:
        self._end(
            handler, limit, is_served=call.is_answered, is_missed=monotonic() >= deadline or self._is_refused(call)
        )

    def _is_refused(self, call: MeasuredCall | Future[None]) -> bool:
        """Return whether this actor had no room. Its handler may also pass on the refusal of another."""
        error = None if call.cancelled() else call.exception()
        return isinstance(error, MailboxFull) and error.actor == self._actor

    def _end(self, handler: str, limit: float, *, is_served: bool, is_missed: bool) -> None:
        now = monotonic()
        share = self._share(handler, now)
        share.pending -= 1
        if is_served:
            share.served()
        if is_missed:  # a reply can be late, too, if it overtakes the sweep of a busy node
            share.missed(limit, now)
            self._until = max(self._until, now + CALM_SECONDS)
