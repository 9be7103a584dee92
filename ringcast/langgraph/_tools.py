"""Makes each call of a ``ToolNode`` a task of its own, while a graph runs with ``approvals=``.

To LangGraph, all calls of a ``ToolNode`` are one task. It reports only their first ``interrupt``, hands out answers in
the order in which the calls happen to ask, and repeats all calls after each answer. A task of its functional API has
its own interrupts, and its result is saved. So as such tasks, the calls wait side by side, and each ends only once.

A node's function may call a graph that cannot be reached from the outer one. So the change is made in the class
``ToolNode``. It has no effect outside `separate_tool_calls`.
"""

import contextlib
import copy
import functools
import hashlib
from collections.abc import Generator, Iterable
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, cast

from langchain_core.messages import ToolMessage
from langchain_core.runnables import RunnableConfig
from langgraph._internal._config import recast_checkpoint_ns
from langgraph._internal._constants import CONFIG_KEY_RESUME_MAP, CONFIG_KEY_SCRATCHPAD, RETURN
from langgraph.config import get_config
from langgraph.errors import GraphInterrupt, ParentCommand
from langgraph.func import task
from langgraph.prebuilt import ToolNode
from langgraph.types import _interrupt_id

TASK_PREFIX = "ringcast tool call "
"""Begins the name of a call's task."""

_OUTPUT = "ringcast tool output"
"""The key under which a call's task returns its output."""

_are_calls_separate: ContextVar[bool] = ContextVar("ringcast_separate_tool_calls", default=False)

_namespaces: ContextVar[tuple[tuple[str, str], ...]] = ContextVar("ringcast_tool_namespaces", default=())
"""For each call that the running code is inside of, innermost first: the namespaces of its task and of its node."""


class LostToolError(Exception):
    """A call has got the answer to its ``interrupt``, but its node no longer has the tool. The argument is its name."""


@contextlib.contextmanager
def separate_tool_calls() -> Generator[None]:
    """Make the calls of each ``ToolNode`` that runs within this block tasks of their own."""
    _extend_tool_node()
    token = _are_calls_separate.set(True)
    try:
        yield
    finally:
        _are_calls_separate.reset(token)


def node_namespace(namespace: str) -> str:
    """Return the namespace that the running code would have if tool calls were no tasks of their own."""
    for of_task, of_node in _namespaces.get():
        namespace = namespace.replace(of_task, of_node, 1)
    return namespace


def finished_calls(pending_writes: Iterable[tuple[str, str, Any]]) -> list[ToolMessage]:
    """Return the results of the calls that have ended, although their node has not."""
    results: list[ToolMessage] = []
    for _, channel, value in pending_writes:
        if channel == RETURN and isinstance(value, dict) and _OUTPUT in value:
            output = _output_in(cast("dict[str, Any]", value))
            if isinstance(output, ToolMessage):
                results.append(output)
    return results


def _output_in(result: dict[str, Any]) -> Any:
    """Return a call's output from what its task has returned."""
    return result[_OUTPUT][0][0]


@functools.cache
def _extend_tool_node() -> None:
    """Replace ``ToolNode.ainvoke``, once in each process."""
    node_class: Any = ToolNode
    original = node_class.ainvoke

    @functools.wraps(original)
    async def ainvoke(node: Any, input: Any, config: RunnableConfig | None = None, **kwargs: Any) -> Any:
        if _are_calls_separate.get() and _is_inside_graph():
            node = _Calls(node).node
        return await original(node, input, config, **kwargs)

    node_class.ainvoke = ainvoke


def _is_inside_graph() -> bool:
    """Return whether a graph's task is running, and not a ``ToolNode`` that was called by itself."""
    try:
        return CONFIG_KEY_SCRATCHPAD in get_config().get("configurable", {})
    except RuntimeError:
        return False


class _Calls:
    """The calls of one execution of a ``ToolNode``.

    Attributes:
        node: A copy of the node, to be invoked once.
    """

    def __init__(self, original: Any) -> None:
        self._original = original
        self._count = 0
        self.node: Any = copy.copy(original)
        self.node.afunc = self.node._afunc
        self.node._parse_input = self._parse_input
        self.node._arun_one = self._run_call
        self.node._combine_tool_outputs = self._combine_outputs

    def _parse_input(self, input: Any) -> Any:
        calls, input_type = self._original._parse_input(input)
        self._count = len(calls)
        return calls, input_type

    async def _run_call(self, call: Any, input_type: str, runtime: Any) -> Any:
        """Return the output of a call, or its `GraphInterrupt` if it waits."""
        if self._count == 1:  # The node is the call's own task already, as it is after a `Send`.
            return await self._call_tool(call, input_type, runtime)

        node_config = runtime.config

        async def call_as_task() -> dict[str, Any]:
            of_task = get_config().get("configurable", {})
            _drop_repeated_answer(of_task)
            task_namespace: str = of_task["checkpoint_ns"]
            namespace: str = node_config["configurable"]["checkpoint_ns"]
            _namespaces.set(((task_namespace, namespace), *_namespaces.get()))
            # The callbacks and the metadata stay those of the node, so that the tool is traced as it always is.
            own_runtime = replace(runtime, config={**node_config, "configurable": of_task})
            try:
                output = await self._call_tool(call, input_type, own_runtime)
            except ParentCommand as jump:
                # A graph inside the tool has addressed its parent. That is the node, and not this task.
                [command] = cast("Any", jump).args
                if command.graph in (task_namespace, recast_checkpoint_ns(task_namespace)):
                    jump.args = (replace(command, graph=namespace),)
                raise
            # LangGraph streams the messages in a task's result, unless they lie this deep. The node will stream them.
            return {_OUTPUT: [[output]]}

        # The name is part of the task's id, so that a call never gets the answer or the result of another.
        name = TASK_PREFIX + hashlib.sha256(ascii(call["id"]).encode()).hexdigest()[:16]
        try:
            result: dict[str, Any] = await cast("Any", task)(name=name)(call_as_task)()
        except GraphInterrupt as waiting:
            return waiting
        return _output_in(result)

    async def _call_tool(self, call: Any, input_type: str, runtime: Any) -> Any:
        node = self._original
        has_answer = bool(runtime.config["configurable"][CONFIG_KEY_SCRATCHPAD].resume)
        # A wrapper may provide tools that the node does not know.
        has_wrapper = node._wrap_tool_call is not None or node._awrap_tool_call is not None
        if has_answer and call["name"] not in node.tools_by_name and not has_wrapper:
            raise LostToolError(call["name"])
        return await node._arun_one(call, input_type, runtime)

    def _combine_outputs(self, outputs: list[Any], input_type: str) -> Any:
        """Return the node's output. While any call waits, raise the interrupts of all, in the order of the calls."""
        waiting = [output for output in outputs if isinstance(output, GraphInterrupt)]
        if waiting:
            raise GraphInterrupt(tuple(one for error in waiting for one in error.args[0]))
        return self._original._combine_tool_outputs(outputs, input_type)


def _drop_repeated_answer(of_task: dict[str, Any]) -> None:
    """Keep a task's second ``interrupt`` from getting the answer to its first.

    A step that was cut off brings its answers again. LangGraph takes the id of a task's first interrupt for that of any
    later one too, because its older versions had only one id for all.
    """
    answers: list[object] = of_task[CONFIG_KEY_SCRATCHPAD].resume
    given: dict[str, object] = of_task.get(CONFIG_KEY_RESUME_MAP) or {}
    namespace = of_task["checkpoint_ns"]
    if len(answers) > 1 and _interrupt_id(namespace, 0) in given:
        answers.pop()
