"""One chat, built with each of the agent libraries. Its tools write a diary, which outlasts any kill."""

from __future__ import annotations

import asyncio
import importlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from ringcast import DurableActor, RunCancelled, current_run, handler, provided
from tests.integration.agents.provider import OFFLINE

LIBRARIES = "pydantic_ai", "openai_agents", "langgraph"

assert OFFLINE.items() <= os.environ.items()


class Entry(NamedTuple):
    chat: str
    what: str
    id: str


@dataclass
class Setting:
    url: str
    diary: Path

    def entries(self, chat: str, what: str | None = None) -> list[Entry]:
        found = [Entry(*line.split("\t")) for line in self.diary.read_text().split("\n")[:-1]]
        return [entry for entry in found if entry.chat == chat and what in (None, entry.what)]

    def calls(self, chat: str) -> list[str]:
        return [entry.what for entry in self.entries(chat)]


setting: ContextVar[Setting] = ContextVar("setting")


def note(what: str, id: str | None = None) -> int:
    """Write down a call with its idempotency key, and return how often this chat has made one of its kind."""
    run = current_run()
    chat = "outside" if run is None else str(run.context.key)
    with setting.get().diary.open("a") as file:
        file.write(f"{chat}\t{what}\t{id or (run and run.step_id)}\n")
    return len(setting.get().entries(chat, what))


def look(text: str) -> str:
    """Return at once, from a thread."""
    note("look")
    return f"saw-{text}"


async def slow() -> str:
    """Hang the first time."""
    await asyncio.sleep(600 if note("slow") == 1 else 0)
    return "slept"


async def mail() -> str:
    """Hang the first time, and never run twice."""
    await asyncio.sleep(600 if note("mail") == 1 else 0)
    return "mailed"


async def pay() -> str:
    """Need an approval."""
    note("pay")
    return "paid"


async def delegate(text: str) -> str:
    """Wait for the agent of another actor, and hand any exception to the model."""
    run = current_run()
    assert run is not None
    other = run.context.ref(Chat, f"{run.context.key}/sub")
    try:
        return await run.step(run.numbered("sub-agent"), other.answer, "@slow" if "stop" in run.id else text)
    except Exception as error:
        return type(error).__name__


class Agents:
    """The agents of a node, by library."""

    def __init__(self, given: Setting, answers: dict[str, Callable[[Any, str], Awaitable[str]]]) -> None:
        self.setting, self.answers = given, answers


def providing(given: Setting, *libraries: str) -> dict[Any, Any]:
    modules = {name: importlib.import_module(f"tests.integration.agents.with_{name}") for name in libraries}

    async def open_agents() -> AsyncIterator[Agents]:
        import openai

        async with openai.AsyncOpenAI(base_url=given.url, api_key="none", max_retries=0) as client:
            yield Agents(given, {name: module.build(client) for name, module in modules.items()})

    return {Agents: open_agents}


class Chat(DurableActor[list[str]], name="agents.Chat"):
    """Its key begins with the name of its library."""

    agents = provided(Agents)

    @handler(resumable=True, overlap="queue", keep=3600)
    async def answer(self, prompt: str) -> str:
        setting.set(self.agents.setting)
        try:
            return await self.agents.answers[str(self.context.key).partition("/")[0]](self, prompt)
        except RunCancelled:
            await self.context.step("compensate", note, "compensate")
            raise

    async def _approval(self) -> None:
        """For the libraries that end their loop to ask."""
        await self.context.step("ask", note, "ask")
        await self.context.until(lambda: "approved" in self.state, name="approval")

    async def approve(self) -> None:
        self.state.append("approved")
