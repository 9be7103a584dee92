"""An answer reaches the tool call that has asked for it, and followers learn of all approvals that wait."""

from __future__ import annotations

import asyncio
from typing import Any

import pydantic_ai
import pytest
from langchain_core.messages import AIMessage
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import interrupt
from pydantic_ai.models.function import FunctionModel

from ringcast import Decision, ag_ui, start
from ringcast.langgraph import RingcastSaver, invoke
from ringcast.langgraph_approvals import resume_value
from ringcast.pydantic_ai import RingcastDurability
from ringcast.testing import cluster, simulated
from tests.integration.agents.desks import Desk, deploy
from tests.integration.agents.test_libraries import begin

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_nested", [False, True])
@simulated
async def test_a_tool_that_overtakes_another_does_not_take_its_approval(is_nested: bool) -> None:
    acted: set[str] = set()
    delays = {"small": [0, 2, 2], "large": [1, 1, 1]}

    async def pay(amount: str) -> str:
        """Pay."""
        await asyncio.sleep(delays[amount].pop(0))
        if interrupt(amount):
            acted.add(amount)
        return amount

    builder: Any = StateGraph(MessagesState)
    builder.add_node("tools", ToolNode([pay])).add_edge(START, "tools")
    if is_nested:
        outer: Any = StateGraph(MessagesState)
        builder = outer.add_node("inner", builder.compile()).add_edge(START, "inner")
    graph = builder.compile(RingcastSaver())

    async def story() -> list[str]:
        calls = [{"id": amount, "name": "pay", "args": {"amount": amount}} for amount in delays]
        input = {"messages": [AIMessage("", tool_calls=calls)]}
        result = await invoke(graph, input, {"configurable": {"thread_id": "t"}}, approvals=600)
        return [message.content for message in result["messages"][1:]]

    async with cluster(1) as c:
        run = await begin(c, story)
        for amount, answer in (("small", run.approve), ("large", run.deny)):
            await asyncio.sleep(10)
            [pending] = await run.approvals()
            assert pending.request == amount
            await answer(pending.name)
        assert (await run.result(), acted) == (["small", "large"], {"small"})


def test_the_middleware_of_langchain_is_answered_in_its_own_terms() -> None:
    batch: Any = {"action_requests": [{"name": "a"}, {"name": "b"}], "review_configs": []}
    single: Any = {"type": "tool_approval", "tool_call_id": "1", "name": "a", "args": {}, "description": ""}
    own = {"decisions": [{"type": "approve"}, {"type": "reject"}]}
    assert resume_value(batch, Decision(True)) == {"decisions": [{"type": "approve"}] * 2}
    assert resume_value(batch, Decision(True, own)) == own
    denied = {"type": "reject", "message": "The tool call was denied."}
    assert resume_value(batch, Decision(False, own)) == {"decisions": [denied] * 2}
    assert resume_value(single, Decision(False, "No.")) == {"type": "reject", "message": "No."}
    assert resume_value(single, Decision(True, {"type": "respond"})) == {"type": "respond"}


@pytest.mark.parametrize("library", ["pydantic_ai", "openai_agents"])
@simulated
async def test_the_last_event_names_all_approvals_that_wait(library: str) -> None:
    deploy(library, events="ag-ui")
    events: list[dict[str, Any]] = []
    async with cluster(1) as c:
        run = await start(c.ref(Desk, "ann").answer, "refund:a+refund:b+order:c")

        async def read() -> None:
            async for event in ag_ui.follow(run):
                events.append(event)

        reading = asyncio.create_task(read())
        await asyncio.sleep(10)
        names = {pending.name for pending in await run.approvals()}
        assert ({one["id"] for one in events[-1]["outcome"]["interrupts"]}, len(names)) == (names, 2)
        for name in names:
            await run.approve(name)
        await reading
    assert (events[-1]["type"], "outcome" in events[-1]) == ("RUN_FINISHED", False)


@simulated
async def test_a_denial_is_shown_although_the_round_before_had_the_same_call_id() -> None:
    async def respond(messages: Any, _: Any) -> pydantic_ai.ModelResponse:
        part = pydantic_ai.ToolCallPart("pay", {}, "same") if len(messages) < 5 else pydantic_ai.TextPart("done")
        return pydantic_ai.ModelResponse([part])

    agent = pydantic_ai.Agent(
        FunctionModel(respond), name="a", capabilities=[RingcastDurability(approvals=600, events="ag-ui")]
    )

    @agent.tool_plain(requires_approval=True)
    async def pay() -> str:
        return "paid"

    async def story() -> None:
        await agent.run("go")

    async with cluster(1) as c:
        run = await begin(c, story)
        for answer in (run.approve, run.deny):
            await asyncio.sleep(10)
            [pending] = await run.approvals()
            await answer(pending.name, "No.")
        results = [event["content"] async for event in ag_ui.follow(run) if event["type"] == "TOOL_CALL_RESULT"]
    assert results == ["paid", "No."]
