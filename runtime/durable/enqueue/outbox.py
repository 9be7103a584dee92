"""The outbox of enqueued messages. It holds only a window of them, so that any backlog drains in bounded memory.

Lines that are stuck do not count towards the window, and a message that is put aside leaves the outbox for an item of
its own. So neither can keep other messages out. Lines whose handlers merely take long count only towards a limit of
their own class.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ...stores.enqueued_items import PUT_ASIDE
from ..outbox.outbox import Name, Outbox, Sent
from .messages import describe

if TYPE_CHECKING:
    from ..outbox.relay import Relay
    from ..rows.row_items import RowItems
    from ..turn.cell import TransactionalCell
    from ..turn.row_claim import ItemChanges

LINES_MAX = 1000
"""The most targets to which messages are on their way at once."""

SLOW_LINES_MAX = 10_000
"""The targets of one class whose handlers take long, at which that class gets no more messages."""

LINE_MAX, LINE_BYTES = 256, 1 << 20
"""The messages, and their bytes, at which the line to one target is full."""

MESSAGES_MAX, BYTES_MAX = 10_000, 64 << 20
"""The messages, and their bytes, at which the lines that move are full together."""


@dataclass
class Window:
    """How much is in the outbox, while a page of waiting messages is considered.

    Attributes:
        size_of_line: Returns the number and the bytes of the messages that the outbox has for a target.
        lines: Those two for the targets that were considered, with the messages that were admitted.
        slow_lines: For each class, the number of targets whose handlers take long.
        moving_lines, moving_messages, moving_bytes: The totals of the lines that are not stuck.
        refused: The targets of which a message was refused. The later ones must not overtake it.
    """

    size_of_line: Callable[[Name], tuple[int, int]] = lambda target: (0, 0)
    slow_lines: Counter[str] = field(default_factory=Counter[str])
    lines: dict[Name, tuple[int, int]] = field(default_factory=dict[Name, tuple[int, int]])
    moving_lines: int = 0
    moving_messages: int = 0
    moving_bytes: int = 0
    refused: set[Name] = field(default_factory=set[Name])

    @property
    def is_full(self) -> bool:
        """Whether no target may get another message."""
        return self.moving_lines >= LINES_MAX or self.moving_bytes >= BYTES_MAX

    def has_room_for_class(self, message: Sent) -> bool:
        """Return whether a message's class keeps up. Otherwise all of its backlog would end up in memory."""
        return self.slow_lines[message.target[0]] < SLOW_LINES_MAX

    def admit(self, message: Sent) -> bool:
        """Count a message in if its line has room, and return whether it has."""
        target = message.target[:2]
        if target not in self.lines:
            self.lines[target] = self.size_of_line(target)
        count, size = self.lines[target]
        # However many messages wait for slow targets, a target that has none gets its first.
        most = LINE_MAX if self.moving_messages < MESSAGES_MAX else 1
        if count >= most or size >= LINE_BYTES or target in self.refused:
            self.refused.add(target)
            return False
        self.lines[target] = count + 1, size + len(message.packed)
        self.moving_lines += count == 0
        self.moving_messages += 1
        self.moving_bytes += len(message.packed)
        return True


class EnqueuedOutbox(Outbox):
    """The outbox of one activation of the `Enqueuer`.

    Attributes:
        has_put_aside: Whether a message was put aside since this was last reset.
    """

    def __init__(self, cell: TransactionalCell, items: RowItems, relay: Relay) -> None:
        super().__init__(cell, items, relay)
        self.has_put_aside = False
        self._unstuck: dict[Name, None] = {}
        """The targets that were not seen stuck since they last got a message. There may be very many others."""

    @property
    def is_usable(self) -> bool:
        """Whether its activation goes on, and still has the claim under which it was loaded."""
        cell = self._cell
        return not self._is_closed and cell.is_sound and not cell.life.is_ending and cell.participant(Outbox) is self

    def window(self) -> Window:
        """Return how full the outbox is now."""
        window = Window(self._size_of_line)
        for target in list(self._unstuck):
            line = self._lines.get(target)
            if line is None or line.error is not None:
                del self._unstuck[target]
            elif line.running_since is not None:
                window.slow_lines[target[0]] += 1
            else:
                count, size = self._size_of_line(target)
                window.moving_lines += 1
                window.moving_messages += count
                window.moving_bytes += size
        return window

    def _size_of_line(self, target: Name) -> tuple[int, int]:
        line = self._lines.get(target)
        return (0, 0) if line is None else (len(line), sum(len(message.packed) for message in line.values()))

    def _keep(self, sent: Sent) -> None:
        super()._keep(sent)
        self._unstuck[sent.target[:2]] = None

    def first_ids(self) -> Iterator[str]:
        """Yield the id of the first message of each line."""
        return (next(iter(line.values())).id for line in self._lines.values() if line)

    def troubles(self) -> Iterator[dict[str, Any]]:
        """See `Outbox.troubles`."""
        return map(describe, super().troubles())

    async def write(self, changes: ItemChanges, messages: Sequence[Sent] = ()) -> str | None:
        """Change items and add messages to the outbox, in one write. Return why that failed, or None.

        The items must have been read while this outbox was usable. Any other activation that could have changed them
        since has claimed the row, and so makes this write fail.
        """

        async def stage() -> None:
            if not self.is_usable:
                raise self._cell.failure("its activation has ended; try again")
            self._cell.require_transaction("enqueuing").items += changes
            for message in messages:
                self._add(message.id, message.target, message.method, message.packed, None)

        return await self._run(stage)

    def _stage_put_aside(self, sent: Sent) -> None:
        self._staged[sent.number] = None
        item = f"{PUT_ASIDE}{sent.number:016x}{sent.id}", sent.to_value(self._cell.store.codec)
        self._cell.require_transaction("putting aside").items += (item,)

    async def _put_aside(self, sent: Sent, error: str) -> bool:
        try:
            return await super()._put_aside(sent, error)
        finally:
            self.has_put_aside = True  # also after a failure, as the write may have taken effect

    def _fields(self, sent: Sent, error: str) -> dict[str, str]:
        return describe(super()._fields(sent, error))
