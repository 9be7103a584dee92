"""Inside a run, each library sends the same requests, apart from streaming, and returns the same results as outside.

Both talk to a provider on the loopback. An error there is a status outside, and may come inside a stream in a run.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
from collections.abc import Awaitable, Callable
from typing import Any

import agents
import openai
import pydantic_ai
import pytest
from langchain_openai import ChatOpenAI
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from pydantic_ai.capabilities import ModelFallback
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.providers.openai import OpenAIProvider

from ringcast import Backoff, Node, RunCancelled, current_run, openai_agents
from ringcast.langgraph import RingcastSaver, invoke
from ringcast.openai_agents import durable
from ringcast.pydantic_ai import RingcastDurability
from tests.integration.agents.provider import Provider
from tests.integration.agents.test_libraries import begin, client, model_of, node, told
from tests.integration.agents.test_promises import shown

pytestmark = pytest.mark.slow

__all__ = ["client", "node"]  # fixtures

QUICKLY: Any = {"backoff": Backoff(first=0.01, limit=0.01)}

Ask = Callable[[str], Awaitable[list[Any]]]
"""Returns an agent's answer and its count of tokens."""


async def look(text: str) -> str:
    """Look at something."""
    return f"saw-{text}"


def with_pydantic_ai(client: Any, api: str, stream: bool) -> Ask:
    model = (OpenAIChatModel if api == "chat" else OpenAIResponsesModel)(
        "scripted", provider=OpenAIProvider(openai_client=client)
    )
    capability = RingcastDurability[Any](stream=stream, model_steps=QUICKLY)
    agent = pydantic_ai.Agent(model, name="a", instructions="Be brief.", tools=[look], capabilities=[capability])

    async def ask(prompt: str) -> list[Any]:
        result = await agent.run(prompt)
        return [result.output, result.usage.total_tokens]

    return ask


def with_openai_agents(client: Any, api: str, stream: bool) -> Ask:
    models = agents.OpenAIProvider(openai_client=client, use_responses=api == "responses")
    plain = agents.Agent[Any]("a", instructions="Be brief.", model="gpt-5", tools=[agents.function_tool(look)])
    agent = durable(plain, stream=stream, provider=models, model_steps=QUICKLY)

    async def ask(prompt: str) -> list[Any]:
        config = agents.RunConfig(model_provider=models, model_settings=agents.ModelSettings(preserve_raw_usage=True))
        result = await agents.Runner.run(agent if current_run() else plain, prompt, run_config=config)
        last = result.raw_responses[-1]
        return [result.final_output, result.context_wrapper.usage.total_tokens, last.raw_usage, last.request_id]

    return ask


def with_langgraph(client: Any, api: str, stream: bool, stream_usage: bool | None = True) -> Ask:
    options: Any = {"api_key": "none", "base_url": str(client.base_url), "max_retries": 0}
    options["stream_usage"] = stream_usage
    options |= {"root_async_client": client, "async_client": client.chat.completions}
    model: Any = ChatOpenAI(model="gpt-5", use_responses_api=api == "responses", **options)

    async def think(state: MessagesState) -> Any:
        return {"messages": [await model.bind_tools([look]).ainvoke(state["messages"])]}

    builder: Any = StateGraph(MessagesState)
    builder.add_node(think).add_node("tools", ToolNode([look])).add_edge(START, "think").add_edge("tools", "think")
    builder.add_conditional_edges("think", tools_condition)

    async def ask(prompt: str) -> list[Any]:
        run = current_run()
        graph = builder.compile(checkpointer=InMemorySaver() if run is None else RingcastSaver())
        config: Any = {"configurable": {"thread_id": "outside" if run is None else run.id}}
        result = await invoke(graph, {"messages": [prompt]}, config, stream=stream, nodes={"think": QUICKLY})
        answers = [message for message in result["messages"] if message.type == "ai"]
        tokens = sum(one.usage_metadata["total_tokens"] for one in answers if one.usage_metadata)
        return [str(answers[-1].text), tokens]

    return ask


@pytest.fixture(params=[with_pydantic_ai, with_openai_agents, with_langgraph])
def build(request: pytest.FixtureRequest) -> Callable[[Any, str, bool], Ask]:
    built: Callable[[Any, str, bool], Ask] = request.param
    return built


def take_requests(provider: Provider) -> list[str]:
    """Return the requests so far, without what asks for a stream, and without the ids that the provider has made up."""
    bodies = [{k: v for k, v in body.items() if not k.startswith("stream")} for body in provider.bodies]
    provider.bodies.clear()
    return [re.sub("(fc|msg|resp)_[0-9a-f]{12}", "id", json.dumps(body, sort_keys=True)) for body in bodies]


@pytest.mark.parametrize("api", ["chat", "responses"])
@pytest.mark.parametrize("stream", [True, False])
async def test_requests_and_results(
    node: Node, client: Any, provider: Provider, build: Any, api: str, stream: bool
) -> None:
    ask, prompt = build(client, api, stream), "@look+look @look"
    outside = await ask(prompt)
    expected = take_requests(provider)
    assert await told(node, lambda: ask(prompt)) == outside
    assert take_requests(provider) == expected
    assert [request.is_streamed for request in provider.requests] == [False] * 3 + [stream] * 3


@pytest.mark.parametrize("api", ["chat", "responses"])
async def test_an_error_inside_a_stream_is_judged_like_its_status(
    node: Node, client: Any, provider: Provider, build: Any, api: str
) -> None:
    ask = build(client, api, True)
    expected = await ask("hello")
    provider.failures.append((503, {}))
    provider.stream_errors += [("error", "server_error"), ("error", "rate_limit_exceeded"), ("failed", "server_error")]
    run = await begin(node, lambda: ask("hello"))
    assert (await run.result(120), len(provider.requests)) == (expected, 6)
    assert (await shown(run))[0] == "You said: hello"

    for form in ("error", "failed"):
        provider.requests.clear()
        provider.stream_errors.append((form, "invalid_prompt"))
        with pytest.raises(Exception, match="scripted invalid_prompt"):
            await told(node, lambda: ask("hello"))
        assert len(provider.requests) == 1


@pytest.mark.parametrize("refusal", ["Unrecognized request argument: stream_options", "Bad request"])
async def test_a_server_that_cannot_count_in_a_stream_still_answers(
    refusal: str, node: Node, client: Any, provider: Provider
) -> None:
    provider.stream_options_refusal = refusal
    ask = with_langgraph(client, "chat", True, stream_usage=None)
    assert await told(node, lambda: ask("hello")) == ["You said: hello", 0]
    assert len(provider.requests) == 1


@pytest.mark.parametrize("stream", [True, False])
async def test_a_stop_that_the_http_client_swallows_still_ends_the_call(
    node: Node, provider: Provider, build: Any, stream: bool
) -> None:
    """The client loses a cancellation that comes just as it has connected. This one does so every time."""
    provider.is_silent = True
    is_connecting = asyncio.Event()

    async def swallow_cancellation(request: object) -> None:
        is_connecting.set()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    http_client = openai.DefaultAsyncHttpxClient(event_hooks={"request": [swallow_cancellation]})
    async with openai.AsyncOpenAI(base_url=provider.url, api_key="none", http_client=http_client) as client:
        ask = build(client, "chat", stream)
        run = await begin(node, lambda: ask("hello"))
        await asyncio.wait_for(is_connecting.wait(), 120)
        await run.cancel()
        with pytest.raises(RunCancelled):
            await run.result(15)


@pytest.mark.parametrize("judge", ["model", "capability"])
async def test_an_agent_that_judges_responses_falls_back(
    node: Node, client: Any, provider: Provider, judge: str
) -> None:
    judged: list[str | None] = []

    def is_bad(response: pydantic_ai.ModelResponse) -> bool:
        judged.append(response.provider_response_id)
        return judged[-1] == judged[0]

    first, second = model_of(client), model_of(client)
    model = FallbackModel(first, second, fallback_on=is_bad) if judge == "model" else first
    judges: Any = [ModelFallback("second", fallback_on=is_bad)] if judge == "capability" else []
    agent = pydantic_ai.Agent(model, name="a", capabilities=[*judges, RingcastDurability(models={"second": second})])

    async def story() -> str:
        return (await agent.run("hello")).output

    run = await begin(node, story)
    assert await run.result(120) == "You said: hello"
    assert (await shown(run))[0].endswith("You said: hello")
    assert [request.is_streamed for request in provider.requests] == [False, False]


def test_the_stand_in_for_a_model_passes_on_all_that_the_sdk_asks() -> None:
    asked = {name for name, value in vars(agents.Model).items() if callable(value) and not name.startswith("__")}
    # The first is a static helper. The second would let the model report to the SDK from inside a step.
    assert asked - vars(openai_agents._Model).keys() == {"with_turn_decision", "_reports_dispatch"}
