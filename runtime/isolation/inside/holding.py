"""`HeldManagers`: `Context.enter` in the process of an isolated actor.

Task groups and cancel scopes must be left in the task that has entered them, and cancel that task when they fail. So
each manager is held by a task of its own, and a cancellation of that task fails the actor.
"""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack
from contextvars import copy_context
from typing import Any

from ringcast._timing.cancellation import shielded

from ...workers.own_node.node_line import forwarded_turn


async def hold_until(future: asyncio.Future[Any], on_cancelled: Callable[[], None] | None = None) -> bool:
    """Wait for a future despite any cancellation, and return whether there was one. `on_cancelled` absorbs it."""
    was_cancelled = False
    while not future.done():
        try:
            await shielded(future)
        except asyncio.CancelledError:
            was_cancelled = True
            if on_cancelled is not None:
                on_cancelled()
    return was_cancelled


class HeldManagers:
    """The context managers of one activation."""

    def __init__(self, fail_actor: Callable[[], None]) -> None:
        self._fail_actor = fail_actor
        self._has_failed = False
        self._releases = AsyncExitStack()

    async def enter(self, manager: AbstractAsyncContextManager[Any] | AbstractContextManager[Any]) -> Any:
        """Enter a context manager, to be exited by `exit_all`, and return its value."""
        loop = asyncio.get_running_loop()
        entered: asyncio.Future[Any] = loop.create_future()
        released: asyncio.Future[None] = loop.create_future()

        async def hold() -> None:
            async with AsyncExitStack() as stack:
                if isinstance(manager, AbstractAsyncContextManager):
                    entered.set_result(await stack.enter_async_context(manager))
                else:
                    entered.set_result(stack.enter_context(manager))
                self._releases.push_async_callback(release)
                await hold_until(released, self.on_cancelled)

        async def release() -> None:
            released.set_result(None)
            await holder

        context = copy_context()
        context.run(forwarded_turn.set, None)  # Its tasks are ended by its exit, and not with those of the handlers.
        holder = loop.create_task(hold(), context=context)
        either: list[asyncio.Future[Any]] = [entered, holder]
        try:
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            if not entered.done():
                holder.cancel()
                await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            raise
        return entered.result() if entered.done() else holder.result()

    def on_cancelled(self) -> None:
        """Fail the actor, because the running task holds a group that has failed. The task lives on, to exit that."""
        task = asyncio.current_task()
        assert task is not None
        task.uncancel()
        if not self._has_failed:
            self._has_failed = True
            self._fail_actor()

    async def exit_all(self) -> None:
        """Exit the managers in reverse order, even if one raises."""
        await self._releases.aclose()
