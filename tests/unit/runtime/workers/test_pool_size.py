"""How many job processes the default pool may have."""

from __future__ import annotations

import random

import pytest

from ringcast.runtime.workers.jobs.job_turns import JobTurns
from ringcast.runtime.workers.jobs.pool_size import PoolSize, SizedProcess

MIB = 1 << 20
LIMIT = 512 * MIB


def full_pool(maximum: int = 32) -> tuple[PoolSize, list[SizedProcess]]:
    """Return a pool whose first four processes have been ready since the time 0."""
    size = PoolSize(maximum, LIMIT)
    processes = [SizedProcess(0, ready_at=0) for _ in range(4)]
    for process in processes:
        size.on_started(process)
    return size, processes


def measure(size: PoolSize, used: int, sizes: dict[SizedProcess, int], now: float = 10, waiting: int = 1) -> bool:
    return size.on_measured(used * MIB, LIMIT, {process: mib * MIB for process, mib in sizes.items()}, waiting, now)


def load(size: PoolSize, mib: int, others: int = 80) -> None:
    """Start a process, which has this size before its first job."""
    process = SizedProcess(0)
    size.on_started(process)
    size.on_loaded(process, mib * MIB, others * MIB)


@pytest.mark.parametrize(("mib", "maximum", "minimum"), [(100, 32, 4), (1024, 32, 8), (1151, 32, 8), (8192, 32, 32)])
def test_one_small_process_starts_for_each_128_mib_after_the_first_four(mib: int, maximum: int, minimum: int) -> None:
    size = PoolSize(maximum, mib * MIB)
    assert size.allowed == 4
    load(size, 30)
    assert size.allowed == minimum
    assert size.is_in_use(minimum) == (minimum < maximum)


@pytest.mark.parametrize(("mib", "allowed"), [(118, 8), (119, 7), (160, 5), (600, 4)])
def test_those_are_held_back_only_if_they_would_exceed_the_whole_limit_before_any_job(mib: int, allowed: int) -> None:
    size = PoolSize(8, 1024 * MIB)
    for _ in range(4):
        load(size, mib)
        assert size.allowed == allowed


def test_each_loaded_process_counts_with_its_own_size() -> None:
    size = PoolSize(32, 1024 * MIB)
    load(size, 20)
    assert size.allowed == 8
    load(size, 200)
    assert size.allowed == 5
    load(size, 20)
    assert size.allowed == 8

    for _ in range(5):
        load(size, 20)
    measure(size, 400, {}, now=100)
    size.on_running(9)
    load(size, 600)  # A pool that has grown by its spare keeps that size.
    assert size.allowed == 9


def test_the_next_process_is_estimated_from_those_of_the_waiting_functions() -> None:
    size, (large, *small) = full_pool()
    large.function = "analyse"
    for process in small:
        process.function = "record"

    def has_spare(small_mib: int, now: float, *functions: str) -> bool:
        sizes = {large: 270 * MIB, **dict.fromkeys(small, small_mib * MIB)}
        size.on_measured(400 * MIB, LIMIT, sizes, 1, now, functions)
        return size.allowed == 5

    assert not has_spare(10, 1, "record")
    assert not has_spare(12, 2, "record")  # They still grow, although the usual size of all hardly does.
    assert has_spare(12, 3, "record")
    assert not has_spare(12, 4, "record", "analyse")
    assert not has_spare(12, 5, "without a process")


def test_a_spare_must_leave_a_tenth_free_and_is_withdrawn_when_it_no_longer_does() -> None:
    size, processes = full_pool()
    sizes = dict.fromkeys(processes, 50)
    assert measure(size, 410, sizes)
    assert size.allowed == 5
    assert not measure(size, 411, sizes)
    assert size.allowed == 4
    assert measure(size, 411, sizes, waiting=0)

    assert not measure(size, 410, sizes, waiting=2)  # only the first of them fits
    size.on_running(4)
    assert size.allowed == 5
    size.on_running(3)
    assert size.allowed == 4


def test_the_next_process_waits_until_the_newest_has_settled_or_hangs_or_has_ended() -> None:
    size, _ = full_pool()
    assert not size.is_settled(4, 0.05)
    assert size.is_settled(4, 1)
    assert not size.is_settled(5, 1)  # a job has a turn, and waits for the node's lease
    size.on_started(newest := SizedProcess(1))
    assert not size.is_settled(5, 30)
    assert size.is_settled(5, 31)
    size.on_ended(newest, do_jobs_wait=True)
    size.on_started(SizedProcess(2))  # a replacement is no growth
    assert size.is_settled(5, 2)


def test_young_processes_and_recent_peaks_count_as_if_they_had_their_size() -> None:
    size, (first, second, third, fourth) = full_pool()
    sizes = {first: 100, second: 100, third: 10, fourth: 10}
    assert not measure(size, 300, sizes, now=1)
    assert measure(size, 300, sizes, now=6)
    assert not measure(size, 300, {**sizes, first: 10}, now=7)
    assert measure(size, 300, {**sizes, first: 10}, now=12)


def test_the_usual_size_outlasts_the_processes() -> None:
    size, processes = full_pool()
    measure(size, 300, dict.fromkeys(processes, 50))
    for process in processes:
        size.on_ended(process, do_jobs_wait=True)
    assert not measure(size, 420, {})


@pytest.mark.parametrize(("used", "do_jobs_wait", "allowed"), [(450, True, 5), (470, True, 4), (450, False, 4)])
def test_a_process_is_replaced_unchecked_only_at_once_and_while_a_tenth_is_free(
    used: int, do_jobs_wait: bool, allowed: int
) -> None:
    size, processes = full_pool()
    sizes = dict.fromkeys(processes, 50)
    measure(size, 300, sizes)
    size.on_running(5)
    size.on_started(SizedProcess(0, ready_at=0, current=50 * MIB, peak=50 * MIB))
    measure(size, used, sizes)
    size.on_ended(processes[0], do_jobs_wait=do_jobs_wait)
    assert size.allowed == allowed


def test_a_held_back_process_is_not_free_but_another_function_gets_an_extra_one() -> None:
    turns = JobTurns[str](32)
    turns.allowed = 2
    for waiter in ("a1", "a2", "a3"):
        turns.add("a", waiter)
    assert list(iter(lambda: turns.start_next(0), None)) == ["a1", "a2"]
    assert turns.free == 0
    turns.add("b", "b1")
    turns.add("b", "b2")
    assert list(iter(lambda: turns.start_next(0), None)) == ["b1"]


@pytest.mark.parametrize("slowness", [1, 20])
@pytest.mark.parametrize("seed", [*range(10), 827331495])
def test_a_burst_ends_with_as_many_processes_as_fit(seed: int, slowness: int) -> None:
    """Each process starts small, and grows to its size once it is ready. Without CPU time, both take longer."""
    rng = random.Random(seed)
    maximum = rng.choice([8, 32])
    others = rng.randint(50, 300)
    final = rng.randint(15, 90)
    start_seconds = slowness * rng.uniform(0.1, 1)
    growth_seconds = slowness * rng.uniform(0.02, 0.5)
    size = PoolSize(maximum, LIMIT)
    processes: list[SizedProcess] = []

    def mib_of(process: SizedProcess, now: float) -> int:
        grown = min(max((now - process.ready_at) / growth_seconds, 0), 1)
        return round(14 + grown * (final - 14))

    for tick in range(2500):
        now = tick * 0.02 * slowness
        while len(processes) < size.allowed:
            processes.append(SizedProcess(now, ready_at=now + start_seconds))
            size.on_running(len(processes))
            size.on_started(processes[-1])
        if size.is_in_use(len(processes)) and size.is_settled(len(processes), now):
            sizes = {process: mib_of(process, now) for process in processes}
            measure(size, others + sum(sizes.values()), sizes, now, waiting=100)
    fitting = int((0.9 * 512 - others) // final)
    assert len(processes) == min(max(fitting, 4), maximum)
