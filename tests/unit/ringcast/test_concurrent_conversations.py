"""Conversations of one agent that run at once each get their own recorded answers, in whatever order they arrive."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from ringcast import current_run, start
from ringcast._agents.steps import take_model_step
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, deploy, use


async def converse(delays: list[int], prompt: str, extra_tasks: int, heard: list[list[str]], trip: Trip) -> None:
    run = current_run()
    assert run is not None

    async def answer(topic: str) -> str:
        acts.append(topic)
        return topic

    async def conversation(topic: str, delay: int) -> str:
        for _ in range(delay):
            await asyncio.sleep(0)
        # The SDK asks the model in a task of its own.
        asking = take_model_step(run, "agent: model", partial(answer, topic), [prompt, topic])
        return await asyncio.create_task(asking)

    await asyncio.gather(*(asyncio.sleep(0) for _ in range(extra_tasks)), asyncio.sleep(0))
    heard.append(await asyncio.gather(*map(conversation, "ab", delays, strict=False)))
    await trip._wait("end")


@pytest.mark.parametrize(
    ("delays", "prompt", "extra_tasks"),
    [([5, 0], "old", 0), ([5, 0], "new", 0), ([5, 0], "old", 1), ([0, 5], "new", 3)],
    ids=["other order", "and another prompt", "and shifted tasks", "another prompt in shifted tasks"],
)
@simulated()
async def test_no_answers_are_swapped(delays: list[int], prompt: str, extra_tasks: int) -> None:
    heard: list[list[str]] = []
    use(partial(converse, [0, 5], "old", 0, heard))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(2)
        await deploy(c, partial(converse, delays, prompt, extra_tasks, heard))
    assert (heard, acts) == ([["a", "b"]] * 2, ["a", "b"])
