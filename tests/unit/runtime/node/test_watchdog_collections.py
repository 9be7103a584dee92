"""The watchdog names the garbage collector for a long collection, and for nothing else."""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Iterator

import pytest
from structlog.testing import capture_logs

from ringcast import Node, NodeConfig
from ringcast.interpreter.memory import FullCollections
from ringcast.runtime.node import watchdog
from ringcast.runtime.node.watchdog import BEAT, CpuLimit, Watchdog

COLLECTION = "the whole process stood still, most likely for a full garbage collection"


@pytest.fixture(autouse=True)
def _no_other_collections() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


def test_a_full_collection_is_noticed_once_and_a_young_one_never() -> None:
    collections = FullCollections()
    gc.collect(1)
    assert not collections.has_any_run()
    gc.collect()
    assert collections.has_any_run()
    assert not collections.has_any_run()


def test_a_full_collection_is_noticed_while_it_calls_finalizers() -> None:
    noticed: list[bool] = []

    class Garbage:
        def __init__(self) -> None:
            self.cycle = self

        def __del__(self) -> None:
            noticed.append(collections.has_any_run())

    gc.collect(1)
    collections = FullCollections()
    Garbage()
    gc.collect()
    assert noticed == [True]


@pytest.mark.parametrize(
    ("checks", "has_collected", "throttled", "warning"),
    [
        pytest.param([(3.0, 3.0)], True, 0.0, COLLECTION, id="a long collection"),
        pytest.param([(3.0, 0.3)], True, 2.7, COLLECTION, id="under a CPU limit"),
        pytest.param([(3.0, 0.8)], True, 0.0, COLLECTION, id="on a crowded machine"),
        pytest.param([(3.0, 3.0)], False, 0.0, "a handler blocks it", id="native code"),
        pytest.param([(BEAT, BEAT)] * 6, True, 0.0, "a handler blocks it", id="a handler that makes short ones"),
        pytest.param([(3.0, 0.1)], True, 0.0, "this process did not run", id="a short one before a suspension"),
        pytest.param([(0.6, 0.6)], True, 0.0, None, id="below the limit"),
    ],
)
async def test_the_warning_names_the_cause(
    checks: list[tuple[float, float]],
    has_collected: bool,
    throttled: float,
    warning: str | None,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each check comes after so many seconds, of which the process has computed for so many. The loop stands still."""
    now = 100.0
    cpu_time = 0.0
    monkeypatch.setattr(watchdog, "monotonic", lambda: now)
    monkeypatch.setattr(watchdog, "process_time", lambda: cpu_time)
    monkeypatch.setattr(watchdog.TickThread, "start", lambda _: None)
    monkeypatch.setattr(CpuLimit, "throttled_since_sample", lambda _: throttled)
    with capture_logs() as lines:
        dog = Watchdog("n", limit=1.0, stuck_after=600, give_up=pytest.fail)
        dog.start(asyncio.get_running_loop())
        for seconds, cpu_seconds in checks:
            now += seconds
            cpu_time += cpu_seconds
            if has_collected:
                gc.collect()
            dog._check()
        dog.stop()
    assert [warning in line["event"] for line in lines] == ([] if warning is None else [True])
    assert all("max_active" in line["advice"] and line["where"] for line in lines if line["event"] == COLLECTION)


@pytest.mark.slow
async def test_a_real_collection_is_not_blamed_on_the_code_that_it_interrupts() -> None:
    heap: list[list[object]] = []
    seconds = 0.0
    while seconds < 3 * BEAT:
        heap += [[] for _ in range(len(heap) // 2 + 1_000_000)]
        began = time.thread_time()
        gc.collect()
        seconds = time.thread_time() - began
    with capture_logs() as lines:
        async with Node(discovery=[], listen="127.0.0.1:0", config=NodeConfig(slow_turn=0.2)):
            lines.clear()
            gc.collect()
            async with asyncio.timeout(30):
                while not any(line["log_level"] == "warning" for line in lines):  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
    assert COLLECTION in [line["event"] for line in lines]
