"""Detects call cycles: chains of asks that return to an actor which is waiting in the same chain.

Each ask carries a *chain*, the turns that wait for its answer. The chain alone does not prove a cycle, because a task
that a handler started carries the chain too, and may outlive its turn. So the target checks whether its own turn in
the chain is still running.
"""

from typing import TYPE_CHECKING

from ringcast.errors import NOT_SENT, CallCycle

from ....actors.patience import PATIENT_CALL
from ....actors.ref import display
from ....actors.turn import STEP_ASK
from ..messages.envelope import Envelope
from . import side_runner

if TYPE_CHECKING:
    from ..cell import Cell


def handle_cycle(cell: Cell, envelope: Envelope) -> bool:
    """Deal with an ask if it closes a cycle, since it would deadlock in the mailbox behind the turn that awaits it.

    A reentrant handler runs at once, as a side turn. Any other call fails with `CallCycle`.

    Returns:
        Whether the ask closes a cycle, so that it must not be queued.
    """
    if not any(_is_waiting_turn(cell, *entry) for entry in envelope.chain):
        return False
    message = envelope.message
    reply_to = envelope.reply_to
    if message.options.reentrant and cell.host.gate.is_open:
        side_runner.start(cell, envelope)
    elif reply_to is not None and message.options.reentrant:
        # The node has no lease, so no turn may start. The call cannot wait for the lease in the mailbox either.
        reply_to.fail(envelope.number, cell.host.lease_watch.refusal(cell.name, message.name))
    elif reply_to is not None:
        reply_to.fail(envelope.number, _cycle_error(cell, envelope))
    return True


def _is_waiting_turn(cell: Cell, class_name: str, key: object, epoch: int, turn: int) -> bool:
    """Return whether an entry of a chain is a turn of this very activation that still keeps other turns out."""
    if class_name != cell.actor_class.name or key != cell.key or epoch != cell.epoch:
        return False
    if cell.current is not None and turn == cell.turn:
        return True
    return cell.side is not None and cell.side.blocks(turn)


def _cycle_error(cell: Cell, envelope: Envelope) -> CallCycle:
    """Return the error that shows the actors of the cycle, and says how to break it."""
    method = envelope.message.name
    nameless = STEP_ASK, PATIENT_CALL  # Such entries describe the call, and name no actor.
    callers = [display(class_name, key) for class_name, key, _, _ in envelope.chain if class_name not in nameless]
    path = " -> ".join([*callers, cell.name])
    remedy = "use context.send()" if cell.actor_class.is_durable else "mark the handler @handler(reentrant=True)"
    if cell.actor_class.is_isolated:
        remedy = "with submit() if the turn need not wait for its reply"
    what = (
        f"{cell.name}.{method} was called by a chain of asks that waits for {cell.name} itself: {path}; "
        f"make the call with tell(), or {remedy}"
    )
    return CallCycle(what, certainty=NOT_SENT, actor=cell.name, method=method, node=cell.host.node_id)
