"""A task with a higher priority starts first: among a submitter's tasks, and among those that wait on a node."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest

from ringcast import ConfigError, Device, Labels, Node, NodeConfig, task
from ringcast.testing import Cluster, cluster, simulated

virtual = simulated(modules=[__name__])
GPU = Device("gpu")
SECONDS = 5.0


def transcribe() -> float:
    """Take some time, and return when that began."""
    began = time.time()
    time.sleep(SECONDS)
    return began


def embed() -> float:
    return transcribe()


@task(priority=1)
def declared() -> float:
    return transcribe()


async def fetch() -> float:
    began = time.time()
    await asyncio.sleep(SECONDS)
    return began


@asynccontextmanager
async def lab(slots: int = 1, gpus: int = 1) -> AsyncIterator[Cluster]:
    """Start two submitters, and a third node that runs all tasks."""
    async with cluster(2, hosts=[], config=NodeConfig(pickle=True, task_slots=0)) as c:
        devices = {f"gpu:{number}": 24 for number in range(gpus)}
        config = NodeConfig(pickle=True, task_slots=slots, async_tasks=1)
        await c.add(devices=devices, labels={"room": "lab"}, config=config)
        await c.settled()
        yield c


def submit(c: Cluster, submitter: int, function: Any, count: int = 1, **options: Any) -> asyncio.Task[list[float]]:
    """Submit some tasks at once, and return the times at which they begin."""

    async def work(node: Node) -> list[float]:
        return await asyncio.gather(*(node.tasks(**options).submit(function) for _ in range(count)))

    return asyncio.ensure_future(c.node(submitter).run(work))


@pytest.mark.parametrize("submitter", [0, 1], ids=["same submitter", "another"])
@pytest.mark.parametrize(("low", "high"), [(0, 1), (-1, 0)])
@pytest.mark.parametrize(
    ("usual", "urgent", "options"),
    [
        (transcribe, embed, {}),
        (fetch, fetch, {}),
        (transcribe, transcribe, {"on": GPU}),
        (transcribe, embed, {"on": GPU}),
    ],
    ids=["slots", "async", "device", "device of another function"],
)
@virtual
async def test_urgent_tasks_wait_only_for_the_running_one(
    submitter: int, low: int, high: int, usual: Any, urgent: Any, options: dict[str, Any]
) -> None:
    async with lab() as c:
        backlog = submit(c, 0, usual, 4, priority=low, **options)
        await asyncio.sleep(SECONDS - 0.1)  # The running task ends before a claim on its device is due.
        urgent_starts = await submit(c, submitter, urgent, 9, priority=high, **options)  # longer than a device's turn
        first, *later = sorted(await backlog)
        assert first < min(urgent_starts) < first + SECONDS + 2
        assert max(urgent_starts) < min(later)


@pytest.mark.parametrize("options", [{}, {"on": GPU}], ids=["slots", "devices"])
@virtual
async def test_urgent_tasks_get_all_room_that_becomes_free_at_once(options: dict[str, Any]) -> None:
    async with lab(slots=2, gpus=2) as c:
        backlog = submit(c, 0, transcribe, 6, **options)
        await asyncio.sleep(2)
        urgent_starts = await submit(c, 1, embed, 4, priority=1, **options)
        assert sum(start < max(urgent_starts) - 1 for start in await backlog) == 2


@virtual
async def test_a_smaller_need_of_another_submitter_gets_the_device_first() -> None:
    async with lab() as c:
        backlog = submit(c, 0, transcribe, 3, on=GPU)
        await asyncio.sleep(2)
        [urgent] = await submit(c, 1, embed, on=Device("gpu", size=6), priority=1)
        assert urgent < sorted(await backlog)[1]


@virtual
async def test_a_claim_that_waits_moves_up_when_an_urgent_task_joins_its_function() -> None:
    async with lab() as c:
        backlog = submit(c, 0, transcribe, 3, on=GPU)
        await asyncio.sleep(1)
        usual = submit(c, 1, embed, 2, on=GPU)
        await asyncio.sleep(2)
        [urgent] = await submit(c, 1, embed, on=GPU, priority=1)
        assert urgent < min(sorted(await backlog)[1], *await usual)


@virtual
async def test_a_declared_priority_applies_unless_it_is_overridden() -> None:
    async with lab() as c:
        backlog = submit(c, 0, transcribe, 3)
        await asyncio.sleep(1)
        overridden = submit(c, 0, declared, priority=-1)
        [urgent] = await submit(c, 0, declared)
        starts = sorted(await backlog)
        assert urgent < starts[1] < starts[2] < (await overridden)[0]


@virtual
async def test_the_age_of_overtaken_tasks_keeps_growing() -> None:
    async def snapshot(node: Node) -> Any:
        return node._parts.tasks.snapshot()

    async with lab() as c:
        backlog = submit(c, 0, transcribe, 2)
        await asyncio.sleep(3)
        urgent = submit(c, 0, transcribe, 3, priority=1)
        await asyncio.sleep(9)
        [waiting] = await c.node(0).run(snapshot)
        assert waiting["count"] == 2
        assert waiting["age"] > 11
        await asyncio.gather(backlog, urgent)


@pytest.mark.parametrize("has_device", [False, True])
@pytest.mark.parametrize("seed", range(3))
@virtual
async def test_a_submitters_tasks_start_by_priority(seed: int, has_device: bool) -> None:
    rng = Random(seed)
    places: list[Any] = [GPU] if has_device else [Labels(room="lab"), None]

    async def work(node: Node) -> list[tuple[float, int]]:
        submitted = []
        for _ in range(15):
            priority = rng.randint(-3, 3)
            options: dict[str, Any] = {"on": on} if (on := rng.choice(places)) else {}
            submitted.append(
                (node.tasks(priority=priority, **options).submit(rng.choice([transcribe, embed])), priority)
            )
        return [(await start, priority) for start, priority in submitted]

    async with lab() as c:
        priorities = [priority for _, priority in sorted(await c.node(0).run(work))]
    assert priorities == sorted(priorities, reverse=True)


@pytest.mark.parametrize("priority", [1.5, "high", True, None, 2**63])
def test_a_priority_is_a_whole_number(priority: Any) -> None:
    with pytest.raises(ConfigError, match=r"priority=.*a whole number"):
        task(priority=priority)
