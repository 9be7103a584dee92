"""Decides for how long the running steps of workflows keep their actor from moving when a node joins.

A step that is cancelled runs again on the new owner, so it is worth waiting for. It gets ``drain_timeout``, counted
from the join or from its own start, whichever is later. There is no such limit if the step has its own ``timeout``, or
if its handler has ``concurrency=``.

Each attempt of a step is a side turn of its actor. A step that waits for a retry or for a child workflow has no turn,
and so delays nothing. A step that asks another durable actor runs as an exclusive turn of that actor.

A *side turn* runs beside the actor's other turns. An *exclusive turn* runs alone, and is the cell's `current` one.
"""

import math
from typing import TYPE_CHECKING, NamedTuple

from ringcast._timing.clock import monotonic

from ..messages.delivery import WorkflowReplyTarget
from ..messages.idempotency import is_step_ask

if TYPE_CHECKING:
    from ..cell import Cell
    from ..turns.side_turns import SideTurn


class AwaitedTurn(NamedTuple):
    """A step's attempt or a side call: the monotonic time until which a move waits for it, and its turn number."""

    deadline: float
    turn: int


def step_to_wait_for(cell: Cell, moved_at: float) -> AwaitedTurn | None:
    """Return the step of the actor's own workflows that has the most time left, or None if none has any.

    `moved_at` is the monotonic time at which the actor was assigned to another node.
    """
    if cell.side is None or not cell.side.steps:
        return None
    latest = max(AwaitedTurn(_deadline(cell, side_turn, moved_at), turn) for turn, side_turn in cell.side.items())
    return latest if latest.deadline > monotonic() else None


def is_running_step(cell: Cell, moved_at: float) -> bool:
    """Return whether an actor runs a step that has time left, for one of its own workflows or for another actor's."""
    if step_to_wait_for(cell, moved_at) is not None:
        return True
    call = cell.current
    # A step of another actor's workflow may be calling this actor. One that starts a child workflow here
    # does not count, because its turn only saves the call.
    if call is None or not is_step_ask(call) or call.message.options.resumable:
        return False
    return monotonic() < max(cell.since, moved_at) + _drain_timeout(cell)


def _deadline(cell: Cell, side_turn: SideTurn, moved_at: float) -> float:
    """Return the monotonic time until which a move waits for a side turn. It is in the past unless that is a step."""
    step = side_turn.envelope.reply_to
    if not isinstance(step, WorkflowReplyTarget):
        return -math.inf
    if step.finishes_before_move:
        return math.inf
    began = side_turn.since
    if cell.requests:
        request = cell.requests[0]
        # Steps that are methods of the actor run one at a time. Their wait for each other does not count.
        if request.task is side_turn.task and request.envelope is cell.current:
            began = cell.since
    return max(began, moved_at) + _drain_timeout(cell)


def _drain_timeout(cell: Cell) -> float:
    """Return `NodeConfig.drain_timeout`, which supervision has as its default limit for stopping an actor."""
    return cell.host.supervision.stop_timeout
