"""Converts between enqueued messages and their items; see `stores.enqueued_items` for the keys.

Python stores a message as the outbox does. ``ringcast_send`` stores two lines of JSON: the class, key and handler, and
then the arguments. Those stay JSON until the target's node validates them, which it does at each try.
"""

import json
from typing import Any
from uuid import UUID

from ringcast.errors import CodecError

from ....actors.job_target import JOB_HANDLER
from ....actors.ref import is_spawned
from ...codec.codec import Codec
from ...stores.enqueued_items import id_in, key_prefix
from ..outbox.batches import FROM_SQL
from ..outbox.message import OutboxMessage, Target
from ..rows.row_names import row_id

SENDER = "the application"
"""The sender that operators see."""

_SPAWNED = "\0spawned"
"""Stands for the class in the keys of messages to spawned actors. No text in SQL can have that character."""

_KEY_TYPES = {"s": str, "i": int, "u": UUID}


def prefix_for(target: Target) -> str:
    """Return how the keys of a target's messages begin. It is the same as in ``ringcast_send``."""
    class_name, key, _ = target
    if is_spawned(key):  # it may run although no member hosts its class, so it must not be skipped with that class
        return key_prefix(_SPAWNED, row_id(class_name, key))
    for letter, key_type in _KEY_TYPES.items():
        if type(key) is key_type:
            return key_prefix(class_name, f"{letter}{key}")
    return key_prefix(class_name, row_id(class_name, key))


def decode(key: str, value: bytes, codec: Codec) -> OutboxMessage:
    """Return the message in an item, without a number. If it cannot be read, it has an error and no target.

    Only a later release, or somebody who writes the table by hand, can have stored such an item.
    """
    try:
        if value.startswith(b"["):
            header, _, arguments = value.partition(b"\n")
            class_name, key_text, handler = json.loads(header)
            target = class_name, _KEY_TYPES[key_text[0]](key_text[1:]), None
            return OutboxMessage(0, id_in(key), target, FROM_SQL + handler, arguments)
        _, _, (class_name, actor_key, node), method, packed, error, trace = OutboxMessage.from_value(0, value, codec)
        hash(actor_key)
        stored_target = str(class_name), actor_key, node
        return OutboxMessage(0, id_in(key), stored_target, str(method), bytes(packed), error, trace)
    except (CodecError, TypeError, ValueError, LookupError) as error:
        return OutboxMessage(0, id_in(key), ("", "", None), "", b"", f"this release cannot read it: {error!r:.200}")


def is_readable(message: OutboxMessage) -> bool:
    """Return whether `decode` has understood a message."""
    return bool(message.method)


def is_job_message(message: OutboxMessage) -> bool:
    """Return whether a message enqueues a job, provided that its target is the class of one."""
    return message.method == JOB_HANDLER and message.error is None


def describe(fields: dict[str, Any]) -> dict[str, Any]:
    """Adapt the description of a sent message for operators, who know neither the built-in actor nor `FROM_SQL`."""
    return fields | {"actor": SENDER, "method": fields["method"].removeprefix(FROM_SQL)}
