"""Decides for how long running calls without a ``timeout`` keep their actor from moving when a node joins.

A cancelled call is lost, so each gets ``drain_timeout``, as it does when its node leaves. `turns.calls` says which
turns are calls. The steps of workflows are in `running_steps`.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic

from ..turns.calls import is_call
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
        if not side_turn.is_blocking and is_call(cell, side_turn.envelope)
    )
    latest = max(calls, default=None)
    return latest if latest is not None and latest.deadline > monotonic() else None


def is_finishing_call(cell: Cell, *, moved_at: float, retired_at: float) -> bool:
    """Return whether an actor that has been retiring since `retired_at` still runs a call that has time left."""
    if side_call_to_wait_for(cell, moved_at) is not None:
        return True
    has_time_left = monotonic() < retired_at + cell.host.supervision.stop_timeout
    return has_time_left and any(is_call(cell, envelope) for envelope in _blocking_turns(cell))


def _blocking_turns(cell: Cell) -> Iterator[Envelope]:
    """Yield the messages of the exclusive turn and of the readers."""
    if cell.current is not None:
        yield cell.current
    yield from (side_turn.envelope for side_turn in cell.side_turns if side_turn.is_blocking)
