"""The checks of what replicas have done find each kind of violation."""

from __future__ import annotations

import math

import pytest

from tests.faults.chaos.history import Call, History, Turn
from tests.faults.chaos.replica import KEYS


@pytest.mark.parametrize(
    ("turns", "found"),
    [
        ([("a", 1), ("a", 1), ("b", 2)], []),
        ([("a", 1), ("b", 2), ("a", 1)], ["plain 0 acted in epoch 1 after its successor of epoch 2"]),
        ([("a", 1), ("b", 1), ("a", 1)], ["plain 0 acted in epoch 1 after its successor of epoch 1"]),
        ([("a", 2), ("b", 1)], ["the epoch of plain 0 fell from 2 to 1"]),
    ],
)
def test_a_key_that_acts_twice_or_whose_epoch_falls_is_found(turns: list[tuple[str, int]], found: list[str]) -> None:
    history = History(turns=[Turn(at, "plain 0", *turn) for at, turn in enumerate(turns)])
    assert history.violations() == found
    assert history.restarted(0.5) == ["plain 0"]


@pytest.mark.parametrize(
    ("counts", "lasts", "is_lost"),
    [([1, 2, 4], 0.5, False), ([1, 2, 2], 0.5, True), ([1, 3, 2], 0.5, True), ([1, 3, 2], 1.5, False)],
)
def test_a_lost_save_is_found(counts: list[int], lasts: float, is_lost: bool) -> None:
    history = History(calls=[Call(at + lasts, "durable 0", at, count, "", 1) for at, count in enumerate(counts)])
    assert history.violations() == ["durable 0 lost a save: it counted to 2 again"] * is_lost


def test_a_service_is_served_once_each_replica_has_had_a_later_reply_of_each_key() -> None:
    history = History(calls=[Call(10.1, key, 9.9, 1, "", 1) for key in KEYS])
    history.calls += [Call(12, key, 11, 0, "Unreachable", 1) for key in KEYS]
    assert history.served_after(10, [1]) == math.inf
    history.calls += [Call(13 + at, key, 12, 1, "", 1) for at, key in enumerate(KEYS)]
    assert history.served_after(10, [1]) == 2 + len(KEYS)
    assert history.served_after(10, [1, 2]) == math.inf
