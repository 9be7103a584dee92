"""The reader's side of a streamed reply."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any

from ringcast.errors import MAYBE_EXECUTED, CallError

from ...actors.messages import Message
from ...actors.ref import ActorRef
from ..activation.streams import WINDOW

if TYPE_CHECKING:
    from .router import Router


class Inflow(AsyncIterator[Any]):
    """The reader's side: what ``ref.count_to(3)`` returns. Asked for at the first item.

    It closes on `aclose()`, when it is collected, and when the reading task is cancelled.
    """

    def __init__(
        self, router: Router, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        """Keep the call; nothing is sent yet."""
        self._router = router
        self._call = (ref, message, args, kwargs)
        self._items: deque[Any] = deque()
        self._taken = 0
        self._wake: asyncio.Future[None] | None = None
        self._number = 0
        self.limit = 0.0
        self._error: BaseException | None = None
        self._ended = False
        self.held = (ref._type_name, ref._key)
        self.holder: object = None
        """Who holds the actor's turn through this stream, if it does."""

    def __aiter__(self) -> Inflow:
        """Return itself."""
        return self

    async def __anext__(self) -> Any:
        """Return the next item.

        Raises:
            StopAsyncIteration: When the stream has ended.
            CallTimeout: When the handler yields nothing for the ask's limit.
            CallError: When the stream was lost.
        """
        if not self._number and not self._ended:
            self._number = self._router.open_stream(self, *self._call)
        while not self._items:
            if self._error is not None:
                error, self._error = self._error, None
                self._finish()
                raise error
            if self._ended:
                raise StopAsyncIteration
            self._wake = asyncio.get_running_loop().create_future()
            try:
                async with asyncio.timeout(self.limit):
                    await self._wake
            except TimeoutError:
                await self.aclose()
                raise self._router.silent_stream(self._call[0], self._call[1], self.limit) from None
            except asyncio.CancelledError:
                await self.aclose()
                raise
            finally:
                self._wake = None
        self._taken += 1
        if self._taken >= WINDOW // 2 and not self._ended:
            self._router.pull(self._number, self._taken)
            self._taken = 0
        return self._items.popleft()

    async def aclose(self) -> None:
        """End the stream at its owner, too; any number of times."""
        if not self._ended:
            self._finish()
            if self._number:
                self._router.abandon(self._number)
        self._items.clear()

    async def asend(self, value: None) -> Any:
        """Return the next item; a stream takes no values."""
        if value is not None:
            raise TypeError("a streamed reply takes no values")
        return await self.__anext__()

    async def athrow(self, *error: Any) -> Any:
        """Close the stream and raise the error here; it does not travel."""
        await self.aclose()
        raise error[-1] if isinstance(error[-1], BaseException) else error[0]

    def __del__(self) -> None:
        """Close when nobody holds the iterator any more."""
        if self._number and not self._ended:
            self._ended = True
            self._router.abandon_later(self._number, self.holder)

    def feed(self, item: Any) -> None:
        """Take an item that has arrived; an owner that sends more than there is room for is left."""
        if len(self._items) >= 2 * WINDOW:
            self._items.clear()
            self.fail(CallError("the stream's owner sent more items than it was asked for", certainty=MAYBE_EXECUTED))
            self._router.abandon_later(self._number, self.holder)
            return
        self._items.append(item)
        self._rouse()

    def fail(self, error: BaseException) -> None:
        """End with an error, after the items that have arrived."""
        self._error = error
        self._rouse()

    def end(self) -> None:
        """End, after the items that have arrived."""
        self._finish()
        self._rouse()

    def _finish(self) -> None:
        self._ended = True
        self._router.stream_closed(self)

    def _rouse(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)
