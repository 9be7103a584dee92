"""The turn of a sent message at a durable target, which saves a receipt with the state and so takes effect once."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...activation.messages.delivery import DeliveryAttempt
from ..turn.transaction import transact

if TYPE_CHECKING:
    from ...activation.messages.envelope import Envelope
    from ..turn.cell import TransactionalCell
    from .relay import Relay


async def run_sent_message(
    relay: Relay, cell: TransactionalCell, delivery: DeliveryAttempt, envelope: Envelope
) -> None:
    """Run a sent message unless it was handled before, and save the new receipt with its effect."""
    if delivery.is_held_up():
        delivery.end_with(("the message before it has not taken effect", False))
        return
    items, sender = cell.open_items(), delivery.sender
    if cell.shared is None and not items.has_looked_for(sender):
        await relay.prepare(cell, delivery)
    receipt, is_waiting = await items.take_receipt(sender), items.take_waiting(sender) == delivery.number
    if receipt[0] < delivery.number and (receipt[0] or is_waiting or await relay.is_waiting(delivery)):
        receipt = delivery.number, delivery.is_giving_up

        async def run() -> None:
            assert cell.transaction is not None
            cell.transaction.receipt = (items.receipt_item(sender, receipt),)
            if not delivery.is_giving_up:
                await cell.invoke(envelope)

        await transact(cell, run(), envelope)
        relay.note_origin(delivery)
        if cell.store.collector is not None:
            cell.store.collector.note_receipt(cell.row.name, *items.receipt_item(sender, receipt))
    items.cache_receipt(sender, receipt)
    delivery.has_receipt, delivery.is_giving_up = True, receipt == (delivery.number, True)


async def prefetch_receipts(relay: Relay, cell: TransactionalCell, envelopes: list[Envelope]) -> None:
    """Read the receipts of several messages that share a commit."""
    if senders := [one.sink.sender for one in envelopes if isinstance(one.sink, DeliveryAttempt)]:
        await cell.open_items().load_receipts(senders)
        await relay.look_ahead(cell, (one.sink for one in envelopes), cell.open_items().lacks_receipt)
