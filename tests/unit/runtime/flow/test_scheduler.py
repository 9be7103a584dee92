"""Jobs share one slice per loop iteration, and a throttle spreads tasks over iterations."""

import asyncio
import itertools
from collections.abc import Sequence

import pytest

from ringcast.runtime.flow import slices
from ringcast.runtime.flow.scheduler import Scheduler, Throttle
from ringcast.runtime.flow.slices import BUDGET, SHORT, SlicedWork


async def most_per_iteration(done: Sequence[object], count: int) -> int:
    sizes = [0, len(done)]
    while len(done) < count:
        await asyncio.sleep(0)
        sizes.append(len(done))
    return max(after - before for before, after in itertools.pairwise(sizes))


@pytest.mark.parametrize(("other_work", "budget"), [(0.0, SHORT), (1.0, BUDGET)], ids=["idle loop", "busy loop"])
async def test_jobs_take_turns_in_one_budget(monkeypatch: pytest.MonkeyPatch, other_work: float, budget: int) -> None:
    monkeypatch.setattr(slices, "monotonic", itertools.count(0.0, other_work).__next__)
    done, errors = list[str](), list[Exception]()

    def job(name: str, items: int) -> SlicedWork:
        for _ in range(items):
            done.append(name)
            yield SHORT
        if name == "b":
            raise LookupError

    async with asyncio.TaskGroup() as group:
        scheduler = Scheduler(group.create_task, errors.append)
        for name, items in {"a": 6, "b": 2, "c": 3}.items():
            scheduler.run(job(name, items))
        assert await most_per_iteration(done, 11) == budget // SHORT
    assert "".join(done) == "aabcabcacaa"
    assert [type(error) for error in errors] == [LookupError]


async def test_a_throttle_keeps_the_order_and_skips_cancelled_tasks() -> None:
    throttle, done = Throttle(3), list[int]()

    async def enter(number: int) -> None:
        await throttle.wait()
        done.append(number)

    tasks = [asyncio.create_task(enter(number)) for number in range(20)]
    await asyncio.sleep(0)
    for task in tasks[5:12]:
        task.cancel()
    assert await most_per_iteration(done, 13) == 3
    await enter(20)
    assert done == [*range(5), *range(12, 21)]


async def test_jobs_still_run_after_all_tasks_were_cancelled() -> None:
    """`asyncio.run` cancels them at its end, and only then does a node that is still running leave."""
    done, before = list[str](), asyncio.all_tasks()

    def job(name: str) -> SlicedWork:
        yield SHORT
        done.append(name)

    scheduler = Scheduler(asyncio.create_task, lambda error: None)
    scheduler.run(job("earlier"))
    (task,) = asyncio.all_tasks() - before
    task.cancel()
    scheduler.run(job("later"))
    await asyncio.wait(asyncio.all_tasks() - before)
    assert done == ["earlier", "later"]


async def test_a_burst_of_jobs_in_order_shares_its_slices_and_outlives_a_failure() -> None:
    done, errors = list[int](), list[Exception]()

    def job(number: int) -> SlicedWork:
        done.append(number)
        yield SHORT
        done.append(number)
        if number in (0, 20):
            raise LookupError

    async with asyncio.TaskGroup() as group:
        scheduler = Scheduler(group.create_task, errors.append, in_order=True)
        for number in range(30):
            scheduler.run(job(number))
        assert len(done) <= 2 * BUDGET // SHORT
    assert done == sorted([*range(30)] * 2)
    assert len(errors) == 2
