"""`IsolatedStream`: iterates over a generator in an isolated object's process.

It is a class and not an async generator, because of how a ``break`` ends it. asyncio finalizes an abandoned async
generator in a later task, so the caller's next call would overtake the closing. ``__del__`` runs at once.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any, NoReturn


class IsolatedStream[R](AsyncGenerator[R]):
    """The result of `Isolated.stream`."""

    def __init__(
        self,
        fetch: Callable[[bool], Awaitable[tuple[R, ...]]],
        close: Callable[[], Awaitable[None]],
        abandon: Callable[[], None],
    ) -> None:
        """Create a stream whose generator starts when the first item is requested.

        Args:
            fetch: Takes whether this is the first item. Returns a tuple with the item, or an empty one at the end.
            close: Closes the generator.
            abandon: Has the generator closed before the next call, without waiting. Any thread may call it.
        """
        self._fetch = fetch
        self._close = close
        self._abandon = abandon
        self._has_begun = False
        self._has_ended = False

    async def asend(self, value: None, /) -> R:
        """Return the next item. An error or a cancellation ends the stream, as it ends an async generator."""
        if self._has_ended:
            raise StopAsyncIteration
        is_first = not self._has_begun
        self._has_begun = True
        try:
            fetched = await self._fetch(is_first)
        except BaseException:
            self._has_ended = True
            self._abandon()
            raise
        if not fetched:
            self._has_ended = True
            raise StopAsyncIteration
        return fetched[0]

    async def athrow(self, error: Any, value: object = None, traceback: object = None, /) -> NoReturn:
        """Close the generator, and raise the error here."""
        await self.aclose()
        raise error

    async def aclose(self) -> None:
        """Close the generator, and wait for its clean-up."""
        is_open = self._has_begun and not self._has_ended
        self._has_ended = True
        if is_open:
            try:
                await self._close()
            except BaseException:
                self._abandon()  # the request may have been cancelled before it was sent
                raise

    def __del__(self) -> None:
        """Close the generator of a stream whose reader has left."""
        if self._has_begun and not self._has_ended:
            self._abandon()
