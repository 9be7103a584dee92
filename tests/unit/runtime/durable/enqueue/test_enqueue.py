"""What an application's transaction sends takes effect once, in order, whatever else waits or fails."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Iterable
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest

from ringcast import Actor, Backoff, ConfigError, DurableActor, Node, OneForOne, RunHandle, handler
from ringcast.runtime.durable.enqueue import outbox, poller
from ringcast.runtime.reports.attention import of_node
from ringcast.runtime.stores import enqueued_items
from ringcast.testing import Cluster, ClusterNode, cluster, simulated
from tests.fake_tables import FakeTables

HOSTS = [__name__]

broken: set[object] = set()
"""The keys of the actors that do not start."""
refused: set[int] = set()
"""The numbers for which a handler raises."""
rung: list[int] = []


class Till(DurableActor[list[int]], name="enqueue.Till", supervision=OneForOne(backoff=Backoff(0.01, 1))):
    async def on_start(self) -> None:
        if self.context.key in broken:
            raise RuntimeError("out of order")

    @handler(from_sql=True, shares_commit=True)
    async def add(self, number: int) -> None:
        if number in refused:
            raise ValueError(f"no {number}")
        self.state.append(number)

    async def add_slowly(self, number: int) -> None:
        await asyncio.sleep(1)
        self.state.append(number)

    async def add_very_slowly(self, number: int) -> None:
        await asyncio.sleep(100)
        self.state.append(number)

    async def clear(self) -> None:
        self.state.clear()

    @handler(resumable=True, overlap="skip")
    async def count(self, number: int) -> int:
        await self.context.sleep(5, name="rest")
        return number


class Bell(Actor, name="enqueue.Bell"):
    async def ring(self, number: int) -> None:
        rung.append(number)


@pytest.fixture(autouse=True)
def _nothing_is_broken() -> None:  # pyright: ignore[reportUnusedFunction]
    for collection in (broken, refused, rung):
        collection.clear()


@pytest.fixture
def small_window(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"CHANNELS_MAX": 5, "CHANNEL_MAX": 4, "MESSAGES_MAX": 8}.items():
        monkeypatch.setattr(outbox, name, value)


async def commit(node: ClusterNode, messages: Iterable[tuple[Callable[..., Any], int]]) -> list[str]:
    session = FakeTables[int]()()
    ids = [await node.send(session, method, number) for method, number in messages]
    await session.commit()
    return ids


def from_sql(c: Cluster, class_name: str, key: int, method: str, arguments: object) -> str:
    """Store what ``ringcast_send`` would."""
    id, header = enqueued_items.new_id(0), json.dumps([class_name, f"i{key}", method])
    prefix = enqueued_items.key_prefix(class_name, f"i{key}")
    c.sim.store._enqueued_messages.add(prefix, id, f"{header}\n{json.dumps(arguments)}".encode())
    return id


async def states(c: Cluster, keys: Iterable[int]) -> list[list[int]]:
    return [await c.read(c.ref(Till, key)) or [] for key in keys]


def total(c: Cluster, counter: str) -> float:
    return sum(node.stats()[counter] for node in c.running)


async def operate(c: Cluster, what: str, ids: list[str] | None = None, field: str = "ids") -> list[Any]:
    """Ask every node what ``ringcast state`` would."""
    answers = [await node.run(lambda it: it._parts.durable.unsent.answer(what, ids)) for node in c.running]
    assert not [error for answer in answers for error in answer["errors"]]
    return [one for answer in answers for one in answer[field]]


@simulated
async def test_only_a_commit_sends_and_every_node_is_quick_to_deliver() -> None:
    tables = FakeTables[int]()
    async with cluster(3, hosts=HOSTS) as c:
        await c.ref(Till, 1).clear()
        for ending in ("rollback", "close"):
            await c.send(session := tables(), c.ref(Bell, 1).ring, -1)
            await getattr(session, ending)()
            await session.commit()
        tables.check = lambda rows: pytest.fail("a deferred constraint")
        await c.send(session := tables(), c.ref(Bell, 1).ring, -2)
        with pytest.raises(pytest.fail.Exception):
            await session.commit()
        for number, node in enumerate(c.nodes):
            await asyncio.sleep(10)
            await commit(node, [(node.ref(Bell, 1).ring, number)])
            await asyncio.sleep(0.05)
            assert rung == list(range(number + 1))
        with pytest.raises(ConfigError, match="cannot tell when"):
            await c.send(object(), c.ref(Bell, 1).ring, 1)


@simulated
async def test_a_backlog_drains_once_and_in_order_through_kills_and_a_bad_store(small_window: None) -> None:
    async with cluster(3, hosts=HOSTS) as c:
        await c.degrade_store(delay=0.02, refuses=0.1, unanswered=0.2)
        await commit(c.node(0), [(c.ref(Till, number % 12).add, number) for number in range(120)])
        for node in c.nodes:
            await asyncio.sleep(0.4)
            await c.kill(node)
            await c.start(node)
        await c.heal_store()
        await asyncio.sleep(20)
        assert await states(c, range(12)) == [list(range(key, 120, 12)) for key in range(12)]
        assert total(c, "messages_unsent") == 0


@simulated
async def test_stuck_slow_and_failed_messages_keep_no_other_out(small_window: None) -> None:
    broken.update(range(10))
    refused.update(range(100, 106))
    async with cluster(1, hosts=HOSTS) as c:
        node = c.node(0)
        await commit(node, [(c.ref(Till, number % 10).add, number) for number in range(60)])
        failing = await commit(node, [(c.ref(Till, 20 + number % 2).add, number) for number in sorted(refused)])
        await commit(node, [(c.ref(Till, 30 + number % 3).add_slowly, number) for number in range(150)])
        await asyncio.sleep(30)
        await commit(node, [(c.ref(Bell, 1).ring, 1)])
        await c.until(lambda: rung == [1], 2, "a message beside the others")
        assert len(outbox_of(node)._stored) <= 13 * 4

        await asyncio.sleep(40)
        assert (total(c, "messages_unsent"), total(c, "messages_put_aside")) == (60, 6)
        report = await node.run(lambda it: it._instance.reports.report())
        numbers = cast("dict[str, float]", report.get("outbox"))
        assert (numbers["enqueued"], round(numbers["enqueued_seconds"], -1)) == (60, 70)
        assert "overdue" in {one["rule"] for one in of_node(node.id, "", report, is_leaving=False)}

        broken.clear()
        refused.clear()
        assert sorted(await operate(c, "drop sent", failing[:2])) == sorted(failing[:2])
        assert sorted(await operate(c, "retry sent")) == sorted(failing[2:])
        await asyncio.sleep(30)
        assert await states(c, range(10)) == [list(range(key, 60, 10)) for key in range(10)]
        assert await states(c, [20, 21]) == [[102, 104], [103, 105]]
        assert total(c, "messages_unsent") == total(c, "messages_put_aside") == 0


@simulated
async def test_a_slow_count_of_the_backlog_does_not_outlive_it(small_window: None) -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await c.degrade_store(delay=1.0)
        await commit(c.node(0), [(c.ref(Bell, 1).ring, number) for number in range(12)])
        await c.until(lambda: total(c, "messages_unsent") > 4, 30, "a count of the messages in the store")
        await c.heal_store()
        await c.until(lambda: len(rung) == 12, 5, "the deliveries")
        await c.until(lambda: total(c, "messages_unsent") == 0, 2, "a count of 0")


def outbox_of(node: ClusterNode) -> Any:
    return cast("Any", node.node._parts.durable.enqueuing._row).outbox


@pytest.mark.slow
@simulated
async def test_slow_handlers_leave_their_backlog_in_the_store(
    small_window: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outbox, "SLOW_CHANNELS_MAX", 10)
    async with cluster(1, hosts=HOSTS) as c:
        node = c.node(0)
        await commit(node, [(c.ref(Till, number).add_very_slowly, number) for number in range(40)])
        await asyncio.sleep(80)
        assert 10 <= outbox_of(node).waiting <= 10 + outbox.CHANNELS_MAX
        await commit(node, [(c.ref(Bell, 1).ring, 1)])
        await c.until(lambda: rung == [1], 2, "a message for another class")
        await asyncio.sleep(400)
        assert await states(c, range(40)) == [[number] for number in range(40)]


@simulated
async def test_a_page_costs_the_same_however_many_targets_are_stuck(
    small_window: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    broken.update(range(30))
    async with cluster(1, hosts=HOSTS) as c:
        node = c.node(0)
        await commit(node, [(c.ref(Till, number).add, number) for number in range(30)])
        await asyncio.sleep(30)
        assert outbox_of(node).waiting == 30
        monkeypatch.setattr(
            outbox_of(node), "_size_of_channel", measure := Mock(wraps=outbox_of(node)._size_of_channel)
        )
        await commit(node, [(c.ref(Bell, 1).ring, 1)])
        await c.until(lambda: rung == [1], 2, "a message beside the others")
        assert {call.args[0] for call in measure.call_args_list} == {("enqueue.Bell", 1)}


@simulated
async def test_many_unknown_classes_are_passed_in_whole_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """A trigger that has the class and the key in the wrong order names a new class each time."""
    monkeypatch.setattr(poller, "PAGE", 12)
    monkeypatch.setattr(poller, "PROBE", 2)
    async with cluster(1, hosts=HOSTS) as c:
        for number in range(4 * poller.PAGE):
            from_sql(c, str(number), 1, "add", {})
        items = c.sim.store._enqueued_messages
        monkeypatch.setattr(items, "page", read := AsyncMock(wraps=items.page))
        await commit(c.node(0), [(c.ref(Bell, 1).ring, 1)])
        await c.until(lambda: rung == [1], 2, "a message beside the others")
        limits = [call.args[2] for call in read.call_args_list]
        assert limits.count(poller.PROBE) < limits.count(poller.PAGE)


@simulated
async def test_a_target_behind_an_unknown_class_gets_a_whole_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(poller, "PAGE", 12)
    monkeypatch.setattr(poller, "PROBE", 2)
    till = enqueued_items.key_prefix("enqueue.Till", "")
    sorts_first = next(name for name in map(str, range(1000)) if enqueued_items.key_prefix(name, "") < till)
    async with cluster(1, hosts=HOSTS) as c:
        await commit(c.node(0), [(c.ref(Bell, 1).ring, 1)])
        await asyncio.sleep(5)
        for _ in range(poller.PAGE):
            from_sql(c, sorts_first, 1, "add", {})
        monkeypatch.setattr(outbox_of(c.node(0)), "write", write := AsyncMock(wraps=outbox_of(c.node(0)).write))
        await commit(c.node(0), [(c.ref(Till, 1).add, number) for number in range(poller.PAGE)])
        await asyncio.sleep(1)
        assert await states(c, [1]) == [list(range(poller.PAGE))]
        assert write.call_count <= 2


@simulated
async def test_messages_wait_in_the_store_until_a_node_hosts_their_class() -> None:
    async with cluster(1, hosts=[]) as c:
        ids = await commit(c.node(0), [(c.ref(Till, 1).add, number) for number in range(300)])
        c.sim.store._enqueued_messages.add(enqueued_items.key_prefix("later", "i1"), "f" * 32, b"\xc1")
        await asyncio.sleep(5)
        listed = await operate(c, "unsent", field="messages")
        assert sorted(one["id"] for one in listed) == sorted([*ids, "f" * 32])
        assert await operate(c, "drop sent", [ids[0]]) == ids[:1]
        assert await operate(c, "drop sent", ["f" * 32]) == ["f" * 32]
        await c.add(hosts=HOSTS)
        await asyncio.sleep(5)
        assert await states(c, [1]) == [list(range(1, 300))]


@simulated
async def test_a_message_from_sql_is_checked_at_each_try_and_delays_nobody() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        from_sql(c, "enqueue.Till", 1, "add", {"number": 1})
        misfits = [
            from_sql(c, "enqueue.Till", 1, "add", {"number": "one"}),
            from_sql(c, "enqueue.Till", 1, "clear", {}),
            from_sql(c, "enqueue.Till", 1, "gone", {}),
            from_sql(c, "enqueue.Bell", 1, "ring", {"number": 1}),
            from_sql(c, "ringcast:Queue", 1, "add", {}),
        ]
        await commit(c.node(0), [(c.ref(Till, 1).add, 2)])
        await asyncio.sleep(0.5)
        assert await states(c, [1]) == [[1, 2]]
        assert sorted(await operate(c, "retry sent")) == sorted(misfits)
        await asyncio.sleep(0.5)
        assert sorted(one["id"] for one in await operate(c, "unsent", field="messages")) == sorted(misfits)
        assert (await states(c, [1]), rung) == ([[1, 2]], [])


@simulated
async def test_the_id_finds_the_run_that_a_message_has_begun_or_joined() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        ids = await commit(c.node(0), [(c.ref(Till, 1).count, 7), (c.ref(Till, 1).count, 8)])

        async def results(node: Node) -> list[int]:
            return [await RunHandle(node.ref(Till, 1).count, id).result() for id in ids]

        for seconds in (1, 600):  # while it runs, and long after its end
            await asyncio.sleep(seconds)
            assert await c.node(0).run(results) == [7, 7]


def test_from_sql_is_refused_where_it_could_never_work() -> None:
    with pytest.raises(TypeError, match="True or False"):
        handler(from_sql=cast("Any", "yes"))
    with pytest.raises(TypeError, match="streams its reply"):

        class Feed(Actor):  # pyright: ignore[reportUnusedClass]
            @handler(from_sql=True)
            async def follow(self) -> Any:
                yield 1
