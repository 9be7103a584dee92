from collections.abc import Awaitable, Callable
from typing import Any

from agents import Agent, OpenAIResponsesModel, Runner, Tool, function_tool
from openai import AsyncOpenAI

from ringcast import Node, current_run
from ringcast.openai_agents import RingcastSession, durable
from tests.integration.agents import chats


async def approve(node: Node, asked: chats.Entry) -> None:
    await node.ref(chats.Chat, asked.chat).approve()


async def always(context: Any, arguments: dict[str, Any], call: str) -> bool:
    return True


def build(client: AsyncOpenAI) -> Callable[[chats.Chat, str], Awaitable[str]]:
    tools: list[Tool] = [function_tool(tool) for tool in (chats.look, chats.slow, chats.mail, chats.delegate)]
    tools.append(function_tool(chats.pay, needs_approval=always))
    plain = Agent("chat", model=OpenAIResponsesModel("scripted", client), tools=tools)
    agent = durable(plain, tools={"mail": {"once": True}, "delegate": False})

    async def answer(chat: chats.Chat, prompt: str) -> str:
        session = RingcastSession(str(chat.context.key)) if current_run() else None
        result = await Runner.run(agent, prompt, session=session)
        if result.interruptions:
            await chat._approval()
            state = result.to_state()
            state.approve(result.interruptions[0])
            result = await Runner.run(agent, state, session=session)
        return str(result.final_output)

    return answer
