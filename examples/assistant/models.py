"""Language models: a scripted one, and any server with OpenAI's chat API."""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Protocol

import httpx

from ringcast import named

from .tools import MAIL


@named("assistant.Message")
@dataclass
class Message:
    role: str
    text: str
    question: int | None = None
    """For an answer, the number of its question."""
    error: str | None = None
    """Why an answer is incomplete."""


class LanguageModel(Protocol):
    def stream(self, messages: list[Message]) -> AsyncIterator[str]: ...


class Scripted:
    """Repeats the last message, five words a second. It sends one that begins with "mail" as a mail."""

    async def stream(self, messages: list[Message]) -> AsyncIterator[str]:
        said = next(message.text for message in reversed(messages) if message.role == "user")
        for word in (f"@{said}" if f"@{said}".startswith(MAIL) else f"You said: {said}").split():
            await asyncio.sleep(0.2)
            yield f"{word} "


@dataclass
class OpenAICompatible:
    http: httpx.AsyncClient
    name: str

    async def stream(self, messages: list[Message]) -> AsyncIterator[str]:
        tools = {"role": "system", "content": f"To send the user a mail, answer only with: {MAIL}TEXT"}
        said = [{"role": message.role, "content": message.text} for message in messages]
        body = {"model": self.name, "messages": [tools, *said], "stream": True}
        async with self.http.stream("POST", "chat/completions", json=body) as response:
            response.raise_for_status()
            async for line in response.aiter_lines():
                data = line.removeprefix("data:").strip()
                if line.startswith("data:") and data != "[DONE]":
                    for choice in json.loads(data)["choices"]:
                        if text := choice["delta"].get("content"):
                            yield text


async def open_model() -> AsyncIterator[LanguageModel]:
    """Provide the model that the environment names, with one HTTP client for all chats of the node."""
    if not (url := os.environ.get("CHAT_URL")):
        yield Scripted()
        return
    headers = {"Authorization": f"Bearer {key}"} if (key := os.environ.get("CHAT_KEY")) else {}
    async with httpx.AsyncClient(base_url=url, headers=headers, timeout=120) as http:
        yield OpenAICompatible(http, os.environ.get("CHAT_MODEL", "default"))
