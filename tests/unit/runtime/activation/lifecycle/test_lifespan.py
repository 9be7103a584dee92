"""What an activation holds is entered and exited in one task, which serves no other actor."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from typing import Any
from unittest import mock

import anyio
import pytest
from structlog.testing import capture_logs

from ringcast import Actor, ActorStopped, CallError, handler, submit
from ringcast.runtime.activation.lifecycle.lifespan import Lifespan
from tests.unit.runtime.places import Place, eventually, gates


@asynccontextmanager
async def session(name: str, crash: asyncio.Event | None = None) -> AsyncIterator[str]:
    async def reader() -> None:
        await (crash or asyncio.Event()).wait()
        raise ConnectionError("the server went away")

    task = asyncio.current_task()
    async with anyio.create_task_group() as group:
        group.start_soon(reader)
        yield name
        gates.seen.append((name, asyncio.current_task() is task))
        group.cancel_scope.cancel()


@contextmanager
def plain() -> Iterator[str]:
    yield "plain"
    gates.seen.append("plain")


class Hooks(Actor):
    async def on_start(self) -> None:
        self._stack = AsyncExitStack()
        await self._stack.enter_async_context(session("hooks"))

    async def on_stop(self, reason: str) -> None:
        await self._stack.aclose()

    async def hold(self, gate: str) -> str:
        await gates.passing(gate)
        return "done"


class Agent(Actor):
    async def on_start(self) -> None:
        self._names = [await self.context.enter(plain())]
        self._names += await asyncio.gather(self.context.enter(session("beside")))
        if self.context.key == "broken":
            raise ValueError("as asked")

    async def open(self, name: str) -> list[str]:
        self._crash = asyncio.Event()
        return [*self._names, await self.context.enter(session(name, self._crash))]

    async def crash(self) -> None:
        self._crash.set()
        await asyncio.Event().wait()

    async def wrong(self) -> None:
        await self.context.enter(asyncio.sleep(0))  # type: ignore[arg-type]

    async def on_stop(self, reason: str) -> None:
        gates.seen.append(reason)


class Light(Actor):
    async def on_start(self) -> None:
        await asyncio.sleep(0)

    async def holds(self) -> bool:
        return isinstance(self.context._provider.lifespan, Lifespan)  # type: ignore[attr-defined]

    async def borrow(self) -> None:
        asyncio.get_running_loop().create_task(pool_worker())
        asyncio.get_running_loop().create_task(self._own())

    async def _own(self) -> None:
        await asyncio.Event().wait()


async def pool_worker() -> None:
    await asyncio.Event().wait()


async def test_a_task_group_from_on_start_closes_without_cancelling_other_actors(here: Place) -> None:
    gates.let_go("open")
    await here.node.ref(Hooks, "ending").hold("open")
    others = [submit(here.node.ref(Hooks, number).hold, "held") for number in range(8)]
    await gates.entered("held")
    await here.node.stop(here.node.ref(Hooks, "ending"))
    gates.let_go("held")
    assert await asyncio.gather(*others) == ["done"] * 8
    assert gates.seen == [("hooks", True)]


async def test_managers_exit_in_reverse_after_on_stop(place: Place) -> None:
    agent = place.node.ref(Agent, "a")
    assert await agent.open("late") == ["plain", "beside", "late"]
    with pytest.raises(TypeError, match="takes a context manager"):
        await agent.wrong()
    await place.node.stop(agent)
    assert gates.seen == ["stopped", ("late", True), ("beside", True), "plain"]


async def test_managers_exit_when_on_start_fails_and_when_the_node_leaves(here: Place) -> None:
    with pytest.raises(ActorStopped, match="as asked"):
        await here.node.ref(Agent, "broken").open("never")
    await eventually(lambda: gates.seen == [("beside", True), "plain"])
    await here.node.ref(Agent, "a").open("late")
    await here.node.leave()
    assert gates.seen[2:] == ["leaving", ("late", True), ("beside", True), "plain"]


async def test_a_failed_task_group_fails_its_actor_which_starts_afresh(here: Place) -> None:
    agent = here.node.ref(Agent, "a")
    await agent.open("first")
    with capture_logs() as logs:
        with pytest.raises(CallError, match="activation is ending"):
            await agent.crash()
        assert await agent.open("second") == ["plain", "beside", "second"]
    assert gates.seen[0] == "failed"
    assert "the server went away" in repr([line.get("exc_info") for line in logs])


async def test_an_actor_that_holds_nothing_keeps_no_task(here: Place) -> None:
    assert not await here.node.ref(Light, "a").holds()


async def test_the_log_names_a_foreign_task_that_ends_with_an_actor_once(here: Place) -> None:
    with capture_logs() as logs:
        for key in "ab":
            await here.node.ref(Light, key).borrow()
            await here.node.stop(here.node.ref(Light, key))
    [line] = [line for line in logs if line["log_level"] == "warning"]
    assert "pool_worker" in line["task"]
    assert "provide=" in line["advice"]


class Payments(Actor):
    async def charge(self, cents: int) -> str:
        return "real"

    @handler(read_only=True)
    async def receipts(self) -> AsyncIterator[str]:
        yield "real"


class Cards(Payments):
    pass


@pytest.mark.parametrize("autospec", [False, True])
async def test_a_patched_handler_takes_effect_until_it_is_restored(place: Place, autospec: bool) -> None:
    async def receipts(self: object) -> AsyncIterator[str]:
        yield "mock"

    cards = place.node.ref(Cards, "a")
    with mock.patch.object(Payments, "charge", autospec=autospec, return_value="mock") as charge:
        assert await cards.charge(250) == "mock"
    assert charge.call_args.args[-1] == 250
    with mock.patch.object(Cards, "receipts", receipts):
        assert [one async for one in cards.receipts()] == ["mock"]
    assert [await cards.charge(1), *[one async for one in cards.receipts()]] == ["real", "real"]


async def test_a_handler_may_be_patched_before_its_class_is_first_used(here: Place) -> None:
    class Fresh(Actor):
        @handler(read_only=True)
        async def get(self) -> str:
            return "real"

    Fresh.__qualname__ = "Fresh"
    with mock.patch.dict(globals(), Fresh=Fresh):
        with mock.patch.object(Fresh, "get", return_value="mock"):
            ref: Any = here.node.ref(Fresh, "a")
            assert await ref.get() == "mock"
        assert await ref.get() == "real"
        assert ref.get.__ringcast_message__.options.read_only


@asynccontextmanager
async def connection() -> AsyncIterator[None]:
    await asyncio.sleep(0)
    reader = asyncio.create_task(asyncio.Event().wait())
    yield
    gates.seen.append("cut off" if reader.done() else "reading")
    reader.cancel()


class Connected(Actor):
    async def on_start(self) -> None:
        await self.context.enter(connection())

    async def connect_again(self) -> None:
        await self.context.enter(connection())


async def test_a_task_that_a_manager_starts_after_an_await_lives_until_its_exit(place: Place) -> None:
    connected = place.node.ref(Connected, 1)
    await connected.connect_again()
    await place.node.stop(connected)
    assert gates.seen == ["reading", "reading"]
