"""Runs a sent message at a durable target, so that it takes effect once however often it is delivered.

The target has one *receipt* for each channel, that is for each sender: ``(number, was_given_up)`` of the last message.
It is saved in the same write as the message's effect. Numbers only grow, so a message at or below it is a repetition.

A receipt is removed from the store once its sender has no message left. So a message that finds no receipt is either
the first of its channel, or a late repetition from a paused node. Only the first is still in its sender's row.

The reply target of the message's envelope is its delivery attempt, whose `sender` is the id of the channel. The row's
items cache the receipts.

Rejected: stored replies, or receipts that expire, because a paused node may repeat a message at any time.
"""

import asyncio
import contextlib
from collections.abc import Iterable
from contextvars import Context
from typing import TYPE_CHECKING

from ringcast.errors import StoreError

from ...activation.messages.delivery import DeliveryAttempt
from ..rows.receipt_cache import encode_receipt
from ..turn.transaction import transact
from .receiver import OutboxDelivery

if TYPE_CHECKING:
    from ...activation.messages.envelope import Envelope
    from ..turn.cell import TransactionalCell
    from .relay import OutboxRelay

PREFETCH_MAX = 64
"""The most waiting messages whose receipts and senders a target reads ahead."""


async def run_sent_message(
    relay: OutboxRelay, cell: TransactionalCell, delivery: DeliveryAttempt, envelope: Envelope
) -> None:
    """Run a sent message as a transaction that also saves its receipt, unless it was handled or given up before.

    A delivery that `is_giving_up` runs no handler, and only saves a receipt which says so.
    """
    if delivery.is_held_up():
        delivery.end_with(("the message before it has not taken effect", False))  # This does not count as a try.
        return
    items = cell.open_items()
    channel_id = delivery.sender
    # Waits for the store count as load, but the handler's time does not.
    load = relay.intakes.of(cell.actor_class).load_of(cell.key, envelope.message.name)

    # Is the message new? A shared commit has read ahead for all its messages already.
    with load:
        if cell.shared is None and not items.receipts.is_cached(channel_id):
            await _prefetch_with_waiting(relay, cell, delivery)
        # The number is 0 if there is no receipt. It leaves the cache, because this turn may replace it.
        receipt = await items.receipts.take(channel_id)
        last_number, _ = receipt
        # A read ahead may have found this very message in its sender's row already.
        was_seen_in_outbox = items.receipts.take_seen_in_outbox(channel_id) == delivery.number
        is_new = last_number < delivery.number
        if is_new and not last_number:  # There is no receipt, which may have been removed.
            is_new = was_seen_in_outbox or await relay.is_in_outbox(delivery)

    if is_new:
        receipt = (delivery.number, delivery.is_giving_up)
        receipt_item = encode_receipt(channel_id, receipt)

        async def handle() -> None:
            assert cell.transaction is not None
            cell.transaction.receipt = (receipt_item,)
            if not delivery.is_giving_up:
                await cell.invoke(envelope)

        # For a workflow, this turn only saves the run.
        with load if envelope.message.options.resumable else contextlib.nullcontext():
            await transact(cell, handle(), envelope)
        relay.record_origin(delivery)
        collector = cell.store.collector
        if collector is not None:  # It removes the receipt once the sender no longer needs it.
            collector.note_receipt(cell.row.name, *receipt_item)

    # The receipt decides the answer: a repetition gets the outcome of the attempt that was saved.
    items.receipts.put(channel_id, receipt)
    delivery.has_receipt = True
    delivery.is_giving_up = receipt == (delivery.number, True)


async def prefetch_receipts(relay: OutboxRelay, cell: TransactionalCell, envelopes: list[Envelope]) -> None:
    """Read at once what the sent messages among `envelopes`, which share a commit, would each read from the store."""
    deliveries = [envelope.reply_to for envelope in envelopes if isinstance(envelope.reply_to, DeliveryAttempt)]
    if deliveries:
        await _prefetch(relay, cell, deliveries)


async def _prefetch_with_waiting(relay: OutboxRelay, cell: TransactionalCell, delivery: DeliveryAttempt) -> None:
    """In the turn of a message whose receipt is not cached, read ahead for the messages that wait behind it too."""
    waiting = relay.receiver.throttle.waiting_for(cell, PREFETCH_MAX)
    if waiting:
        with contextlib.suppress(StoreError):  # Each turn then reads for itself.
            await _prefetch(relay, cell, [delivery, *waiting])


async def _prefetch(relay: OutboxRelay, cell: TransactionalCell, deliveries: list[DeliveryAttempt]) -> None:
    """Cache the receipts for some deliveries, and check those that have none against their senders' rows."""
    await cell.open_items().receipts.load([delivery.sender for delivery in deliveries])
    await _check_sender_rows(relay, cell, deliveries)


async def _check_sender_rows(
    relay: OutboxRelay, cell: TransactionalCell, deliveries: Iterable[DeliveryAttempt]
) -> None:
    """For each channel without a receipt, cache whether its first message is in its sender's row. Read concurrently."""
    items = cell.open_items()

    async def check(delivery: DeliveryAttempt) -> None:
        with contextlib.suppress(StoreError):  # Its own turn reads again.
            if await relay.is_in_outbox(delivery):
                items.receipts.note_seen_in_outbox(delivery.sender, delivery.number)

    first_of_channel: dict[str, DeliveryAttempt] = {}
    for delivery in deliveries:
        channel_id = delivery.sender
        if not isinstance(delivery, OutboxDelivery):
            continue
        # Its receipt was looked for in vain, and no message of it has been found in the sender's row yet.
        if items.receipts.is_known_missing(channel_id) and not items.receipts.was_seen_in_outbox(channel_id):
            first_of_channel.setdefault(channel_id, delivery)
    if len(first_of_channel) > 1:  # A single read gains nothing from being made early.
        # The new context keeps the tasks from belonging to the running turn.
        await Context().run(asyncio.gather, *map(check, first_of_channel.values()))
