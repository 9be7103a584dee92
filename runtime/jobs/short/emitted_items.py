"""`EmittedItems`: keeps the progress that a short job emits, because only its actor can publish that."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ringcast.errors import CodecError

from ...durable.workflows.history.event_feed import encode_item
from ...durable.workflows.history.event_log import OVERHEAD
from .queued_row import HANDLER

if TYPE_CHECKING:
    from ...durable.durable_cell import DurableCell
    from .waking import ActorWaker


class EmittedItems:
    """The items of one attempt. They are kept until the actor's step joins it, and passed straight on afterwards.

    Attributes:
        kept: The encoded items from before the join.
    """

    __slots__ = ("_cell", "_forward", "_kept_bytes", "_waker", "kept")

    def __init__(self, cell: DurableCell, waker: ActorWaker) -> None:
        self.kept: list[bytes] = []
        self._kept_bytes = 0
        self._cell = cell
        self._waker = waker
        self._forward: Callable[[object], object] | None = None

    def add(self, item: object) -> None:
        """Pass an item to the actor's step. Before the join, keep it and wake the actor."""
        if self._forward is not None:
            self._forward(item)
            return
        cell = self._cell
        try:  # It is encoded now, so that `emit` raises for an item that cannot be stored, as it does with an actor.
            # Both the attempt and the whole run have a limit on bytes. In a first attempt, their counts are equal.
            encoded = encode_item(cell.store, item, self._kept_bytes, self._kept_bytes)
        except CodecError as refusal:
            raise CodecError(f"{cell.name}.{HANDLER}: its step {HANDLER!r} emits {refusal}") from None
        self.kept.append(encoded)
        self._kept_bytes += len(encoded) + OVERHEAD
        self._waker.wake()

    def forward_to(self, emit: Callable[[object], object], add_encoded: Callable[[bytes], object]) -> None:
        """Connect the step that joins the attempt: `add_encoded` gets the kept items, and `emit` all later ones."""
        for encoded in self.kept:
            add_encoded(encoded)
        self._forward = emit

    def close(self) -> None:
        """Drop the reference to the step, which forms a cycle that only the garbage collector could free."""
        self._forward = None
