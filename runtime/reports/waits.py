"""Estimates how long a new message would wait for an actor, from the handlers that the waiting messages call."""

from collections import Counter
from itertools import islice
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic

from . import rows
from .shapes import HoldingTurn

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from .meter import Meter

MESSAGES_READ = 1000
"""So many messages at the front of a mailbox stand for all of them."""
UNUSUAL_FACTOR = 3
UNUSUAL_SLACK = 0.02
"""A turn is unusual once it has taken that multiple of its handler's mean, and these further seconds."""


def holding_turn(cell: Cell) -> HoldingTurn | None:
    """Return the oldest turn that the mailbox waits for, if any. Streams and background calls hold nobody up."""
    turns = [(turn.since, turn.envelope) for turn in cell.side_turns if turn.is_blocking]
    if cell.current is not None:
        turns.append((cell.since, cell.current))
    if not turns:
        return None
    since, envelope = min(turns, key=lambda turn: turn[0])
    return {"method": envelope.message.name, "seconds": round(monotonic() - since, 3)}


def expected_wait(cell: Cell, meter: Meter) -> float | None:
    """Return the seconds until the messages that wait have been handled, or None if nothing measured can tell.

    A mean is that of one handler over all actors of the class. It says nothing of an actor whose turn is unusual.
    """
    class_name = cell.actor_class.name
    rest_of_turn = 0.0
    if (turn := holding_turn(cell)) is not None:
        mean = meter.mean_seconds(class_name, turn["method"])
        if mean is None or turn["seconds"] > UNUSUAL_FACTOR * mean + UNUSUAL_SLACK:
            return None
        rest_of_turn = max(mean - turn["seconds"], 0.0)
    queue = cell.queue
    if not queue:
        return rest_of_turn

    sample = list(islice(queue, MESSAGES_READ))
    seconds = 0.0
    for message, count in Counter(envelope.message for envelope in sample).items():
        if message.streams or message.options.background or message.options.resumable:
            continue
        mean = meter.mean_seconds(class_name, message.name)
        if mean is None:
            return None
        seconds += count * mean
    return rest_of_turn + seconds / len(sample) * rows.waiting(cell)
