"""With each library, a model call or a tool call that has ended is never made again, and none begins after a Stop.

The nodes resume each run after each step, as after a crash.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import pickle
import random
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from ringcast import Node, NodeConfig, RunCancelled, RunHandle, start, using
from tests.integration.agents import chats
from tests.integration.agents.chats import LIBRARIES, Agents, Chat, Setting, providing
from tests.integration.agents.provider import Provider
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow


@contextlib.asynccontextmanager
async def replaying(drain_timeout: float = 1, **options: Any) -> AsyncIterator[Node]:
    config = NodeConfig(task_slots=0, drain_timeout=drain_timeout)
    async with Node(cluster=new_cluster(), discovery=[], store="memory:", config=config, **options) as node:
        node._parts.durable.runs.replays = True  # as cluster(replay=True) does, where no socket could be used
        yield node


async def soon(holds: Callable[[], object], seconds: float = 120) -> None:
    async with asyncio.timeout(seconds):
        while not holds():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


async def shown(run: RunHandle[Any]) -> tuple[str, int]:
    """Return the text that a follower ends up with, and the number of restarts."""
    texts, restarts = dict[str, str](), 0
    async for event in run.follow():
        texts[event.step] = "" if event.is_restart else texts.get(event.step, "") + event.item
        restarts += event.is_restart
    return "".join(texts.values()), restarts


@pytest.fixture(params=LIBRARIES)
def library(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def setting(provider: Provider, diary: Path) -> Setting:
    return Setting(provider.url, diary)


@pytest.fixture
async def node(setting: Setting, library: str) -> AsyncIterator[Node]:
    async with replaying(provide=providing(setting, library)) as node:
        yield node


@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.smoke), 1, 2])
async def test_each_call_is_made_once(
    node: Node, library: str, provider: Provider, setting: Setting, seed: int
) -> None:
    rng = random.Random(seed)
    rounds = [rng.randint(1, 3) for _ in range(rng.randint(2, 3))]
    prompt = " ".join("@" + "+".join(["look"] * count) for count in rounds)
    prompt += " !" * (library == "pydantic_ai" and seed == 1)
    run = await start(node.ref(Chat, library).answer, prompt)
    results = [f"saw-text{place}" for count in rounds for place in range(count)]
    assert await run.result(120) == " ".join(["You said:", prompt, *results])
    assert await shown(run) == (await run.result(), 0)
    assert provider.rounds(prompt) == list(range(len(rounds) + 1))
    keys = [entry.id for entry in setting.entries(library, "look")]
    assert len(keys) == sum(rounds)
    assert len(set(keys) - {"None"}) == sum(rounds)


async def test_a_400_is_final(node: Node, library: str, provider: Provider) -> None:
    provider.failures.append((400, {}))
    with pytest.raises(Exception, match="scripted 400") as raised:
        await node.ref(Chat, library).answer("hello")
    assert (getattr(raised.value, "status_code", None), provider.rounds("hello")) == (400, [0])


async def test_a_429_waits_and_a_cut_stream_begins_again(node: Node, library: str, provider: Provider) -> None:
    provider.failures += [(429, {"Retry-After": "3"}), (0, {})]
    run = await start(node.ref(Chat, library).answer, "hello")
    text, restarts = await shown(run)
    assert (text, await run.result(), restarts > 0) == ("You said: hello", "You said: hello", True)
    first, second, _ = provider.requests
    assert second.at - first.at >= 3


@pytest.mark.parametrize("during", ["model", "tool", "approval"])
async def test_a_stop_ends_the_run(node: Node, library: str, provider: Provider, setting: Setting, during: str) -> None:
    prompt, call = {"model": ("wait", ""), "tool": ("@slow @look", "slow"), "approval": ("@pay @look", "ask")}[during]
    provider.holds.add("wait")
    run = await start(node.ref(Chat, library).answer, prompt)
    await soon(lambda: setting.calls(library) if call else not provider.holds)
    await run.cancel()
    with pytest.raises(RunCancelled) as raised:
        await run.result(120)
    assert type(pickle.loads(pickle.dumps(raised.value))) is RunCancelled  # a caller needs no library for it
    assert (await run.status(), provider.rounds(prompt)) == ("cancelled", [0])
    assert setting.calls(library) == [*call.split(), "compensate"]


async def test_a_tool_waits_for_its_approval(node: Node, library: str, provider: Provider, setting: Setting) -> None:
    run = await start(node.ref(Chat, library).answer, "@look @pay")
    async with asyncio.timeout(120):
        while await run.status() != "waiting":  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    assert setting.calls(library) == ["look", "ask"]
    module = importlib.import_module(f"tests.integration.agents.with_{library}")
    await module.approve(node, setting.entries(library, "ask")[0])
    assert await run.result(120) == "You said: @look @pay saw-text0 paid"
    assert (setting.calls(library), provider.rounds("@look @pay")) == (["look", "ask", "pay"], [0, 1, 2])


@pytest.mark.parametrize("library", LIBRARIES[:2])
async def test_a_tool_waits_for_a_sub_agent(node: Node, library: str, provider: Provider) -> None:
    assert await node.ref(Chat, library).answer("@delegate") == "You said: @delegate You said: text0"
    assert (provider.rounds("@delegate"), provider.rounds("text0")) == ([0, 1], [0])


@pytest.mark.parametrize("library", LIBRARIES[:2])
async def test_a_swallowed_stop_ends_the_run_and_its_sub_agent(
    node: Node, library: str, provider: Provider, setting: Setting
) -> None:
    run = await start(using(node.ref(Chat, library), idempotency_key="stop").answer, "@delegate @look")
    await soon(lambda: setting.calls(f"{library}/sub"))
    await run.cancel(children=True)
    with pytest.raises(RunCancelled):
        await run.result(120)
    await soon(lambda: setting.calls(f"{library}/sub") == ["slow", "compensate"])
    assert (setting.calls(library), len(provider.requests)) == (["compensate"], 2)


async def test_outside_a_run_the_agent_is_as_ever(
    node: Node, library: str, provider: Provider, setting: Setting
) -> None:
    chats.setting.set(setting)
    assert await node.provided(Agents).answers[library](None, "@look") == "You said: @look saw-text0"
    assert [request.is_streamed for request in provider.requests] == [False, False]


@pytest.mark.parametrize("library", LIBRARIES[1:])
async def test_a_conversation_is_remembered(node: Node, library: str, provider: Provider) -> None:
    runs = [await start(node.ref(Chat, library).answer, prompt) for prompt in ("one", "two", "three")]
    assert [await run.result(120) for run in runs] == ["You said: one", "You said: two", "You said: three"]
    assert [request.questions for request in provider.requests] == [1, 2, 3]
