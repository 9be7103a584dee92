"""Detection of call cycles: chains of asks that return to an actor which is waiting in the same chain.

The target checks whether the waiting turn is still running. The chain alone is not enough, because a task that a
handler started carries the chain and may outlive its turn.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringcast.errors import NOT_SENT, CallCycle

from ....actors.ref import display
from ....actors.turn import STEP_ASK
from ..messages.envelope import Envelope
from . import side_runner

if TYPE_CHECKING:
    from ..cell import Cell


def enter(cell: Cell, envelope: Envelope) -> bool:
    """Check a message for a cycle. In a cycle, a reentrant handler runs at once and any other call fails.

    Returns:
        Whether the message was handled here and must not be queued.
    """
    message, sink, number, chain = envelope.message, envelope.sink, envelope.number, envelope.chain
    if not any(_waits(cell, *entry) for entry in chain):
        return False
    if message.options.reentrant and cell.host.gate.is_open:
        side_runner.start(cell, envelope)
    elif message.options.reentrant:  # queued behind the turn that awaits it, the call would deadlock
        if sink is not None:
            sink.fail(number, cell.host.lease_watch.refusal(cell.name, message.name))
    elif sink is not None:
        way = " -> ".join([*(display(name, key) for name, key, _, _ in chain if name != STEP_ASK), cell.name])
        instead = "use context.send()" if cell.kind.is_durable else "mark the handler @handler(reentrant=True)"
        what = (
            f"{cell.name}.{message.name} was called by a chain of asks that waits for {cell.name} itself: {way}; "
            f"make the call with tell(), or {instead}"
        )
        node = cell.host.node_id
        sink.fail(number, CallCycle(what, certainty=NOT_SENT, actor=cell.name, method=message.name, node=node))
    return True


def _waits(cell: Cell, name: str, key: object, epoch: int, turn: int) -> bool:
    """Whether an entry of a chain is a turn that still holds this activation."""
    if name != cell.kind.name or key != cell.key or epoch != cell.epoch:
        return False
    return (cell.current is not None and turn == cell.turn) or bool(cell.side and cell.side.blocks(turn))
