"""The turn of a call with an idempotency key, which saves its reply with the state and so takes effect once."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError, WrongArguments

from ...activation.envelope import Envelope
from ...activation.idempotency import KEEP, OTHER_ARGUMENTS, Remembered, is_step_ask
from ...activation.retried_arguments import is_retry
from ...stores import Reply
from ..rows.row_names import reply_key
from .step_receipts import STEP_RECEIPT, StepAsk, lift_deadline, reply_in_receipt, stage_receipt
from .stored_errors import mark_final, raised_again
from .transaction import transact

if TYPE_CHECKING:
    from .cell import TransactionalCell


async def run_keyed(cell: TransactionalCell, sink: Remembered, envelope: Envelope) -> Any:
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


async def look_for_replies(cell: TransactionalCell, envelopes: list[Envelope]) -> None:
    """Read what is stored for the keys of several calls that share a commit."""
    assert cell.shared is not None
    keyed = [(one, one.sink.key) for one in envelopes if isinstance(one.sink, Remembered)]
    if keys := list(filter(cell.row.may_have_reply, (reply_key(one.message.name, key) for one, key in keyed))):
        cell.shared.stored_replies = await cell.store.replies(cell.row.name, keys)
    if steps := [STEP_RECEIPT + key for one, key in keyed if StepAsk.of(one)]:
        cell.shared.stored_replies |= dict.fromkeys(steps) | await cell.store.find_items(cell.row.name, steps)


def stored_result(
    cell: TransactionalCell, method: str, key: str, arguments: bytes | None, *outcome: object, seconds: float
) -> Reply:
    """Return the reply to store for some seconds under the idempotency key of a run, or raise `CodecError`.

    `outcome` is the result, or None, the exception and the run's status. Releases before 0.3 refuse a third part.
    """
    return _reply(cell, reply_key(method, key), [arguments, *outcome], seconds)


def _reply(cell: TransactionalCell, key: str, parts: list[object], seconds: float | None = None) -> Reply:
    return Reply(key, cell.store.codec.pack(parts), cell.host.dates.latest() + (KEEP if seconds is None else seconds))


async def stored_reply(
    cell: TransactionalCell, sink: Remembered, envelope: Envelope, *, raises: bool = True
) -> tuple[Any] | None:
    """Return the stored result of a call with an idempotency key, if there is one. It `raises` a stored failure."""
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
    if failure and raises:
        raise mark_final(raised_again(failure[0], cell.store.codec))
    return (value,)


def require_retry(cell: TransactionalCell, arguments: Any, sink: Remembered, envelope: Envelope) -> None:
    """Raise `WrongArguments` unless a call has the arguments with whose digest its key was first used."""
    if arguments != sink.arguments and not is_step_ask(envelope) and not is_retry(arguments, envelope, cell.host.codec):
        raise cell.error(WrongArguments, envelope.message, f"{cell.name}.{envelope.message.name}: {OTHER_ARGUMENTS}")
