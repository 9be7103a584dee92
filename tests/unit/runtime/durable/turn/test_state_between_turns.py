"""Nothing that a durable actor has shown or answered is lost silently: aliases of the state, and changes by tasks."""

from __future__ import annotations

import asyncio
import copy
from collections import deque
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from typing import Any

import msgspec
import pydantic
import pytest
from structlog.testing import capture_logs

from ringcast import DurableActor, Node, NodeConfig, handler, testing


@dataclass
class Plan:
    name: str = "free"
    tags: list[str] = field(default_factory=list[str])


@dataclass(slots=True, frozen=True)
class Slotted:
    log: list[str] = field(default_factory=list[str])


class Model(pydantic.BaseModel):
    count: int = 0
    log: list[str] = []


class Struct(msgspec.Struct):
    count: int = 0
    log: list[str] = []


@dataclass
class Chat:
    log: list[str] = field(default_factory=list[str])
    plan: Plan = field(default_factory=Plan)
    parts: dict[str, Any] = field(
        default_factory=lambda: {
            "slotted": Slotted(),
            "model": Model(),
            "struct": Struct(),
            "pair": (1, []),
            "deque": deque(),
            "set": set[str](),
        }
    )
    many: list[list[list[str]]] = field(default_factory=lambda: [[[]] for _ in range(50)])


PRO = Plan("pro", ["shared"])

LOGS: dict[str, Callable[[Chat], Any]] = {
    "field": lambda chat: chat.log,
    "record": lambda chat: chat.plan.tags,
    "slotted": lambda chat: chat.parts["slotted"].log,
    "model": lambda chat: chat.parts["model"].log,
    "struct": lambda chat: chat.parts["struct"].log,
    "pair": lambda chat: chat.parts["pair"][1],
    "deque": lambda chat: chat.parts["deque"],
    "far": lambda chat: chat.many[49][0],
}


class Agent:
    def __init__(self, history: list[str]) -> None:
        self.history = history


class Talk(DurableActor[Chat], name="test.AliasedTalk"):
    async def on_start(self) -> None:
        self._agent = Agent(LOGS[self.context.key](self.state))

    async def say(self, text: str) -> None:
        self._agent.history.append(text)

    async def fail(self, how: str) -> None:
        state = self.state
        if how == "changes":
            self._agent.history.append("undone")
            state.parts["model"].count = state.parts["struct"].count = 1
            state.parts["set"].add("undone")
        elif how == "copies":
            self.state = copy.deepcopy(state)
        elif how == "rebinds":
            state.log, state.plan, state.parts = [], PRO, {}
        elif how == "deletes":
            await self.context.delete_state()
        raise LookupError

    async def whole(self) -> Chat:
        return self.state


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    async with Node(discovery=[], hosts=[__name__], store="memory:", config=NodeConfig(max_state_bytes=5000)) as node:
        yield node


async def test_an_alias_of_a_part_of_the_state_outlives_rollbacks(node: Node) -> None:
    for where, log_of in LOGS.items():
        talk, expected = node.ref(Talk, where), Chat()
        for how in ("nothing", "copies", "rebinds", "deletes", *(["changes"] if where != "far" else [])):
            with pytest.raises(LookupError):
                await talk.fail(how)
            await talk.say(how)
            log_of(expected).append(how)
        await node.stop(talk)
        assert await talk.whole() == expected, where
    assert PRO == Plan("pro", ["shared"])  # noqa: SIM300


async def test_an_alias_that_cannot_be_kept_is_reported(node: Node) -> None:
    with capture_logs() as logs, pytest.raises(LookupError):
        await node.ref(Talk, "far").fail("changes")
    assert [(one["actor"], one["attribute"]) for one in logs] == [("test.AliasedTalk['far']", "_agent")]
    assert await node.ref(Talk, "far").whole() == Chat()


class Twice(DurableActor[dict[str, list[int]]], name="test.SharedTwice"):
    async def share(self) -> None:
        self.state["a"] = self.state["b"] = [1]

    async def fail(self) -> None:
        self.state["a"].append(2)
        raise LookupError

    async def whole(self) -> dict[str, list[int]]:
        return copy.deepcopy(self.state)


async def test_an_object_that_is_in_the_state_twice_is_rolled_back(node: Node) -> None:
    twice = node.ref(Twice, 0)
    await twice.share()
    with pytest.raises(LookupError):
        await twice.fail()
    assert await twice.whole() == {"a": [1], "b": [1]}


async def test_a_rollback_makes_the_owner_of_a_queue_load_its_ledger_again(node: Node) -> None:
    queue = node.queue("rolled back", int)
    await queue.put(1)
    cell: Any = node._parts.host.classes.named("ringcast:Queue").cells["rolled back"]
    ledger = cell.actor._ledger
    cell.state.restore(cell.state.last_saved)
    await queue.put(2)
    assert cell.actor._ledger is not ledger


class Writer(DurableActor[list[Any]], name="test.BackgroundWriter", idle_after=20.0):
    async def begin(self, how: str, item: object = "answer") -> None:
        self.state.append("question")
        if how == "callback":
            asyncio.get_running_loop().call_later(0.1, self.state.append, item)
        else:
            self._task = asyncio.create_task(self._write(how, object() if item == "unstorable" else item))

    async def _write(self, how: str, item: object) -> None:
        try:
            await asyncio.sleep(0.1 if how == "task" else 1e6)
        finally:
            self.state.append(item)
        while how == "task":  # noqa: ASYNC110
            await asyncio.sleep(0.5)

    async def fail(self, seconds: float = 0.0) -> None:
        self.state.append("undone")
        await asyncio.sleep(seconds)
        raise LookupError

    @handler(read_only=True)
    async def history(self) -> list[Any]:
        return self.state


def reports(cluster: testing.Cluster) -> list[str]:
    return [line for line in map(str, cluster.sim.log) if "BackgroundWriter" in line]


@pytest.mark.parametrize("how", ["task", "shown callback", "failing turn"])
@testing.simulated
async def test_a_change_between_turns_is_saved(how: str) -> None:
    async with testing.cluster(1) as cluster:
        writer = cluster.ref(Writer, 0)
        await writer.begin("callback" if how == "shown callback" else "task")
        await asyncio.sleep(0.2)
        if how == "failing turn":
            with pytest.raises(LookupError):
                await writer.fail()
        elif how == "shown callback":
            assert await writer.history() == ["question", "answer"]
        await asyncio.sleep(1.5 if how == "task" else 0.01)
        await cluster.kill(0)
        await cluster.start(0)
        assert await cluster.ref(Writer, 0).history() == ["question", "answer"]


@pytest.mark.parametrize("how", ["task", "cancelled task", "callback"])
@testing.simulated
async def test_an_actor_with_a_task_goes_idle_and_saves_its_last_change(how: str) -> None:
    async with testing.cluster(1) as cluster:
        await cluster.ref(Writer, 0).begin(how)
        await asyncio.sleep(30)
        assert cluster.node(0).stats()["actors"] == 0
        assert await cluster.ref(Writer, 0).history() == ["question", "answer"]


@testing.simulated
async def test_a_change_that_is_not_saved_is_reported() -> None:
    async with testing.cluster(1) as cluster:
        writer = cluster.ref(Writer, 0)
        await writer.begin("task", "unstorable")
        await asyncio.sleep(30)
        [line] = reports(cluster)
        assert "cannot be stored" in line
        assert await writer.history() == ["question"]
