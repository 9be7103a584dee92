"""`ReadGuard`: detects and undoes changes that `read_only` handlers make to a durable state.

Such a handler has no transaction, so its change would be saved by whichever turn comes next, or lost.

The state is encoded before and after each *step* of a handler, the code between two suspensions. A change is therefore
blamed on the handler that made it, whatever runs alongside.

That would make every read of a large state slow. There, only each handler's first steps are checked, and the state
is compared with the last save before the next transaction. Once a change was found, all steps are checked.

Reading a `functools.cached_property` of a nested record changes the encoding too. That is no fault of the handler, so
the new cached value is just removed again.
"""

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
"""The encoded size in bytes above which not every step is checked."""

FIRST_STEPS = 2
"""The steps of each handler, over all its calls, that are checked however large the state is."""

CHECKED_BYTES = 256 * 1024
"""Further steps of a handler are checked until their sizes of the state add up to this."""


class ReadGuard:
    """Watches the `read_only` turns of one activation.

    Attributes:
        cell: The activation.
        has_found_change: Whether a `read_only` handler was ever caught, after which every step is checked.
    """

    __slots__ = ("_steps", "cell", "has_found_change")

    def __init__(self, cell: TransactionalCell) -> None:
        self.cell = cell
        self.has_found_change = False
        self._steps: dict[str, int] = {}
        """The number of steps that each handler has taken, by its name."""

    async def run(self, run_handler: Callable[[Envelope], Any], envelope: Envelope) -> Any:
        """Run a `read_only` handler and return its result, or raise `RuntimeError` if it has changed the state."""
        message = envelope.message
        turn = _WatchedTurn(self, message.name)
        if message.streams:
            # A stream's items are sent while its handler runs, so a check at the end would come too late.
            watched_message = replace(message, function=partial(turn.stream, message.function))
            envelope = replace(envelope, message=watched_message)
        turn.coroutine = run_handler(envelope)
        value = await turn
        turn.raise_if_changed()
        return value

    def count_step(self, method: str) -> bool:
        """Count a step of the handler `method`, and return whether the state is to be compared around it."""
        steps = self._steps.get(method, 0) + 1
        self._steps[method] = steps
        size = len(self.cell.state.last_saved)
        return size <= LARGE_STATE or self.has_found_change or steps <= FIRST_STEPS + CHECKED_BYTES // size

    def has_changed_since(self, snapshot: bytes) -> bool:
        """Return whether the state differs from an encoding of it, after removing the cached values it has gained."""
        state = self.cell.state
        if state.snapshot() == snapshot:
            return False
        actor: Any = self.cell.actor
        if actor is None:
            return True
        try:
            had_cached_values = state.row_format.remove_cached_since(actor.state, partial(state.decoded, snapshot))
        except StoreError, CodecError, TypeError:  # The snapshot does not decode. Undoing the change reports that.
            return True
        return not had_cached_values or state.snapshot() != snapshot

    def before_transaction(self) -> None:
        """Undo what unchecked steps have changed, so that the transaction which is about to begin does not save it."""
        cell = self.cell
        state = cell.state
        state.has_unchecked_reads = False
        if state.has_background_work:  # The change may be that of a task, which must not be undone.
            return
        if self.has_changed_since(state.last_saved):
            self.has_found_change = True
            event = "a read_only handler or a callback changed the state; the change is undone"
            cell.host.log.error(event, actor=cell.name, handlers=sorted(self._steps))
            state.restore(state.last_saved)


class _WatchedTurn:
    """An awaitable that drives a handler's coroutine, and compares the state around each of its steps."""

    __slots__ = ("_guard", "_has_changed", "_method", "_state_before_step", "coroutine")

    coroutine: Coroutine[Any, Any, Any]

    def __init__(self, guard: ReadGuard, method: str) -> None:
        self._guard = guard
        self._method = method
        self._state_before_step: bytes | None = None
        """None between steps, and during a step that is not checked."""
        self._has_changed = False

    def __await__(self) -> Generator[Any, Any, Any]:
        """Do what ``await self.coroutine`` does, with a check before and after each step."""
        thrown: BaseException | None = None
        while True:
            self._begin_step()
            try:
                awaited = self.coroutine.send(None) if thrown is None else self.coroutine.throw(thrown)
            except StopIteration as stop:
                return stop.value
            finally:
                thrown = None
                self._end_step()
            try:
                yield awaited
            except BaseException as error:  # such as a cancellation, which is passed on to the handler
                thrown = error
            del awaited  # a failed future would refer to this frame through its exception

    def stream(self, function: Any, /, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
        """Call a streaming handler, so that a change fails the stream before its next item or its end is sent."""
        return self._checked_items(function(*args, **kwargs))

    async def _checked_items(self, items: Any) -> AsyncIterator[Any]:
        """Yield the items of a handler's async generator, until it is found to have changed the state."""
        async with aclosing(items):
            async for item in items:
                self.raise_if_changed()
                yield item
        self._end_step()  # The step would only end after the end of the stream was sent.
        self.raise_if_changed()

    def raise_if_changed(self) -> None:
        """Raise `RuntimeError` if a step of the handler has changed the state."""
        if not self._has_changed:
            return
        cell = self._guard.cell
        handler = cell.actor_class.actor.messages[self._method]
        advice = "remove read_only=True"
        if handler.streams:
            advice = "use background=True instead and change it in `async with self.context.turn():`"
        raise RuntimeError(
            f"{cell.name}.{self._method} on node {cell.host.node_id} is read_only, but changed self.state. The "
            f"change is undone: {advice}, or work on a copy"
        )

    def _begin_step(self) -> None:
        """Encode the state if the step is to be checked. Otherwise leave the check to the next transaction."""
        cell = self._guard.cell
        if not self._guard.count_step(self._method):
            cell.state.has_unchecked_reads = True
            return
        self._state_before_step = cell.state.snapshot()
        if cell.transaction is None and self._state_before_step != cell.state.last_saved:
            # Something else has changed the state outside any turn. The handler may show that, so it must be saved.
            cell.state.save_stray_change()

    def _end_step(self) -> None:
        """If a checked step has changed the state, undo that, or fail the transaction that is open alongside."""
        before = self._state_before_step
        self._state_before_step = None
        if before is None or not self._guard.has_changed_since(before):
            return
        cell = self._guard.cell
        self._has_changed = True
        self._guard.has_found_change = True
        if cell.transaction is None:
            cell.state.restore(before)
            return
        # The suspended turn may hold parts of the state, so replacing the state now would lose its later changes. That
        # turn fails instead. If it is being saved already, the change is undone before the next transaction.
        cell.state.has_unchecked_reads = True
        if not cell.is_saving:
            cell.transaction.spoiled_by = f"the read_only handler {self._method}"
