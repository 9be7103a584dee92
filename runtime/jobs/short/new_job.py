"""`NewJob`: a job that is not saved yet, in one form whether it was enqueued or sent."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from ....actors.job_target import DELAY_KEYWORD, KEYED_PREFIX, OWNER_KEYWORD, without_job_options
from ...activation.messages.envelope import Envelope
from ...activation.messages.idempotency import IdempotentCall
from ...codec.call_stamp import CallStamp
from .queued_row import HANDLER

if TYPE_CHECKING:
    from ...durable.durable_cell import DurableCell


class NewJob(NamedTuple):
    """The content of a message that creates a job. The job's id is the key of the cell that gets the message.

    Attributes:
        call: The call of the function, without the job's options, which travel among its keyword arguments.
        is_delayed: Whether it has the option ``delay``.
        idempotency_key: The key that makes a repeated message harmless, in its stored form.
        inbox_key: For a job that was sent, the key under which the inbox has its message.
    """

    call: Envelope
    is_delayed: bool
    idempotency_key: str | None
    inbox_key: str | None

    @classmethod
    def from_ask(cls, cell: DurableCell, ask: Envelope) -> NewJob:
        """Read the ask of ``enqueue``. The ask stays unchanged, because the actor may have to handle it after all."""
        kwargs = ask.kwargs or {}
        call = ask.copy()
        call.message = cell.actor_class.actor.messages[HANDLER]
        call.kwargs = without_job_options(kwargs)
        idempotency_key = ask.reply_to.key if isinstance(ask.reply_to, IdempotentCall) else None
        return cls(call, DELAY_KEYWORD in kwargs, idempotency_key, inbox_key=None)

    @classmethod
    def from_sent(cls, cell: DurableCell, inbox_key: str, packed: bytes, trace: str | None) -> NewJob | None:
        """Decode a message from the inbox. Return None if that fails, so that the outbox gets it and reports why."""
        handler = cell.actor_class.actor.messages[HANDLER]
        codec = cell.store.codec
        try:  # These are the steps of the outbox's `BatchReceiver`, so both paths accept the same arguments.
            args, kwargs, _ = codec.unpack_stored(packed, spare=lambda parts: parts)
            args, kwargs = codec.decoded_for(handler.function, (args, kwargs))
            args, kwargs = CallStamp.of(handler.function).fitted_call(packed, args, kwargs)
        except Exception:
            return None
        keywords: dict[str, Any] = kwargs or {}
        call = Envelope(handler, tuple(args), without_job_options(keywords), trace=trace)

        # An id that was derived from an idempotency key stands for that key. The key's owner, such as a client, is
        # stored in front of it, as `JobStarter` does.
        job_id = cell.key
        owner = keywords.get(OWNER_KEYWORD, "")
        idempotency_key = f"{owner}{job_id}" if job_id.startswith(KEYED_PREFIX) else None
        return cls(call, DELAY_KEYWORD in keywords, idempotency_key, inbox_key)
