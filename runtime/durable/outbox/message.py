"""A message in an outbox, and the form in which it is stored.

Each unsent message is one item of its sender's row. The key is the outbox's prefix, which ends in a colon, and the
message's number in hex. So the store returns the messages in the order in which they were sent.

The value is a list of five fields. With carried variables it is a map, whose keys are those fields, and in which the id
leads to the variables. The release before refuses a longer list, but iterates over either, so a rollback is safe.
"""

import hashlib
from typing import Any, NamedTuple

from ....actors.ref import display
from ...activation.turns.carry import carried_part
from ...codec.codec import Codec
from ..rows.row_names import row_id

MESSAGE_PREFIX = "o"
"""Begins the keys of an outbox's items, and no others."""

Target = tuple[str, Any, "str | None"]
"""The parts of a ref: the class's name, the plain key, and for a spawned actor the node where it started.

It is stored, so it must stay a plain tuple.
"""

TargetName = tuple[str, Any]
"""The class's name and the key of a target. It leaves out the node, in which refs to one spawned actor may differ."""


class OutboxMessage(NamedTuple):
    """A message that `Context.send` has put into an outbox.

    Attributes:
        number: Greater than the numbers of the sender's earlier messages. The target drops repetitions by it.
        id: What the handler sees as `Context.message_id`. Unlike the number, it survives an operator's retry.
        target: The actor that is to handle it.
        method: The name of the handler.
        packed: The encoded arguments.
        error: None while it waits. Once it is dead-lettered, why its last try failed.
        trace: The span in which it was sent, and the carried variables. Only those are stored.
    """

    number: int
    id: str
    target: Target
    method: str
    packed: bytes
    error: str | None = None
    trace: str | None = None

    @classmethod
    def from_item(cls, item: tuple[str, bytes], codec: Codec) -> OutboxMessage:
        """Decode a stored message from the key and the value of its item. Its arguments stay encoded."""
        item_key, value = item
        _, _, hex_number = item_key.partition(":")
        return cls.from_value(int(hex_number, 16), value, codec)

    @classmethod
    def from_value(cls, number: int, value: bytes, codec: Codec) -> OutboxMessage:
        """Decode the output of `to_value`."""
        fields = codec.unpack_stored(value)
        message_id, (class_name, actor_key, node), method, packed, error = fields
        carried = carried_part(str(fields[message_id])) if fields.__class__ is dict else ""
        return cls(number, message_id, (class_name, actor_key, node), method, packed, error, carried or None)

    def to_value(self, codec: Codec) -> bytes:
        """Encode the message as the value of its item."""
        carried = self.trace and carried_part(self.trace)
        if not carried:  # A list is several times quicker to pack and to unpack than a tuple.
            return codec.pack([self.id, list(self.target), self.method, self.packed, self.error])
        error = f"{self.error} " if self.error in (self.id, self.method) else self.error  # The keys must differ.
        return codec.pack({self.id: carried, self.target: None, self.method: None, self.packed: None, error: None})

    @property
    def target_name(self) -> TargetName:
        """The class's name and the key of its target."""
        return self.target[:2]

    def describe(self) -> dict[str, Any]:
        """Return the fields that `ringcast state unsent` shows."""
        return {
            "id": self.id,
            "target": display(*self.target_name),
            "method": self.method,
            "error": self.error,
            "is_put_aside": self.error is not None,
        }


def message_key(prefix: str, number: int) -> str:
    """Return the key of the item that holds a message, in the outbox whose keys begin with `prefix`."""
    return f"{prefix}{number:016x}"


def channel_id_of(sender_row: str, target: TargetName) -> str:
    """Return the id of the channel from a sender to a target, under which the target stores its receipt.

    The target is part of the id because two target names can lead to one row, as those of an edited script's class do.
    With a shared receipt their numbers would interleave, and the lower ones would be taken for repetitions.
    """
    both_rows = sender_row + row_id(*target)
    return hashlib.blake2b(both_rows.encode(), digest_size=16).hexdigest()
