"""A long full collection postpones the next one, unless the application has set thresholds."""

from __future__ import annotations

import gc
from collections.abc import Iterator

import pytest

from ringcast.interpreter.gc_pacing import DELAY_MAX, LONG, SHARE, Pacer, expect_garbage, paced_collections

DEFAULT = (2000, 10, 10)


class Process:
    def __init__(self) -> None:
        self.now = 0.0
        self.pacer = Pacer(lambda: self.now, lambda: self.now)

    def collect(self, generation: int, seconds: float) -> tuple[int, int, int]:
        self.pacer("start", {"generation": generation})
        self.now += seconds
        self.pacer("stop", {"generation": generation})
        return gc.get_threshold()


@pytest.fixture
def process() -> Iterator[Process]:
    before = gc.get_threshold()
    if before[2] == 0:
        pytest.skip("this Python collects incrementally")
    gc.set_threshold(*DEFAULT)
    yield Process()
    gc.set_threshold(*before)


@pytest.mark.parametrize(("took", "delay"), [(0.1, 0.1 / SHARE), (10.0, DELAY_MAX)])
def test_a_long_collection_postpones_the_next_in_proportion(process: Process, took: float, delay: float) -> None:
    assert process.collect(2, LONG / 2) == DEFAULT
    postponed = process.collect(2, took)
    assert postponed[:2] == DEFAULT[:2]
    assert postponed[2] > 10**9
    assert process.collect(0, 0.9 * delay) == postponed
    assert process.collect(0, 0.2 * delay) == DEFAULT


def test_the_applications_thresholds_stay(process: Process) -> None:
    process.collect(2, 1.0)
    gc.set_threshold(5000)
    assert process.collect(0, DELAY_MAX) == (5000, 10, 10)
    assert process.collect(2, 1.0) == (5000, 10, 10)


def test_known_garbage_ends_a_postponement(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gc, "callbacks", [print, process.pacer])
    assert process.collect(2, 1.0) != DEFAULT
    expect_garbage()
    assert gc.get_threshold() == DEFAULT


def test_pacing_ends_with_its_block() -> None:
    before = list(gc.callbacks), gc.get_threshold()
    with paced_collections():
        assert isinstance(gc.callbacks[-1], Pacer)
        gc.collect()
    assert (gc.callbacks, gc.get_threshold()) == before
