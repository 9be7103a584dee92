"""The turns that must not take effect twice. Each saves a record with the state: a reply, a receipt or a due time."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError, WrongArguments

from ....actors.blame import Blame, blame
from ...activation.delivery import Delivery
from ...activation.envelope import Envelope
from ...activation.idempotency import KEEP, OTHER_ARGUMENTS, Remembered, is_step_ask
from ...activation.retried_arguments import is_retry
from ...stores import Reply
from ..rows.row_names import reply_key
from ..runs.failures import mark_final, raised_again
from ..runs.step_asks import StepAsk, lift_deadline, reply_in_receipt, stage_receipt
from .transaction import transact

if TYPE_CHECKING:
    from ..durable_cell import DurableCell


async def run_keyed(cell: DurableCell, sink: Remembered, envelope: Envelope) -> Any:
    """Answer a call with an idempotency key from what is stored, or run it and store its reply."""
    method = envelope.message.name
    key, step = reply_key(method, sink.key), StepAsk.of(envelope)

    def reply_of(value: Any) -> Reply:
        try:
            reply = _reply(cell, key, [sink.arguments, value])
        except CodecError as error:
            assert cell.transaction is not None
            why = f"its reply cannot be stored with its key: {error}"
            raise CodecError(f"{cell.name}.{method} was {cell.transaction.undone} because {why}") from error
        if step is not None:
            stage_receipt(cell, step, sink.key, reply.reply)
        return reply

    async def run_once(step: StepAsk) -> Any:
        assert cell.transaction is not None
        stage_receipt(cell, step, sink.key, None)
        await cell.transaction.save_early()
        return await cell.invoke(envelope)

    if (step or cell.row.may_have_reply(key)) and (found := await stored_reply(cell, sink, envelope)) is not None:
        return found[0]
    if step is not None:
        lift_deadline(envelope, step)
    return await transact(cell, run_once(step) if step and step.once else cell.invoke(envelope), envelope, reply_of)


def stored_result(cell: DurableCell, method: str, key: str, arguments: bytes | None, *outcome: object) -> Reply:
    """Return the reply to store under an idempotency key, or raise `CodecError`. `outcome` is the result."""
    return _reply(cell, reply_key(method, key), [arguments, *outcome])


def _reply(cell: DurableCell, key: str, parts: list[object]) -> Reply:
    return Reply(key, cell.store.codec.pack(parts), cell.host.dates.latest() + KEEP)


def stored_failure(cell: DurableCell, method: str, key: str, arguments: bytes | None, failure: list[Any]) -> Reply:
    """Return the reply of a run that has raised. It has a third part, so an earlier release refuses it."""
    return stored_result(cell, method, key, arguments, None, failure)


async def stored_reply(cell: DurableCell, sink: Remembered, envelope: Envelope) -> tuple[Any] | None:
    """Return the stored result of a call with an idempotency key, if there is one, or raise its stored failure."""
    key = reply_key(envelope.message.name, sink.key)
    found = None if StepAsk.of(envelope) is None else await reply_in_receipt(cell, envelope, sink.key)
    if found is None and cell.shared is not None and key in cell.shared.stored_replies:
        found = cell.shared.stored_replies[key]
    elif found is None and cell.row.may_have_reply(key):
        found = await cell.store.reply(cell.row.name, key)
    if found is None:
        return None
    arguments, value, *failure = cell.store.codec.unpack_stored(found, value_at=1)
    require_retry(cell, arguments, sink, envelope)
    if failure:
        raise mark_final(raised_again(failure[0], cell.store.codec))
    return (value,)


def require_retry(cell: DurableCell, arguments: Any, sink: Remembered, envelope: Envelope) -> None:
    """Raise `WrongArguments` unless a call has the arguments with whose digest its key was first used."""
    if arguments != sink.arguments and not is_step_ask(envelope) and not is_retry(arguments, envelope, cell.host.codec):
        raise cell.error(WrongArguments, envelope.message, f"{cell.name}.{envelope.message.name}: {OTHER_ARGUMENTS}")


async def run_sent(cell: DurableCell, delivery: Delivery, envelope: Envelope) -> None:
    """Run a sent message unless it was handled before, and save the new receipt with its effect."""
    if not delivery.sender:  # the work of `Upkeep.run`
        await transact(cell, envelope.args[0](), envelope)
        return
    if delivery.is_held_up():
        delivery.end_with(("the message before it has not taken effect", False))
        return
    items, sender = cell.open_items(), delivery.sender
    if cell.shared is None and not items.has_looked_for(sender):
        await cell.store.post.prepare(cell, delivery)
    receipt, is_waiting = await items.take_receipt(sender), items.take_waiting(sender) == delivery.number
    if receipt[0] < delivery.number and (receipt[0] or is_waiting or await cell.store.post.is_waiting(delivery)):
        receipt = delivery.number, delivery.is_giving_up

        async def run() -> None:
            assert cell.transaction is not None
            cell.transaction.receipt = (items.receipt_item(sender, receipt),)
            if not delivery.is_giving_up:
                await cell.invoke(envelope)

        await transact(cell, run(), envelope)
        if cell.store.collector is not None:
            cell.store.collector.note_receipt(cell.row.name, *items.receipt_item(sender, receipt))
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
            return await cell.invoke(replace(envelope, args=args))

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
