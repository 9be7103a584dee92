from collections.abc import Awaitable, Callable
from typing import Any

from openai import AsyncOpenAI
from pydantic_ai import Agent, DeferredToolRequests, DeferredToolResults, RunContext, Tool
from pydantic_ai.capabilities import HandleDeferredToolCalls
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from ringcast import Node
from ringcast.pydantic_ai import RingcastDurability, resolve_external_event
from tests.integration.agents import chats


async def ask(ctx: RunContext[Any], requests: DeferredToolRequests, token: str) -> None:
    chats.note("ask", f"{token} {requests.approvals[0].tool_call_id}")


async def approve(node: Node, asked: chats.Entry) -> None:
    token, call = asked.id.split()
    await resolve_external_event(node, token, DeferredToolResults(approvals={call: True}))


def build(client: AsyncOpenAI) -> Callable[[chats.Chat, str], Awaitable[str]]:
    model = OpenAIChatModel("scripted", provider=OpenAIProvider(openai_client=client))
    tools: list[Tool[Any]] = [
        Tool(chats.look),
        Tool(chats.slow),
        Tool(chats.mail, metadata={"ringcast": {"once": True}}),
        Tool(chats.pay, requires_approval=True),
        Tool(chats.delegate, durable=False),
    ]
    agent = Agent(model, name="chat", tools=tools, capabilities=[HandleDeferredToolCalls(ask), RingcastDurability()])

    async def answer(_: chats.Chat, prompt: str) -> str:
        return (await agent.run(prompt)).output

    return answer
