"""Requests that queue up while a group is in flight form the next group."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextvars import ContextVar

import pytest

from ringcast.runtime.stores.group_commit import GATHER, SHARE_LEAST, Batcher

whose: ContextVar[str] = ContextVar("whose", default="nobody's")


class Work:
    """Doubles numbers once the test releases it."""

    def __init__(self) -> None:
        self.groups: list[list[int]] = []
        self.contexts: set[str] = set()
        self.let = asyncio.Event()

    async def __call__(self, numbers: list[int]) -> Sequence[int | Exception]:
        self.groups.append(numbers)
        self.contexts.add(whose.get())
        await self.let.wait()
        if 99 in numbers:
            raise ValueError("99")
        return [2 * number if number >= 0 else ValueError(str(number)) for number in numbers]


async def asked(grouped: Batcher[int, int], numbers: list[int]) -> list[asyncio.Task[int]]:
    """Submit numbers, one per loop tick."""
    tasks: list[asyncio.Task[int]] = []
    for number in numbers:
        tasks.append(asyncio.create_task(grouped.ask(number)))
        for _ in range(3):
            await asyncio.sleep(0)
    return tasks


async def test_requests_during_a_commit_form_the_next_group() -> None:
    work = Work()
    tasks = await asked(Batcher(work, at_once=2, most=3), [1, 2, 3, 4, 5, 6])
    assert work.groups == [[1], [2]], "what comes alone is done alone"
    work.let.set()
    assert await asyncio.gather(*tasks) == [2, 4, 6, 8, 10, 12]
    assert work.groups == [[1], [2], [3, 4, 5], [6]]


async def test_callers_who_come_back_together_keep_both_groups_busy() -> None:
    sizes: list[int] = []

    async def work(numbers: list[int]) -> list[int]:
        sizes.append(len(numbers))
        for _ in range(5):
            await asyncio.sleep(0)
        return numbers

    async def caller(number: int) -> None:
        for _ in range(5):
            assert await grouped.ask(number) == number

    grouped = Batcher(work, at_once=2, most=256)
    await asyncio.gather(*map(caller, range(100)))
    assert sizes == [50] * 10


@pytest.mark.parametrize(("seconds", "size"), [(0.0, SHARE_LEAST), (0.4 * GATHER, 5)])
async def test_a_small_group_waits_while_it_grows_but_not_for_long(
    seconds: float, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    work, now = Work(), 0.0
    monkeypatch.setattr("ringcast.runtime.stores.group_commit.monotonic", lambda: now)
    grouped = Batcher(work, at_once=1, most=256)
    grouped.begin(0, lambda _result, _error: None)
    for number in range(1, 50):
        grouped.begin(number, lambda _result, _error: None)
        await asyncio.sleep(0)
        now += seconds
    assert work.groups == [list(range(size))]
    work.let.set()
    await grouped.end()


async def test_a_groups_size_in_bytes_is_bounded() -> None:
    work = Work()
    tasks = await asked(Batcher(work, at_once=1, most=9, size=lambda number: number, most_bytes=10), [1, 50, 6, 4, 1])
    work.let.set()
    await asyncio.gather(*tasks)
    assert work.groups == [[1], [50], [6, 4], [1]]


async def test_an_error_fails_one_request_or_its_whole_group() -> None:
    work = Work()
    tasks = await asked(Batcher(work, at_once=1, most=2), [99, -1, 1, 2])
    work.let.set()
    found = await asyncio.gather(*tasks, return_exceptions=True)
    assert [str(one) for one in found] == ["99", "-1", "2", "4"]


async def test_a_caller_that_is_cancelled_harms_no_other() -> None:
    work = Work()
    grouped = Batcher(work, at_once=1, most=9)
    token = whose.set("a turn's")
    first = await asked(grouped, [1])
    whose.reset(token)
    tasks = await asked(grouped, [2, 3])
    first[0].cancel()
    tasks[0].cancel()
    work.let.set()
    assert await tasks[1] == 6
    with pytest.raises(asyncio.CancelledError):
        await first[0]
    assert work.groups == [[1], [3]]
    assert work.contexts == {"nobody's"}, "the runtime ends the tasks of a turn with its actor"
    await grouped.end()


async def test_a_request_made_as_the_last_task_ends_is_served() -> None:
    """Two groups finish in one tick, and the first caller submits again before anything else runs."""

    work = Work()
    grouped = Batcher(work, at_once=2, most=1)

    async def twice() -> list[int]:
        return [await grouped.ask(1), await grouped.ask(3)]

    both = asyncio.gather(twice(), grouped.ask(2))
    for _ in range(5):
        await asyncio.sleep(0)
    assert work.groups == [[1], [2]]
    work.let.set()
    async with asyncio.timeout(10):
        assert list(await both) == [[2, 6], 4]
    await grouped.end()


async def test_a_failing_callback_blocks_no_other_caller() -> None:
    answers: list[int | None] = []

    def deaf(result: int | None, error: Exception | None, /) -> None:
        raise RuntimeError("deaf")

    work = Work()
    work.let.set()
    grouped = Batcher(work, at_once=1, most=9)
    reported: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context["exception"]))
    grouped.begin(1, deaf)
    grouped.begin(2, lambda result, error: answers.append(result))
    assert await grouped.ask(3) == 6
    assert answers == [4]
    assert [str(one) for one in reported] == ["deaf"]
