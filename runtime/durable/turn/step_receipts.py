"""Makes a step that asks a durable actor take effect once, however late it is repeated. This is the asked actor's side.

The ask has the step's id as its idempotency key, which is all that release 0.3 knows. It also names the step's record,
as the only entry of its call chain. The actor then stores the reply a second time, as a *receipt*. That item is
found by the key alone, whatever the handler and the arguments are now, and stays until the asking run needs it no more.
"""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING, NamedTuple

from ringcast.errors import MAYBE_EXECUTED, CallTimeout, StepInterrupted

from ....actors.turn import STEP_ASK, ChainEntry
from ...activation.envelope import Envelope
from ...activation.idempotency import Remembered, is_step_ask
from ...stores.interfaces import RECEIPT
from ..rows.row_items import decode, encode
from .stored_errors import mark_final

if TYPE_CHECKING:
    from .cell import TransactionalCell

STEP_RECEIPT = RECEIPT * 2
"""Begins the keys of the receipts. Release 0.3 leaves them alone, unless it erases their actor."""

_KEY = re.compile("[0-9a-f]{32}")
_PARKING = "is_parking"


class StepAsk(NamedTuple):
    """The step that an ask comes from.

    Attributes:
        row: The row of the asking actor.
        item: The key of the step's record in that row.
        may_park: Whether it would wait to be woken, instead of for an answer; see `parents`.
        is_parked: Whether it has been told to, so that its call must have begun.
        once: Whether the handler must not run again after it was cut off.
        is_limited: Whether the ask's time limit is the step's. Otherwise the step asks again for as long as it takes.
    """

    row: str
    item: str
    may_park: bool = False
    is_parked: bool = False
    once: bool = False
    is_limited: bool = False

    def as_chain(self) -> tuple[ChainEntry, ...]:
        """Return the call chain of the ask."""
        return ((STEP_ASK, tuple(self), 0, 0),)

    @classmethod
    def of(cls, envelope: Envelope) -> StepAsk | None:
        """Return the step that has made an ask, if one has."""
        if not is_step_ask(envelope) or not isinstance(sink := envelope.sink, Remembered):
            return None
        match envelope.chain[0][1]:
            case [str(row), str(item), bool(a), bool(b), bool(c), bool(d), *_] if _KEY.fullmatch(sink.key):
                return cls(row, item, a, b, c, d)
            case _:
                return None


def parking(cell: TransactionalCell, envelope: Envelope) -> BaseException:
    """Return the answer that tells a step to wait until it is woken. One that does not know of that asks again."""
    error = cell.error(CallTimeout, envelope.message, f"{cell.name}.{envelope.message.name} goes on", MAYBE_EXECUTED)
    vars(error)[_PARKING] = True
    return error


def is_parking(error: BaseException) -> bool:
    """Return whether an error comes from `parking`."""
    return _PARKING in vars(error)


# ---- receipts ----------------------------------------------------------------------------------------------------


async def reply_in_receipt(cell: TransactionalCell, envelope: Envelope, key: str) -> bytes | None:
    """Return the stored reply to a step, if there is one. Raise `StepInterrupted` if only its beginning is stored."""
    items, item = cell.open_items(), STEP_RECEIPT + key
    if cell.shared is not None and item in cell.shared.stored_replies and item not in items.changes:
        found = cell.shared.stored_replies[item]
    else:
        found = await items.find(item, is_own=True)
    reply: bytes | None = None if found is None else decode(found)[2]
    if found is not None and reply is None:
        what = (
            f"{cell.name}.{envelope.message.name} was cut off by a crash, a move or an outage, and may have taken "
            f"effect. Its step has once=True, so it does not run again: find out what happened, in a further step"
        )
        raise mark_final(cell.error(StepInterrupted, envelope.message, what, MAYBE_EXECUTED))
    return reply


def stage_receipt(cell: TransactionalCell, ask: StepAsk, key: str, reply: bytes | None) -> None:
    """Add a receipt to the open transaction. Without a reply it says that the handler is about to run."""
    if (collector := cell.store.collector) is not None:
        collector.note_receipt(cell.row.name, STEP_RECEIPT + key, b"")
    elif not ask.once:  # nothing could remove it from this store
        return
    cell.open_items().changes[STEP_RECEIPT + key] = encode([ask.row, ask.item, reply])


def lift_deadline(envelope: Envelope, ask: StepAsk) -> None:
    """Keep the calls of a handler from inheriting a time limit after which its step would only ask again."""
    if not ask.is_limited:
        envelope.deadline = math.inf
