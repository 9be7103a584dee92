"""`Results`: what `Node.map` returns."""

import asyncio
import weakref
from collections import deque
from collections.abc import AsyncIterable, Generator, Iterable
from typing import Any, Self, cast

from ..codec.deferred_imports import with_imports_in_thread
from .dispatch.dispatcher import Dispatcher
from .dispatch.mapping import MapRun, length_of
from .dispatch.progress import Progress
from .scheduling.records import Failed, Routine


class Results[R]:
    """The results of a map: an async iterator, an awaitable that gives a list, and an async context manager.

    The remaining tasks are cancelled when the ``async with`` block ends, when `aclose` is called, when an ``await`` of
    the list is cancelled, and when the object is collected.

    Example:
        ```python
        async with node.map(render, scenes) as images:
            async for image in images:
                ...
        ```
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        routine: Routine,
        items: Iterable[Any] | AsyncIterable[Any],
        ordered: bool,
        return_exceptions: bool,
        progress: bool | str,
    ) -> None:
        """Start the map. Applications call `Node.map` instead."""
        source = items if isinstance(items, AsyncIterable) else iter(items)
        label = progress if isinstance(progress, str) else routine.name
        length = length_of(items, is_wanted=bool(progress))
        display = Progress(label, length) if progress else None
        changed = asyncio.Event()
        self._changed = changed

        def on_change() -> None:  # must not refer to `self`, or the map would never be collected
            changed.set()
            if display is not None and (live := watched()) is not None:
                display.update(live.done, is_finished=live.is_finished)

        run = MapRun(dispatcher, routine, on_change, length, is_ordered=ordered)
        self._run = run
        watched = weakref.ref(run)
        self._returns_exceptions = return_exceptions
        self._taken: deque[Any] = deque()
        self._has_failures = False
        self._finalizer = weakref.finalize(self, run.post, run.cancel)
        self._finalizer.atexit = False
        run.start(source)

    def __aiter__(self) -> Self:
        """Return the iterator itself."""
        return self

    async def __anext__(self) -> R:
        """Return the next result."""
        if not self._taken and not await self._fill():
            raise StopAsyncIteration
        return self._pop()

    def __await__(self) -> Generator[Any, None, list[R]]:
        """Return the remaining results as a list."""
        return self._all().__await__()

    async def __aenter__(self) -> Self:
        """Return the results."""
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        """Cancel the remaining tasks."""
        self._close()

    async def aclose(self) -> None:
        """Cancel the remaining tasks."""
        self._close()

    def _close(self) -> None:
        self._taken.clear()
        if self._finalizer.detach():
            self._run.cancel()

    def _pop(self) -> R:
        """Return the next result that has been taken. A failure is raised, unless exceptions count as results."""
        result: Any = self._taken.popleft()
        if type(result) is Failed:
            if not self._returns_exceptions:
                self._close()
                try:
                    raise result.error
                finally:
                    del result  # The error's traceback has this frame, so that would be a cycle.
            result = result.error
        return cast("R", result)

    async def _fill(self) -> bool:
        """Wait for more results, and return False if there are none left."""
        run = self._run
        while not self._taken:
            if (taken := await with_imports_in_thread(run.take)) is not None:
                self._taken += taken[0]
                self._has_failures = taken[1]
            elif run.is_finished:
                error = None if run.is_cancelled else run.input_error
                self._close()
                if error is not None:
                    raise error
                return False
            else:
                self._changed.clear()
                await self._changed.wait()
        return True

    async def _all(self) -> list[R]:
        results: list[R] = []
        async with self:
            while await self._fill():
                if self._has_failures:
                    results += [self._pop() for _ in range(len(self._taken))]
                else:
                    results += self._taken
                self._taken.clear()
        return results
