"""Which starts a log of stops cancels, and what it forgets."""

from __future__ import annotations

import random

import pytest

from ringcast.runtime.supervision.rejoining import stop_log
from ringcast.runtime.supervision.rejoining.stop_log import StartOrigin, StopLog, StopRecord, origin_in, stop_from_wire

ACTOR = "Oven", "left"
ORIGIN = StartOrigin("node 1 0", "aaaa", 1000)


@pytest.mark.parametrize(
    ("call", "generation", "at_ms", "cancels"),
    [
        (ORIGIN.call, "bbbb", 1, True),  # whatever the clock says
        ("another", "aaaa", 2000, False),
        ("another", "bbbb", 2000, True),
        ("another", "bbbb", 999, False),
        ("", "aaaa", 2000, True),
        ("", "aaaa", 999, False),
    ],
)
def test_a_stop_cancels_its_own_start_and_earlier_ones_elsewhere(
    call: str, generation: str, at_ms: int, cancels: bool
) -> None:
    stop, log = StopRecord(ACTOR, call, generation, at_ms), StopLog()
    log.add(stop_from_wire(stop.to_wire()))
    assert stop.cancels(ORIGIN) == log.cancels(ACTOR, ORIGIN) == cancels
    assert log.knows(ACTOR)
    assert not log.cancels(("Oven", "right"), ORIGIN)


@pytest.mark.parametrize(
    ("call", "prevailing", "cancels"),
    [(ORIGIN.call, "aaaa", True), ("", "aaaa", True), ("another", "bbbb", True), ("another", "aaaa", False)],
)
def test_the_stop_of_a_namesake_counts_only_in_the_prevailing_generation(
    call: str, prevailing: str, cancels: bool
) -> None:
    log = StopLog()
    log.add(StopRecord(ACTOR, call, "bbbb", 2000))
    assert log.cancels(ACTOR, ORIGIN, prevailing) == cancels


def test_logs_agree_in_whatever_order_they_learn() -> None:
    rng = random.Random(0)
    for _ in range(100):
        stops = [StopRecord(ACTOR, rng.choice(["", "x", "y"]), rng.choice("ab"), rng.randrange(9)) for _ in range(4)]
        one, other = StopLog(), StopLog()
        for stop, shuffled in zip(stops * 2, rng.sample(stops, 4) * 2, strict=True):
            one.add(stop)
            other.add(shuffled)
        origin = StartOrigin(rng.choice("xyz"), rng.choice("ab"), rng.randrange(9))
        assert one.digest == other.digest
        assert one.cancels(ACTOR, origin) == other.cancels(ACTOR, origin) == any(s.cancels(origin) for s in stops)


def test_a_start_is_later_than_a_known_stop_although_the_clock_is_behind() -> None:
    log = StopLog()
    assert log.is_empty
    assert log.time_for(ACTOR, 5) == 5
    log.add(StopRecord(ACTOR, "", "aaaa", 2000))
    assert not log.cancels(ACTOR, StartOrigin("new", "bbbb", log.time_for(ACTOR, 5)))


def test_a_full_log_says_since_when_it_is_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stop_log, "STOPS_MAX", 2)
    stops = [StopRecord(ACTOR, "x", "a", 1), StopRecord(ACTOR, "x", "b", 2), StopRecord(("Oven", 1), "", "a", 3)]
    stops.append(StopRecord(("Oven", 2), "", "a", 4))
    log, recent = StopLog(), StopLog()
    for stop in stops:
        log.add(stop)
    for stop in stops[2:]:
        recent.add(stop)
    assert (log.stops(), log.digest, log.complete_since_ms) == (stops[2:], recent.digest, 2)
    assert not log.cancels(ACTOR, StartOrigin("x", "a", 0))


def test_an_origin_is_read_from_a_claim() -> None:
    assert origin_in(str(ORIGIN)) == origin_in(f"{ORIGIN} by other 2 merged") == ORIGIN
    assert origin_in("node 1 0") is origin_in("node 1 merged") is origin_in(None) is None
