"""With each agent library, a tool writes its row exactly once, wherever the connection is cut or the node ends."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, NewType

import pytest

from ringcast import DurableActor, Node, NodeConfig, current_run, handler, provided, start, using
from tests.integration.agents.provider import Provider, serve  # it keeps the libraries offline, so it comes first
from tests.integration.tables.libraries import Database, Source, add_entry, open_source, providing
from tests.integration.tables.packet_proxy import Fault, packet_proxy

pytestmark = pytest.mark.slow

Answer = Callable[[str], Awaitable[str]]
Agent = NewType("Agent", object)

stalls: list[asyncio.Event] = []
"""The next tool sets this event after its booking, and then never returns."""


class Books(DurableActor[int], name="tables.Books"):
    source: Any = provided(Source)

    async def refund(self) -> int:
        await add_entry(await self.context.transaction(self.source), self.context.key, self.state)
        self.state += 1
        return self.state


class Desk(Books, name="tables.Desk"):
    agent: Any = provided(Agent)

    @handler(resumable=True, keep=3600)
    async def answer(self, prompt: str) -> str:
        desks[self.context.key] = self
        return str(await self.agent(prompt))


desks: dict[object, Desk] = {}
"""Stands for the dependencies that each library hands to its tools."""


async def refund_in_a_step(call_id: str) -> str:
    """For a tool that is no step itself. Its own step is a turn of the agent's actor."""
    run = current_run()
    assert run is not None
    return await reported(await run.step(run.numbered(f"refund {call_id}"), desks[run.context.key].refund))


async def refund_by_a_call(key: str) -> str:
    """For a tool that runs inside a step. A durable actor stores its reply with the row."""
    run = current_run()
    assert run is not None
    return await reported(await using(run.context.ref(Books, run.context.key), idempotency_key=key).refund())


async def reported(number: int) -> str:
    if stalls:
        stalls.pop().set()
        await asyncio.Event().wait()
    return f"refund-{number}"


def with_pydantic_ai(client: Any, *, is_step: bool = False) -> Answer:
    from pydantic_ai import Agent, RunContext, Tool
    from pydantic_ai.models.openai import OpenAIChatModel
    from pydantic_ai.providers.openai import OpenAIProvider

    from ringcast.pydantic_ai import RingcastDurability

    async def refund(ctx: Any) -> str:
        run = current_run()
        assert run is not None
        return await (refund_by_a_call(str(run.step_id)) if is_step else refund_in_a_step(ctx.tool_call_id))

    refund.__annotations__["ctx"] = RunContext[Any]
    model = OpenAIChatModel("scripted", provider=OpenAIProvider(openai_client=client))
    tool: Tool[Any] = Tool(refund) if is_step else Tool(refund, durable=False)
    agent = Agent(model, name="desk", tools=[tool], capabilities=[RingcastDurability()])

    async def answer(prompt: str) -> str:
        return (await agent.run(prompt)).output

    return answer


def with_a_step_of_pydantic_ai(client: Any) -> Answer:
    return with_pydantic_ai(client, is_step=True)


def with_openai_agents(client: Any) -> Answer:
    from agents import Agent, OpenAIResponsesModel, Runner, function_tool
    from agents.tool_context import ToolContext

    from ringcast.openai_agents import durable

    async def refund(ctx: Any) -> str:
        return await refund_in_a_step(ctx.tool_call_id)

    refund.__annotations__["ctx"] = ToolContext[Any]
    plain = Agent("desk", model=OpenAIResponsesModel("scripted", client), tools=[function_tool(refund)])
    agent = durable(plain, tools={"refund": False})

    async def answer(prompt: str) -> str:
        return str((await Runner.run(agent, prompt)).final_output)

    return answer


def with_langgraph(client: Any) -> Answer:
    from langchain_openai import ChatOpenAI
    from langgraph.graph import START, MessagesState, StateGraph
    from langgraph.prebuilt import ToolNode, ToolRuntime, tools_condition

    from ringcast.langgraph import RingcastSaver, idempotency_key, invoke

    async def refund(runtime: Any) -> str:
        """Refund an order."""
        return await refund_by_a_call(idempotency_key(runtime.tool_call_id))

    refund.__annotations__["runtime"] = ToolRuntime[Any, Any]
    options: Any = {"api_key": "none", "base_url": str(client.base_url), "max_retries": 0}
    chat: Any = ChatOpenAI(model="scripted", root_async_client=client, async_client=client.chat.completions, **options)
    model = chat.bind_tools([refund])

    async def think(state: Any) -> Any:
        return {"messages": [await model.ainvoke(state["messages"])]}

    builder: Any = StateGraph(MessagesState)
    builder.add_node("model", think).add_node("tools", ToolNode([refund]))
    builder.add_edge(START, "model").add_conditional_edges("model", tools_condition).add_edge("tools", "model")
    graph = builder.compile(checkpointer=RingcastSaver())

    async def answer(prompt: str) -> str:
        run = current_run()
        assert run is not None
        result = await invoke(graph, {"messages": [prompt]}, {"configurable": {"thread_id": run.context.key}})
        return str(result["messages"][-1].content)

    return answer


@pytest.fixture
def provider() -> Iterator[Provider]:
    with serve() as serving:
        yield serving


@pytest.mark.parametrize("build", [with_pydantic_ai, with_a_step_of_pydantic_ai, with_openai_agents, with_langgraph])
async def test_a_tool_writes_its_row_once(
    build: Callable[[Any], Answer], provider: Provider, database: Database
) -> None:
    import openai

    async with (
        openai.AsyncOpenAI(base_url=provider.url, api_key="none", max_retries=0) as client,
        packet_proxy(database.address) as proxy,
        open_source("sqlalchemy+asyncpg", proxy.address) as source,
    ):
        agent = build(client)

        @contextlib.asynccontextmanager
        async def running() -> AsyncIterator[Node]:
            provide = {**providing(source), Agent: lambda: agent}
            config = NodeConfig(drain_timeout=0.2, ask_timeout=120)
            async with Node(discovery=[], store=database.address, provide=provide, config=config) as node:
                yield node

        async with running() as node:
            for is_passed_on in (False, True):
                key = f"cut-{is_passed_on}"
                proxy.arm(Fault(0, is_passed_on, counts_from=b"COMMIT"))
                assert (await node.ref(Desk, key).answer("@refund @refund")).endswith("refund-1 refund-2")
                assert proxy.struck.is_set()
                assert await database.numbers(key) == [0, 1]
            # The node ends when the row is committed, and the tool has not returned.
            stalls.append(stalled := asyncio.Event())
            await start(using(node.ref(Desk, "moved"), idempotency_key="run").answer, "@refund")
            await asyncio.wait_for(stalled.wait(), 120)
        async with running() as node:
            assert (await using(node.ref(Desk, "moved"), idempotency_key="run").answer("@refund")).endswith("refund-1")
        assert await database.numbers("moved") == [0]
