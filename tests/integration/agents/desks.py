"""One support desk, built with each agent library around a model that needs no socket, for the simulator.

The prompt is a plan: rounds of tool calls, as in ``order:a+refund:b order:c``. Like a real model, this one makes each
call again until it has been told that it is done or denied.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any

import agents
import pydantic_ai
from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.tools import tool as langchain_tool
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import Send, interrupt
from openai.types.responses import ResponseFunctionToolCall, ResponseOutputMessage, ResponseOutputText
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from ringcast import DurableActor, current_run, handler
from ringcast.langgraph import RingcastSaver, invoke
from ringcast.openai_agents import durable
from ringcast.pydantic_ai import RingcastDurability
from tests.integration.agents.provider import OFFLINE

assert OFFLINE

APPROVAL_TIMEOUT = timedelta(days=3)

Answer = Callable[[str, str], Awaitable[str]]
"""Takes a chat's key and a prompt."""


@dataclass
class World:
    """What lies outside the cluster, and the deployed code.

    Attributes:
        acts: The chat, the tool and the item of each call that has taken effect.
        overloads: How many of the next model calls fail.
        are_steps: Whether the tools of pydantic-ai and the Agents SDK are steps. If not, each takes a step itself.
    """

    acts: list[tuple[str, str, str]] = field(default_factory=list[tuple[str, str, str]])
    overloads: int = 0
    are_steps: bool = True
    answer: Any = None
    options: dict[str, Any] = field(default_factory=dict[str, Any])


world = World()


def deploy(library: str, change: str = "", **options: Any) -> None:
    """Deploy a library's desk. A `change` renames a tool, gives it a parameter, or moves or ends approvals."""
    world.options = options or world.options
    builders: dict[str, Callable[..., Answer]] = {
        "pydantic_ai": _pydantic_ai,
        "openai_agents": _openai_agents,
        "langgraph": _langgraph,
        "tool_node": _tool_node,
        "called_tool_node": partial(_tool_node, is_called=True),
    }
    approvals = None if change == "no approvals" else APPROVAL_TIMEOUT
    world.answer = builders[library](change, {"approvals": approvals, **world.options})


class Desk(DurableActor[int], name="agents.Desk", expose=True):
    @handler(resumable=True, overlap="queue", keep=timedelta(days=30))
    async def answer(self, prompt: str) -> str:
        return str(await world.answer(self.context.key, prompt))


def _act(tool: str, item: str) -> str:
    run = current_run()
    assert run is not None
    world.acts.append((run.context.key, tool, item))
    return f"{item} done"


async def _act_in_step(tool: str, item: str) -> str:
    async def act() -> str:
        return _act(tool, item)

    run = current_run()
    assert run is not None
    return await (act() if world.are_steps else run.step(run.numbered(f"{tool} {item}"), lambda *_: act(), tool, item))


def _arguments(item: str) -> dict[str, str]:
    """Return the arguments of a call. Those for the item ``L`` are too large for an approval."""
    return {"item": item * 70_000 if item == "L" else item}


async def _think(prompt: str, results: dict[str, str], count: int) -> tuple[list[tuple[str, str, str]], str]:
    """Return the id, the tool and the item of the next calls, or else the answer. `results` are by the calls' ids."""
    await asyncio.sleep(1)
    if world.overloads:
        world.overloads -= 1
        raise ConnectionError("overloaded")
    known: dict[str, str] = {}
    for id, result in results.items():
        if result.endswith("done") or "denied" in result or "nobody has approved" in result:
            known[id.partition("-")[0]] = "done" if result.endswith("done") else "denied"
    for round in prompt.split():
        calls = [call.split(":") for call in round.split("+")]
        open_calls = [(f"{item}-{count}", tool, item) for tool, item in calls if item not in known]
        if open_calls:
            return open_calls, ""
    return [], " ".join(f"{item}:{outcome}" for item, outcome in sorted(known.items()))


def _tools(change: str) -> list[tuple[str, Any, bool]]:
    """Return the name and the function of each tool, and whether it needs approval."""

    async def order(item: str) -> str:
        return await _act_in_step("order", item)

    async def order_in_colour(item: str, colour: str) -> str:
        return await _act_in_step("order", item)

    async def refund(item: str) -> str:
        return await _act_in_step("refund", item)

    ordering = order_in_colour if change == "parameter" else order
    return [
        ("buy" if change == "rename order" else "order", ordering, change == "move approval"),
        ("repay" if change == "rename refund" else "refund", refund, change != "move approval"),
    ]


def _pydantic_ai(change: str, options: dict[str, Any]) -> Answer:
    async def model(messages: Any, _: Any) -> AsyncIterator[Any]:
        parts = [part for message in messages for part in message.parts]
        results = {one.tool_call_id: str(one.content) for one in parts if isinstance(one, pydantic_ai.ToolReturnPart)}
        calls, text = await _think(parts[0].content, results, len(messages))
        deltas = [DeltaToolCall(tool, json.dumps(_arguments(item)), tool_call_id=id) for id, tool, item in calls]
        yield dict(enumerate(deltas)) or text

    tools = [
        pydantic_ai.Tool[Any](call, name=name, requires_approval=needs, durable=world.are_steps)
        for name, call, needs in _tools(change)
    ]
    capabilities = [RingcastDurability[Any](**options)]
    agent = pydantic_ai.Agent(FunctionModel(stream_function=model), name="desk", tools=tools, capabilities=capabilities)

    async def answer(_: str, prompt: str) -> str:
        return (await agent.run(prompt)).output

    return answer


class _Model(agents.Model):
    async def get_response(self, *args: Any, **call: Any) -> agents.ModelResponse:
        items = call["input"]
        results = {item["call_id"]: item["output"] for item in items if "output" in item}
        calls, text = await _think(items[0]["content"], results, len(items))
        output: list[Any] = [
            ResponseFunctionToolCall(
                type="function_call", call_id=id, name=tool, arguments=json.dumps(_arguments(item))
            )
            for id, tool, item in calls
        ]
        content: Any = [ResponseOutputText(type="output_text", text=text, annotations=[])]
        message = ResponseOutputMessage(id="m", type="message", role="assistant", status="completed", content=content)
        return agents.ModelResponse(output or [message], agents.Usage(), None)

    def stream_response(self, *args: Any, **call: Any) -> Any:
        raise NotImplementedError


def _openai_agents(change: str, options: dict[str, Any]) -> Answer:
    tools: Any = [
        agents.function_tool(call, name_override=name, needs_approval=needs) for name, call, needs in _tools(change)
    ]
    steps: Any = {} if world.are_steps else {tool.name: False for tool in tools}
    agent = durable(agents.Agent[Any]("desk", model=_Model(), tools=tools), tools=steps, **options)

    async def answer(_: str, prompt: str) -> str:
        return str((await agents.Runner.run(agent, prompt)).final_output)

    return answer


async def _think_in_graph(state: Any) -> Any:
    messages = state["messages"]
    results = {one.tool_call_id: str(one.content) for one in messages if isinstance(one, ToolMessage)}
    asked = {call["id"] for one in messages if isinstance(one, AIMessage) for call in one.tool_calls}
    assert asked == results.keys(), "a provider answers 400 to a call without a result"
    prompt = [one.content for one in messages if one.type == "human"][-1]
    calls, text = await _think(prompt, results, len(messages))
    wanted = [{"id": id, "name": tool, "args": _arguments(item)} for id, tool, item in calls]
    return {"messages": [AIMessage(text, tool_calls=wanted)]}


def _langgraph(change: str, options: dict[str, Any]) -> Answer:
    """Each tool is a node. Only renaming matters here, because LangGraph does not judge a finished node again."""
    names = dict(zip(("order", "refund"), (name for name, _, _ in _tools(change)), strict=True))

    async def use(call: Any) -> Any:
        may = call["name"] == "order" or interrupt({"tool": "refund", "arguments": call["args"]})
        result = _act(call["name"], call["args"]["item"]) if may else "denied"
        return {"messages": [ToolMessage(result, tool_call_id=call["id"])]}

    async def route(state: Any) -> Any:
        return [Send(names[call["name"]], call) for call in state["messages"][-1].tool_calls]

    builder: Any = StateGraph(MessagesState)
    builder.add_node("think", _think_in_graph).add_edge(START, "think").add_conditional_edges("think", route)
    for name in names.values():
        builder.add_node(name, use).add_edge(name, "think")
    return _answer_with(builder, options)


def _tool_node(change: str, options: dict[str, Any], *, is_called: bool = False) -> Answer:
    """All tools are in one ``ToolNode``. If it `is_called`, it is in a graph that the function of a node calls."""
    names = [name for name, _, _ in _tools(change)]

    async def order(item: str) -> str:
        """Order."""
        return _act("order", item)

    async def refund(item: str) -> str:
        """Refund."""
        return _act("refund", item) if interrupt({"tool": "refund", "arguments": {"item": item}}) else "denied"

    tools: Any = ToolNode([langchain_tool(names[0])(order), langchain_tool(names[1])(refund)])
    inner: Any = StateGraph(MessagesState)
    called = inner.add_node("tools", tools).add_edge(START, "tools").compile()

    async def call_graph(state: Any) -> Any:
        return await called.ainvoke(state)

    builder: Any = StateGraph(MessagesState)
    builder.add_node("think", _think_in_graph).add_edge(START, "think").add_conditional_edges("think", tools_condition)
    builder.add_node("tools", call_graph if is_called else tools).add_edge("tools", "think")
    return _answer_with(builder, options)


def _answer_with(builder: Any, options: dict[str, Any]) -> Answer:
    graph = builder.compile(checkpointer=RingcastSaver())

    async def answer(key: str, prompt: str) -> str:
        config: Any = {"configurable": {"thread_id": key}}
        nodes = {"think": {"tries": 5}, **options.get("nodes", {})}  # It stands in for a model, but calls none.
        result = await invoke(graph, {"messages": [prompt]}, config, **options | {"nodes": nodes})
        return str(result["messages"][-1].content)

    return answer
