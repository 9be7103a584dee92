"""Tasks that wait to publish stand in line, and leave it as fast as there is room."""

from __future__ import annotations

import asyncio

from tests.unit.runtime.places import Place, eventually


async def test_the_first_messages_of_a_topic_are_not_overtaken(here: Place) -> None:
    topic = here.node.topic("news", int)
    async with topic.subscribe() as inbox:
        tasks = [asyncio.create_task(topic.publish(number)) for number in range(100)]
        await tasks[0]
        await topic.publish(100)
        assert [await anext(inbox) for _ in range(101)] == list(range(101))


async def test_room_for_many_is_filled_in_few_steps_though_some_give_up(here: Place) -> None:
    topic = here.node.topic("news", int)
    async with topic.subscribe(buffer=500, when_full="wait") as inbox:
        tasks = [asyncio.create_task(topic.publish(number)) for number in range(1000)]
        await eventually(tasks[499].done)
        for task in tasks[500::7]:
            task.cancel()
        assert [await anext(inbox) for _ in range(500)] == list(range(500))
        for _ in range(30):
            await asyncio.sleep(0)
        assert all(task.done() for task in tasks)
        rest = [number for number in range(500, 1000) if not tasks[number].cancelled()]
        assert [await anext(inbox) for _ in rest] == rest
