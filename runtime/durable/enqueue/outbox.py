"""The outbox of enqueued messages. It holds only a window of them, so that any backlog drains in bounded memory.

A *channel* holds the messages for one target. Channels that are stuck do not count towards the window, and a message
that is put aside leaves the outbox for an item of its own. So neither can keep other messages out. Channels whose
handlers merely take long count towards a separate, higher limit. Those that backpressure holds stay in the window, so
no more is read for their class. Each class has a window of its own, and a handler with few messages may exceed it.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ...stores.enqueued_items import PUT_ASIDE
from ..outbox.message import OutboxMessage, TargetName
from ..outbox.outbox import Outbox
from .messages import describe

if TYPE_CHECKING:
    from ..outbox.relay import OutboxRelay
    from ..rows.row_items import RowItems
    from ..turn.cell import TransactionalCell
    from ..turn.row_claim import ItemChanges

CHANNELS_MAX = 1000
"""The most targets of one class to which messages are on their way at once."""

HANDLER_SHARE = 1 / 8
"""The fraction of its class's window that each handler may use even if that window is full."""

SLOW_CHANNELS_MAX = 10_000
"""The targets of one class whose handlers take long, at which that class gets no more messages."""

CHANNEL_MAX, CHANNEL_BYTES = 256, 1 << 20
"""The messages, and their bytes, at which the channel to one target is full."""

MESSAGES_MAX, BYTES_MAX = 10_000, 64 << 20
"""The messages at which all moving channels are full together, and the bytes at which those of one class are."""


@dataclass
class OutboxWindow:
    """How much is in the outbox, while a page of waiting messages is considered.

    Attributes:
        size_of_channel: Returns the number and the bytes of the messages that the outbox has for a target.
        channels: Those two for the targets that were considered, with the messages that were admitted.
        slow_channels: For each class, the number of targets whose handlers take long.
        moving_channels, moving_bytes: For each class, the totals of the channels that are neither stuck nor slow.
        moving_messages: The messages in those channels, for all classes together.
        handler_messages, handler_bytes: By class and handler, the totals of the channels that are not stuck. Only
            `EnqueuedOutbox.window_with_handlers` counts those in the outbox.
        refused: The targets of which a message was refused. The later ones must not overtake it.
    """

    size_of_channel: Callable[[TargetName], tuple[int, int]] = lambda target: (0, 0)
    slow_channels: Counter[str] = field(default_factory=Counter[str])
    channels: dict[TargetName, tuple[int, int]] = field(default_factory=dict[TargetName, tuple[int, int]])
    moving_channels: Counter[str] = field(default_factory=Counter[str])
    moving_messages: int = 0
    moving_bytes: Counter[str] = field(default_factory=Counter[str])
    handler_messages: Counter[tuple[str, str]] = field(default_factory=Counter[tuple[str, str]])
    handler_bytes: Counter[tuple[str, str]] = field(default_factory=Counter[tuple[str, str]])
    refused: set[TargetName] = field(default_factory=set[TargetName])

    def has_room_for_class(self, message: OutboxMessage, share: float = 1.0) -> bool:
        """Return whether a message's class keeps up, and uses less than `share` of its window."""
        class_name, _ = message.target_name
        return (
            self.slow_channels[class_name] < SLOW_CHANNELS_MAX
            and self.moving_channels[class_name] < share * CHANNELS_MAX
            and self.moving_bytes[class_name] < share * BYTES_MAX
        )

    def has_room_for_handler(self, message: OutboxMessage) -> bool:
        """Return whether a message's handler has so little in the outbox that it may go ahead of its class."""
        class_name, _ = message.target_name
        return (
            self.handler_messages[class_name, message.method] < HANDLER_SHARE * CHANNELS_MAX
            and self.handler_bytes[class_name, message.method] < HANDLER_SHARE * BYTES_MAX
        )

    def count_for_handler(self, message: OutboxMessage) -> None:
        """Add a message to the totals of its handler."""
        class_name, _ = message.target_name
        self.handler_messages[class_name, message.method] += 1
        self.handler_bytes[class_name, message.method] += len(message.packed)

    def admit(self, message: OutboxMessage) -> bool:
        """Count a message in if its channel has room, and return whether it has."""
        target = message.target_name
        if target not in self.channels:
            self.channels[target] = self.size_of_channel(target)
        count, size = self.channels[target]
        # However many messages wait for slow targets, a target that has none gets its first.
        most = CHANNEL_MAX if self.moving_messages < MESSAGES_MAX else 1
        if count >= most or size >= CHANNEL_BYTES or target in self.refused:
            self.refused.add(target)
            return False
        self.channels[target] = count + 1, size + len(message.packed)
        self.moving_channels[target[0]] += count == 0
        self.moving_messages += 1
        self.moving_bytes[target[0]] += len(message.packed)
        return True


class EnqueuedOutbox(Outbox):
    """The outbox of one activation of the `Enqueuer`.

    Attributes:
        has_put_aside: Whether a message was put aside since this was last reset.
    """

    def __init__(self, cell: TransactionalCell, items: RowItems, relay: OutboxRelay) -> None:
        super().__init__(cell, items, relay)
        self.has_put_aside = False
        self._unstuck: dict[TargetName, None] = {}
        """The targets that were not seen stuck since they last got a message. There may be very many others."""

    @property
    def is_usable(self) -> bool:
        """Whether its activation goes on, and still has the claim under which it was loaded."""
        cell = self._cell
        return not self.is_closed and cell.is_sound and not cell.life.is_ending and cell.participant(Outbox) is self

    def window(self) -> OutboxWindow:
        """Return how full the outbox is now."""
        window = OutboxWindow(self._size_of_channel)
        for target in list(self._unstuck):
            channel = self._channels.get(target)
            if channel is None or channel.error is not None:
                del self._unstuck[target]
            elif channel.running_since is not None:
                window.slow_channels[target[0]] += 1
            else:
                count, size = self._size_of_channel(target)
                window.moving_channels[target[0]] += 1
                window.moving_messages += count
                window.moving_bytes[target[0]] += size
        return window

    def window_with_handlers(self) -> OutboxWindow:
        """Return the same with the totals of each handler, which take longer to count."""
        window = self.window()
        for target in self._unstuck:
            for message in self._channels[target].values():
                window.count_for_handler(message)
        return window

    def _size_of_channel(self, target: TargetName) -> tuple[int, int]:
        channel = self._channels.get(target)
        return (0, 0) if channel is None else (len(channel), sum(len(message.packed) for message in channel.values()))

    def _add_stored(self, message: OutboxMessage) -> None:
        super()._add_stored(message)
        self._unstuck[message.target_name] = None

    def first_ids(self) -> Iterator[str]:
        """Yield the id of the first message of each channel."""
        return (next(iter(channel.values())).id for channel in self._channels.values() if channel)

    def describe_stuck(self) -> Iterator[dict[str, Any]]:
        return map(describe, super().describe_stuck())

    async def write(self, changes: ItemChanges, messages: Sequence[OutboxMessage] = ()) -> str | None:
        """Change items and add messages to the outbox, in one write. Return why that failed, or None.

        The items must have been read while this outbox was usable. Any other activation that could have changed them
        since has claimed the row, and so makes this write fail.
        """

        async def stage() -> None:
            if not self.is_usable:
                raise self._cell.failure("its activation has ended; try again")
            self._cell.require_transaction("enqueuing").items += changes
            for message in messages:
                self._stage(message.id, message.target, message.method, message.packed, message.trace)

        return await self.run_in_turn(stage)

    def _stage_dead_letter(self, message: OutboxMessage) -> None:
        self._staged[message.number] = None
        item = f"{PUT_ASIDE}{message.number:016x}{message.id}", message.to_value(self._cell.store.codec)
        self._cell.require_transaction("putting aside").items += (item,)

    async def dead_letter(self, message: OutboxMessage, error: str) -> bool:
        """Save that a message is given up, like `Outbox.dead_letter`, and set `has_put_aside`."""
        try:
            return await super().dead_letter(message, error)
        finally:
            self.has_put_aside = True  # also after a failure, as the write may have taken effect

    def log_fields(self, message: OutboxMessage, error: str) -> dict[str, str]:
        """Return the fields of `Outbox.log_fields`, with the sender and the handler as the application names them."""
        return describe(super().log_fields(message, error))
