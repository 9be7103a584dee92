"""Runs a call that has an idempotency key, so that it takes effect once.

The reply is saved under the key, in the same write as the actor's state. A retry finds that reply and gets it, without
the handler running again. A stored reply is a list:

* ``[digest of the arguments, result]``, or
* ``[digest of the arguments, None, exception, status]`` for a workflow's run that has raised, or a background
  call whose result cannot be stored (`keyed_background`).

The list has no part for the `ResultStamp` of a result, since a third part means a failure. So a stamped reply is a
deque instead, whose maximum length is the stamp.

If the call is a step of a workflow, the reply is also saved as a *receipt*: an item of the row that stays for as long
as the workflow needs it (`step_receipts`). The handler of a step with ``once=True`` must not run again after it was cut
off. The reply target of a keyed call has its idempotency key.

An *automatic* key is one that the program has not asked for (`patient_calls`), so it must not make a call fail or
write. Its reply is stored only with a write that the turn makes anyway. If the reply is large or cannot be stored, or
if the handler has only saved a part of its work, an error is stored in its place.
"""

import contextlib
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.errors import EXECUTED, CallError, CodecError, MailboxFull, WrongArguments

from ....actors.patience import AUTOMATIC_KEY
from ...activation.messages.envelope import Envelope
from ...activation.messages.idempotency import REPLY_TTL, IdempotentCall, is_step_ask, other_arguments
from ...activation.messages.retried_arguments import is_retry
from ...codec.result_stamp import ResultStamp
from ...stores import Reply
from ..rows.row_names import reply_key
from . import recent_replies
from .step_receipts import StepAsk, lift_deadline, receipt_item, reply_in_receipt, stage_receipt
from .stored_errors import mark_final, rebuild_error, stored_error
from .transaction import transact

if TYPE_CHECKING:
    from .cell import TransactionalCell

AUTOMATIC_REPLY_BYTES_MAX = 2 << 10
"""The largest reply that is stored under an automatic key. It is small, since each stays a day and few are read."""


async def run_keyed(cell: TransactionalCell, reply_to: IdempotentCall, envelope: Envelope) -> Any:
    """Answer a call that has an idempotency key from its stored reply, or run its handler and store the reply.

    Args:
        cell: The activation of the actor that is called.
        reply_to: Takes the reply, and has the idempotency key and the digest of the arguments.
        envelope: The call.
    """
    method = envelope.message.name
    key = reply_key(method, reply_to.key)
    step = StepAsk.of(envelope)

    def encode_reply(value: Any) -> Reply:
        """Return what the transaction stores of the handler's result. Raising here undoes the handler's changes."""
        stamp = result_stamp(cell, method) if step is None else 0
        try:
            reply = _new_reply(cell, key, [reply_to.arguments, value], REPLY_TTL, stamp)
        except CodecError as error:
            assert cell.transaction is not None
            why = f"its reply cannot be stored with its key: {error}"
            raise CodecError(f"{cell.name}.{method} was {cell.transaction.undone_phrase} because {why}") from error
        if step is not None:
            stage_receipt(cell, step, reply_to.key, reply.reply)
        return reply

    async def run_at_most_once(step: StepAsk) -> Any:
        """Save an empty receipt before the handler runs, so that after a crash it is known to have begun."""
        assert cell.transaction is not None
        stage_receipt(cell, step, reply_to.key, None)
        await cell.transaction.save_early()
        return await cell.invoke(envelope)

    # The row often knows that it has no such reply, which saves a read. It does not know that of a step's receipt, or
    # of a reply under another name of a renamed handler.
    may_have_reply = step is not None or cell.row.may_have_reply(key) or method in cell.actor_class.actor.aliases
    if may_have_reply and not _has_new_key(cell, reply_to):
        found = await stored_reply(cell, reply_to, envelope)
        if found is not None:
            return found[0]
    require_room_for_reply(cell, key, envelope)
    if reply_to.key.startswith(AUTOMATIC_KEY):
        return await transact(cell, _run_with_automatic_key(cell, reply_to, envelope), envelope)
    if step is not None:
        # A step only asks again after a timeout, so the handler's own calls must not inherit the default deadline.
        lift_deadline(envelope, step)
    handling = run_at_most_once(step) if step is not None and step.once else cell.invoke(envelope)
    return await transact(cell, handling, envelope, encode_reply)


def _has_new_key(cell: TransactionalCell, reply_to: IdempotentCall) -> bool:
    """Return whether a call's key has just been made up, and no write with an unknown outcome can have stored it."""
    return reply_to.is_first_attempt and not cell.row.is_stale


async def _run_with_automatic_key(cell: TransactionalCell, reply_to: IdempotentCall, envelope: Envelope) -> Any:
    """Run a handler, and give its transaction the reply for each write that it may make."""
    transaction = cell.transaction
    assert transaction is not None
    method = envelope.message.name
    key = reply_key(method, reply_to.key)

    def lost_reply() -> Reply:
        what = (
            f"{cell.name}.{method} has taken effect, at least in part, but its reply was lost while the machine with "
            "the store was away: check the actor's state before you call it again"
        )
        error = cell.error(CallError, envelope.message, what, EXECUTED)
        stored = stored_error(error, cell.host.node_id, cell.store.codec, AUTOMATIC_REPLY_BYTES_MAX)
        return _new_reply(cell, key, [reply_to.arguments, None, stored, None], REPLY_TTL)

    def reply_of(value: object) -> Reply:
        try:
            reply = _new_reply(cell, key, [reply_to.arguments, value], REPLY_TTL, result_stamp(cell, method))
        except CodecError:
            return lost_reply()
        return reply if len(reply.reply) <= AUTOMATIC_REPLY_BYTES_MAX else lost_reply()

    transaction.replies_if_written = (lost_reply,)  # for an early save
    result = await cell.invoke(envelope)
    if transaction.has_saved:  # The error must be replaced, even if nothing else has changed since.
        transaction.replies_if_written = ()
        transaction.replies += (reply_of(result),)
    else:
        transaction.replies_if_written = (partial(reply_of, result),)
    return result


def require_room_for_reply(cell: TransactionalCell, key: str, envelope: Envelope) -> None:
    """Raise `MailboxFull` if a new `reply_key` is that of a client which has used up its share of the replies."""
    method = envelope.message.name
    if not cell.row.has_room_for_reply(key):
        what = (
            f"{cell.name}.{method} was not called: the actor stores {recent_replies.CLIENT_KEYS_MAX:,} replies for "
            "this client's idempotency keys, which is the limit. Each expires after a day: retry later, or spread the "
            "calls over more actors"
        )
        raise cell.error(MailboxFull, envelope.message, what)


async def prefetch_replies(cell: TransactionalCell, envelopes: list[Envelope]) -> None:
    """Read the stored replies and receipts for all calls that share one commit, instead of once for each call.

    They go into ``cell.shared.stored_replies``, where None says that the store has none.
    """
    assert cell.shared is not None
    reply_keys: list[str] = []
    receipt_keys: list[str] = []
    for envelope in envelopes:
        if not isinstance(envelope.reply_to, IdempotentCall):  # It has no idempotency key.
            continue
        key = reply_key(envelope.message.name, envelope.reply_to.key)
        if cell.row.may_have_reply(key) and not _has_new_key(cell, envelope.reply_to):
            reply_keys.append(key)
        if StepAsk.of(envelope) is not None:
            receipt_keys.append(receipt_item(envelope.reply_to.key))
    if reply_keys:
        cell.shared.stored_replies = await cell.store.replies(cell.row.name, reply_keys)
    if receipt_keys:
        receipts = await cell.store.find_items(cell.row.name, receipt_keys)
        cell.shared.stored_replies |= dict.fromkeys(receipt_keys) | receipts


def stored_result(
    cell: TransactionalCell, method: str, key: str, arguments: bytes | None, *outcome: object, seconds: float
) -> Reply:
    """Return the reply to store under an idempotency key when a workflow's run or a background call ends.

    Args:
        cell: The activation of its actor.
        method: The name of its handler.
        key: The idempotency key.
        arguments: The digest of the call's arguments, which tells a retry from a reused key.
        outcome: Either the result alone, or None, the encoded exception and the run's status.
        seconds: For how long the reply is stored.

    Raises:
        CodecError: If the result cannot be encoded.
    """
    stamp = result_stamp(cell, method) if len(outcome) == 1 else 0
    return _new_reply(cell, reply_key(method, key), [arguments, *outcome], seconds, stamp)


def result_stamp(cell: TransactionalCell, method: str) -> int:
    """Return the digest to store with a result of the handler of this name."""
    handler = cell.actor_class.actor.messages.get(method)
    return ResultStamp.of(handler and handler.function).noted_in(cell.store.codec.field_history)


def stamp_in_reply(decoded: object) -> int:
    """Return the digest of the `ResultStamp` with which a reply was stored, or 0 if it has none."""
    return getattr(decoded, "maxlen", 0)


def _new_reply(cell: TransactionalCell, key: str, parts: list[object], seconds: float, stamp: int = 0) -> Reply:
    """Encode a reply that expires after `seconds`. A recent jump of the wall clock backwards does not shorten that."""
    expires = cell.host.wall_clock.latest() + seconds
    if stamp:
        with contextlib.suppress(CodecError):  # The deque may be one level too many. Any other error is raised below.
            return Reply(key, cell.store.codec.pack(deque(parts, stamp)), expires)
    return Reply(key, cell.store.codec.pack(parts), expires)


async def stored_reply(
    cell: TransactionalCell, reply_to: IdempotentCall, envelope: Envelope, *, raises: bool = True
) -> tuple[Any] | None:
    """Return ``(result,)`` if an earlier call with the same idempotency key has a stored reply, and otherwise None.

    If that call was a workflow's run that raised, its exception is raised again, unless `raises` is False.

    Raises:
        WrongArguments: If the key was first used with other arguments.
        StepInterrupted: If the call is a step with ``once=True`` that was cut off.
        CodecError: If the result does not fit a type that has changed.
    """
    stored = await _decoded_reply(cell, reply_to, envelope)
    if stored is None:
        return None
    _, value, *failure = stored
    if failure and raises:
        # The mark says that this is the call's outcome, so that the caller does not ask again.
        raise mark_final(rebuild_error(failure[0], cell.store.codec))
    # A step gets its result as it is. An error would make its workflow act as if the call had failed.
    if raises and not is_step_ask(envelope):
        stamp = ResultStamp.of(envelope.message.function)
        call = f"{cell.name}.{envelope.message.name}"
        value = stamp.fitted(value, stamp_in_reply(stored), call, cell.store.codec.field_history)
    return (value,)


async def _decoded_reply(cell: TransactionalCell, reply_to: IdempotentCall, envelope: Envelope) -> Sequence[Any] | None:
    """Return the parts of a call's stored reply, or None if it has none."""
    receipt = None
    if StepAsk.of(envelope) is not None:
        # A receipt outlives the ordinary reply, and is found even if the handler was renamed.
        receipt = await reply_in_receipt(cell, envelope, reply_to.key)
    # The first call may have come before the handler was renamed, or may have used its old name.
    for name in cell.actor_class.actor.names_of(envelope.message.name):
        found = receipt or await _read_reply(cell, reply_key(name, reply_to.key))
        if found is not None:
            stored: Sequence[Any] = cell.store.codec.unpack_stored(found, value_at=1)
            if repeats_call(cell, name, stored[0], reply_to, envelope):
                return stored
    return None


async def _read_reply(cell: TransactionalCell, key: str) -> bytes | None:
    """Return the encoded reply under a key, from what a shared commit has read ahead, or else from the store."""
    if cell.shared is not None and key in cell.shared.stored_replies:
        return cell.shared.stored_replies[key]
    if cell.row.may_have_reply(key):
        return await cell.store.reply(cell.row.name, key)
    return None


def repeats_call(
    cell: TransactionalCell, name: str, arguments: Any, reply_to: IdempotentCall, envelope: Envelope
) -> bool:
    """Return whether a call repeats an earlier one that had the same idempotency key.

    Under another name of the handler and with other arguments, it is a call of its own: a class may offer one function
    as both ``deposit`` and ``withdraw``.

    Args:
        cell: The activation of the actor that is called.
        name: The handler's name in the earlier call.
        arguments: The stored digest of the earlier call's arguments.
        reply_to: Has the digest of this call's arguments.
        envelope: This call.

    Raises:
        WrongArguments: If the earlier call had the same name, and other arguments.
    """
    if arguments == reply_to.arguments:
        return True
    # A workflow's step is identified by its key alone: a replay or a deployment may compute other arguments.
    if is_step_ask(envelope):
        return True
    # Equal arguments can have another digest, for example after a deployment has added a parameter with a default.
    if is_retry(arguments, envelope, cell.host.codec):
        return True
    if name != envelope.message.name:
        return False
    raise cell.error(WrongArguments, envelope.message, f"{cell.name}.{name}: {other_arguments(reply_to.key)}")
