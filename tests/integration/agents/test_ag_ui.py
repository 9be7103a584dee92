"""With ``events="ag-ui"``, the protocol's own packages read a run of each library, also through a restart."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import shutil
import subprocess
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import agents
import pydantic_ai
import pytest
from ag_ui.core import Event
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import interrupt
from pydantic import TypeAdapter

from ringcast import Node, RunCancelled, ag_ui, current_run, start, using
from ringcast.langgraph import RingcastSaver, invoke
from ringcast.openai_agents import durable
from ringcast.pydantic_ai import RingcastDurability
from tests.integration.agents.chats import LIBRARIES
from tests.integration.agents.provider import Provider
from tests.integration.agents.test_libraries import STORIES, Teller, begin, client, model_of, node
from tests.integration.agents.test_same_as_outside import look

pytestmark = pytest.mark.slow

__all__ = ["client", "node"]  # fixtures

PROMPT = "@look @pay"
ANSWER = "You said: @look @pay saw-text0 paid"


async def pay() -> str:
    """Pay."""
    return "paid"


def story_of(library: str, client: Any, stream: bool) -> Callable[[], Awaitable[Any]]:
    options: Any = {"events": "ag-ui", "approvals": 600, "stream": stream}
    if library == "pydantic_ai":
        tools: Any = [look, pydantic_ai.Tool[Any](pay, requires_approval=True)]
        agent = pydantic_ai.Agent(model_of(client), name="a", tools=tools, capabilities=[RingcastDurability(**options)])

        async def answer() -> None:
            await agent.run(PROMPT)

        return answer

    if library == "openai_agents":
        tools = [agents.function_tool(look), agents.function_tool(pay, needs_approval=True)]
        wrapped = durable(
            agents.Agent[Any]("a", model=agents.OpenAIResponsesModel("m", client), tools=tools), **options
        )

        async def respond() -> None:
            await agents.Runner.run(wrapped, PROMPT)

        return respond

    async def asking() -> str:
        """Pay."""
        return await pay() if interrupt("May I?") is True else "denied"

    asking.__name__ = "pay"
    given: Any = {"api_key": "none", "root_async_client": client, "async_client": client.chat.completions}
    model: Any = ChatOpenAI(model="m", base_url=str(client.base_url), **given)

    async def think(state: MessagesState) -> Any:
        return {"messages": [await model.bind_tools([look, asking]).ainvoke(state["messages"])]}

    builder: Any = StateGraph(MessagesState)
    builder.add_node(think).add_node("tools", ToolNode([look, asking])).add_edge(START, "think")
    graph = builder.add_edge("tools", "think").add_conditional_edges("think", tools_condition).compile(RingcastSaver())

    async def run_graph() -> None:
        await invoke(graph, {"messages": [PROMPT]}, {"configurable": {"thread_id": "t"}}, **options)

    return run_graph


async def events_of(node: Node, provider: Provider, story: Callable[[], Awaitable[Any]], is_cut: bool) -> list[Any]:
    """Follow a run and approve what it asks. If `is_cut`, the first try of its last answer breaks off."""
    run = await begin(node, story)
    events: list[Any] = []
    async for event in ag_ui.follow(run):
        parsed = TypeAdapter[Any](Event).validate_python(event)
        assert parsed.model_dump(mode="json", by_alias=True, exclude_none=True) == event
        assert not parsed.model_extra, "the adapters invent no fields"
        events.append(event)
        if "outcome" in event:
            provider.failures += [(0, {})] * is_cut
            await run.approve(event["outcome"]["interrupts"][0]["id"])
    return events


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize("stream", [True, False])
async def test_each_library_gives_the_same_events(
    node: Node, client: Any, provider: Provider, library: str, stream: bool
) -> None:
    events = await events_of(node, provider, story_of(library, client, stream), is_cut=False)
    call = ["TOOL_CALL_START", "TOOL_CALL_ARGS", "TOOL_CALL_END"]
    assert [event["type"] for event in events if event["type"] != "TEXT_MESSAGE_CONTENT"] == [
        *["RUN_STARTED", *call, "TOOL_CALL_RESULT", *call, "RUN_FINISHED"],
        *["RUN_STARTED", "TOOL_CALL_RESULT", "TEXT_MESSAGE_START", "TEXT_MESSAGE_END", "RUN_FINISHED"],
    ]
    pieces = [event["delta"] for event in events if event["type"] == "TEXT_MESSAGE_CONTENT"]
    assert ("".join(pieces), len(pieces) > 1) == (ANSWER, stream)
    assert [event["content"] for event in events if "content" in event] == ["saw-text0", "paid"]


@pytest.mark.parametrize("prompt", ["@settle", "@settle+look", "@settle+linger"])
async def test_a_cancellation_does_not_hide_the_result_of_a_tool_that_is_no_step(
    node: Node, client: Any, prompt: str
) -> None:
    is_waiting = asyncio.Event()

    async def wait() -> None:
        is_waiting.set()
        await asyncio.Event().wait()

    async def settle() -> str:
        """Pay, even if the run is cancelled meanwhile."""
        run = current_run()
        assert run is not None
        with contextlib.suppress(RunCancelled):
            await run.step("wait", wait)
        return "paid"

    async def linger() -> None:
        """Never begin, because the cancellation comes first."""

    is_parallel = "look" in prompt
    tools: Any = [pydantic_ai.Tool[Any](settle, durable=False, sequential=not is_parallel), look, linger]
    durability = RingcastDurability[Any](events="ag-ui")
    agent = pydantic_ai.Agent(model_of(client), name="a", tools=tools, capabilities=[durability])

    async def answer() -> None:
        await agent.run(prompt)

    run = await begin(node, answer)
    await is_waiting.wait()
    await run.cancel()
    events: list[Any] = [event async for event in ag_ui.follow(run)]
    assert [event.get("content") for event in events].count("paid") == 1
    assert (events[-1]["type"], events[-1]["code"]) == ("RUN_ERROR", "cancelled")


@pytest.fixture(scope="module")
def javascript_client(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder in which the client is installed. ``AG_UI_CLIENT`` may name one."""
    if "AG_UI_CLIENT" in os.environ:
        return Path(os.environ["AG_UI_CLIENT"])
    npm = shutil.which("npm")
    if npm is None:
        pytest.skip("needs Node.js with npm")
    folder = tmp_path_factory.mktemp("ag-ui")
    flags = "--no-audit", "--no-fund", "--ignore-scripts", "--no-update-notifier"
    subprocess.run([npm, "install", "--prefix", str(folder), *flags, "@ag-ui/client@1.0.7"], check=True, timeout=600)
    return folder


@pytest.mark.parametrize("library", LIBRARIES)
async def test_the_javascript_client_reads_a_run(
    node: Node, client: Any, provider: Provider, library: str, javascript_client: Path
) -> None:
    events = await events_of(node, provider, story_of(library, client, True), is_cut=True)
    assert "MESSAGES_SNAPSHOT" in [event["type"] for event in events]
    provider.replayed = events
    script = str(Path(__file__).with_name("read_run.mjs"))
    reader = await asyncio.create_subprocess_exec(
        "node", script, f"{provider.url}/replay", cwd=javascript_client, stdout=subprocess.PIPE
    )
    read = json.loads((await reader.communicate())[0])
    messages = [
        (message["role"], message.get("content") or message["toolCalls"][0]["function"]["name"])
        for message in read["messages"]
    ]
    tools = [("assistant", "look"), ("tool", "saw-text0"), ("assistant", "pay"), ("tool", "paid")]
    assert (messages, read["outcomes"]) == ([*tools, ("assistant", ANSWER)], ["interrupt", "success"])


async def chat(node: Node, story: Callable[[], Awaitable[Any]], folder: Path, *actions: str) -> Any:
    """Serve a story as the guide does, to the client in `chat_requests.mjs`. Return what that prints."""
    STORIES["chat"] = story

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        [length] = re.findall(rb"(?i)content-length: (\d+)", await reader.readuntil(b"\r\n\r\n"))
        request = json.loads(await reader.readexactly(int(length)))
        question = [message for message in request["messages"] if message["role"] == "user"][-1]
        run = await start(using(node.ref(Teller, "chat"), idempotency_key=question["id"]).tell)
        for answer in request.get("resume", ()):
            await (run.approve(answer["interruptId"]) if answer["status"] == "resolved" else run.cancel())
        with contextlib.closing(writer):
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n")
            async for event in ag_ui.follow(run, messages=request["messages"], end_at_interrupt=True):
                TypeAdapter[Any](Event).validate_python(event)
                writer.write(f"data: {json.dumps(event)}\n\n".encode())

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        script = str(Path(__file__).with_name("chat_requests.mjs"))
        page = await asyncio.create_subprocess_exec("node", script, url, *actions, cwd=folder, stdout=subprocess.PIPE)
        return json.loads((await page.communicate())[0])


@pytest.mark.parametrize("library", LIBRARIES)
async def test_a_request_ends_at_an_interrupt_and_the_next_ones_repeat_nothing(
    node: Node, client: Any, library: str, javascript_client: Path
) -> None:
    read = await chat(node, story_of(library, client, True), javascript_client, "say", "resolved", "again", "cut")
    assert (read["outcomes"], read["streamed"]) == (["interrupt", "success", "success", "success"], ANSWER)
    shown = [one.get("content") or [call["function"]["name"] for call in one["toolCalls"]] for one in read["messages"]]
    assert shown == ["Pay.", ["look"], "saw-text0", ["pay"], "paid", ANSWER]


async def test_the_client_chats_on_after_a_stop_at_an_interrupt(
    node: Node, client: Any, javascript_client: Path
) -> None:
    story = story_of("pydantic_ai", client, True)
    read = await chat(node, story, javascript_client, "say", "cancelled", "say", "resolved")
    assert (read["outcomes"], read["streamed"]) == (["interrupt", "cancelled", "interrupt", "success"], ANSWER)


async def test_a_stop_closes_the_interrupt_of_a_long_stream(
    node: Node, client: Any, provider: Provider, javascript_client: Path
) -> None:
    run = await begin(node, story_of("pydantic_ai", client, True))
    provider.replayed = []
    async for event in ag_ui.follow(run):
        TypeAdapter[Any](Event).validate_python(event)
        provider.replayed.append(event)
        if "outcome" in event:
            await run.cancel()
    script = str(Path(__file__).with_name("chat_requests.mjs"))
    page = await asyncio.create_subprocess_exec(
        "node", script, f"{provider.url}/replay", "say", "say", cwd=javascript_client, stdout=subprocess.PIPE
    )
    assert json.loads((await page.communicate())[0])["outcomes"] == ["interrupt", "cancelled"] * 2
