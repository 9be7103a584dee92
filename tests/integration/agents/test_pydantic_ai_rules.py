"""How the adapter for pydantic-ai treats empty responses, tools that are gone, and a tool's words to its approver."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from pydantic_ai import Agent, ApprovalRequired, Tool
from pydantic_ai.capabilities import RetryOnModelErrors
from pydantic_ai.models.function import FunctionModel

from ringcast import RunHandle, start, using
from ringcast.pydantic_ai import RingcastDurability
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, deploy, use

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("empty", "lengths"), [(0, [1]), (2, [1, 1, 1]), (3, [1, 1, 1, 3])])
@simulated
async def test_a_retrying_agent_streams_and_retries_empty_responses(empty: int, lengths: list[int]) -> None:
    requests: list[int] = []

    async def words(messages: Any, _: Any) -> AsyncIterator[str]:
        requests.append(len(messages))
        for word in [""] if len(requests) <= empty else ["It ", "is."]:
            yield word

    class Failing(FunctionModel):
        @asynccontextmanager
        async def request_stream(self, *args: Any, **kwargs: Any) -> AsyncGenerator[Any]:
            async with super().request_stream(*args, **kwargs) as stream:
                stream.finish_reason = "error" if len(requests) <= empty else "stop"
                yield stream

    capabilities: Any = [RetryOnModelErrors(), RingcastDurability()]
    agent = Agent(Failing(stream_function=words), name="a", capabilities=capabilities)

    async def script(trip: Trip) -> None:
        await agent.run("Is it?")

    use(script)
    async with cluster(1, hosts=[MODULE], replay=True) as c:
        run = await start(c.ref(Trip, 1).strict)
        assert ([event.item async for event in run.follow()], requests) == (["It ", "is."], lengths)


@pytest.mark.parametrize(("method", "is_step"), [("lenient", True), ("strict", True), ("lenient", False)])
@simulated
async def test_a_finished_agent_outlasts_its_tool_and_no_model_hears_of_a_failure(method: str, is_step: bool) -> None:
    async def look_up() -> str:
        acts.append("tool")
        return "today"

    def script_with(name: str) -> Any:
        tool = Tool[Any](look_up, name=name, metadata={} if is_step else {"ringcast": False})
        agent = Agent("test", name="a", tools=[tool], capabilities=[RingcastDurability()])

        async def script(trip: Trip) -> object:
            conversation: Any = (await agent.run("When?")).all_messages()
            await trip._wait("wake")
            await trip._do("send")
            await agent.run("Sure?", message_history=conversation)
            return conversation[2].parts[0].content

        return script

    use(script_with("look_up"))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(getattr(using(c.ref(Trip, 1), idempotency_key="k"), method))
        await asyncio.sleep(2)
        await deploy(c, script_with("find"))
        run = RunHandle[object](getattr(c.ref(Trip, 1), method), "k")
        assert (acts, await run.status()) == (["tool", "send"], "done" if is_step else "blocked")
        assert not is_step or await run.result() == "today"


@pytest.mark.parametrize(
    ("metadata", "shown"),
    [
        (None, "absent"),
        ({"cents": 5, "by": Ellipsis}, {"cents": 5, "by": "Ellipsis"}),
        ({"text": "x" * 70_000}, "(too large to be shown)"),
    ],
)
@simulated
async def test_an_approver_sees_the_metadata(metadata: Any, shown: object) -> None:
    async def refund() -> None:
        raise ApprovalRequired(metadata=metadata)

    tool = Tool[Any](refund, metadata={"ringcast": False})
    agent = Agent("test", name="a", tools=[tool], capabilities=[RingcastDurability(approvals=600)])

    async def script(_: object) -> object:
        return await agent.run("Refund.")

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        run = await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(2)
        [pending] = await run.approvals()
        assert pending.request.get("metadata", "absent") == shown
