"""The agent's model: a real one if the environment names it, and otherwise a script that needs no key."""

import asyncio
import json
import os
import re
from collections.abc import AsyncIterator

from pydantic_ai import ModelMessage, ToolReturnPart
from pydantic_ai.models import Model
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel


async def scripted(messages: list[ModelMessage], _: AgentInfo) -> AsyncIterator[str | DeltaToolCalls]:
    """Repeat the last message, five words a second. Call a tool for "mail TEXT", and for "refund CENTS"."""
    last = messages[-1].parts[-1]
    said = str(getattr(last, "content", ""))
    if said.startswith("mail "):
        yield {0: DeltaToolCall("send_mail", json.dumps({"text": said.removeprefix("mail ")}))}
    elif re.fullmatch("refund [0-9]{1,9}", said):
        yield {0: DeltaToolCall("refund", json.dumps({"cents": int(said.removeprefix("refund "))}))}
    else:
        for word in (said if isinstance(last, ToolReturnPart) else f"You said: {said}").split():
            await asyncio.sleep(0.2)
            yield f"{word} "


def chosen_model() -> Model | str:
    url = os.environ.get("CHAT_URL")
    if not url:
        return os.environ.get("CHAT_MODEL") or FunctionModel(stream_function=scripted)
    from pydantic_ai.models.openai import OpenAIChatModel
    from pydantic_ai.providers.openai import OpenAIProvider

    provider = OpenAIProvider(base_url=url, api_key=os.environ.get("CHAT_KEY", "none"))
    return OpenAIChatModel(os.environ.get("CHAT_MODEL", "default"), provider=provider)
