"""Records the tasks of a short job as side turns of its cell.

A cell knows only the work that it has on record. A graceful end of the activation waits for its side turns, and any
other end cancels them. Each record needs the message that its turn handles, so a task without one is recorded as a
background call of the job's handler, which holds up no other message.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache
from typing import TYPE_CHECKING, cast

from ....actors.messages import BackgroundOptions, Message
from ....actors.turn import Turn
from ...activation.messages.delivery import WorkflowReplyTarget
from ...activation.messages.envelope import Envelope
from ...activation.turns import side_runner
from ...durable.workflows.history.records import step_id
from .queued_row import HANDLER

if TYPE_CHECKING:
    from ...durable.durable_cell import DurableCell


class _NoStep(WorkflowReplyTarget):
    """Drops a turn's answers. A cell counts only the exact base class as a running step, which would delay a move."""

    __slots__ = ()


def add_side_turn(cell: DurableCell, task: asyncio.Task[None], message: Envelope | None = None) -> int:
    """Record a task, with the message that it handles if it has one. Return the number for `side_runner.end`."""
    if message is None:
        message = _background_call(cell, _NoStep(cell.host.node_id, "", None))
    cell.number += 1
    side_runner.add(cell, cell.number, message, task)
    return cell.number


def _background_call(cell: DurableCell, reply_to: WorkflowReplyTarget) -> Envelope:
    """Return a message for the record of a task that has none of its own. It is never delivered."""
    return Envelope(_as_background(cell.actor_class.actor.messages[HANDLER]), reply_to=reply_to)


@lru_cache(256)
def _as_background(handler: Message) -> Message:
    """Return a copy of a handler whose turns hold up no other message. It is cached, because every job needs it."""
    return replace(handler, options=BackgroundOptions())


class AttemptTurn:
    """The side turn of an attempt. It counts as a workflow's step only once the function is called."""

    __slots__ = ("_cell", "_number", "_run_id", "_task")

    def __init__(self, cell: DurableCell, task: asyncio.Task[None], run_id: str) -> None:
        """Record the attempt's task, at first as a turn that delays no move."""
        self._cell = cell
        self._task = task
        self._run_id = run_id
        self._number: int | None = add_side_turn(cell, task)
        """The number under which the cell has the turn, or None once it has ended."""

    def become_step(self, call: Envelope, emit: Callable[[object], None]) -> Turn:
        """Replace the turn by one like that of an actor's step, and return it for the function to run in.

        From now on a move waits for the attempt. The function also finds its run, its caller and `emit` in this turn,
        as it would with an actor.
        """
        waiting_turn = self._number
        assert waiting_turn is not None, "no attempt is joined before its function is called"
        run_target = cast("WorkflowReplyTarget", call.reply_to)
        step_target = WorkflowReplyTarget(
            run_target.peer,
            step_id(self._run_id, HANDLER),
            run_target.caller,
            run_target.run_id,
            try_number=1,
            emit=emit,
            finishes_before_move=True,
        )
        message = _background_call(self._cell, step_target)
        message.trace = call.trace
        # The new turn is added first, so that the cell never looks idle.
        self._number = add_side_turn(self._cell, self._task, message)
        side_runner.end(self._cell, waiting_turn)
        return Turn(self._cell, self._number, message)

    def end(self) -> None:
        """Remove the turn from the cell. Both the join and the task's end do so, and the first one counts."""
        number = self._number
        if number is not None:
            self._number = None
            side_runner.end(self._cell, number)
