"""Batches of requests start the same runs as the model, with reads that do not grow with the queue."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

import pytest

from ringcast.runtime.durable.workflows.run_queue import head_cache
from ringcast.runtime.durable.workflows.run_queue.rules import (
    NO_GROUP,
    Item,
    KeyRange,
    QueuedRun,
    QueueLimits,
    QueueSummary,
    QueueUpdate,
    new_ticket,
    strictest,
    time_of,
)
from tests.simulation.jobs.model import ModelJob, QueueModel


class StoredQueue:
    def __init__(self, *, is_cached: bool = False) -> None:
        self.cache = head_cache.HeadCache(self) if is_cached else None
        self.items: dict[str, bytes] = {}
        self.summary = QueueSummary()
        self.holders: dict[str, QueuedRun] = {}
        self.items_read = 0
        self.ranges_read = 0

    async def find(self, keys: Sequence[str]) -> dict[str, bytes]:
        self.items_read += len(keys)
        return {key: self.items[key] for key in keys if key in self.items}

    async def first(self, ranges: Sequence[KeyRange]) -> list[list[Item]]:
        self.items_read += sum(one.most for one in ranges)
        self.ranges_read += len(ranges)
        return [
            sorted(item for item in self.items.items() if item[0].startswith(prefix) and item[0] > after)[:most]
            for prefix, after, most in ranges
        ]

    async def update(
        self, limits: QueueLimits, added: Sequence[ModelJob], released: Sequence[ModelJob], *, is_saved: bool = True
    ) -> list[int]:
        update = QueueUpdate(self.summary, self.holders, self.cache or self)
        update.set_limits(limits)
        await update.enqueue([entry(job) for job in added])
        await update.release(str(job.number) for job in released)
        started = await update.assign_slots()
        if not is_saved:
            return []
        if self.cache is not None:
            self.cache.saved(update.changes)
        self.items = {key: value for key, value in (self.items | update.changes).items() if value is not None}
        self.summary = update.summary
        self.holders = update.holders
        return [int(run.run_id) for run in started]


def entry(job: ModelJob) -> QueuedRun:
    return QueuedRun(str(job.number), job.group.zfill(len(NO_GROUP)), job.priority, "row", f"p:{job.number}", b"", b"")


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("read_ahead", [None, 1, 3, head_cache.READ_AHEAD])
async def test_batches_follow_the_model(seed: int, read_ahead: int | None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(head_cache, "READ_AHEAD", read_ahead)
    monkeypatch.setattr(head_cache, "HEADS_MAX", 6)
    rng = Random(seed)
    queue = StoredQueue(is_cached=read_ahead is not None)
    model = QueueModel(3)
    priorities = [0, 0, 1, -(2**63), 2**63 - 1]
    jobs = [ModelJob(number, str(rng.randrange(1 + 2 * seed)), rng.choice(priorities)) for number in range(60)]
    for _ in range(100):
        if rng.random() < 0.1:
            model.limit = rng.randint(1, 9)
            model.per_group = rng.choice([None, 1, 2])
        # Among these are repetitions, and tickets that the queue does not have.
        added = rng.choices(jobs, k=rng.randrange(10))
        released = rng.choices(jobs, k=rng.randrange(4)) + [job for job in model.running if rng.random() < 0.5]
        if rng.random() < 0.1:
            await queue.update(QueueLimits(9), rng.choices(jobs, k=5), rng.choices(jobs, k=20), is_saved=False)
        for job in added:
            if job not in model.running + model.queued:
                model.add(job)
        for job in released:
            model.remove(job)
        started = await queue.update(QueueLimits(model.limit, model.per_group), added, released)
        assert started == [job.number for job in model.start_jobs()]
        assert (queue.summary.running, queue.summary.queued) == (len(model.running), len(model.queued))
    await queue.update(QueueLimits(1), [], jobs)
    assert queue.items == {}


@pytest.mark.parametrize("groups", [1, 2000])
async def test_a_long_queue_takes_few_reads(groups: int) -> None:
    queue = StoredQueue()
    jobs = [ModelJob(number, str(number % groups), 0) for number in range(2000)]
    await queue.update(QueueLimits(2), jobs, [])
    assert await queue.update(QueueLimits(2), [], jobs[:2]) == [2, 3]
    assert queue.items_read == 4


@pytest.mark.parametrize("groups", [1, 5])
async def test_most_slots_are_assigned_without_a_read(groups: int) -> None:
    queue = StoredQueue(is_cached=True)
    jobs = [ModelJob(number, str(number % groups), 0) for number in range(200)]
    await queue.update(QueueLimits(1), jobs, [])
    for job in jobs[:-1]:
        assert await queue.update(QueueLimits(1), [], [job]) == [job.number + 1]
    assert queue.ranges_read <= 3 + 2 * groups


async def test_groups_that_do_not_fit_in_memory_are_not_read_ahead() -> None:
    queue = StoredQueue(is_cached=True)
    jobs = [ModelJob(number, str(number % 100), 0) for number in range(300)]
    await queue.update(QueueLimits(1), jobs, [])
    for job in jobs:
        await queue.update(QueueLimits(1), [], [job])
    assert queue.items_read <= 2 * len(jobs)


async def test_a_limit_for_groups_spares_the_runs_from_before_there_were_groups() -> None:
    jobs = [ModelJob(number, NO_GROUP, 0) for number in range(4)]
    assert await StoredQueue().update(QueueLimits(3, 1), jobs, []) == [0, 1, 2]


async def test_a_paused_queue_takes_and_releases_runs_but_starts_none() -> None:
    queue = StoredQueue()
    jobs = [ModelJob(number, NO_GROUP, 0) for number in range(6)]
    assert await queue.update(QueueLimits(2), jobs[:3], []) == [0, 1]
    queue.summary.is_paused = True
    assert await queue.update(QueueLimits(2), jobs[3:], [jobs[0], jobs[1], jobs[3]]) == []
    queue.summary.is_paused = False
    assert await queue.update(QueueLimits(2), [], []) == [2, 4]


def test_the_strictest_limits_count() -> None:
    assert strictest([QueueLimits(), QueueLimits(5), QueueLimits(9, 2)]) == (5, 2)
    assert strictest([QueueLimits()]) == (None, None)


def test_a_ticket_has_its_time() -> None:
    assert time_of(new_ticket(1234.5, b"random")) == 1234.5
