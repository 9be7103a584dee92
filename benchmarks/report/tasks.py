"""The table of tasks on two worker processes, compared with `ProcessPoolExecutor` and Dask's `LocalCluster`.

Dask uses its own client, without profiler or dashboard. In a map, ringcast chooses its own batches, and the others
are given chunks of 1,000 items. Every result is checked.
"""

import importlib
import multiprocessing
import pickle
import time
from collections.abc import Callable
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import Any

import ringcast
from benchmarks.harness.comparison import duration, markdown, rate, relative_speed

WORKERS = 2
CHUNK = 1_000


@dataclass(frozen=True)
class System:
    """`submit` returns a future, and `gather` the results of a list of them."""

    submit: Callable[..., Any]
    gather: Callable[[list[Any]], list[Any]]
    map: Callable[[range], list[int]]


def increment(number: int) -> int:
    return number + 1


def increment_all(numbers: range) -> list[int]:
    return [increment(number) for number in numbers]


def increment_and_pickle(numbers: range) -> bytes:
    """Dask transfers one pickle much faster than a list of many items."""
    return pickle.dumps(increment_all(numbers))


def increment_slowly(number: int) -> int:
    end = time.thread_time() + 0.02
    while time.thread_time() < end:
        pass
    return number + 1


def _sequential(system: System, numbers: range) -> list[int]:
    return [system.submit(increment, number).result() for number in numbers]


def _concurrent(function: Callable[[int], int], system: System, numbers: range) -> list[int]:
    return system.gather([system.submit(function, number) for number in numbers])


def _mapped(system: System, numbers: range) -> list[int]:
    return system.map(numbers)


ROWS: list[tuple[str, Callable[[System, range], list[int]], int, Callable[[float], str]]] = [
    ("Small task, one at a time", _sequential, 100, duration),
    ("Concurrent small tasks", partial(_concurrent, increment), 500, rate),
    ("Items of a map", _mapped, 100_000, rate),
    ("Tasks of 20 ms", partial(_concurrent, increment_slowly), 100, rate),
]
"""The title, the workload, its number of items, and how to show the time of one."""


def _of_executor(pool: Executor, chunksize: int) -> System:
    return System(
        submit=pool.submit,
        gather=lambda futures: [future.result() for future in futures],
        map=lambda numbers: list(pool.map(increment, numbers, chunksize=chunksize)),
    )


def _start_dask(stack: ExitStack) -> System:
    # Imported here, because the other systems' workers import this module too.
    distributed = importlib.import_module("distributed")
    stack.enter_context(importlib.import_module("dask").config.set({"distributed.worker.profile.enabled": False}))
    options = {"host": "127.0.0.1", "dashboard_address": None, "silence_logs": "ERROR"}
    cluster = stack.enter_context(distributed.LocalCluster(n_workers=WORKERS, threads_per_worker=1, **options))
    client = stack.enter_context(distributed.Client(cluster))

    def map_in_chunks(numbers: range) -> list[int]:
        chunks = [numbers[start : start + CHUNK] for start in range(0, len(numbers), CHUNK)]
        pickles = client.gather(client.map(increment_and_pickle, chunks, pure=False))
        return [result for chunk in pickles for result in pickle.loads(chunk)]

    return System(partial(client.submit, pure=False), client.gather, map_in_chunks)


def _microseconds_per_item(workload: Callable[[System, range], list[int]], system: System, count: int) -> float:
    began = time.perf_counter()
    results = workload(system, range(count))
    seconds = time.perf_counter() - began
    assert results == increment_all(range(count))
    time.sleep(0.3)  # Dask releases its futures in this process, which would slow down the next system
    return seconds / count * 1e6


def table(is_quick: bool) -> str:
    lines: list[list[str]] = []
    with ExitStack() as stack:
        executor = stack.enter_context(ringcast.Executor(discovery=[], config=ringcast.NodeConfig(task_slots=WORKERS)))
        pool = stack.enter_context(ProcessPoolExecutor(WORKERS, multiprocessing.get_context("spawn")))
        systems = [_of_executor(executor, 1), _of_executor(pool, CHUNK), _start_dask(stack)]
        for system in systems:
            _concurrent(increment_slowly, system, range(50))  # starts both workers
        for title, workload, full_count, show in ROWS:
            count = full_count // 10 if is_quick else full_count
            rounds = [
                [_microseconds_per_item(workload, system, count) for system in systems]
                for _ in range(1 if is_quick else 3)
            ]
            ours, *others = map(median, zip(*rounds, strict=True))
            cells = [f"{show(theirs)} ({relative_speed(ours, theirs)})" for theirs in others]
            lines.append([title, show(ours), *cells])
    return markdown(["Workload", "ringcast", "`ProcessPoolExecutor`", "Dask"], lines)
