"""The agent, with its one tool and a model that needs no key."""

import asyncio
import json
import os
from collections.abc import AsyncIterator

from pydantic_ai import Agent, ModelMessage, Tool, ToolReturnPart
from pydantic_ai.models import Model
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel

from ringcast.pydantic_ai import RingcastDurability


async def send_mail(text: str) -> str:
    """Send the user a mail."""
    print(f"mail: {text!r}", flush=True)  # stands for a service that takes no idempotency key, hence `once` below
    return "The mail was sent."


async def scripted(messages: list[ModelMessage], _: AgentInfo) -> AsyncIterator[str | DeltaToolCalls]:
    """Repeat the last message, five words a second. Send one that begins with "mail" as a mail."""
    said = str(getattr(last := messages[-1].parts[-1], "content", ""))
    if said.startswith("mail "):
        yield {0: DeltaToolCall("send_mail", json.dumps({"text": said.removeprefix("mail ")}))}
        return
    for word in (said if isinstance(last, ToolReturnPart) else f"You said: {said}").split():
        await asyncio.sleep(0.2)
        yield f"{word} "


def chosen_model() -> Model | str:
    if not (url := os.environ.get("CHAT_URL")):
        return os.environ.get("CHAT_MODEL") or FunctionModel(stream_function=scripted)
    from pydantic_ai.models.openai import OpenAIChatModel
    from pydantic_ai.providers.openai import OpenAIProvider

    provider = OpenAIProvider(base_url=url, api_key=os.environ.get("CHAT_KEY", "none"))
    return OpenAIChatModel(os.environ.get("CHAT_MODEL", "default"), provider=provider)


async def open_agent() -> AsyncIterator[Agent]:
    """Provide one agent, and so one HTTP client, for all chats of the node."""
    mail = Tool(send_mail, metadata={"ringcast": {"once": True}})
    async with Agent(chosen_model(), name="assistant", tools=[mail], capabilities=[RingcastDurability()]) as agent:
        yield agent
