"""`EarlyContext`: implements ``current_run().context`` for a job whose actor has not been started."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any, cast

if TYPE_CHECKING:
    from ....actors.context import Activation
    from .job import ShortJob


class EarlyContext:
    """Delegates to the cell's usual context. Whatever is awaited there first wakes the actor, and waits for it.

    Refs, the log, and the handles of locks, topics and queues need no actor, so a job that uses them stays short.
    """

    def __init__(self, job: ShortJob) -> None:
        self._job = job
        self._usual = job.cell.create_context()

    def create_context(self) -> Activation:
        """See `ActivationProvider`."""
        return cast("Activation", self)

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._usual, name)
        if inspect.iscoroutinefunction(getattr(type(self._usual), name)):
            return partial(self._call_with_actor, member)
        return member

    async def _call_with_actor(self, method: Callable[..., Awaitable[Any]], *args: Any) -> Any:
        await self._job.wait_for_actor()
        return await method(*args)

    # ---- the methods that need the actor, although they are not async ----

    def until(self, condition: Callable[[], Any], timeout: float | None) -> Coroutine[Any, Any, Any]:
        return self._call_with_actor(self._usual.until, condition, timeout)

    @contextlib.asynccontextmanager
    async def turn(self) -> AsyncGenerator[None]:
        await self._job.wait_for_actor()
        async with self._usual.turn():
            yield

    def create_task(self, coroutine: Coroutine[Any, Any, Any], name: str | None) -> asyncio.Task[Any]:
        self._job.waker.wake()  # The task may outlive the function, and its exception fails the actor.
        return self._usual.create_task(coroutine, name)
