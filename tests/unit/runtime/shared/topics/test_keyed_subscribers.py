"""The subscription of a keyed actor that is not durable keeps it running, and moves with it."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import Actor, Node, tell
from ringcast.runtime.node.restart import Restarts
from ringcast.runtime.supervision.watches.always_on import AlwaysOnActors
from ringcast.testing import Cluster, cluster, simulated

HERE = [__name__]
KEYS = range(8)
heard: list[tuple[Any, int]] = []


@pytest.fixture(autouse=True)
def _nothing_is_heard() -> None:  # pyright: ignore[reportUnusedFunction]
    heard.clear()


class Display(Actor, name="keyed.Display", idle_after=1):
    async def listen(self, topic: str = "news", keep: float | None = None) -> None:
        await self.context.subscribe(self.context.topic(topic, int, keep=keep), self.show)

    async def ignore(self, topic: str = "news", keep: float | None = None) -> None:
        await self.context.unsubscribe(self.context.topic(topic, int, keep=keep))

    async def keep(self, is_wanted: bool) -> None:
        await self.context.keep_running(is_wanted)

    async def show(self, number: int) -> None:
        heard.append((self.context.key, number))

    async def crash(self) -> None:
        raise RuntimeError("planned")


class Board(Display, name="keyed.Board"):
    subscribes = True

    async def on_start(self) -> None:
        if self.subscribes:
            await self.listen()


async def hearers(c: Cluster, topic: str = "news") -> list[int]:
    await c.settled()
    await asyncio.sleep(2)
    heard.clear()
    await c.running[0].run(lambda node: node.topic(topic, int).publish(1))
    await asyncio.sleep(0.5)
    return sorted(key for key, _ in heard)


def active(c: Cluster) -> list[int]:
    cells = (cell for node in c.running for cell in node.node._host.cells())
    return sorted(cell.key for cell in cells if cell.actor_class.name.startswith("keyed."))


@pytest.mark.parametrize("cls", [Display, Board])
@simulated
async def test_subscribers_hear_after_a_join_a_leave_and_the_loss_of_a_node(cls: type[Display]) -> None:
    async with cluster(2, hosts=HERE) as c:
        for key in KEYS:
            await (c.ref(cls, key).listen() if cls is Display else c.ref(cls, key).keep(False))
        await c.add()
        assert await hearers(c) == list(KEYS)
        await c.kill(1)
        assert await hearers(c) == list(KEYS)
        await c.leave(0)
        assert await hearers(c) == list(KEYS)


@simulated
async def test_a_subscription_outlasts_a_failure_and_ends_with_unsubscribe_or_stop() -> None:
    async with cluster(1, hosts=HERE) as c:
        for key in range(5):
            await c.ref(Display, key).listen()
        await tell(c.ref(Display, 0).crash)
        await c.ref(Display, 1).ignore()
        await c.node(0).stop(c.ref(Display, 2))
        for key in (3, 4):
            await c.ref(Display, key).keep(True)
        await c.ref(Display, 3).keep(False)
        await c.ref(Display, 4).ignore()
        await c.add()
        await c.leave(0)
        assert await hearers(c) == [0, 3]
        assert active(c) == [0, 3, 4]


@simulated
async def test_a_subscription_of_on_start_ends_with_that_code(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1, hosts=HERE) as c:
        await c.ref(Board, 0).keep(False)
        await c.ref(Board, 1).ignore()
        assert await hearers(c) == active(c) == [0]
        monkeypatch.setattr(Board, "subscribes", False)
        await c.add()
        await c.leave(0)
        assert await hearers(c) == active(c) == []


@simulated
async def test_changes_that_overtake_the_move_are_merged_with_it(monkeypatch: pytest.MonkeyPatch) -> None:
    take_over = AlwaysOnActors.take_over

    async def late(*args: Any) -> None:
        await asyncio.sleep(2)
        await take_over(*args)

    monkeypatch.setattr(AlwaysOnActors, "take_over", late)
    async with cluster(1, hosts=HERE) as c:
        for key in KEYS:
            await c.ref(Display, key).listen("news")
            await c.ref(Display, key).listen("sport")
        new = await c.add()
        assert any(c.owner(c.ref(Display, key)) is new for key in KEYS)
        for key in KEYS:
            await c.ref(Display, key).ignore("sport")
            await c.ref(Display, key).listen("weather")
        assert await hearers(c, "sport") == []
        assert await hearers(c, "news") == await hearers(c, "weather") == list(KEYS)


@simulated
async def test_a_subscriber_of_a_kept_topic_misses_nothing_while_it_moves() -> None:
    async with cluster(1, hosts=HERE) as c:
        await c.ref(Display, 7).listen("log", 60)
        await c.ref(Display, "7").listen("log", 60)
        new = await c.add()
        leaving = asyncio.create_task(c.leave(0))
        for number in range(20):
            await new.run(lambda node, number=number: node.topic("log", int, keep=60).publish(number))  # type: ignore[misc]
            await asyncio.sleep(0.01)
        await leaving
        expected = {(key, number) for key in (7, "7") for number in range(20)}
        await c.until(lambda: set(heard) == expected, 20, "all messages have arrived")


class Slow(Display, name="keyed.Slow"):
    failures = 0

    async def on_start(self) -> None:
        await asyncio.sleep(0.5)
        if Slow.failures:
            Slow.failures -= 1
            raise ConnectionError("planned")


@pytest.mark.parametrize("failures", [0, 1])
@simulated
async def test_a_restart_by_command_loses_neither_a_subscription_nor_its_position(failures: int) -> None:
    async def restart(node: Node) -> None:
        Slow.failures = failures
        Restarts(node._instance.reports).begin("keyed.Slow[7]", is_forced=False)
        for number in range(20):
            await asyncio.sleep(0.05)
            await node.topic("log", int, keep=60).publish(number)

    async with cluster(1, hosts=HERE) as c:
        await c.ref(Slow, 7).listen("log", 60)
        await c.ref(Slow, 7).listen("news")
        [before] = [cell.actor for cell in c.node(0).node._host.cells() if cell.key == 7]
        await c.node(0).run(restart)
        await c.until(lambda: heard == [(7, number) for number in range(20)], 20, "all messages have arrived")
        assert all(cell.actor is not before for cell in c.node(0).node._host.cells())
        assert await hearers(c) == [7]


@pytest.mark.parametrize("how", ["unsubscribe", "stop"])
@simulated
async def test_the_end_of_a_subscription_deletes_its_own_cursor(how: str) -> None:
    async def publish(number: int) -> None:
        await c.node(0).run(lambda node: node.topic("log", int, keep=60).publish(number))
        await asyncio.sleep(1)

    async with cluster(1, hosts=HERE) as c:
        display = c.ref(Display, 7)
        await display.listen("log", 60)
        await publish(1)
        await (display.ignore("log", 60) if how == "unsubscribe" else c.node(0).stop(display))
        await asyncio.sleep(1)
        await publish(2)
        await display.listen("log", 60)  # an old cursor would continue with 2
        await publish(3)
        assert heard == [(7, 1), (7, 3)]
