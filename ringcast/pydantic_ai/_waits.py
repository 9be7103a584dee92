"""The waits of pydantic-ai that are answered with a token: `HandleDeferredToolCalls` and ``wait_for_external_event``.

Each wait is an actor, whose key is the token. The agent's run waits for a workflow of that actor, as for any child, and
so leaves memory. `ringcast.pydantic_ai` exports the public functions.
"""

import hashlib
import inspect
import secrets
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, cast

from pydantic import JsonValue, TypeAdapter
from pydantic_ai import DeferredToolRequests, DeferredToolResults, durable_exec, exceptions
from pydantic_core import to_jsonable_python

from ringcast import DurableActor, handler
from ringcast._agents.steps import NAME_MAX, between_steps, check_cancellation
from ringcast.runtime.durable.workflows.actor_workflows import ActorWorkflows
from ringcast.runtime.durable.workflows.lifecycle.orphans import has_orphan
from ringcast.types import Refs

_RANDOM_LENGTH = 43
"""The length of a token's random part. A digest of the tool calls that its answer must cover may follow."""


@dataclass
class _Pending:
    is_open: bool = False
    outcome: tuple[Any, str | None] | None = None
    """The payload, and the reason of a failure."""


class _ExternalEvent(DurableActor[_Pending], name="ringcast.pydantic_ai.ExternalEvent"):
    """One wait, by its token."""

    __module__ = "ringcast.pydantic_ai"  # the name by which applications list it in ``Node(hosts=…)``

    async def open(self) -> None:
        self.state.is_open = True

    async def settle(self, payload: Any, failure: str | None) -> bool:
        if not self.state.is_open or self.state.outcome is not None:
            return False
        # A run that was erased, or cancelled by force, never comes to `close`.
        workflows = cast("Any", self.context._provider).participant(ActorWorkflows)
        if workflows is not None and await has_orphan(workflows):
            await self.context.delete_state()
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


class Waiter(durable_exec.ExternalEventWaiter):
    """Waits for the answers of one agent."""

    def __init__(self, prefix: Callable[[], str | None]) -> None:
        """`prefix` returns what the names of the agent's steps begin with just now."""
        self._prefix = prefix

    async def wait(
        self,
        name: str,
        *,
        ask: Callable[[str], Awaitable[JsonValue]],
        timeout: timedelta | None,  # noqa: ASYNC109
    ) -> JsonValue:
        """Give `ask` a new token, and return the answer that comes for it."""
        run = between_steps()
        assert run is not None, "pydantic-ai calls this only in a durable context"
        await check_cancellation(run)
        name = run.numbered(f"{self._prefix()}: {name}"[:NAME_MAX])
        token = await run.step(f"{name} token", _new_token, _calls_to_answer(ask))
        event = run.context.ref(_ExternalEvent, token)
        try:
            await run.step(f"{name} open", event.open)
            answer = await run.step(f"{name} ask", ask, token)
            if answer is not None:
                return answer
            await run.step(f"{name} wait", event.wait, None if timeout is None else timeout.total_seconds())
        finally:
            outcome = await run.step(f"{name} close", event.close)
        payload, failure = outcome or (None, f"No answer has come within {timeout}.")
        if failure is not None:
            raise durable_exec.ExternalEventError(failure)
        return cast("JsonValue", payload)


def _calls_to_answer(ask: Any) -> list[str] | None:
    """Return the ids of the tool calls that a wait is about, if an answer to only some of them would fail the run.

    It would not if the agent may return the others to its caller, or has a further handler for them. pydantic-ai tells
    a waiter nothing of this, so it is read from the function that asks. If that looks different, nothing is checked.
    """
    try:
        ctx, requests = inspect.getclosurevars(getattr(ask, "inline", ask)).nonlocals["ask"].args
        if not isinstance(requests, DeferredToolRequests):
            return None
        may_return_calls = ctx._output_submitter.ctx.deps.output_schema.allows_deferred_tools
        capabilities: list[Any] = []
        ctx.root_capability.apply(capabilities.append)
        handlers = sum(capability._handles_deferred_tool_calls(ctx) for capability in capabilities)
    except AttributeError, KeyError, TypeError, ValueError:
        return None
    if may_return_calls or handlers > 1:
        return None
    return [call.tool_call_id for call in (*requests.approvals, *requests.calls)]


def _new_token(calls: list[str] | None) -> str:
    """Return a token. It carries the digest of its `calls` itself, so that its actor need not store that."""
    return secrets.token_urlsafe(32) + ("" if calls is None else _digest(calls))


def _digest(call_ids: Iterable[str]) -> str:
    return "_" + hashlib.sha256(ascii(sorted(set(call_ids))).encode()).hexdigest()[:16]


def _check_answer(token: str, payload: object) -> None:
    """Raise `UserError` for an answer that would use the token up, and then fail the run."""
    expected = token[_RANDOM_LENGTH:]
    if len(expected) != len(_digest(())):
        return
    try:
        results = TypeAdapter(DeferredToolResults).validate_python(payload)
    except ValueError as error:
        raise exceptions.UserError(f"this token takes DeferredToolResults, and the run still waits: {error}") from None
    answered = [*results.approvals, *results.calls]
    if _digest(answered) != expected:
        raise exceptions.UserError(
            "the results must answer exactly the tool calls for which this token was issued, but they answer "
            f"{answered!r:.300}. The run still waits. To answer calls one by one, use RingcastDurability(approvals=…)"
        )


async def resolve_external_event(node: Refs, token: str, payload: object) -> None:
    """Answer a run that waits with `token`, for example with the `DeferredToolResults` of an approval.

    pydantic-ai's capability ``HandleDeferredToolCalls`` hands out such tokens, as an alternative to ``approvals=``.
    Anyone who has a token can answer, so treat it as a secret. It accepts one answer, for all of its calls.

    Args:
        node: A node, or an actor's context.
        token: The resume token that the agent has handed out.
        payload: The answer. It arrives as JSON.

    Raises:
        UserError: If no run waits with this token, or not any more. Also if the answer leaves out a tool call that the
            agent could not go on without, or names a wrong one; the run then still waits.
    """
    as_json = to_jsonable_python(payload, by_alias=True)
    _check_answer(token, as_json)
    await _deliver(node, token, as_json, None)


async def fail_external_event(node: Refs, token: str, reason: str) -> None:
    """End a wait without an answer, which denies the calls that wait for approval; see `resolve_external_event`."""
    await _deliver(node, token, None, reason)


async def _deliver(node: Refs, token: str, payload: object, failure: str | None) -> None:
    if not await node.ref(_ExternalEvent, token).settle(payload, failure):
        raise exceptions.UserError("no run waits with this token: it is wrong, or its wait was answered or has ended")
