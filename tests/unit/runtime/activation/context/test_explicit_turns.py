"""Background handlers, `context.turn()` and `context.cancel()`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any, cast

import pytest

from ringcast import (
    Actor,
    ActorStopped,
    CallError,
    CallTimeout,
    DurableActor,
    Every,
    Node,
    handler,
    submit,
    tell,
    using,
)
from ringcast.testing import cluster, simulated

notes: list[Any] = []


@pytest.fixture(autouse=True)
def _no_notes() -> None:  # pyright: ignore[reportUnusedFunction]
    notes.clear()


class Chat(DurableActor[list[str]], idle_after=5):
    @handler(background=True, timeout=300)
    async def reply(self, text: str, words: int) -> AsyncIterator[str]:
        async with self.context.turn():
            self.state.append(text)
        parts: list[str] = []
        try:
            for word in range(words):
                await asyncio.sleep(1)
                parts.append(str(word))
                yield parts[-1]
        finally:
            async with self.context.turn():
                self.state.append("".join(parts))

    async def interrupt(self) -> int:
        return self.context.cancel(self.reply)

    @handler(read_only=True)
    async def history(self) -> list[str]:
        return self.state

    @handler(background=True)
    async def undo(self) -> list[str]:
        with pytest.raises(KeyError):  # noqa: PT012
            async with self.context.turn():
                self.state.append("undone")
                await tell(self.context.me.add, "told")
                raise KeyError
        return self.state

    @handler(background=True)
    async def spoil(self) -> None:
        async with self.context.turn():
            self.state.append(lambda: None)  # type: ignore[arg-type]

    @handler(background=True)
    async def stray(self) -> None:
        self.state.append("stray")
        await asyncio.sleep(60)

    async def add(self, text: str) -> None:
        self.state.append(text)

    async def later(self, seconds: float) -> None:
        async def work() -> None:
            try:
                await asyncio.sleep(seconds)
                await cast(Any, self.context.me).add("asked")
            finally:
                async with self.context.turn():
                    self.state.append("task")

        self._task = asyncio.create_task(work())
        self.context.after(seconds + 1, self.add, "timer")

    async def plan(self) -> None:
        await self.context.remind("never", Every(1), self.undo)

    async def on_stop(self, reason: str) -> None:
        notes.append((reason, list(self.state)))


async def read(items: AsyncIterator[str]) -> list[object]:
    found: list[object] = []
    try:
        async for item in items:
            found.append(item)
    except CallError as error:
        found.append(error)
    return found


def everywhere(scenario: Any) -> Any:
    """Run a scenario from each of two nodes, so that the actor is local once and remote once."""

    @pytest.mark.parametrize("index", [0, 1])
    @simulated
    async def test(index: int) -> None:
        async with cluster(2) as c:
            await c.node(index).run(scenario)

    return test


@everywhere
async def test_a_background_stream_holds_no_turn_and_keeps_its_actor_awake(node: Node) -> None:
    chat = node.ref(Chat, "a")
    reading = asyncio.create_task(read(chat.reply("hi", 10)))
    await asyncio.sleep(0.5)
    await chat.add("meanwhile")
    assert await chat.history() == ["hi", "meanwhile"]
    assert await reading == list("0123456789")
    assert notes == []
    await node.stop(chat)
    assert await chat.history() == ["hi", "meanwhile", "0123456789"]


@everywhere
async def test_cancelled_calls_keep_their_first_part_and_say_who_cancelled(node: Node) -> None:
    chat = node.ref(Chat, "a")
    readers = [asyncio.create_task(read(chat.reply(text, 10))) for text in "ab"]
    await asyncio.sleep(2.5)
    assert [await chat.interrupt(), await chat.interrupt()] == [2, 0]
    for *items, error in await asyncio.gather(*readers):
        assert items == ["0", "1"]
        assert "cancelled by its actor" in str(error)
    assert await chat.history() == ["a", "b", "01", "01"]


@everywhere
async def test_a_reader_that_goes_away_or_a_stop_still_lets_the_last_turn_run(node: Node) -> None:
    chat = node.ref(Chat, "a")
    async for _ in chat.reply("left", 10):
        break
    await asyncio.sleep(0.5)
    reading = asyncio.create_task(read(chat.reply("stopped", 10)))
    await asyncio.sleep(2.5)
    await node.stop(chat)
    assert notes == [("stopped", ["left", "0", "stopped", "01"])]
    assert "activation ended" in str((await reading)[-1])
    assert await chat.history() == notes[0][1]


@everywhere
async def test_a_block_is_one_transaction(node: Node) -> None:
    chat = node.ref(Chat, "a")
    assert await chat.undo() == []
    with pytest.raises(Exception, match="cannot be stored"):
        await chat.spoil()
    assert await chat.history() == []
    with pytest.raises(TypeError, match="tells undo"):
        await chat.plan()


@pytest.mark.slow
@everywhere
async def test_a_task_outlives_the_deadline_of_its_turn_and_takes_turns(node: Node) -> None:
    chat = node.ref(Chat, "a")
    await chat.later(120)
    await asyncio.sleep(122)
    await chat.later(120)
    await node.stop(chat)
    assert await chat.history() == ["asked", "task", "timer", "task"]


@simulated
async def test_a_change_outside_any_turn_survives_the_node() -> None:
    async with cluster(3) as c:
        chat = c.ref(Chat, "a")
        await tell(chat.stray)
        await asyncio.sleep(10)
        owner = c.nodes.index(c.owner(chat))
        await c.kill(owner)
        await c.settled()
        assert await c.node((owner + 1) % 3).run(lambda node: node.ref(Chat, "a").history()) == ["stray"]


class Worker(Actor, mailbox=3):
    running = value = 0

    @handler(background=True)
    async def work(self, number: int) -> int:
        self.running += 1
        notes.append((number, self.running))
        await asyncio.sleep(1)
        async with self.context.turn():
            before = self.value
            await asyncio.sleep(0.1)
            self.value = before + 1
        self.running -= 1
        return self.value

    @handler(background=True, timeout=2)
    async def latest(self) -> int:
        count = self.context.cancel(self.latest) + self.context.cancel(self.hang)
        await asyncio.sleep(1 if count else 9)
        return count

    async def hang(self) -> None:
        await asyncio.sleep(20)

    async def inside(self, how: str) -> None:
        async def take() -> None:
            async with self.context.turn():
                pass

        if how == "in a group":
            async with asyncio.TaskGroup() as group:
                group.create_task(take())
        await (take() if how == "directly" else asyncio.gather(take()))

    async def begin(self) -> None:
        async def work() -> None:
            try:
                await asyncio.Event().wait()
            finally:
                await self.inside("directly")

        self._task = asyncio.create_task(work())
        await asyncio.sleep(0)

    async def end(self) -> None:
        self._task.cancel()
        await self._task

    @handler(background=True)
    async def nested(self) -> None:
        async with self.context.turn(), self.context.turn():
            pass

    @handler(background=True)
    async def twice(self) -> None:
        turn = self.context.turn()
        for _ in range(2):
            async with turn:
                pass

    @handler(read_only=True)
    async def reading(self) -> None:
        await self.inside("directly")

    async def leak(self) -> None:
        notes.append(self.context)


@everywhere
async def test_calls_beyond_the_bound_wait_in_order_and_their_turns_exclude_each_other(node: Node) -> None:
    worker = node.ref(Worker, "a")
    assert await asyncio.gather(*(submit(worker.work, number) for number in range(8))) == list(range(1, 9))
    assert [number for number, _ in notes] == list(range(8))
    assert max(running for _, running in notes) == 3


@everywhere
async def test_a_call_can_replace_the_earlier_ones_and_is_bound_by_its_timeout(node: Node) -> None:
    worker = node.ref(Worker, "a")
    first, second = submit(worker.latest), submit(worker.latest)
    with pytest.raises(CallError, match="cancelled by its actor"):
        await first
    assert await second == 1
    with pytest.raises(CallTimeout):
        await worker.latest()


@everywhere
async def test_a_turn_inside_a_turn_raises(node: Node) -> None:
    worker = node.ref(Worker, "a")
    await worker.begin()
    for call in (worker.inside("directly"), worker.inside("in a task"), worker.nested(), worker.end()):
        with pytest.raises(RuntimeError, match="would wait for itself"):
            await call
    with pytest.raises(RuntimeError, match="entered twice"):
        await worker.twice()
    with pytest.raises(RuntimeError, match="read_only"):
        await worker.reading()
    with pytest.raises((ExceptionGroup, CallTimeout)):
        await worker.inside("in a group")
    assert await worker.work(0) == 1


@simulated
async def test_an_ended_activation_gives_no_turn() -> None:
    async def scenario(node: Node) -> None:
        await node.ref(Worker, "a").leak()
        await node.stop(node.ref(Worker, "a"))
        with pytest.raises(ActorStopped, match="too late"):
            async with notes[0].turn():
                pass

    async with cluster(1) as c:
        await c.node(0).run(scenario)


def test_background_excludes_the_options_of_turns() -> None:
    with pytest.raises(TypeError, match="holds no turn"):
        handler(background=True, read_only=True)


class Room(Actor):
    def __init__(self) -> None:
        self._said: list[str] = []

    async def busy(self) -> None:
        await asyncio.sleep(1)

    @handler(read_only=True)
    async def feed(self) -> AsyncIterator[Any]:
        yield list(self._said)
        await self.context.me.say("from the feed")
        yield list(self._said)

    async def say(self, text: str) -> None:
        self._said.append(text)


@everywhere
async def test_a_stream_starts_before_a_later_write_and_is_no_link_of_a_cycle(node: Node) -> None:
    room = node.ref(Room, 1)
    await tell(room.busy)
    reading = asyncio.create_task(read(room.feed()))
    await asyncio.sleep(0.3)
    await room.say("later")
    assert await reading == [[], ["later", "from the feed"]]


class Tally(DurableActor[int]):
    @handler(background=True)
    async def add(self) -> int:
        async with self.context.turn():
            self.state += 1
            return self.state


@everywhere
async def test_the_key_of_a_background_call_outlasts_the_activation(node: Node) -> None:
    tally = node.ref(Tally, "visits")
    keyed = using(tally, idempotency_key="first")
    assert [await keyed.add(), await keyed.add()] == [1, 1]
    await node.stop(tally)
    assert await keyed.add() == 1
