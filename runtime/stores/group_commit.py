"""Does things together that are asked for one by one.

What queues up while one group is under way goes into the next one. Nothing waits for company: what comes alone is
done alone, at once.

References:
    DeWitt et al. "Implementation techniques for main memory database systems". SIGMOD 1984: group commit.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Generic, TypeVar

from .interfaces import Told, settle

__all__ = ["Grouped"]

A = TypeVar("A")
R = TypeVar("R")


class Grouped(Generic[A, R]):
    """Things to do, and what does a group of them."""

    def __init__(
        self,
        do: Callable[[list[A]], Awaitable[Sequence[R | Exception]]],
        *,
        at_once: int,
        most: int,
        size: Callable[[A], int] = lambda asked: 0,
        most_bytes: int = 0,
    ) -> None:
        """Begin with nothing to do.

        Args:
            do: Does a group, and returns a result or an error for each, in order.
            at_once: Groups under way, at most.
            most: Parts of a group, at most.
            size: Returns the bytes of one.
            most_bytes: Bytes of a group, at most; one alone may have more.
        """
        self._do = do
        self._at_once = at_once
        self._most = most
        self._size = size
        self._most_bytes = most_bytes
        self._waiting: deque[tuple[A, Told[R]]] = deque()
        self._running = 0
        """Tasks that will look for what waits. One that has ended takes nothing, and is in `_tasks` for a tick more."""
        self._tasks: set[asyncio.Task[None]] = set()

    async def ask(self, asked: A) -> R:
        """Do one thing with others. If the caller is cancelled, it may be done all the same."""
        answer: asyncio.Future[R] = asyncio.get_running_loop().create_future()
        told: Told[R] = partial(settle, answer)
        self.begin(asked, told)
        try:
            return await answer
        except asyncio.CancelledError:
            with contextlib.suppress(ValueError):
                self._waiting.remove((asked, told))
            raise

    def begin(self, asked: A, told: Told[R]) -> None:
        """Do one thing with others, and tell what came of it, in a task of the group's."""
        self._waiting.append((asked, told))
        if self._running < self._at_once:
            self._running += 1
            # It serves others too: a context of its own, or the runtime would take it for the first one's turn.
            task = asyncio.get_running_loop().create_task(self._run(), context=contextvars.Context())
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def end(self) -> None:
        """Return when nothing is under way."""
        while self._tasks:
            await asyncio.wait(self._tasks)

    async def _run(self) -> None:
        try:
            while group := self._next():
                answers: Sequence[R | Exception]
                try:
                    answers = await self._do([asked for asked, _ in group])
                except Exception as error:
                    answers = [error] * len(group)
                for (_, told), found in zip(group, answers, strict=True):
                    try:
                        if isinstance(found, Exception):
                            told(None, found)
                        else:
                            told(found, None)
                    except Exception as error:  # it is that one's own: the others of the group wait for their answers
                        said = {"message": "who waited for a store failed when it was told", "exception": error}
                        asyncio.get_running_loop().call_exception_handler(said)
        finally:  # in the same step in which it has found nothing: what is asked for from here on starts a task
            self._running -= 1

    def _next(self) -> list[tuple[A, Told[R]]]:
        group: list[tuple[A, Told[R]]] = []
        length = 0
        while self._waiting and len(group) < self._most:
            length += self._size(self._waiting[0][0])
            if group and length > self._most_bytes:
                break
            group.append(self._waiting.popleft())
        return group
