"""Many reminders, of one actor or due at one moment."""

from __future__ import annotations

import asyncio
import math
import random
import time
from typing import Any

import msgpack

from ringcast import At, DurableActor, Node, testing
from ringcast.runtime.durable.reminders.alarms import BATCH, MIN_DELAY, STORE_REQUESTS_MAX
from ringcast.runtime.durable.reminders.reminders import TICKS_MAX
from ringcast.runtime.durable.rows.reminder_table import Reminder, ReminderTable
from ringcast.runtime.stores import Store

MANY = 100
fired: list[object] = []
_msgpack: Any = msgpack


class Planner(DurableActor[list[int]], name="test.Planner"):
    async def plan(self, when: float, count: int, failing: int = 0) -> None:
        for number in range(-failing, count):
            await self.context.remind(str(number), At(when), self.note, [number])

    async def note(self, numbers: list[int]) -> None:
        self.state.append(numbers.pop())
        if self.state[-1] < 0:
            numbers.append(MANY)  # the retry must not see this
            raise ConnectionError
        fired.append(self.context.key)

    async def noted(self) -> list[int]:
        return self.state


def test_a_table_agrees_with_a_dict_and_encodes_only_what_changed() -> None:
    chance, table, packed = random.Random(1), ReminderTable(), list[object]()
    model, committed = dict[str, Reminder](), dict[str, Reminder]()

    def pack(value: object) -> Any:
        packed.append(value)
        return _msgpack.packb(value)

    for step in range(1500):
        name, action = str(chance.randrange(20)), chance.random()
        if action < 0.1:
            table.commit()
            committed = dict(model)
        elif action < 0.2:
            table.roll_back(_msgpack.unpackb)
            model = dict(committed)
        elif action < 0.5 and name in model:
            del table[name], model[name]
        else:
            table[name] = model[name] = Reminder(name, chance.randrange(50), None, "once", "note", (step,))
        packed.clear()
        assert sorted(_msgpack.unpackb(table.encoded(pack))) == sorted(one.parts() for one in model.values())
        assert len(packed) <= 1
        assert table == model
        assert table.first_due() == min((one.due for one in model.values()), default=math.inf)


@testing.simulated
async def test_due_reminders_of_one_actor_fire_once_in_order_behind_failing_ones() -> None:
    async with testing.cluster(1, hosts=[__name__]) as nodes:
        await nodes.ref(Planner, 0).plan(time.time() + 1, MANY, 2 * TICKS_MAX)
        await asyncio.sleep(4)
        assert await nodes.ref(Planner, 0).noted() == list(range(MANY))


async def test_a_call_does_not_wait_for_all_due_reminders(ringcast_node: Node) -> None:
    planner, before = ringcast_node.ref(Planner, 0), 0
    await planner.plan(0, MANY)
    async with asyncio.timeout(60):
        while before < MANY:
            await asyncio.sleep(0)
            count = len(await planner.noted())
            assert count - before <= 3 * TICKS_MAX
            before = count


async def test_actors_that_are_due_together_are_served_a_few_per_loop_iteration(
    ringcast_node: Node, ringcast_store: Store
) -> None:
    fired.clear()
    ringcast_node._parts.durable.alarms.stop()  # leaves the reminders to the next node
    await asyncio.gather(*(ringcast_node.ref(Planner, key).plan(0, 1) for key in range(MANY)))
    await ringcast_node.leave()
    async with Node(discovery=[], store=ringcast_store), asyncio.timeout(60):
        while (before := len(fired)) < MANY:
            await asyncio.sleep(0)
            assert len(fired) - before <= 2 * BATCH
    assert set(fired) == set(range(MANY))


@testing.simulated
async def test_held_actors_are_activated_no_faster_than_others_while_the_store_is_behind() -> None:
    """A store answers in groups, and all actors of a group resume in one loop iteration."""
    fired.clear()
    async with testing.cluster(1, hosts=[__name__]) as nodes:
        due = time.time() + 60
        await asyncio.gather(*(nodes.ref(Planner, key).plan(due, 1) for key in range(3 * MANY)))
        await nodes.leave(0)
        successor = await nodes.add()
        await nodes.degrade_store(delay=1)

        async def count_loading(node: Node) -> int:
            await asyncio.sleep(due - time.time() - 0.1)
            durable = node._parts.durable
            planners = node._parts.host.classes.named("test.Planner")
            for key in range(3 * MANY):
                durable.alarms.wake(planners, key)  # Those beyond the first burst are held.
            await asyncio.sleep(0.03)
            return durable.store.paced

        assert await successor.run(count_loading) <= STORE_REQUESTS_MAX + 0.03 / MIN_DELAY + 2 * BATCH
        await asyncio.sleep(30)
        assert len(fired) == 3 * MANY
