"""The sizes of the workloads, the work inside their actors and tasks, and their clock. Ray's environment imports it."""

import json
import os
import time
from collections.abc import Iterator
from statistics import median

import numpy as np

BATCH = 1_000
"""The calls or tasks that are started together."""
TEXT = "x" * 1_000_000
WEIGHTS = 10_000_000
"""This and the next two count numbers of four bytes."""
POLICY = 2_500_000
TABLE = 25_000_000
FRAME = (1080, 1920, 3)
FRAMES = 8
"""The frames that are in the pipeline together."""
PARTS = 4
PART = 250_000
SHUFFLED = PART * sum(seed + part for seed in range(PARTS) for part in range(PARTS))
"""The sum of all numbers in the shuffle."""
STRIDE = 1024
"""A reader takes one number from each page."""

SECONDS = 0.6
"""How long a workload is repeated."""
QUICK_VARIABLE = "BENCHMARK_QUICK"


def rounds(workload: str, each: int = 1, *, warm_ups: int = 3, most: int = 10**9) -> Iterator[None]:
    """Yield once for each round of a workload, and then print the median time for one of `each` items in it."""
    is_quick = QUICK_VARIABLE in os.environ
    for _ in range(0 if is_quick else warm_ups):
        yield
    times: list[float] = []
    end = time.perf_counter() + SECONDS
    while len(times) < (1 if is_quick else most) and (len(times) < 3 or time.perf_counter() < end):
        began = time.perf_counter()
        yield
        times.append(time.perf_counter() - began)
    print(json.dumps({workload: median(times) / each * 1e6}), flush=True)


def ones(count: int) -> np.ndarray:
    return np.ones(count, np.float32)


class World:
    """An environment, or a reader of a table, with next to no work of its own."""

    def ping(self) -> None: ...

    def rollout(self, policy: np.ndarray) -> np.ndarray:
        return np.full((256, 84), sample(policy), np.float32)

    def keep(self, table: np.ndarray) -> float:
        self.table = table
        return float(table.sum())


def nothing() -> None: ...


def sample(table: np.ndarray) -> float:
    return float(table[::STRIDE].sum())


def split(seed: int) -> tuple[np.ndarray, ...]:
    return tuple(np.full(PART, seed + part, np.int64) for part in range(PARTS))


def merge(*parts: np.ndarray) -> int:
    return int(sum(part.sum() for part in parts))


def merge_part(part: int, *blocks: tuple[np.ndarray, ...]) -> int:
    return merge(*(block[part] for block in blocks))


def mark(frame: np.ndarray) -> np.ndarray:
    marked = frame.copy()
    marked[:20, :20] = 255
    return marked
