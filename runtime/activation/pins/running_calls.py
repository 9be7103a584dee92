"""Decides for how long running calls without a ``timeout`` keep their actor from moving when a node joins.

A cancelled call is lost, so each gets ``drain_timeout``, as it does when its node leaves. A *call* is a turn of one of
the application's handlers, whoever has sent its message: a caller, a timer or a reminder. A feed is none, because it
may never end. Nor is `on_start`, which the next activation repeats. The steps of workflows are in `running_steps`.

A *side call* is a background call or a `read_only` stream. Its actor can go on answering beside it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic

from ..messages.delivery import WorkflowReplyTarget
from ..messages.idempotency import is_step_ask
from ..turns.streams import is_feed
from .running_steps import AwaitedTurn

if TYPE_CHECKING:
    from ..cell import Cell
    from ..messages.envelope import Envelope


def side_call_to_wait_for(cell: Cell, moved_at: float) -> AwaitedTurn | None:
    """Return the side call that has the most time left, or None if none has any.

    Its time counts from its own start or from the monotonic time `moved_at`, whichever is later.
    """
    if cell.side is None:
        return None
    seconds = cell.host.supervision.stop_timeout
    calls = (
        AwaitedTurn(max(side_turn.since, moved_at) + seconds, turn)
        for turn, side_turn in cell.side.items()
        if not side_turn.is_blocking and _is_call(cell, side_turn.envelope)
    )
    latest = max(calls, default=None)
    return latest if latest is not None and latest.deadline > monotonic() else None


def has_side_call(cell: Cell) -> bool:
    """Return whether an actor runs a side call, however long that has taken."""
    return any(not side_turn.is_blocking and _is_call(cell, side_turn.envelope) for side_turn in cell.side_turns)


def is_finishing_call(cell: Cell, *, moved_at: float, retired_at: float) -> bool:
    """Return whether an actor that has been retiring since `retired_at` still runs a call that has time left."""
    if side_call_to_wait_for(cell, moved_at) is not None:
        return True
    has_time_left = monotonic() < retired_at + cell.host.supervision.stop_timeout
    return has_time_left and any(_is_call(cell, envelope) for envelope in _blocking_turns(cell))


def _blocking_turns(cell: Cell) -> Iterator[Envelope]:
    """Yield the messages of the exclusive turn and of the readers."""
    if cell.current is not None:
        yield cell.current
    yield from (side_turn.envelope for side_turn in cell.side_turns if side_turn.is_blocking)


def _is_call(cell: Cell, envelope: Envelope) -> bool:
    message = envelope.message
    is_handler = message.name in cell.actor_class.actor.messages or message.name == "on_terminated"
    is_step = isinstance(envelope.reply_to, WorkflowReplyTarget) or is_step_ask(envelope)
    return is_handler and not (is_step or message.options.resumable or is_feed(envelope))
