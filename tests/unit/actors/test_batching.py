"""`batched` combines concurrent calls, and keeps their callers apart."""

from __future__ import annotations

import asyncio
import gc
import weakref
from contextvars import ContextVar
from random import Random
from typing import Any, assert_type

import pytest

from ringcast import NOT_SENT, Actor, CallTimeout, ConfigError, MailboxFull, Node, batched, handler, props, using
from ringcast.testing import cluster, simulated
from tests.unit.runtime.shared.one_node import now, on_one_node

tenant: ContextVar[str] = ContextVar("tenant", default="")


async def spell(numbers: list[int]) -> list[str]:
    await asyncio.sleep(0)
    return list(map(str, numbers))


@pytest.mark.parametrize("seed", range(12))
@simulated
async def test_generated_callers(seed: int) -> None:
    rng = Random(seed)
    size = rng.randint(1, 6)
    concurrency = rng.randint(1, 3)
    waiting: list[int] = []
    failed: set[int] = set()
    running = 0

    async def run_batch(numbers: list[int]) -> list[str]:
        nonlocal running
        assert numbers
        assert numbers == waiting[:size]
        del waiting[:size]
        assert not tenant.get()
        tenant.set("of a batch")
        running += 1
        assert running <= concurrency
        await asyncio.sleep(rng.random())
        running -= 1
        if rng.random() < 0.2:
            failed.update(numbers)
            raise LookupError
        return list(map(str, numbers))

    one = batched(run_batch, size, concurrency)

    async def request(number: int) -> None:
        tenant.set("of a caller")
        waiting.append(number)
        try:
            assert assert_type(await one(number), str) == str(number)
        except LookupError:
            assert number in failed

    async with asyncio.TaskGroup() as group:
        callers: list[asyncio.Task[None]] = []
        for _ in range(30):
            for _ in range(rng.choice([1, 1, 9])):
                callers.append(group.create_task(request(len(callers))))
            await asyncio.sleep(rng.choice([0.001, 0.5]))
            assert running == concurrency or not waiting
            impatient = rng.choice(range(len(callers))[-9:])
            callers[impatient].cancel()
            if impatient in waiting:
                waiting.remove(impatient)


async def test_items_beyond_the_bound_are_refused() -> None:
    one = batched(spell, size=2, concurrency=2, max_waiting=3)
    *results, refusal = await asyncio.gather(*map(one, range(8)), return_exceptions=True)
    assert results == list("0123456")
    assert isinstance(refusal, MailboxFull)
    assert refusal.certainty is NOT_SENT
    assert await one(8) == "8"


@pytest.mark.parametrize("count", [1, 3])
async def test_a_wrong_number_of_results_fails_the_whole_batch(count: int) -> None:
    async def miscount(numbers: list[int]) -> range:
        return range(count)

    errors = await asyncio.gather(*map(batched(miscount), [1, 2]), return_exceptions=True)
    assert all(f"{count} results for 2 items" in str(error) for error in errors)


@pytest.mark.parametrize("returned", [{"labels": [0, 1], "scores": [0.5, 0.9]}, {1, 2}, "ab", None])
async def test_results_that_are_not_listed_by_item_fail_the_batch(returned: Any) -> None:
    async def predict(numbers: list[int]) -> Any:
        return returned

    errors = await asyncio.gather(*map(batched(predict), [1, 2]), return_exceptions=True)
    assert all(isinstance(error, TypeError) and "return a list" in str(error) for error in errors)


async def test_a_failed_batch_frees_its_memory_without_the_collector() -> None:
    tensors: list[weakref.ref[set[int]]] = []

    async def overflow(numbers: list[int]) -> list[int]:
        tensor = set(numbers)
        tensors.append(weakref.ref(tensor))
        raise MemoryError

    gc.disable()
    try:
        with pytest.raises(MemoryError):
            await batched(overflow)(1)
        await asyncio.sleep(0)
        assert tensors[0]() is None
    finally:
        gc.enable()


class Speller(Actor):
    one: Any = None

    async def spell(self, numbers: list[int]) -> list[str]:
        await asyncio.sleep(2)
        return await spell(numbers)

    async def begin(self) -> None:
        self.context.create_task(Speller.one(1))
        await asyncio.sleep(0.5)


@on_one_node
async def test_a_batch_outlasts_the_deadline_and_the_actor_of_its_first_caller(node: Node) -> None:
    Speller.one = batched(node.ref(Speller, "model").spell, concurrency=1)
    hasty = node.ref(Speller, "hasty")
    began = now()
    with pytest.raises(CallTimeout):
        await using(hasty, timeout=0.1).begin()
    patient = asyncio.ensure_future(Speller.one(2))
    await node.stop(hasty)
    assert await patient == "2"
    assert now() - began == pytest.approx(4, abs=0.1)


def test_a_function_outlives_a_loop_that_ends_with_items_waiting() -> None:
    one = batched(spell, size=1, concurrency=1)

    async def first_of_many() -> str:
        callers = [asyncio.create_task(one(number)) for number in range(9)]
        return await callers[0]

    assert [asyncio.run(first_of_many()) for _ in range(2)] == ["0", "0"]


@pytest.mark.parametrize("option", ["call", "size", "concurrency", "max_waiting"])
@pytest.mark.parametrize("value", [0, True, 1.5])
def test_invalid_options_are_refused(option: str, value: object) -> None:
    options: dict[str, Any] = {"call": spell, option: value}
    with pytest.raises(ConfigError, match="it takes"):
        batched(**options)


class TimedModel(Actor):
    """As on a GPU, a batch takes the same time whatever its size."""

    async def sizes(self, items: list[int]) -> list[int]:
        await asyncio.sleep(1)
        return [len(items)] * len(items)

    @handler(read_only=True)
    async def concurrent_sizes(self, items: list[int]) -> list[int]:
        await asyncio.sleep(1)
        return [len(items)] * len(items)


@pytest.mark.parametrize(
    ("actors", "method", "size", "expected"),
    [
        (None, "sizes", 32, [1, 6]),
        (1, "sizes", 32, [1, 6]),
        (3, "sizes", 32, [1, 1, 1, 4]),
        (6, "sizes", 32, [1, 1, 1, 1, 3]),
        (1, "sizes", 4, [1, 4, 2]),
        (1, "concurrent_sizes", 32, [1, 1, 1, 1, 3]),
    ],
)
@simulated
async def test_a_batch_is_open_until_it_is_full_or_an_actor_is_free(
    actors: int | None, method: str, size: int, expected: list[int]
) -> None:
    async with cluster(1) as c:
        node = c.nodes[0]
        model = node.ref(TimedModel, 0) if actors is None else await node.pool(props(TimedModel), size=actors)
        one: Any = batched(getattr(model, method), size)
        await one(0)
        callers: list[asyncio.Task[int]] = []
        for number in range(7):
            callers.append(asyncio.create_task(one(number)))
            await asyncio.sleep(0.01)
        assert await asyncio.gather(*callers) == [count for count in expected for _ in range(count)]


class IsolatedModel(TimedModel, isolated=True):
    pass


@simulated
async def test_an_isolated_actor_takes_one_batch_at_a_time_also_for_a_read_only_handler() -> None:
    async with cluster(1) as c:
        one = batched(c.nodes[0].ref(IsolatedModel, 0).concurrent_sizes)
        await one(0)
        callers: list[asyncio.Task[int]] = []
        for number in range(4):
            callers.append(asyncio.create_task(one(number)))
            await asyncio.sleep(0.01)
        assert await asyncio.gather(*callers) == [1, 3, 3, 3]
