"""`Lifespan`: the task of one activation that runs `on_start` and `on_stop`, and holds its context managers.

Task groups and cancel scopes must be left in the task that entered them, and cancel that task when a child fails. Turns
run in pooled tasks that serve many actors, so these get a task of their own. It exists only while the activation holds
something: a manager from `Context.enter`, or whatever `on_start` has left for `on_stop`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING, Any

from ....actors.actor import Actor
from ....actors.turn import Turn, current_turn, running_turn, set_turn
from ..tasks.supervised_tasks import fail_by_task

if TYPE_CHECKING:
    from ..cell import Cell

Work = Callable[[], Awaitable[Any]]
Outcome = asyncio.Future[tuple[Any, BaseException | None]]
Manager = AbstractAsyncContextManager[Any] | AbstractContextManager[Any]


class Lifespan:
    """Runs pieces of work one after another, in one task."""

    __slots__ = ("_cell", "_is_closed", "_is_interrupted", "_jobs", "_stack", "_wake", "task")

    def __init__(self, cell: Cell) -> None:
        """Start the task."""
        self._cell = cell
        self._stack: AsyncExitStack | None = None
        self._jobs: deque[tuple[Work, Turn | None, Outcome]] = deque()
        """The running piece of work, and those that wait."""
        self._wake: asyncio.Future[None] | None = None
        self._is_interrupted = self._is_closed = False
        self.task = cell.host.background(self._live())

    async def start(self, on_start: Work) -> None:
        """Run `on_start`. End the task afterwards if the activation has nothing to exit."""
        await self.run(on_start)
        actor = self._cell.actor
        if self._stack is None and not self._jobs and (actor is None or type(actor).on_stop is Actor.on_stop):
            self._end()

    async def enter(self, manager: Manager) -> Any:
        """Enter a context manager, to be exited by `close`, and return its value."""
        if self._stack is None:
            self._stack = AsyncExitStack()
        if not self._jobs or asyncio.current_task() is self.task:
            return await self.run(partial(_enter, self._stack, manager))
        beside = Lifespan(self._cell)  # the running work may be waiting for this, as in a `gather` in `on_start`
        self._stack.push_async_callback(beside.close)
        return await beside.enter(manager)

    async def close(self) -> None:
        """Exit the context managers in reverse order, and end the task. Errors are logged."""
        host, stack = self._cell.host, self._stack
        try:
            if stack is not None:
                async with asyncio.timeout(host.lifecycle.stop_timeout_of(self._cell)):
                    await self.run(stack.aclose)
        except (Exception, SystemExit, BaseExceptionGroup) as error:
            host.log.error("a context manager of an actor failed", actor=self._cell.name, exc_info=error)
        finally:
            self._end()

    async def run(self, work: Work) -> Any:
        """Run `work` in the task, as part of the current turn. Cancelling the caller cancels the work."""
        if asyncio.current_task() is self.task or self.task.done():
            return await work()
        done: Outcome = self._cell.host.loop.create_future()
        self._jobs.append((work, running_turn(), done))
        self._wake_up()
        try:
            value, error = await asyncio.shield(done)
        except asyncio.CancelledError:
            if self._wake is None and self._jobs and self._jobs[0][2] is done and not self._is_interrupted:
                self._is_interrupted = self.task.cancel()
                ends: list[asyncio.Future[Any]] = [done, self.task]
                await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            done.cancel()
            raise
        if error is not None:
            raise error
        return value

    def _end(self) -> None:
        self._is_closed = True
        self._wake_up()
        if self._cell.lifespan is self:
            self._cell.lifespan = None

    def _wake_up(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)

    async def _live(self) -> None:
        host = self._cell.host
        while self._jobs or not self._is_closed:
            if self._jobs:
                await self._run_first()
                continue
            self._wake = host.loop.create_future()
            try:
                await self._wake
            except asyncio.CancelledError:
                self.task.uncancel()
                host.loop.call_soon(self._fail_actor)
            finally:
                self._wake = None
            if host.runners.is_closed:
                break
        if host.runners.is_closed and not self._is_closed:  # the node has stopped without ending the activation
            await self.close()

    async def _run_first(self) -> None:
        work, turn, done = self._jobs[0]
        value = None
        failure: BaseException | None = None
        set_turn(turn)
        try:
            value = None if done.cancelled() else await work()
        except GeneratorExit:
            raise
        except asyncio.CancelledError as error:
            failure = self._cancelled()
            failure.__cause__ = error
        except BaseException as error:
            failure = error
        set_turn(None)
        self._jobs.popleft()
        self._is_closed |= self._cell.host.runners.is_closed and self._stack is None
        if self._is_interrupted:
            self._is_interrupted = False
            self.task.uncancel()
        if not done.done():
            done.set_result((value, failure))

    def _fail_actor(self) -> None:
        """End the activation, because a task group that it holds has failed. Its exit then raises the reason."""
        cell = self._cell
        if cell.life.is_serving and not (self._is_closed or cell.host.is_leaving or cell.host.ended):
            cell.host.log.error("actor failed", actor=cell.name, exc_info=(error := self._cancelled()))
            is_busy = cell.current is not None or bool(cell.side)
            fail_by_task(cell, error)
            if is_busy:
                cell.cancel_turns()

    def _cancelled(self) -> RuntimeError:
        return RuntimeError(f"a task group or cancel scope that {self._cell.name} holds was cancelled")


async def _enter(stack: AsyncExitStack, manager: Manager) -> Any:
    token = current_turn.set(None)  # the manager's own tasks are ended by its exit, not with those of the handlers
    try:
        if isinstance(manager, AbstractAsyncContextManager):
            return await stack.enter_async_context(manager)
        return stack.enter_context(manager)
    finally:
        current_turn.reset(token)
