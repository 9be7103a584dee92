"""Makes a pydantic-ai agent durable: ``Agent(…, name="assistant", capabilities=[RingcastDurability()])``.

Inside a resumable handler the agent's own loop runs between steps, and each model call and tool call is a step. Results
are recorded as JSON, in the form that pydantic-ai keeps readable across its releases. Anywhere else the capability does
nothing.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any, ClassVar, Literal, cast

from . import DurableActor, current_run, handler
from .agent_steps import (
    MODEL_STEPS,
    RETRY_AFTER_MAX,
    between_steps,
    check_cancellation,
    emit_token,
    is_transient,
    take_step,
)
from .types import CurrentRun, Refs, StepKeywords

try:
    from pydantic import JsonValue
    from pydantic_ai import AgentRunResult, RunContext, durable_exec, exceptions, messages
    from pydantic_ai.agent import EventStreamHandler
    from pydantic_ai.capabilities import WrapRunHandler
    from pydantic_ai.models import Model
    from pydantic_ai.tools import AgentDepsT
    from pydantic_core import to_jsonable_python
except ImportError as error:
    raise ImportError("ringcast.pydantic_ai needs pydantic-ai: pip install 'ringcast[pydantic-ai]'") from error

__all__ = ["RingcastDurability", "fail_external_event", "resolve_external_event"]

_prefix: ContextVar[str | None] = ContextVar("ringcast_agent_prefix", default=None)
"""Begins the steps' names of the innermost agent run, so that runs side by side do not take each other's numbers."""


class RingcastDurability(durable_exec.BaseDurabilityCapability[AgentDepsT]):
    """The capability that makes each model call and tool call of an agent a step of the current run.

    A tool gives its step options as ``metadata={"ringcast": {"once": True}}``. One with ``durable=False`` is no step,
    and can take steps itself, wait, or run another agent.

    Args:
        model_steps: Step options for model calls. By default they get five tries, of which a 400 ends the first.
        tool_steps: Step options for all tool calls. By default they get one try.
        stream: Whether to stream each answer, and `emit` its text.
        models: Further models that a run may select, by name.
        event_stream_handler: Gets the agent's events, inside steps.
        name: Begins the names of the steps; by default the agent's name.
    """

    engine_spec: ClassVar[durable_exec.DurabilityEngineSpec] = durable_exec.DurabilityEngineSpec(
        engine_name="ringcast",
        durable_unit_noun="step",
        durable_container_noun="resumable handler",
        codec=durable_exec.JSON_CODEC,
        tool_config_key="ringcast",
        toolset_lifecycles={"function": "enter-always", "mcp": "enter-outside-durable", "dynamic": "enter-never"},
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
    )

    def __init__(
        self,
        *,
        model_steps: StepKeywords | None = None,
        tool_steps: StepKeywords | None = None,
        stream: bool = True,
        models: Mapping[str, Model] | None = None,
        event_stream_handler: EventStreamHandler[AgentDepsT] | None = None,
        name: str | None = None,
    ) -> None:
        emitting = partial(_emit_tokens, event_stream_handler) if stream else event_stream_handler
        super().__init__(models=models, event_stream_handler=emitting, name=name)
        self._emits, self._has_handler = stream, event_stream_handler is not None
        self._model_steps: StepKeywords = {**MODEL_STEPS, "retry_if": _is_transient, **(model_steps or {})}
        self._tool_steps: StepKeywords = {"retry_if": _may_pass, **(tool_steps or {})}

    @property
    def in_durable_context(self) -> bool:
        """Whether the calling code is that of a resumable handler, between its steps."""
        return between_steps() is not None

    def get_durable_operation_backend(self) -> durable_exec.DurableOperationBackend[StepKeywords]:
        """Return the backend that takes the steps."""
        options = durable_exec.RoleBasedOperationConfig[StepKeywords](
            model=self._model_steps, event={}, capability={}, tool={}, resolve_tool=self._options_of
        )
        return _Steps(self.name, self.default_model_id, options)

    def _options_of(
        self, operation: durable_exec.DurableOperationId, tool: Any, name: str
    ) -> StepKeywords | Literal[False]:
        metadata: dict[str, Any] = (tool and tool.tool_def.metadata) or {}
        own = metadata.get("ringcast", {})
        if own is False:
            return False
        if not isinstance(operation, durable_exec.ToolsetCallToolId):  # listing tools, or checking arguments
            return MODEL_STEPS
        if own.__class__ is not dict or own.keys() - StepKeywords.__annotations__.keys():
            takes = ", ".join(StepKeywords.__annotations__)
            raise exceptions.UserError(f"the tool {name!r} has {own!r:.100} as its 'ringcast' metadata: give {takes}")
        return cast("StepKeywords", {**self._tool_steps, **own})

    async def wrap_run(self, ctx: RunContext[AgentDepsT], *, handler: WrapRunHandler) -> AgentRunResult[Any]:
        """Give the agent run a name of its own within the handler's run."""
        if (run := between_steps()) is None:
            return await handler()
        outer = _prefix.get()
        token = _prefix.set(run.numbered(self.name if outer is None else f"{outer}/{self.name}"))
        try:
            with run.self_contained(), durable_exec.replay_scope():
                return await super().wrap_run(ctx, handler=handler)
        finally:
            _prefix.reset(token)

    async def wrap_tool_execute(self, ctx: RunContext[AgentDepsT], **call: Any) -> Any:
        """Begin no tool after a cancellation, also none that is no step."""
        if (run := between_steps()) is None:
            return await super().wrap_tool_execute(ctx, **call)
        await check_cancellation(run)
        # Calls side by side may get here in any order, so their numbers would not tell them apart.
        token = _prefix.set(f"{_prefix.get()} {call['call'].tool_call_id}")
        try:
            return await super().wrap_tool_execute(ctx, **call)
        finally:
            _prefix.reset(token)

    @property
    def has_wrap_run_event_stream(self) -> bool:
        """Whether the agent streams its model calls although its caller has not asked for that."""
        return self._has_handler or (self._emits and self.in_durable_context and _can_stream(self.agent))

    def wrap_run_event_stream(
        self, ctx: RunContext[AgentDepsT], *, stream: AsyncIterable[messages.AgentStreamEvent]
    ) -> AsyncIterable[messages.AgentStreamEvent]:
        """Take a step for each event only if the application has a handler for them."""
        return super().wrap_run_event_stream(ctx, stream=stream) if self._has_handler else stream

    async def durable_sleep(self, seconds: float) -> None:
        """Wait as `Context.sleep` does."""
        run = _run()
        await check_cancellation(run)
        await run.sleep(max(seconds, 0), name=run.numbered(f"{_prefix.get()}: sleep"))

    def external_event_waiter(self) -> durable_exec.ExternalEventWaiter:
        """Return the waiter whose tokens `resolve_external_event` takes."""
        return _Waiter()


def _run() -> CurrentRun:
    run = between_steps()
    assert run is not None, "pydantic-ai calls this only in a durable context"
    return run


# ---- steps ---------------------------------------------------------------------------------------


class _Steps(durable_exec.JournalCallableOperationBackend[StepKeywords]):
    """Takes each of an agent's operations as a step."""

    def __init__(self, agent: str, model: str | None, options: durable_exec.DurableOperationConfig[StepKeywords]):
        super().__init__(agent_name=agent, default_model_id=model, config=options)
        self._agent = agent

    def execution_attempt(self) -> int:
        return ((run := current_run()) and run.try_number) or 1

    async def execute(
        self,
        *,
        operation_id: durable_exec.DurableOperationId,
        name: str,
        body: Callable[[], Awaitable[object]],
        cache_key: tuple[object, ...],
        config: StepKeywords,
    ) -> object:
        if (run := between_steps()) is None:
            return await body()
        has_run = False

        async def call() -> object:
            nonlocal has_run
            has_run = True
            return await body()

        match operation_id:  # a release may change the model, or move a tool to another toolset
            case durable_exec.ModelRequestId():
                what = "model"
            case durable_exec.ToolsetCallToolId():
                what = f"tool {cache_key[0]}"
            case _:
                what = name.removeprefix(f"{self._agent}__")
        try:
            return await take_step(run, f"{_prefix.get() or self._agent}: {what}", call, **config)
        finally:
            durable_exec.record_durable_unit(executed=has_run)


def _may_pass(error: Exception) -> bool:
    return not durable_exec.is_non_retryable(error)


def _is_transient(error: Exception) -> bool | float:
    if durable_exec.is_non_retryable(error) or isinstance(error, exceptions.ModelQuotaExceededError):
        return False
    if isinstance(error, exceptions.FallbackExceptionGroup):
        return any(map(_is_transient, error.exceptions))
    passing = exceptions.ModelRateLimitError, exceptions.ModelServerError, exceptions.ModelUnavailableError
    if not (isinstance(error, (*passing, exceptions.ModelRequestTimeout)) or is_transient(error)):
        return False
    return durable_exec.model_error_retry_after(error, maximum=RETRY_AFTER_MAX) or True


# ---- tokens --------------------------------------------------------------------------------------


def _can_stream(agent: Any) -> bool:
    model: object = getattr(agent, "model", None)
    is_plain = getattr(type(model), "request_stream", None) is vars(Model)["request_stream"]
    return not is_plain and getattr(model, "stream_function", ...) is not None  # that of a FunctionModel


async def _emit_tokens(
    then: EventStreamHandler[Any] | None, ctx: RunContext[Any], events: AsyncIterable[messages.AgentStreamEvent]
) -> None:
    async def emitting() -> AsyncIterator[messages.AgentStreamEvent]:
        async for event in events:
            match event:
                case messages.PartStartEvent(part=messages.TextPart(content=text)):
                    emit_token(text)
                case messages.PartDeltaEvent(delta=messages.TextPartDelta(content_delta=text)):
                    emit_token(text)
                case _:
                    pass
            yield event

    passing = emitting()
    if then is not None:
        await then(ctx, passing)
    async for _ in passing:
        pass


# ---- approvals and other events ------------------------------------------------------------------


@dataclass
class _Pending:
    is_open: bool = False
    outcome: tuple[Any, str | None] | None = None
    """The payload, and the reason of a failure."""


class _ExternalEvent(DurableActor[_Pending], name="ringcast.pydantic_ai.ExternalEvent"):
    """One wait, by its token. The agent's run waits for `wait` as for any child, and so leaves memory."""

    async def open(self) -> None:
        self.state.is_open = True

    async def settle(self, payload: Any, failure: str | None) -> bool:
        if not self.state.is_open or self.state.outcome is not None:
            return False
        self.state.outcome = payload, failure
        return True

    @handler(resumable=True)
    async def wait(self, seconds: float | None) -> None:
        await self.context.until(lambda: self.state.outcome is not None or not self.state.is_open, seconds, name="wait")

    async def close(self) -> tuple[Any, str | None] | None:
        outcome = self.state.outcome
        await self.context.delete_state()
        return outcome


class _Waiter(durable_exec.ExternalEventWaiter):
    async def wait(
        self,
        name: str,
        *,
        ask: Callable[[str], Awaitable[JsonValue]],
        timeout: timedelta | None,  # noqa: ASYNC109
    ) -> JsonValue:
        run = _run()
        await check_cancellation(run)
        name = run.numbered(f"{_prefix.get()}: {name}"[:900])
        token = await run.step(f"{name} token", secrets.token_urlsafe)
        event = run.context.ref(_ExternalEvent, token)
        try:
            await run.step(f"{name} open", event.open)
            if (answer := await run.step(f"{name} ask", ask, token)) is not None:
                return answer
            await run.step(f"{name} wait", event.wait, None if timeout is None else timeout.total_seconds())
        finally:
            outcome = await run.step(f"{name} close", event.close)
        payload, failure = outcome or (None, f"No answer has come within {timeout}.")
        if failure is not None:
            raise durable_exec.ExternalEventError(failure)
        return cast("JsonValue", payload)


async def resolve_external_event(node: Refs, token: str, payload: object) -> None:
    """Answer a run that waits with `token`, for example with the `DeferredToolResults` of an approval.

    Args:
        node: A node, or an actor's context.
        token: The resume token that the agent has handed out.
        payload: The answer. It arrives as JSON.

    Raises:
        UserError: If no run waits with this token, or not any more.
    """
    await _settle(node, token, to_jsonable_python(payload, by_alias=True), None)


async def fail_external_event(node: Refs, token: str, reason: str) -> None:
    """End a wait without an answer, which denies the calls that wait for approval; see `resolve_external_event`."""
    await _settle(node, token, None, reason)


async def _settle(node: Refs, token: str, payload: object, failure: str | None) -> None:
    if not await node.ref(_ExternalEvent, token).settle(payload, failure):
        raise exceptions.UserError("no run waits with this token: it is wrong, or its wait was answered or has ended")
