"""The runtime's implementation of a durable actor's `Context`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ...actors.reminders import Schedule
from ..activation.context import ActivationContext

if TYPE_CHECKING:
    from .durable_cell import DurableCell


class DurableContext(ActivationContext):
    """Implements the `Context` of a durable actor."""

    __slots__ = ("_durable",)

    def __init__(self, cell: DurableCell) -> None:
        """Bind to the activation in `cell`."""
        super().__init__(cell)
        self._durable = cell

    async def save(self) -> None:
        """Save the state now."""
        await self._durable.save()

    async def delete_state(self) -> None:
        """Delete the state with the turn's save."""
        await self._durable.delete_state()

    def send(self, method: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        """Save a message with the state, and deliver it afterwards."""
        cell = self._durable
        cell.require_change("context.send()")
        cell.store.post.require_sender(cell)
        cell.open_outbox().send(method, args, kwargs)

    async def remind(self, name: str, when: Schedule, method: Callable[..., Any], args: tuple[Any, ...]) -> None:
        """Store a reminder with the state."""
        await self._durable.remind(name, when, method, args)

    async def forget(self, name: str) -> bool:
        """Remove a reminder; return whether it existed."""
        self._durable.require_transaction("context.forget()")
        return self._durable.reminders.forget(name)
