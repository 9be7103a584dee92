"""Makes a workflow's step that asks a durable actor take effect once. This is the side of the actor that is asked.

The ask has the step's id as its idempotency key. An ordinary reply under such a key expires after a day, but a workflow
may repeat its step much later. So the actor stores the reply a second time, as a *receipt*. A receipt is found by the
key alone, whatever the handler and the arguments are called by now, and stays until the asking run no longer needs it.

To tell the actor which step asks, the ask carries a `StepAsk` as the only entry of its call chain.

A limited node's keys get its name as a prefix, so a step's key changes when its actor moves to or from such a node. Its
receipt is stored without that prefix, and so is found from anywhere.
"""

import math
import re
from typing import TYPE_CHECKING, NamedTuple

from ringcast.errors import MAYBE_EXECUTED, CallTimeout, StepInterrupted

from ....actors.turn import STEP_ASK, ChainEntry
from ...activation.messages.envelope import Envelope
from ...activation.messages.idempotency import IdempotentCall, is_step_ask
from ...stores.interfaces import RECEIPT
from ..rows.row_items import decode, encode
from .stored_errors import mark_final

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from .cell import TransactionalCell

STEP_RECEIPT = RECEIPT * 2
"""The prefix of the receipts' keys."""

_STEP_KEY = re.compile("(?:node [^:]*: )?[0-9a-f]{32}")

_PARKING = "is_parking"
"""The attribute that marks the error from `parking`. It is sent between nodes."""


class StepAsk(NamedTuple):
    """Describes the workflow step that an ask comes from. It is sent as a tuple, in this order.

    Attributes:
        row: The row of the asking actor in the store.
        item: The key of the step's record in that row.
        may_park: Whether the step can be *parked*: stop waiting for an answer, so that its run can leave memory, and
            be woken when the child workflow that it has called ends.
        is_parked: Whether the step has been parked before, which proves that its child has begun.
        once: Whether the handler must not run again after it was cut off.
        is_limited: Whether the program has given the ask a time limit. Otherwise the step asks again after each
            timeout, for as long as it takes.
    """

    row: str
    item: str
    may_park: bool = False
    is_parked: bool = False
    once: bool = False
    is_limited: bool = False

    def as_chain(self) -> tuple[ChainEntry, ...]:
        """Return the call chain that carries this description to the actor that is asked."""
        return ((STEP_ASK, tuple(self), 0, 0),)

    @classmethod
    def of(cls, envelope: Envelope) -> StepAsk | None:
        """Return the description that an ask carries, or None if the ask is not a well-formed step of a workflow."""
        reply_to = envelope.reply_to
        if not (is_step_ask(envelope) and isinstance(reply_to, IdempotentCall)):  # The latter has the idempotency key.
            return None
        # The key becomes part of a receipt's name, so anything but a step's id is treated as an ordinary call.
        if not _STEP_KEY.fullmatch(reply_to.key):
            return None
        match envelope.chain[0][1]:
            # A later release may append fields.
            case [str(row), str(item), bool(may_park), bool(is_parked), bool(once), bool(is_limited), *_]:
                return cls(row, item, may_park, is_parked, once, is_limited)
            case _:
                return None


def parking(cell: Cell, envelope: Envelope) -> BaseException:
    """Return the answer with which a child workflow tells its parent's step to stop waiting until it is woken.

    It is a marked `CallTimeout`.
    """
    what = f"{cell.name}.{envelope.message.name} goes on"
    error = cell.error(CallTimeout, envelope.message, what, MAYBE_EXECUTED)
    vars(error)[_PARKING] = True
    return error


def is_parking(error: BaseException) -> bool:
    """Return whether an error is a child workflow's request that its parent stop waiting until it is woken."""
    return _PARKING in vars(error)


def lift_deadline(envelope: Envelope, ask: StepAsk) -> None:
    """Remove the default deadline from a step's ask, before its handler runs.

    The handler's own calls would inherit that deadline and fail, although the step is willing to wait: after a timeout
    it only asks again. A limit that the program has set stays.
    """
    if not ask.is_limited:
        envelope.deadline = math.inf


# ---- receipts: items whose value is [asking row, key of the step's record, encoded reply or None] -----------------


def receipt_item(key: str) -> str:
    """Return the key of the item that holds the receipt of the step with this idempotency key."""
    _, _, id_of_step = key.rpartition(" ")
    return STEP_RECEIPT + id_of_step


async def reply_in_receipt(cell: TransactionalCell, envelope: Envelope, key: str) -> bytes | None:
    """Return the encoded reply in the receipt of the step whose idempotency key is `key`, or None if there is none.

    Raises:
        StepInterrupted: If the receipt has no reply. The handler of a step with ``once=True`` then began, and was cut
            off before its result was saved.
    """
    items = cell.open_items()
    item = receipt_item(key)
    # A shared commit reads its receipts ahead, but an earlier call of the same commit may have changed this one since.
    if cell.shared is not None and item in cell.shared.stored_replies and item not in items.changes:
        receipt = cell.shared.stored_replies[item]
    else:
        receipt = await items.find(item, is_own=True)
    if receipt is None:
        return None
    reply: bytes | None = decode(receipt)[2]
    if reply is None:
        what = (
            f"{cell.name}.{envelope.message.name} was cut off by a crash, a move or an outage, and may have taken "
            "effect. Its step has once=True, so it does not run again: "
            "catch StepInterrupted, and check the outcome in another step"
        )
        raise mark_final(cell.error(StepInterrupted, envelope.message, what, MAYBE_EXECUTED))
    return reply


def stage_receipt(cell: TransactionalCell, ask: StepAsk, key: str, reply: bytes | None) -> None:
    """Add a step's receipt to the open transaction. One without a `reply` says that the handler is about to run."""
    item = receipt_item(key)
    collector = cell.store.collector
    if collector is not None:
        collector.note_receipt(cell.row.name, item, b"")  # It removes the receipt once the step no longer needs it.
    elif not ask.once:
        # This store cannot remove items, so receipts would pile up. Only ``once=True`` cannot do without one.
        return
    cell.open_items().changes[item] = encode([ask.row, ask.item, reply])
