"""The libraries' own conformance suites, from their installed packages. The Agents SDK has none."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator
from typing import Any, cast

import pytest
from langgraph.checkpoint.conformance import checkpointer_test, validate
from pydantic_ai import Agent
from pydantic_ai.durable_exec import conformance

from ringcast import DurableActor, Node, NodeConfig, RunHandle, handler, start
from ringcast.langgraph import RingcastSaver
from ringcast.pydantic_ai import RingcastDurability
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

AGENTS: dict[str, Agent[None, str]] = {}


def a_node() -> Node:
    return Node(cluster=new_cluster(), discovery=[], store="memory:", config=NodeConfig(task_slots=0))


class Case(DurableActor[int], name="agents.Case"):
    @handler(resumable=True, keep=3600)
    async def run(self, prompt: str) -> str:
        output = (await AGENTS[str(self.context.key)].run(prompt)).output
        return await self.context.step("end", str, output)


class Engine:
    """Recovers a run as `ringcast runs retry --from` does: the records before that step are given back."""

    name = "ringcast"

    def __init__(self, node: Node) -> None:
        self._node, self._runs = node, dict[str, RunHandle[str]]()

    def durability(self) -> RingcastDurability[None]:
        return RingcastDurability()

    async def run(self, agent: Agent[None, str], prompt: str) -> conformance.EngineRun:
        AGENTS[key := uuid.uuid4().hex] = agent
        self._runs[key] = await start(self._node.ref(Case, key).run, prompt)
        return await self._ended(key)

    async def recover(self, run: conformance.EngineRun, *, after: int | None = None) -> conformance.EngineRun:
        desk = cast("Any", self._node)._instance.reports.run_desk("agents.Case")
        [found] = (await desk.listed({"id": self._runs[run.id].id}))["runs"]
        await desk.act(found | {"from": "end" if after is None else run.units[after]}, is_retry=True)
        return await self._ended(run.id)

    async def _ended(self, key: str) -> conformance.EngineRun:
        output: str | BaseException
        try:
            output = await self._runs[key].result(120)
        except Exception as error:
            output = error
        steps = [step for step in await self._runs[key].steps() if step.name != "end"]
        done, failed = ([step.name for step in steps if step.status == status] for status in ("done", "failed"))
        return conformance.EngineRun(key, output, done, failed=failed)


del conformance.DurableEngineSuite.pytestmark  # anyio's plugin would run the tests in another loop than the fixture


@pytest.mark.thorough
class TestPydanticAi(conformance.DurableEngineSuite):
    @pytest.fixture
    async def engine(self, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Engine]:
        monkeypatch.setenv("PYDANTIC_AI_REQUIRE_CONFORMANCE_EXTRAS", "1")  # fail instead of skipping
        async with a_node() as node:
            yield Engine(node)
        AGENTS.clear()


@pytest.mark.smoke
async def test_langgraph() -> None:
    async with a_node() as node:

        @checkpointer_test(name="RingcastSaver")
        async def saver() -> Any:
            yield RingcastSaver(node)

        results = (await validate(saver)).results
    assert {name: result.failures for name, result in results.items() if not result.passed} == {}
    assert not any(result.tests_skipped for result in results.values())
    assert sum(result.tests_passed for result in results.values()) >= 81
