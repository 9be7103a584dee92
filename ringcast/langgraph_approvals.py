"""Brings the decision of an approval to the ``interrupt`` that has asked for it, in the form that it expects."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Mapping
from typing import Any, cast

from langgraph.prebuilt import ToolNode
from langgraph.pregel import Pregel

from . import Decision
from .agent_approvals import denial_text


def resume_value(request: object, decision: Decision) -> object:
    """Return what ``interrupt(request)`` returns for a decision.

    LangChain's ``HumanInTheLoopMiddleware`` has two forms of request, and fails unless it is answered in its own terms.
    For any other request, only an approval can give something true.
    """
    fields = cast("Mapping[str, Any]", request) if isinstance(request, Mapping) else dict[str, Any]()
    match fields:
        case {"action_requests": [*actions], "review_configs": _}:
            if _has_key(decision.value, "decisions") and decision.approved:
                return decision.value
            return {"decisions": [_middleware_decision(decision) for _ in actions]}
        case {"type": "tool_approval", "tool_call_id": _, "name": _, "args": _, "description": _}:
            return _middleware_decision(decision)
        case _:
            if not decision.approved:
                return False
            return True if decision.value is None else decision.value


def _middleware_decision(decision: Decision) -> object:
    """Return the middleware's decision for one tool call. An approver may give one as the value, such as an edit."""
    if not decision.approved:
        return {"type": "reject", "message": denial_text(decision)}
    return decision.value if _has_key(decision.value, "type") else {"type": "approve"}


def _has_key(value: object, key: str) -> bool:
    return isinstance(value, dict) and key in value


def with_tool_calls_in_order(graph: Any) -> Any:
    """Return a graph like this one, in which each ``ToolNode`` makes its calls one after another.

    LangGraph gives a node's answers to its ``interrupt`` calls in the order in which those happen. If tools run side by
    side, one may overtake another when the node resumes, and act on an approval that was given for the other.
    """
    changed: dict[str, Any] = {}
    for name, node in graph.nodes.items():
        bound: Any = node.bound
        if isinstance(bound, ToolNode):
            changed[name] = node.copy({"bound": _in_order(bound)})
        elif isinstance(bound, Pregel):
            subgraph = with_tool_calls_in_order(bound)
            if subgraph is not bound:
                changed[name] = node.copy({"bound": subgraph, "subgraphs": [subgraph]})
    return graph.copy({"nodes": {**graph.nodes, **changed}}) if changed else graph


def _in_order(tool_node: Any) -> Any:
    """Return a copy of a ``ToolNode`` that begins a call only when the one before it has returned."""

    async def run_calls(input: Any, config: Any, runtime: Any) -> Any:
        # The node starts a task for each call, in the order of the calls, and a lock is fair.
        turn = asyncio.Lock()
        has_stopped = False

        async def run_one(*call: Any) -> Any:
            nonlocal has_stopped
            async with turn:
                if has_stopped:  # An earlier call has raised, which has ended the node, so nobody reads this.
                    return None
                try:
                    return await tool_node._arun_one(*call)
                except BaseException:
                    has_stopped = True
                    raise

        # Tasks of `Send` share one node, and each needs a lock of its own.
        this_time = copy.copy(tool_node)
        this_time._arun_one = run_one
        return await this_time._afunc(input, config, runtime)

    made = copy.copy(tool_node)
    made.afunc = run_calls
    return made
