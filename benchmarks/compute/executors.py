"""joblib and scikit-learn on two workers, beside loky. Both must give the same answers."""
# pyright: basic

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from functools import partial

import joblib

import ringcast.joblib

from ._comparison import Comparison, medians
from ._models import MODELS
from .tasks import compute


def jobs(count: int) -> object:
    return joblib.Parallel(n_jobs=-1)(joblib.delayed(compute)(0.02) for _ in range(count))


def beside_loky(rounds: int, work: Callable[[], object]) -> list[float]:
    """Return the seconds on ringcast and on loky, after one round in which the workers import what they need."""
    answers: list[object] = []

    def timed(backend: str) -> float:
        with joblib.parallel_config(backend=backend):
            began = time.perf_counter()
            answers.append(work())
            assert answers[-1] == answers[0], f"{backend} gave another answer"
            return time.perf_counter() - began

    both = partial(timed, "ringcast"), partial(timed, "loky")
    medians(1, *both)
    return medians(rounds, *both)


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    os.environ.setdefault("RINGCAST_LOG", "warning")
    os.environ["LOKY_MAX_CPU_COUNT"] = "2"
    with ringcast.Executor(cluster="bench-executors", discovery=[], config=ringcast.NodeConfig(task_slots=2)):
        for name, fit in MODELS.items():
            ours, theirs = beside_loky(rounds, partial(fit, max(100, int(2500 * scale))))
            yield Comparison(name, "s", ours, "loky", theirs, at_most=1.1)
        count = max(4, int(80 * scale))
        ours, theirs = beside_loky(rounds, partial(jobs, count))
        yield Comparison(f"{count} jobs of 20 ms", "per s", count / ours, "loky", count / theirs, at_least=1)
