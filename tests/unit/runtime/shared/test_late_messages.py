"""The pure rules ignore requests and notices that come after their subject has gone."""

from __future__ import annotations

import math

from ringcast.runtime.shared.locks.limiter_rules import LimiterRules
from ringcast.runtime.shared.locks.lock_rules import LockState
from ringcast.runtime.shared.topics.rules import TopicRules, TopicState


def test_a_second_release_sends_nothing() -> None:
    state = LockState()
    state.answer(1, 0.0)
    ticket = state.take("x", 1, False, False, lambda: None)
    state.release(ticket)
    state.release(ticket)
    assert [request[0] for request in state.channel.unacknowledged] == ["take", "release"]


def test_a_new_rate_does_not_revive_a_forgotten_limiter() -> None:
    rules = LimiterRules(1)
    rules._apply("a", ["rate", "x", 5, 1.0], 0.0)
    assert (rules.windows, rules.notified) == ({}, {})


def test_notices_for_a_topic_that_a_node_has_left_get_no_answer() -> None:
    state = TopicState()
    state.answer(1, 0.0)
    state._apply(["copy", "x", "stream", 1, {}], 0.0)
    state._apply(["subscribed", "x", 1, {}], 0.0)
    assert not state.channel.unacknowledged
    assert not state.is_in_use


def test_rules_without_timers_ask_for_no_further_tick() -> None:
    rules = TopicRules(1)
    rules.deadline = 1.0
    rules.tick(1.0)
    assert rules.deadline == math.inf
