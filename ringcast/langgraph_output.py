"""Runs one superstep of a graph, and gives what its models and tools say to the run's followers."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any, cast

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.messages import AIMessage, AIMessageChunk, BaseMessage, ToolMessage
from langchain_core.runnables import RunnableConfig

from .agent_events import Events, Output, ToolCall, output_for


async def run_superstep(
    graph: Any, input: object, config: RunnableConfig, *, context: object, stream: bool, events: Events
) -> None:
    """Run a graph until its next checkpoint, inside a step. With `stream`, its models stream their answers."""
    options: dict[str, Any] = {"context": context, "interrupt_before": "*", "durability": "sync"}
    messages = _Messages(output_for(events))
    if stream:
        graph = graph.with_config(callbacks=[_RepeatsCancellation()])
        async for _, (message, _) in graph.astream(input, config, stream_mode="messages", subgraphs=True, **options):
            messages.add(message)
    elif events == "ag-ui":
        # The mode "messages" would make the models stream. An update may repeat messages that the thread has already.
        state = await graph.aget_state(config)
        known = {message.id for message in _messages_in(state.values)} - {None}
        async for update in graph.astream(input, config, stream_mode="updates", **options):
            for message in _messages_in(update):
                if message.id not in known:
                    messages.add(message)
    else:
        await graph.ainvoke(input, config, **options)
    messages.close()


class _RepeatsCancellation(BaseCallbackHandler):
    """Ends a model's stream at its next token, if the task that has made this handler was cancelled meanwhile.

    The HTTP client may swallow a cancellation that comes as it connects. LangGraph then waits for the whole answer.
    """

    run_inline = True

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._cancellations = task.cancelling()

    def on_chat_model_start(self, *args: Any, **kwargs: Any) -> None:
        """Do nothing. Without this method, LangChain would write all messages as one text for ``on_llm_start``."""

    def on_llm_new_token(self, *args: Any, **kwargs: Any) -> None:
        if self._task.cancelling() > self._cancellations:
            raise asyncio.CancelledError


def _messages_in(value: object) -> Iterator[BaseMessage]:
    """Yield the messages in nested dicts and lists."""
    if isinstance(value, BaseMessage):
        yield value
    elif isinstance(value, dict):
        for inner in cast("dict[object, object]", value).values():
            yield from _messages_in(inner)
    elif isinstance(value, list | tuple):
        for inner in cast("list[object]", value):
            yield from _messages_in(inner)


class _Messages:
    """Sorts the chunks of a superstep by their messages. Nodes that run side by side send them in any order."""

    def __init__(self, output: Output) -> None:
        self._output = output
        self._call_chunks: dict[str | None, list[AIMessageChunk]] = {}
        """For each message that has not ended, those of its chunks that have parts of tool calls."""

    def add(self, message: object) -> None:
        if isinstance(message, AIMessageChunk):
            self._output.text(message.text, message.id)
            chunks = self._call_chunks.setdefault(message.id, [])
            if message.tool_call_chunks:
                chunks.append(message)
            if message.chunk_position == "last":
                self._end(message.id)
        elif isinstance(message, AIMessage):
            self._output.text(message.text, message.id)
            self._output.end(message.id, _calls_of(message))
        elif isinstance(message, ToolMessage):
            self._output.result(message.tool_call_id, message.text)

    def _end(self, id: str | None) -> None:
        chunks = self._call_chunks.pop(id)
        self._output.end(id, _calls_of(chunks[0] + chunks[1:]) if chunks else [])

    def close(self) -> None:
        for id in list(self._call_chunks):
            self._end(id)
        self._output.close()


def _calls_of(message: AIMessage) -> list[ToolCall]:
    return [ToolCall(call["id"] or "", call["name"], call["args"]) for call in message.tool_calls]
