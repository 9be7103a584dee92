"""The pure rules ignore requests and notices that come after their subject has gone."""

from __future__ import annotations

import math

from ringcast.runtime.shared.locks.limiter_rules import LimiterRules
from ringcast.runtime.shared.locks.lock_rules import LockSeat
from ringcast.runtime.shared.topics.rules import TopicRules, TopicSeat


def test_a_second_release_sends_nothing() -> None:
    seat = LockSeat()
    seat.answer(1, 0.0)
    ticket = seat.take("x", 1, False, False, lambda: None)
    seat.release(ticket)
    seat.release(ticket)
    assert [request[0] for request in seat.channel.unacknowledged] == ["take", "release"]


def test_a_new_rate_does_not_revive_a_forgotten_limiter() -> None:
    rules = LimiterRules(1)
    rules._apply("a", ["rate", "x", 5, 1.0], 0.0)
    assert (rules.windows, rules.notified) == ({}, {})


def test_notices_for_a_topic_that_a_node_has_left_get_no_answer() -> None:
    seat = TopicSeat()
    seat.answer(1, 0.0)
    seat._apply(["copy", "x", "stream", 1, {}], 0.0)
    seat._apply(["subscribed", "x", 1, {}], 0.0)
    assert not seat.channel.unacknowledged
    assert not seat.is_in_use


def test_rules_without_timers_ask_for_no_further_tick() -> None:
    rules = TopicRules(1)
    rules.deadline = 1.0
    rules.tick(1.0)
    assert rules.deadline == math.inf
