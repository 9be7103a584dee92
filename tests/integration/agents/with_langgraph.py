from collections.abc import Awaitable, Callable
from typing import Any

from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, ToolRuntime
from langgraph.types import Command, interrupt
from openai import AsyncOpenAI

from ringcast import Node, current_run
from ringcast.langgraph import RingcastSaver, idempotency_key, invoke
from tests.integration.agents import chats


async def approve(node: Node, asked: chats.Entry) -> None:
    await node.ref(chats.Chat, asked.chat).approve()


def look(text: str, runtime: ToolRuntime[Any, Any]) -> str:
    """Return at once, from a thread."""
    chats.note("look", idempotency_key(runtime.tool_call_id or ""))
    return f"saw-{text}"


async def pay() -> str:
    """Need an approval."""
    assert interrupt("may I?") == "yes"
    return await chats.pay()


def build(client: AsyncOpenAI) -> Callable[[chats.Chat, str], Awaitable[str]]:
    tools: list[Any] = [look, chats.slow, pay]
    options: Any = {"api_key": "none", "base_url": str(client.base_url), "max_retries": 0}
    model: Any = ChatOpenAI(model="scripted", root_async_client=client, async_client=client.chat.completions, **options)
    bound = model.bind_tools([*tools, chats.mail])

    async def think(state: MessagesState) -> Any:
        return {"messages": [await bound.ainvoke(state["messages"])]}

    def route(state: Any) -> str:
        calls = state["messages"][-1].tool_calls
        return "__end__" if not calls else "mail" if calls[0]["name"] == "mail" else "tools"

    builder: Any = StateGraph(MessagesState)
    builder.add_node("model", think).add_node("tools", ToolNode(tools)).add_node("mail", ToolNode([chats.mail]))
    builder.add_edge(START, "model").add_conditional_edges("model", route)
    builder.add_edge("tools", "model").add_edge("mail", "model")
    graph, plain = builder.compile(checkpointer=RingcastSaver()), builder.compile()

    async def answer(chat: chats.Chat, prompt: str) -> str:
        if current_run() is None:
            return str((await invoke(plain, {"messages": [prompt]}, {}))["messages"][-1].content)
        config: Any = {"configurable": {"thread_id": chat.context.key}}
        result = await invoke(graph, {"messages": [prompt]}, config, nodes={"mail": {"once": True}})
        if "__interrupt__" in result:
            await chat._approval()
            result = await invoke(graph, Command(resume="yes"), config)
        return str(result["messages"][-1].content)

    return answer
