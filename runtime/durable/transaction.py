"""Defers the effects of a durable actor's turn until the turn is saved.

A turn's *effects* are its tells, spawns and timers. They are validated and copied when the handler requests them, run
in order after the save, and discarded on rollback. If the process dies between the save and an effect, the effect is
lost, as any told message may be; `outbox` has the messages that are not.

References:
    Strom, Yemini. "Optimistic recovery in distributed systems". TOCS 1985: output commit.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from ...actors.context import Timer
from ...actors.reminders import Cron
from ...actors.turn import Turn
from ..activation.timers import start_timer, timer_message

if TYPE_CHECKING:
    from ..activation.cell import Cell

Effect = Callable[[], Awaitable[None] | None]
ItemChanges = tuple[tuple[str, bytes | None], ...]
"""See `Write.items`."""


class Transaction:
    """One turn of a durable actor.

    Attributes:
        turn: The running turn.
        is_deleting: Whether the save deletes the state, unless the turn changes it again.
        items: Changes to the row's items, which the next save writes.
        spoiled_by: A `read_only` handler that changed the state during the turn, which then must not be saved.
        receipt: The item which records that a sent message was handled. Only the turn's last save writes it.
        before: The encoded state at the start, if it had changes from outside any turn, which a rollback keeps.
        is_over: Whether the handler has ended, so that its tasks can add nothing more.
        has_company: Whether a task of another turn has run meanwhile, and may have changed the state.
    """

    __slots__ = (
        "_effects",
        "before",
        "has_company",
        "is_deleting",
        "is_over",
        "items",
        "receipt",
        "spoiled_by",
        "turn",
    )

    def __init__(self, turn: Turn) -> None:
        """Start with no effects."""
        self.turn = turn
        self.is_deleting = self.is_over = self.has_company = False
        self.items: ItemChanges = ()
        self.receipt: ItemChanges = ()
        self.before: bytes | None = None
        self.spoiled_by: str | None = None
        self._effects: list[tuple[Effect, Callable[[], object] | None]] | None = None

    def keep(self, effect: Effect, undo: Callable[[], object] | None = None) -> None:
        """Defer an effect until the turn is saved.

        Args:
            effect: Performs the effect.
            undo: Reverts any bookkeeping for the effect on rollback.
        """
        if self._effects is None:
            self._effects = []  # most turns have none
        self._effects.append((effect, undo))

    @property
    def has_effects(self) -> bool:
        """Whether any effect is deferred."""
        return bool(self._effects)

    async def release(self) -> None:
        """Run the deferred effects in order. Errors are only logged, because the turn is already saved."""
        effects, self._effects = self._effects, None
        for effect, _ in effects or ():
            try:
                done = effect()
                if done is not None:
                    await done
            except Exception as error:
                cell: Cell = self.turn[0]
                cell.host.log.error("an effect of a saved turn failed", actor=cell.name, exc_info=error)

    def discard(self) -> None:
        """Drop the deferred effects, calling their undo functions in reverse order."""
        effects, self._effects = self._effects, None
        for _, undo in reversed(effects or ()):
            if undo is not None:
                undo()

    def timer(
        self, cell: Cell, first: float, every: float | Cron | None, method: Callable[..., Any], args: tuple[Any, ...]
    ) -> Timer:
        """Return a timer that starts with the save; see `start_timer`."""
        timer_message(cell, first, every, method)
        started: list[Timer] = []
        is_cancelled = False

        def start() -> None:
            if not is_cancelled:
                started.append(start_timer(cell, first, every, method, args))

        def cancel() -> None:
            nonlocal is_cancelled
            is_cancelled = True
            for timer in started:
                timer.cancel()

        self.keep(start)
        return Timer(cancel)
