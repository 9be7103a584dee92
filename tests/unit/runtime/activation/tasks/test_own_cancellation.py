"""A handler that cancels its own task in its first step sees what a plain task would see."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import Actor, Node, handler


async def cancel_myself(how: str) -> tuple[object, ...]:
    task = asyncio.current_task()
    assert task is not None
    for _ in range(2 if how == "twice" else 1):
        task.cancel("why")
    if how == "withdrawn":
        task.uncancel()
    try:
        await asyncio.sleep(0.001)
    except asyncio.CancelledError as error:
        count = task.cancelling()
        while task.cancelling():
            task.uncancel()
        return "cancelled", error.args, count
    return ("ran on",)


class Quitter(Actor):
    async def write(self, how: str) -> tuple[object, ...]:
        return await cancel_myself(how)

    @handler(read_only=True)
    async def read(self, how: str) -> tuple[object, ...]:
        return await cancel_myself(how)

    async def cancel_and_return(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        task.cancel()

    async def wait(self) -> str:
        await asyncio.sleep(0.001)
        return "ran on"


@pytest.mark.parametrize("how", ["once", "twice", "withdrawn"])
async def test_a_cancellation_in_the_first_step_arrives_as_in_a_plain_task(how: str) -> None:
    expected = await asyncio.create_task(cancel_myself(how))
    async with Node(discovery=[], hosts=[__name__]) as node:
        quitter = node.ref(Quitter, 0)
        for method in (quitter.write, quitter.read) * 2:
            await quitter.wait()
            assert await method(how) == expected


async def test_a_cancellation_that_its_turn_outruns_reaches_no_other_turn() -> None:
    async with Node(discovery=[], hosts=[__name__]) as node:
        quitter = node.ref(Quitter, 0)
        for _ in range(3):
            await quitter.wait()
            await quitter.cancel_and_return()
            assert await quitter.wait() == "ran on"
