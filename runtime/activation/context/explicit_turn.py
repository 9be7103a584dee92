"""`ExplicitTurn`: the block of ``async with context.turn()``, an exclusive turn for code that holds none.

The block runs in the task that entered it. The cell meanwhile runs a stand-in handler that only waits for the block's
end, so the turn is excluded, saved and rolled back like any other.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable
from types import TracebackType
from typing import TYPE_CHECKING, Any, Protocol

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, ActorStopped, StoreError

from ....actors.messages import HandlerOptions, Message
from ....actors.turn import Turn, running_turn, set_turn
from ..messages.envelope import Envelope

if TYPE_CHECKING:
    from ..cell import Cell


FIRST_CHECK, NEXT_CHECKS = 0.1, 1.0
"""Seconds after which a waiting block looks whether the turn ahead of it waits for it."""


class TurnRequest(Protocol):
    """An exclusive turn that goes ahead of the mailbox, and is served even while the activation ends.

    Attributes:
        envelope: Has the turn's handler, and the request as its sink.
    """

    envelope: Envelope

    @property
    def task(self) -> asyncio.Task[Any] | None:
        """The task that does the turn's work, if that is not the cell's own."""
        ...

    def may_begin(self) -> bool:
        """Return whether the turn is still wanted."""
        ...

    async def run(self, turn: Awaitable[Any]) -> None:
        """Await the turn."""
        ...

    def close(self) -> None:
        """Note that the request is over, whatever has become of it."""
        ...


def turn_holders(cell: Cell) -> list[Any]:
    """Return the tasks that must go on before any further turn can begin."""
    holders: list[Any] = [cell.task, cell.lifespan and cell.lifespan.task]
    if cell.requests and cell.current is cell.requests[0].envelope:
        holders.append(cell.requests[0].task)
    if cell.side is not None and cell.side.blocking:
        holders += [task for _, task, _, blocks in cell.side_turns if blocks]
    return holders


class _Undone(Exception):
    """Rolls back the turn of a block that has raised."""


class ExplicitTurn:
    """One block. It is also the sink of its stand-in's message, and so learns whether the turn was saved."""

    def __init__(self, cell: Cell) -> None:
        """Prepare a turn of the actor in `cell`."""
        self._cell = cell
        self.peer = cell.host.node_id
        self.task = asyncio.current_task()
        self._outer: Turn | None = None
        self._turn: Turn | None = None
        self._cancellations = 0
        """The task's count of cancellations when the block began."""
        self._guard: asyncio.TimerHandle | None = None
        self._granted: asyncio.Future[int] = cell.host.loop.create_future()
        self._left: asyncio.Future[bool] = cell.host.loop.create_future()
        """Whether the block ended without an exception."""
        self._ended: asyncio.Future[BaseException | None] = cell.host.loop.create_future()

    async def __aenter__(self) -> None:
        """Wait for the turn."""
        cell = self._cell
        if self._granted.done():
            raise RuntimeError(f"a block of {cell.name} was entered twice: call context.turn() for each `async with`")
        self.task, self._outer = asyncio.current_task(), running_turn()
        own = self._outer if self._outer is not None and self._outer.cell is cell else None
        self._check(own)
        name, trace = ("turn", None) if own is None else (own.envelope.message.name, own.envelope.trace)
        message = Message(cell.kind.name, name, self._stand_in, False, HandlerOptions(), False, cell.kind.is_durable)
        self.envelope = Envelope(message, sink=self, trace=trace)
        if cell.task is not None or (cell.side is not None and cell.side.blocking):
            timeout = cell.host.router.ask_timeout
            limit = math.inf if own is None else min(own.envelope.deadline, monotonic() + timeout)
            self._guard = cell.host.loop.call_later(FIRST_CHECK, self._check_deadlock, own, limit)
        cell.request_turn(self)
        if own is not None and cell.side is not None:
            cell.side.enter_block(own.number, self.task)
        try:
            number = await self._granted
        except BaseException:
            self._left.set_result(False)
            self._leave()
            raise
        finally:
            if self._guard is not None:
                self._guard.cancel()
        self._cancellations = 0 if self.task is None else self.task.cancelling()
        envelope = self.envelope if own is None else own.envelope  # the call's caller and deadline stay
        self._turn = Turn(cell, number, envelope)
        set_turn(self._turn)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Wait until the turn is saved or rolled back, and raise if it could not be saved."""
        if running_turn() is self._turn:  # the garbage collector closes a coroutine in another context
            set_turn(self._outer)
        self._left.set_result(error is None)
        try:
            if error is None:
                await self._commit()
            elif not isinstance(error, GeneratorExit):
                await self._roll_back(error)
        finally:
            self._leave()

    async def _roll_back(self, error: BaseException) -> None:
        """Wait for the rollback. The turn never sees the block's error, so its explanation is raised here."""
        transaction = self._cell.transaction
        explained = error if transaction is None else transaction.explain(error)
        await self._ended
        if explained is not error:
            raise explained from error

    async def _commit(self) -> None:
        """Wait for the save, which nothing can stop now. A cancellation is raised only if the block was undone."""
        cancelled: asyncio.CancelledError | None = None
        while not self._ended.done():
            try:
                await asyncio.shield(self._ended)
            except asyncio.CancelledError as error:
                if self._cell.host.runners.is_closed:
                    raise
                cancelled = error
        failure = self._ended.result()
        if cancelled is not None:
            if failure is not None and not (isinstance(failure, StoreError) and failure.certainty is not NOT_SENT):
                raise cancelled
            self._cell.host.loop.call_soon(self._cancel_again, cancelled.args[:1])
        if failure is not None:
            raise failure

    def _cancel_again(self, message: tuple[Any, ...]) -> None:
        """Cancel the task where it next waits, unless a timeout around the block has withdrawn the cancellation."""
        if self.task is not None and self.task.cancelling() > self._cancellations and self.task.cancel(*message):
            self.task.uncancel()  # it is the same cancellation

    def _leave(self) -> None:
        if self._outer is not None and self._outer.cell is self._cell and self._cell.side is not None:
            self._cell.side.leave_block(self._outer.number, self.task)

    def _check(self, own: Turn | None) -> None:
        cell = self._cell
        if not cell.is_sound or (own is not None and own.number < cell.first_turn):
            raise self._is_over()
        if own is not None and own.envelope.message.options.read_only and cell.is_running(own.number):
            raise RuntimeError(
                f"context.turn() was called in {cell.name}.{own.envelope.message.name}, which is read_only: mark it "
                f"@handler(background=True) instead"
            )
        if self.task in turn_holders(cell):
            raise self._inside_turn()

    def _check_deadlock(self, own: Turn | None, limit: float) -> None:
        """Give up if a running turn awaits this task.

        A task group or `asyncio.wait` hides what it awaits. So also give up if the turn that started the task still
        runs at the monotonic time `limit`.
        """
        cell, waiting, is_awaited = self._cell, turn_holders(self._cell), False
        if self._granted.done():
            return
        while waiting and not is_awaited:
            future = waiting.pop()
            is_awaited = future is self.task
            if (awaited := getattr(future, "_fut_waiter", None)) is not None:
                waiting.append(awaited)
            waiting += getattr(future, "_children", ())  # of `gather`
        if own is not None and monotonic() >= limit and cell.is_running(own.number):
            is_awaited |= cell.side is None or own.number not in cell.side or cell.side.blocks(own.number)
        if is_awaited:
            self._granted.set_exception(self._inside_turn())
        else:
            self._guard = cell.host.loop.call_later(NEXT_CHECKS, self._check_deadlock, own, limit)

    def _inside_turn(self) -> RuntimeError:
        return RuntimeError(
            f"context.turn() would wait for itself: it was called inside a turn of {self._cell.name}, or in a task "
            f"that the turn awaits. Leave it out there, or mark the handler @handler(background=True)"
        )

    def _is_over(self) -> ActorStopped:
        name = self._cell.name
        what = f"context.turn() came too late: the activation of {name} on node {self.peer} has ended or was replaced"
        return ActorStopped(what, certainty=NOT_SENT, actor=name, node=self.peer)

    # ---- for the cell ----------------------------------------------------------------------------

    def may_begin(self) -> bool:
        """Return whether the block still waits, and can have its turn. If it cannot, it gets an error."""
        if not self._cell.is_sound and not self._granted.done():
            self._granted.set_exception(self._is_over())
        return not self._granted.done()

    async def run(self, turn: Awaitable[Any]) -> None:
        """Await the stand-in's turn. The exception of a block is its own business, and is not raised here."""
        with contextlib.suppress(_Undone):
            await turn
        self.reply(0, None)

    async def _stand_in(self, _actor: object) -> None:
        if not self._granted.done():
            self._granted.set_result(self._cell.turn)
        cancelled: asyncio.CancelledError | None = None
        while not self._left.done():
            try:
                await asyncio.shield(self._left)
            except asyncio.CancelledError as error:  # the turn lasts until the block has ended
                if self._cell.host.runners.is_closed or self.task is None:
                    raise
                cancelled = error
                self.task.cancel()
        if cancelled is not None:
            raise cancelled
        if not self._left.result():
            raise _Undone

    def reply(self, number: int, value: Any) -> None:
        """Report that the turn has ended."""
        if not self._ended.done():
            self._ended.set_result(None)

    def fail(self, number: int, error: BaseException) -> None:
        """Report that the turn could not begin, or was not saved."""
        if not self._granted.done():
            self._granted.set_exception(error)
        if not self._ended.done():
            self._ended.set_result(error)

    def close(self) -> None:
        """End the block's waits, if the turn has ended without a report."""
        if not self._ended.done():
            self.fail(0, self._is_over())

    item = reply

    def end(self, number: int) -> None:
        """Do nothing: the stand-in does not stream."""
