"""The turns that must not take effect twice. Each saves a record with the state: a reply, a receipt or a due time."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError, WrongArguments

from ...actors.blame import Blame, blame
from ..activation.delivery import Delivery
from ..activation.envelope import Envelope
from ..activation.idempotency import KEEP, OTHER_ARGUMENTS, Remembered
from ..activation.retried_arguments import is_retry
from ..stores import Reply
from .row_names import reply_key
from .transaction import transact

if TYPE_CHECKING:
    from .durable_cell import DurableCell


async def run_keyed(cell: DurableCell, sink: Remembered, envelope: Envelope) -> Any:
    """Answer a call with an idempotency key from what is stored, or run it and store its reply."""
    method, codec = envelope.message.name, cell.store.codec
    key = reply_key(method, sink.key)

    def reply_of(value: Any) -> Reply:
        try:
            return Reply(key, codec.pack([sink.arguments, value]), cell.host.dates.latest() + KEEP)
        except CodecError as error:
            assert cell.transaction is not None
            why = f"its reply cannot be stored with its key: {error}"
            raise CodecError(f"{cell.name}.{method} was {cell.transaction.undone} because {why}") from error

    found = await cell.store.reply(cell.row.name, key)
    if found is None:
        return await transact(cell, cell.host.invoke(cell, envelope), envelope, reply_of)
    arguments, value = codec.unpack_stored(found, value_at=1)
    if arguments != sink.arguments and not is_retry(arguments, envelope, cell.host.codec):
        raise cell.error(WrongArguments, envelope.message, f"{cell.name}.{method}: {OTHER_ARGUMENTS}")
    return value


async def run_sent(cell: DurableCell, delivery: Delivery, envelope: Envelope) -> None:
    """Run a sent message unless its sender's receipt covers it, and save the new receipt with its effect."""
    if not delivery.sender:  # the work of `Upkeep.run`
        await transact(cell, envelope.args[0](), envelope)
        return
    items, sender = cell.open_items(), delivery.sender
    receipt = await items.take_receipt(sender)
    if receipt[0] < delivery.number:
        receipt = delivery.number, delivery.is_giving_up

        async def run() -> None:
            assert cell.transaction is not None
            cell.transaction.receipt = (items.receipt_item(sender, receipt),)
            if not delivery.is_giving_up:
                await cell.host.invoke(cell, envelope)

        await transact(cell, run(), envelope)
    items.cache_receipt(sender, receipt)
    delivery.has_receipt, delivery.is_giving_up = True, receipt == (delivery.number, True)


async def run_tick(cell: DurableCell, name: str, envelope: Envelope) -> None:
    """Run a reminder's tick, and save its next due time in the same transaction."""
    reminders, now = cell.reminders, cell.host.dates.now()
    try:
        reminder = reminders.due_by(name, envelope, now)
        if reminder is None:
            return
        reminders.running = cell.turn, reminder

        async def run() -> Any:
            reminders.advance(reminder, now)
            if reminder.due > now or reminder.is_skipped(now):
                return None
            args = cell.store.codec.decoded_for(envelope.message.function, tuple(envelope.args))  # for renamed classes
            return await cell.host.invoke(cell, replace(envelope, args=args))

        await transact(cell, run(), envelope)
        reminders.succeeded(name)
    except Exception as error:
        failures = cell.kind.actor.failures
        if cell.row.is_stale or blame(error, is_asked=True, has_run=True, failures=failures) & Blame.SUPERVISOR:
            raise
        # The tick was rolled back and is still due. Callers and other reminders do not wait for its retry.
        reminders.raised(name, envelope.message.name, error)
    finally:
        reminders.ended(name)
