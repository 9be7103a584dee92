"""Makes an agent of OpenAI's Agents SDK durable, and keeps its sessions in actors.

Inside a resumable handler the SDK's own loop runs between steps, and each model call and function tool is a step. A
tool is wrapped from outside, because the SDK hands the exceptions from within to the model.
"""

from __future__ import annotations

import copy
import uuid
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextvars import ContextVar
from functools import cache, partial
from typing import Any, Literal, TypeVar, cast

from . import DurableActor, Retry, RunCancelled, StepInterrupted, handler, stored_dict, using
from .agent_steps import MODEL_STEPS, between_steps, check_cancellation, emit_token, refs_of, take_step
from .types import Refs, StepKeywords

try:
    import agents
    from agents.items import TResponseStreamEvent
    from agents.models import get_default_model_settings
    from agents.tool_context import ToolContext
except ImportError as error:
    raise ImportError("ringcast.openai_agents needs the Agents SDK: pip install 'ringcast[openai-agents]'") from error

__all__ = ["RingcastSession", "durable"]

T = TypeVar("T")
AgentT = TypeVar("AgentT", bound=agents.Agent[Any])

_prefix: ContextVar[str] = ContextVar("ringcast_tool_call", default="")
"""Begins the steps' names within a tool call, so that sub-agents side by side do not take each other's numbers."""


def durable(
    agent: AgentT,
    *,
    tools: Mapping[str, StepKeywords | Literal[False]] | None = None,
    model_steps: StepKeywords | None = None,
    stream: bool = True,
    provider: agents.ModelProvider | None = None,
) -> AgentT:
    """Return a copy of an agent whose model calls and function tools are steps of the current run, if there is one.

    That includes the tools of its MCP servers, and the agents to which it hands off.

    Args:
        agent: The agent, which stays as it is.
        tools: Step options by a tool's name, such as ``{"send_mail": {"once": True}}``. A tool with False is no step,
            and can take steps itself, wait, or run another agent. So can a durable agent's ``as_tool()``.
        model_steps: Step options for model calls. By default they get five tries, of which a 400 ends the first.
        stream: Whether ``Runner.run`` streams each answer too, and so can `emit` its text.
        provider: Finds a model that is given by its name. That of a ``RunConfig`` cannot be seen from here.

    Raises:
        UserError: If `tools` has a name that no tool has, and no MCP server could provide.
    """
    wrapper = _Wrapper(tools or {}, {**MODEL_STEPS, **(model_steps or {})}, stream, provider or agents.MultiProvider())
    made = wrapper.agent(agent)
    if wrapper.knows_all_tools and (unknown := wrapper.tools.keys() - wrapper.seen):
        raise agents.UserError(f"durable(tools=…) names {min(unknown)!r}, but {agent.name} has no such function tool")
    return made


class _Durable:
    """Marks the class of a durable agent."""


class _Wrapper:
    """Copies the agents of one call of `durable`."""

    def __init__(
        self,
        tools: Mapping[str, StepKeywords | Literal[False]],
        model_steps: StepKeywords,
        stream: bool,
        provider: agents.ModelProvider,
    ) -> None:
        self.tools, self.model_steps, self.stream, self.provider = tools, model_steps, stream, provider
        self.seen: set[str] = set()
        self.knows_all_tools = True
        self._made: dict[int, Any] = {}

    def agent(self, agent: AgentT) -> AgentT:
        if isinstance(agent, _Durable):
            return agent
        if id(agent) not in self._made:  # handoffs may form a cycle
            made = self._made[id(agent)] = copy.copy(agent)
            weakref.finalize(agent, self._made.pop, id(agent))
            made.__class__ = self._class(type(agent))
            made.tools = [self._tool(agent.name, tool) for tool in agent.tools]
            made.handoffs = [self._handoff(target) for target in agent.handoffs]
            self.knows_all_tools &= not agent.mcp_servers
        return cast("AgentT", self._made[id(agent)])

    def _class(self, base: Any) -> Any:
        """Return a subclass, because `Agent.clone` keeps only the class and the fields."""

        def get_model(agent: Any) -> object:
            model: Any = agent.__dict__["model"]
            return model if between_steps() is None else _Model(self, agent, model)

        def set_model(agent: Any, model: object) -> None:
            vars(agent)["model"] = model.given if isinstance(model, _Model) else model

        async def get_mcp_tools(agent: Any, run_context: Any) -> list[agents.Tool]:
            return [self._tool(agent.name, tool) for tool in await base.get_mcp_tools(agent, run_context)]

        def wrapping(field: str, wrap: Callable[[Any, Any], object]) -> property:
            """Return a list's property, which also wraps the items that a clone or an ``append`` brings later."""

            def get_items(agent: Any) -> list[Any]:
                items: list[Any] = agent.__dict__[field]
                items[:] = [wrap(agent, item) for item in items]
                return items

            def set_items(agent: Any, items: list[Any]) -> None:
                agent.__dict__[field] = list(items)

            return property(get_items, set_items)

        members = {
            "model": property(get_model, set_model),
            "tools": wrapping("tools", lambda agent, tool: self._tool(agent.name, tool)),
            "handoffs": wrapping("handoffs", lambda _, target: self._handoff(target)),
            "get_mcp_tools": get_mcp_tools,
        }
        return type(base.__name__, (base, _Durable), members)

    def _handoff(self, target: Any) -> Any:
        if not isinstance(target, agents.Handoff):
            return self.agent(target)
        if hasattr(cast("Any", target).on_invoke_handoff, "is_durable"):
            return cast("Any", target)

        async def hand_off(context: Any, arguments: str) -> Any:
            return self.agent(await original(context, arguments))

        vars(hand_off)["is_durable"] = True
        made: Any = copy.copy(cast("Any", target))
        original, made.on_invoke_handoff, self.knows_all_tools = made.on_invoke_handoff, hand_off, False
        return made

    def _tool(self, agent: str, tool: agents.Tool) -> agents.Tool:
        if not isinstance(tool, agents.FunctionTool) or hasattr(tool.on_invoke_tool, "is_durable"):
            return tool
        has_own_steps = isinstance(getattr(tool, "_agent_instance", None), _Durable)
        options = self.tools.get(tool.name, False if has_own_steps else cast("StepKeywords", {}))

        async def invoke(context: ToolContext[Any], arguments: str) -> Any:
            call = partial(tool.on_invoke_tool, context, arguments)
            if (run := between_steps()) is None:
                return await call()
            name = f"{_prefix.get()}{agent} {context.tool_call_id}"
            token = _prefix.set(f"{name}/")
            try:
                with run.self_contained():
                    if options is not False:
                        return await take_step(run, f"{name}: tool {tool.name}", call, **options)
                    await check_cancellation(run)
                    result = await call()
                    await check_cancellation(run)
            except (RunCancelled, StepInterrupted) as error:
                # The SDK replaces any exception of a tool that is not one of its own.
                error.__class__ = _passing(RunCancelled if isinstance(error, RunCancelled) else StepInterrupted)
                raise
            finally:
                _prefix.reset(token)
            return result

        vars(invoke)["is_durable"] = True
        self.seen.add(tool.name)
        made = copy.copy(tool)
        made.on_invoke_tool = invoke
        return made


@cache
def _passing(base: Any) -> Any:
    """Return a subclass that the SDK lets through. It has the name of `base`, and so arrives as that at any caller."""

    def reduce(error: Exception) -> object:
        rebuild, (_, text, fields) = base.__reduce__(error)
        fields.pop("run_data", None)  # the SDK has attached the agent, with its clients
        return rebuild, (base, text, fields)

    return type(base.__name__, (base, agents.AgentsException), {"__module__": base.__module__, "__reduce__": reduce})


class _Model(agents.Model):
    """An agent's model, as the SDK sees it between the steps of a run."""

    def __init__(self, wrapper: _Wrapper, agent: agents.Agent[Any], given: agents.Model | str | None) -> None:
        self._wrapper, self._agent, self.given = wrapper, agent, given

    def _inner(self) -> agents.Model:
        return self.given if isinstance(self.given, agents.Model) else self._wrapper.provider.get_model(self.given)

    def _completed(self, call: dict[str, Any]) -> dict[str, Any]:
        """Return a call's arguments with the default settings that the SDK gives only to a model's name."""
        if isinstance(self.given, agents.Model):
            return call
        if self._agent.model_settings != (defaults := get_default_model_settings(self.given)):
            return call
        return call | {"model_settings": defaults.resolve(call["model_settings"])}

    async def _step(self, call: Callable[[], Awaitable[T]]) -> T:
        if (run := between_steps()) is None:
            return await call()
        with run.self_contained():
            name = f"{_prefix.get()}{self._agent.name}: model"
            return await take_step(run, name, call, **self._wrapper.model_steps)

    async def _streamed(self, call: dict[str, Any]) -> list[TResponseStreamEvent]:
        """Emit an answer's text, and return the events from which the SDK builds its items."""
        kept: list[TResponseStreamEvent] = []
        async for event in self._inner().stream_response(**call):
            if event.type == "response.output_text.delta":
                emit_token(event.delta)
            elif event.type in _KEPT:
                kept.append(event)
        return kept

    async def get_response(self, *args: Any, **kwargs: Any) -> agents.ModelResponse:
        call = self._completed(dict(zip(_PARAMETERS, args, strict=False)) | kwargs)

        async def respond() -> agents.ModelResponse:
            if self._wrapper.stream:
                settings = agents.ModelSettings(include_usage=True).resolve(call["model_settings"])
                try:
                    return _response_of(await self._streamed(call | {"model_settings": settings}))
                except NotImplementedError:
                    pass
            return await self._inner().get_response(**call)

        return await self._step(respond)

    async def stream_response(self, *args: Any, **kwargs: Any) -> AsyncIterator[TResponseStreamEvent]:
        call = self._completed(dict(zip(_PARAMETERS, args, strict=False)) | kwargs)
        for event in await self._step(partial(self._streamed, call)):
            yield event


_PARAMETERS = "system_instructions", "input", "model_settings", "tools", "output_schema", "handoffs", "tracing"
_KEPT = "response.output_item.done", "response.completed", "response.incomplete", "response.failed", "error"


def _response_of(events: list[Any]) -> agents.ModelResponse:
    if not events or events[-1].type != "response.completed":
        raise agents.ModelBehaviorError(f"the model has not completed its answer: {events[-1:]!r:.1000}")
    response, usage = events[-1].response, agents.Usage(requests=1)
    if used := response.usage:
        details = used.input_tokens, used.input_tokens_details, used.output_tokens, used.output_tokens_details
        usage = agents.Usage(1, *details, used.total_tokens)
    output = response.output or [event.item for event in events[:-1]]
    id = None if response.id == "__fake_id__" else response.id  # chat completions have none
    return agents.ModelResponse(output, usage, id, getattr(response, "_request_id", None))


# ---- sessions ------------------------------------------------------------------------------------


class _History(DurableActor[int], name="ringcast.openai_agents.Session"):
    """The items of one session, by their numbers."""

    items = stored_dict(int, dict[str, Any])

    @handler(read_only=True)
    async def last(self, limit: int | None) -> list[Any]:
        after = None if limit is None or limit < 0 else await self.items.count() - limit - 1
        return [item async for _, item in self.items.items(after)]

    async def add(self, items: list[Any]) -> None:
        for number, item in enumerate(items, await self.items.count()):
            await self.items.set(number, item)

    async def pop(self) -> Any:
        return await self.items.pop(await self.items.count() - 1)

    async def clear(self) -> None:
        await self.context.delete_state()


class RingcastSession(agents.SessionABC):
    """A session whose items an actor keeps. In a run, each read and change is a step, and so takes effect once.

    Args:
        session_id: The conversation.
        node: A node, or an actor's context. Inside a run it may be left out.
        session_settings: May limit the items that a run reads.
    """

    def __init__(
        self, session_id: str, node: Refs | None = None, *, session_settings: agents.SessionSettings | None = None
    ) -> None:
        self.session_id, self.session_settings, self._node = session_id, session_settings, node

    async def _ask(self, method: str, *args: object) -> Any:
        history = refs_of(self._node, "RingcastSession").ref(_History, self.session_id)
        if (run := between_steps()) is not None:
            return await run.step(run.numbered(f"session {self.session_id}: {method}"), getattr(history, method), *args)
        keyed = history if method == "last" else using(history, idempotency_key=uuid.uuid4().hex)
        return await Retry()(getattr(keyed, method), *args)

    async def get_items(self, limit: int | None = None) -> list[agents.TResponseInputItem]:
        """Return the newest `limit` items, or all, oldest first."""
        if limit is None and self.session_settings is not None:
            limit = self.session_settings.limit
        return cast("list[agents.TResponseInputItem]", await self._ask("last", limit))

    async def add_items(self, items: list[agents.TResponseInputItem]) -> None:
        """Add all of the items, or none."""
        if items:
            await self._ask("add", items)

    async def pop_item(self) -> agents.TResponseInputItem | None:
        """Remove and return the newest item, if there is one."""
        return cast("agents.TResponseInputItem | None", await self._ask("pop"))

    async def clear_session(self) -> None:
        """Remove all items."""
        await self._ask("clear")
