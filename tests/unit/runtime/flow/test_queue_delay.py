"""Load shedding in overloaded mailboxes, in virtual time."""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringcast.runtime.flow.queue_delay import HORIZON, LONG, LOOK, NEAR, ROUNDS, QueueDelay

LIMIT = 1.0


@dataclass(slots=True)
class Owner:
    """A model actor with a constant turn time, which checks its queue after yielding to the event loop."""

    turn: float
    every: int = 1
    """Turns between checks of the queue."""
    away: float = 0.0
    now: float = 0.0
    begun: int = 0
    queue: deque[float] = field(default_factory=deque[float])
    """Deadlines."""
    delay: QueueDelay | None = None
    dropped: int = 0
    expired: int = 0
    spare: list[float] = field(default_factory=list[float])
    """Seconds remaining for each message when its turn ended."""

    def look(self) -> None:
        left = self.queue[-1] - self.now if self.queue else math.inf
        if not self.queue or self.queue[0] - self.now >= LONG * (self.delay.longest if self.delay else left):
            self.delay = None
            return
        if self.delay is None:
            self.delay = QueueDelay(self.now, self.begun, left)
        self.delay.look(self.now, self.begun, left, self.away)
        while self.queue and self.delay.drops(self.queue[0] - self.now, left, len(self.queue)):
            self.queue.popleft()
            self.dropped += 1

    def serve(self) -> None:
        """Run one turn or idle briefly, then yield to the simulated loop when due."""
        if not self.queue:
            self.now += self.turn
            return
        deadline = self.queue.popleft()
        if deadline < self.now:
            self.expired += 1
            return
        self.begun += 1
        self.now += self.turn
        self.spare.append(deadline - self.now)
        if self.begun % self.every == 0:
            self.now += self.away
            self.look()

    def offered(self, rate: float, seconds: float, limit: float = LIMIT) -> None:
        """Receive `rate` evenly spaced messages per second for `seconds`."""
        sent, until, begin = 0, self.now + seconds, self.now
        while self.now < until:
            while begin + sent / rate <= self.now:
                self.queue.append(begin + sent / rate + limit)
                sent += 1
            self.serve()


@given(
    turn=st.floats(0.0005, 0.02),
    every=st.integers(1, 10),
    load=st.floats(1.3, 8.0),
    away=st.floats(0.0, 0.01),
)
def test_under_any_overload_replies_are_timely_and_the_actor_stays_busy(
    turn: float, every: int, load: float, away: float
) -> None:
    owner = Owner(turn, every, away)
    most = 1.0 / (turn + away / every)
    owner.offered(load * most, 5.0)
    assert len(owner.spare) >= 0.95 * 5.0 * most, "nobody is refused whose turn it could have been"
    assert owner.expired == 0
    late = sum(spare < ROUNDS * away - every * turn for spare in owner.spare)
    assert late <= 0.01 * len(owner.spare), "an answer has the time that the loops of both nodes need"


@given(turn=st.floats(0.0005, 0.02), load=st.floats(0.1, 0.9))
def test_load_within_capacity_is_never_dropped(turn: float, load: float) -> None:
    owner = Owner(turn)
    owner.offered(load / turn, 3.0)
    assert owner.dropped == owner.expired == 0


@given(stop=st.floats(0.1, 0.9), waiting=st.integers(1, 80))
def test_a_queue_that_has_stood_still_and_moves_again_is_left_as_it_is(stop: float, waiting: int) -> None:
    owner = Owner(0.001)
    owner.offered(10.0, 1.0)  # it has been looked at before
    owner.queue.extend(owner.now + stop * number / waiting + LIMIT for number in range(waiting))
    owner.now += stop
    owner.look()
    while owner.queue:
        owner.serve()
    assert owner.dropped == 0


def test_one_long_turn_does_not_set_the_rate_estimate() -> None:
    delay = QueueDelay(0.0, 0, LIMIT)
    delay.look(LOOK, 50, LIMIT, 0.0)
    assert not delay.drops(0.4, LIMIT, 500)
    delay.look(LOOK + HORIZON + 0.1, 51, LIMIT, 0.0)
    assert not delay.drops(0.01, LIMIT, 100), "by that turn alone they would take a minute"
    delay.look(2 * LOOK + HORIZON + 0.1, 101, LIMIT, 0.0)
    assert not delay.drops(0.01, LIMIT, 100), "they take a tenth of a second"


def test_no_call_is_dropped_before_the_rate_is_known() -> None:
    delay = QueueDelay(0.0, 0, LIMIT)
    delay.look(LOOK * 0.9, 0, LIMIT, 0.0)
    assert not delay.drops(0.01, LIMIT, 1000)
    delay.look(LOOK, 0, LIMIT, 0.0)
    assert delay.drops(0.01, LIMIT, 1000)


def test_calls_near_their_deadline_are_dropped_while_the_queue_is_too_long() -> None:
    delay = QueueDelay(0.0, 0, LIMIT)
    delay.look(LOOK, 5, LIMIT, 0.0)  # a hundred a second
    assert delay.drops(NEAR - 0.01, LIMIT, 100)
    assert not delay.drops(NEAR + 0.01, LIMIT, 100), "who has time is served"
    assert not delay.drops(NEAR - 0.01, LIMIT, 50), "the last one is served in time"


def test_after_overload_calls_that_would_be_late_are_still_dropped() -> None:
    spare = ROUNDS * (0.02 + 0.01)
    delay = QueueDelay(0.0, 0, LIMIT)
    delay.look(LOOK, 5, LIMIT, 0.02)
    assert not delay.drops(spare - 0.01, LIMIT, 10), "it never was too long: whoever is at its head may be lucky"
    assert not delay.drops(NEAR + 0.01, LIMIT, 100)
    assert delay.drops(spare - 0.01, LIMIT, 10)
    assert not delay.drops(spare + 0.01, LIMIT, 10)


@pytest.mark.parametrize("away", [0.5, 5.0])
def test_a_slow_loop_leaves_calls_a_minimum_share_of_their_timeout(away: float) -> None:
    delay = QueueDelay(0.0, 0, LIMIT)
    delay.look(LOOK, 5, 0.5, away)
    assert not delay.drops(NEAR * LIMIT, 0.5, 1000)
    assert delay.drops(NEAR * LIMIT - 0.01, 0.5, 1000)


def test_old_samples_decay() -> None:
    delay = QueueDelay(0.0, 0, LIMIT)
    now, begun = 0.0, 0
    for turn in (0.1, 0.001):
        for _ in range(int(2.0 / turn)):
            now, begun = now + turn, begun + 1
            delay.look(now, begun, LIMIT, 0.0)
    assert not delay.drops(0.01, LIMIT, 300), "a thousand a second now; ten at first"
