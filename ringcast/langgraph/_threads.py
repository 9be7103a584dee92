"""Checks and repairs the thread of a graph before `ringcast.langgraph.invoke` continues it."""

from typing import Any, cast

from langchain_core.messages import AIMessage, RemoveMessage, ToolMessage, convert_to_messages
from langchain_core.runnables import RunnableConfig
from langgraph.channels import BinaryOperatorAggregate, DeltaChannel
from langgraph.checkpoint.base import Checkpoint, CheckpointTuple, copy_checkpoint
from langgraph.checkpoint.serde.types import INTERRUPT
from langgraph.constants import END, START
from langgraph.types import Send, StateSnapshot

from ._tools import finished_calls

_TRIGGER = "branch:to:"
"""Followed by a node's name, the channel that makes the node run next."""

_SENDS = "__pregel_tasks"
"""The channel that holds the `Send` objects for the next superstep."""

CANCELLED = "The tool call was cancelled before it had a result."


def lost_node_reason(graph: str, node: str) -> str:
    """Return why a run is blocked whose thread is about to run a node that the graph lacks."""
    return (
        f"its graph {graph!r} is about to run the node {node!r}, and the deployed graph has no such node, "
        "so that work would be dropped. Keep a node of that name until the threads that wait at it have continued"
    )


async def lost_node(graph: Any, config: RunnableConfig) -> str | None:
    """Return the name of a node that a thread is about to run, and that the graph or its subgraph no longer has.

    LangGraph derives a thread's tasks from today's nodes. So it takes such a thread for finished, and says nothing.
    """
    pending = [(graph, await graph.aget_state(config, subgraphs=True))]
    while pending:
        part, state = pending.pop()
        saved = await graph.checkpointer.aget_tuple(state.config)
        for node in _next_nodes({} if saved is None else _fresh_values(part, saved.checkpoint)):
            if node not in part.nodes:
                return node
        subgraphs = dict(part.get_subgraphs())
        for task in state.tasks:
            if isinstance(task.state, StateSnapshot) and task.name in subgraphs:
                pending.append((subgraphs[task.name], task.state))
    return None


def _fresh_values(graph: Any, checkpoint: Checkpoint) -> dict[str, Any]:
    """Return the values that the latest superstep has written, and the triggers of deferred nodes, which are pairs.

    Nothing clears the trigger of a node that the graph has lost. An old one is left from before the thread got new
    input, or was sent another way.
    """
    versions: dict[str, Any] = checkpoint["channel_versions"]
    # The snapshot of a `DeltaChannel` gets a version apart from those of its superstep.
    written = [version for name, version in versions.items() if not isinstance(graph.channels.get(name), DeltaChannel)]
    latest = max(written, default=None)
    return {
        name: value
        for name, value in checkpoint["channel_values"].items()
        if versions.get(name) == latest or isinstance(value, list | tuple)
    }


def dropped_channels(graph: Any, checkpoint: Checkpoint) -> list[str]:
    """Return the channels that the graph no longer has, and whose latest change the thread has yet to pass.

    Each superstep ends at a breakpoint. LangGraph passes that only when it has seen the changes of all channels, and it
    looks only at today's. So a dropped channel would hold the thread at its checkpoint for ever.
    """
    seen = checkpoint["versions_seen"].get(INTERRUPT, {})
    versions = checkpoint["channel_versions"]
    return [name for name, version in versions.items() if name not in graph.channels and seen.get(name) != version]


def lost_work_reason(graph: Any, checkpoint: Checkpoint) -> str | None:
    """Return why a run is blocked if one of the `dropped_channels` would have made a node run."""
    values = _fresh_values(graph, checkpoint)
    for name in dropped_channels(graph, checkpoint):
        if name not in values:
            continue
        if name.startswith(_TRIGGER):
            return lost_node_reason(graph.get_name(), name.removeprefix(_TRIGGER))
        if name.startswith("join:") and _arrived(values[name]):
            sources, _, node = name.removeprefix("join:").rpartition(":")
            return (
                f"its graph {graph.get_name()!r} waits for {sources!r} to run the node {node!r}, and the deployed "
                "graph has no such edge, so that work would be dropped. "
                "Keep the edge until the threads that wait at it have continued"
            )
    return None


async def pass_dropped_channels(graph: Any, saved: CheckpointTuple) -> None:
    """Note in a checkpoint that its `dropped_channels` were seen. Their values stay, for the case of a rollback."""
    dropped = dropped_channels(graph, saved.checkpoint)
    if not dropped:
        return
    checkpoint = copy_checkpoint(saved.checkpoint)
    seen = checkpoint["versions_seen"].setdefault(INTERRUPT, {})
    seen.update({name: checkpoint["channel_versions"][name] for name in dropped})
    # A checkpoint is saved under the config of its parent.
    parent = saved.parent_config or {"configurable": {**saved.config.get("configurable", {}), "checkpoint_id": None}}
    await graph.checkpointer.aput(parent, checkpoint, saved.metadata, {})


def _next_nodes(channels: dict[str, Any]) -> list[str]:
    """Return the nodes that a checkpoint triggers, whatever graph reads it."""
    nodes = [name.removeprefix(_TRIGGER) for name in channels if name.startswith(_TRIGGER)]
    nodes += [send.node for send in channels.get(_SENDS) or () if isinstance(send, Send)]
    for name, value in channels.items():
        # The channel ``join:a+b:c`` holds those of a and b that have ended, and triggers c once it has both.
        if name.startswith("join:"):
            sources, _, node = name.removeprefix("join:").rpartition(":")
            if set(sources.split("+")) == _arrived(value):
                nodes.append(node)
    return nodes


def _arrived(join: Any) -> set[str]:
    """Return the nodes that have ended, from the value of a join's channel."""
    # The join before a deferred node is a pair of those nodes and a flag.
    is_pair = isinstance(join, list | tuple) and any(isinstance(item, bool) for item in cast("list[object]", join))
    return set(cast("list[str]", join[0] if is_pair else join))


async def routes_its_input(graph: Any, config: RunnableConfig) -> bool:
    """Return whether new input may take another way than to the node that has asked for the thread's open calls."""
    builder = getattr(graph, "builder", None)  # The functional API has none.
    if builder is None:
        return False
    if builder.branches.get(START):
        return True
    seen = {END, *await _nodes_that_asked(graph, config)}
    pending = [START]
    while pending:
        node = pending.pop()
        if node in seen:
            continue
        seen.add(node)
        following = [end for start, end in builder.edges if start == node]
        following += [end for starts, end in builder.waiting_edges if node in starts]
        # A node without an edge chooses its way with a `Command`, whether or not it declares its `ends`.
        if not following or builder.branches.get(node) or getattr(builder.nodes.get(node), "ends", None):
            return True
        pending += following
    return False


async def begins_where_it_asked(graph: Any, config: RunnableConfig) -> bool:
    """Return whether new input goes first, and only, to the node that has asked for the thread's open calls."""
    builder = getattr(graph, "builder", None)
    if builder is None or builder.branches.get(START):
        return False
    first = {end for start, end in builder.edges if start == START}
    return first <= set(await _nodes_that_asked(graph, config))


async def _nodes_that_asked(graph: Any, config: RunnableConfig) -> list[str]:
    """Return the nodes of the superstep that has left a thread with open tool calls."""
    state = await graph.aget_state(config)
    while state.parent_config is not None:
        state = await graph.aget_state(state.parent_config)
        values = cast("dict[str, Any]", state.values if isinstance(state.values, dict) else {})
        if not any(_open_calls(value) for value in values.values()):
            break
    return [task.name for task in state.tasks]


async def with_open_calls_closed(graph: Any, config: RunnableConfig, input: Any) -> Any:
    """Return new input for a thread that was stopped, with a result for each tool call that its messages leave open.

    Providers refuse a conversation with a call that has no result. So each later question would fail.
    """
    if not isinstance(input, dict):
        return input
    update = dict(cast("dict[str, Any]", input))
    # New input discards what the finished tasks of an unfinished superstep have written. The newest state shows those
    # writes, and the same checkpoint by its id does not.
    with_writes = await graph.aget_state(config)
    without_writes = await graph.aget_state(with_writes.config)
    for key, new in update.items():
        if not isinstance(graph.channels.get(key), BinaryOperatorAggregate | DeltaChannel):
            continue  # the input replaces this value, and is not added to it
        open_calls = _open_calls(without_writes.values.get(key))
        if not open_calls:
            continue
        added: list[Any] = [*cast("Any", new)] if isinstance(new, list) else [new]
        try:
            given = convert_to_messages(added)
        except NotImplementedError, ValueError:  # such as an `Overwrite`
            continue
        if any(isinstance(message, RemoveMessage | ToolMessage) for message in given):
            continue  # the application repairs the thread itself
        saved = await graph.checkpointer.aget_tuple(config)
        ended = [*with_writes.values[key], *finished_calls(saved.pending_writes or ())]
        finished = {one.tool_call_id: one for one in ended if isinstance(one, ToolMessage)}
        results = [
            finished.get(call["id"])
            or ToolMessage(CANCELLED, tool_call_id=call["id"], name=call["name"], status="error")
            for call in open_calls
        ]
        update[key] = [*results, *added]
    return update


def _open_calls(messages: Any) -> list[Any]:
    """Return the tool calls of a conversation's last answer that have no result yet."""
    answered: set[str] = set()
    for message in reversed(cast("list[object]", messages) if isinstance(messages, list) else []):
        if isinstance(message, AIMessage):
            return [call for call in message.tool_calls if call["id"] not in answered]
        if not isinstance(message, ToolMessage):
            break
        answered.add(message.tool_call_id)
    return []
