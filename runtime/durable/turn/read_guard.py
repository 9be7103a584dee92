"""Detects and undoes changes that `read_only` handlers make to a durable state.

The state is encoded before and after each *step* of a handler, the code between two suspensions. A change is therefore
blamed on the handler that made it, whatever runs alongside.

That would make every read of a large state slow. There, only each handler's first steps are checked, and the state
is compared with the last save before the next transaction. Once a change was found, all calls are checked.

Reading a `functools.cached_property` of a nested record changes the encoding too. That is no fault of the handler, so
the new cached value is just removed again.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError, StoreError

from ...activation.messages.envelope import Envelope

if TYPE_CHECKING:
    from .cell import TransactionalCell

LARGE_STATE = 2 * 1024
"""The encoded size in bytes above which not every call is checked."""

FIRST_STEPS, CHECKED_BYTES = 2, 256 * 1024
"""In a large state, a handler is checked for `FIRST_STEPS` steps, and one more per time the state fits these bytes."""


class ReadGuard:
    """Watches the `read_only` turns of one activation."""

    __slots__ = ("_steps", "cell", "has_found_change")

    def __init__(self, cell: TransactionalCell) -> None:
        """Start with no handler called."""
        self.cell = cell
        self.has_found_change = False
        self._steps: dict[str, int] = {}
        """The number of steps that each handler has taken."""

    async def run(self, handle: Callable[[Envelope], Any], envelope: Envelope) -> Any:
        """Return the result of `handle`, or raise `RuntimeError` if it changed the state."""
        message = envelope.message
        turn = _WatchedTurn(self, message.name)
        if message.streams:
            envelope = replace(envelope, message=replace(message, function=partial(turn.stream, message.function)))
        turn.running = handle(envelope)
        value = await turn
        turn.raise_if_changed()
        return value

    def count_step(self, method: str) -> bool:
        """Count a handler's step, and return whether it is to be checked."""
        steps = self._steps[method] = self._steps.get(method, 0) + 1
        size = len(self.cell.state.last_saved)
        return size <= LARGE_STATE or self.has_found_change or steps <= FIRST_STEPS + CHECKED_BYTES // size

    def has_changed_since(self, snapshot: bytes) -> bool:
        """Return whether the state differs from a snapshot, after removing the cached values that it has gained."""
        state = self.cell.state
        if state.snapshot() == snapshot:
            return False
        actor: Any = self.cell.actor
        try:
            has_removed = actor is not None and state.row_format.remove_cached_since(
                actor.state, partial(state.decoded, snapshot)
            )
        except (StoreError, CodecError, TypeError):  # the snapshot does not decode, which undoing the change reports
            return True
        return not has_removed or state.snapshot() != snapshot

    def before_transaction(self) -> None:
        """Undo what unchecked steps have changed, unless that could also undo the work of a background task."""
        cell = self.cell
        cell.state.has_unchecked_reads = False
        if not cell.state.has_background_work and self.has_changed_since(cell.state.last_saved):
            self.has_found_change = True
            what = "a read_only handler or a callback changed the state; the change is undone"
            cell.host.log.error(what, actor=cell.name, handlers=sorted(self._steps))
            cell.state.restore(cell.state.last_saved)


class _WatchedTurn:
    """An awaitable that runs a coroutine, and compares the state around each of its steps."""

    __slots__ = ("_before", "_guard", "_has_changed", "_method", "running")

    running: Coroutine[Any, Any, Any]

    def __init__(self, guard: ReadGuard, method: str) -> None:
        self._guard, self._method = guard, method
        self._before: bytes | None = None
        self._has_changed = False

    def __await__(self) -> Generator[Any, Any, Any]:
        thrown: BaseException | None = None
        while True:
            self._begin_step()
            try:
                awaited = self.running.send(None) if thrown is None else self.running.throw(thrown)
            except StopIteration as stop:
                return stop.value
            finally:
                thrown = None
                self._end_step()
            try:
                yield awaited
            except BaseException as error:
                thrown = error

    def stream(self, function: Any, /, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
        """Call a streaming handler, so that a change fails the stream before its end is sent."""
        return self._items(function(*args, **kwargs))

    async def _items(self, items: Any) -> AsyncIterator[Any]:
        async with aclosing(items):
            async for item in items:
                self.raise_if_changed()
                yield item
        self._end_step()
        self.raise_if_changed()

    def raise_if_changed(self) -> None:
        if self._has_changed:
            cell = self._guard.cell
            advice = "remove read_only=True"
            if cell.kind.actor.messages[self._method].streams:
                advice = "use background=True instead and change it in `async with self.context.turn():`"
            raise RuntimeError(
                f"{cell.name}.{self._method} on node {cell.host.node_id} is read_only, but changed self.state. The "
                f"change is undone: {advice}, or work on a copy"
            )

    def _begin_step(self) -> None:
        cell = self._guard.cell
        if self._guard.count_step(self._method):
            self._before = cell.state.snapshot()
            if cell.transaction is None and self._before != cell.state.last_saved:
                cell.state.note_stray_change()  # the handler is about to show it
        else:
            cell.state.has_unchecked_reads = True

    def _end_step(self) -> None:
        cell, before, self._before = self._guard.cell, self._before, None
        if before is None or not self._guard.has_changed_since(before):
            return
        self._has_changed = self._guard.has_found_change = True
        if cell.transaction is None:
            cell.state.restore(before)
            return
        # The suspended turn may hold parts of the state, so replacing the state now would lose its later changes.
        cell.state.has_unchecked_reads = True
        if not cell.is_saving:
            cell.transaction.spoiled_by = self._method
