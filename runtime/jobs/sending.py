"""Encodes the calls of jobs, and the messages of ``send``. Those are equal to a message to the job's address."""

import functools
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from ringcast.errors import NOT_SENT, CodecError, StoreError

from ...actors.actor import actor_type
from ...actors.job_target import JOB_HANDLER, OWNER_KEYWORD
from ..activation.placement.class_names import stored_name
from ..codec.call_stamp import CallStamp
from ..durable.enqueue.sender import Item
from ..durable.outbox.message import OutboxMessage
from ..stores.enqueued_items import key_prefix, new_id
from .ledger.records import encode

if TYPE_CHECKING:
    from ..codec.codec import Codec
    from .definition import AnyJob

_LIST_OF_THREE = b"\x93"


@functools.lru_cache(1024)
def _name_and_stamp(job: AnyJob) -> tuple[str, CallStamp]:
    return stored_name(actor_type(job.actor_class)), CallStamp.of(job._workflow)


def encode_call(
    job: AnyJob | str, id: str, args: Sequence[Any], kwargs: dict[str, Any], codec: Codec, most: int
) -> bytes:
    """Encode a job's arguments, with the stamp of their types. A job that this node lacks is given by its name.

    Raises:
        CodecError: If one cannot be encoded.
        StoreError: If they take more than `most` bytes.
    """
    name, stamp = (job, CallStamp.of(None)) if isinstance(job, str) else _name_and_stamp(job._original)
    try:
        keywords = codec.pack(stamp.stamped(args, kwargs)) if kwargs or not args else stamp.without_keywords
        call = _LIST_OF_THREE + codec.pack(list(args)) + keywords + encode(id)
    except CodecError:
        raise CodecError(f"cannot enqueue {name}: {codec.explain_arguments(args, kwargs)}") from None
    if len(call) > most:
        size = f"its arguments take {len(call)} bytes, but the limit is max_state_bytes={most}"
        raise StoreError(f"cannot enqueue {name}: {size}; send the id of a row instead", certainty=NOT_SENT)
    return call


def sent_item(
    job: AnyJob, args: tuple[Any, ...], kwargs: dict[str, Any], owner: str, codec: Codec, most: int, carried: str
) -> tuple[str, Item]:
    """Return a new job's id, and its message. `owner` is the prefix of the sender's idempotency keys."""
    job._check_arguments(args, kwargs)
    id = job._new_id(owner)
    is_keyed = job._idempotency_key is not None
    if owner and is_keyed:  # A stored message does not show who has sent it.
        kwargs = {**kwargs, OWNER_KEYWORD: owner}
    call = encode_call(job, id, args, job._with_delay(kwargs), codec, most)
    name, _ = _name_and_stamp(job._original)
    message_id = new_id(time.time(), None if is_keyed else id)
    value = OutboxMessage(0, message_id, (name, id, None), JOB_HANDLER, call, trace=carried).to_value(codec)
    return id, Item(key_prefix(name, f"s{id}"), message_id, value)
