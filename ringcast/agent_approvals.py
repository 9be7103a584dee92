"""Turns what an agent library wants a person to decide into approvals of the current run."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, NamedTuple

from . import Decision
from .agent_events import Events, emit
from .agent_steps import NAME_MAX, check_cancellation
from .types import CurrentRun

ANNOUNCEMENT = " announce"
"""Ends the name of the step that tells followers of waiting approvals."""


class Question(NamedTuple):
    """One thing to approve.

    Attributes:
        name: The name of its approval, which is numbered if it repeats.
        request: What the approver is shown.
        call_id: The id of its tool call. An ``interrupt`` of LangGraph has none.
    """

    name: str
    request: object
    call_id: str | None = None


def tool_question(name: str, tool: str, arguments: object, call_id: str) -> Question:
    """Return the question whether a tool call may run. Its request has the same form with each library."""
    return Question(name, {"tool": tool, "arguments": arguments, "call_id": call_id}, call_id)


def denial_text(decision: Decision) -> str:
    """Return what the model is told of a tool call that was not approved."""
    if decision.timed_out:
        return "The tool call was not made, because nobody has approved it in time."
    return decision.value if isinstance(decision.value, str) and decision.value else "The tool call was denied."


@dataclass(frozen=True, slots=True)
class Approver:
    """Asks for approvals, with the options ``approvals``, ``expose_approvals`` and ``events`` of an adapter."""

    timeout: timedelta | float | None
    expose: bool
    events: Events

    def __post_init__(self) -> None:
        """Raise `ValueError` for options that make no sense."""
        if isinstance(self.timeout, bool) or not isinstance(self.timeout, timedelta | int | float | None):
            raise ValueError(f"approvals={self.timeout!r:.100}: give the time to wait, such as timedelta(days=3)")
        if self.expose and self.timeout is None:
            raise ValueError("expose_approvals=True needs approvals=, which says how long to wait for an answer")

    @property
    def is_on(self) -> bool:
        """Whether the application has asked for approvals."""
        return self.timeout is not None

    async def ask(self, run: CurrentRun, questions: Sequence[Question]) -> list[Decision]:
        """Ask all questions at once, and return their decisions when each is answered or has timed out."""
        await check_cancellation(run)
        names = [run.numbered(question.name[:NAME_MAX]) for question in questions]
        waits: list[Any] = [
            run.approval(name, question.request, timeout=self.timeout, expose=self.expose)
            for name, question in zip(names, questions, strict=True)
        ]
        if self.events == "ag-ui":
            # This step begins after the approvals, so their write is ahead of any answer that a follower sends.
            event = self._waiting_event(run, names, questions)
            waits.append(run.step(names[0] + ANNOUNCEMENT, _announce, event))
        outcomes = await asyncio.gather(*waits)
        return outcomes[: len(questions)]

    def _waiting_event(self, run: CurrentRun, names: list[str], questions: Sequence[Question]) -> dict[str, Any]:
        """Return the event by which AG-UI says that an agent waits. An interrupt's id is the name of its approval."""
        interrupts: list[dict[str, Any]] = []
        for name, question in zip(names, questions, strict=True):
            if question.call_id is not None:
                interrupts.append({"id": name, "reason": "tool_call", "toolCallId": question.call_id})
            elif self.expose and isinstance(question.request, str):  # followers may be clients
                interrupts.append({"id": name, "reason": "confirmation", "message": question.request})
            else:
                interrupts.append({"id": name, "reason": "confirmation"})
        outcome = {"type": "interrupt", "interrupts": interrupts}
        return {"type": "RUN_FINISHED", "threadId": str(run.context.key), "runId": run.id, "outcome": outcome}


async def _announce(event: dict[str, Any]) -> None:
    emit(event)
