"""The reader's side of a streamed reply."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Any

from ringcast.errors import MAYBE_EXECUTED, CallError

from ...actors.messages import Message
from ...actors.ref import ActorRef
from ...actors.turn import holding_back
from ..activation.turns.streams import WINDOW

if TYPE_CHECKING:
    from .router import Router


class StreamReader(AsyncIterator[Any]):
    """The async iterator returned by calling a streaming handler, such as ``ref.count_to(3)``.

    The request is sent on the first iteration. The stream closes on `aclose()`, on garbage collection, and when the
    reading task is cancelled.
    """

    on_end: Callable[[BaseException | None], None] | None = None
    """Called once when the stream ends, with its error if it failed."""

    def __init__(
        self, router: Router, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        """Store the call without sending it."""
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
        """The key in `Router.holding`, while this stream occupies its actor."""

    def __aiter__(self) -> StreamReader:
        """Return itself."""
        return self

    async def __anext__(self) -> Any:
        """Return the next item.

        Raises:
            StopAsyncIteration: If the stream has ended.
            CallTimeout: If the handler yields nothing within the call's timeout.
            CallError: If the stream was lost.
        """
        if not self._number and not self._ended and (shared := holding_back()) is not None:
            await shared.earlier_saved()
        if not self._number and not self._ended:
            self._number = self._router.open_stream(self, *self._call)
        while not self._items:
            if self._error is not None:
                error, self._error = self._error, None
                self._finish()
                raise error
            if self._ended:
                raise StopAsyncIteration
            self._router.require_loop(self._call[1].name)
            self._wake = self._router.loop.create_future()
            try:
                async with asyncio.timeout(self.limit):
                    await self._wake
            except TimeoutError:
                ref, message, *_ = self._call
                self._report_end(error := self._router.silent_stream(ref, message, self.limit))
                await self.aclose()
                raise error from None
            except asyncio.CancelledError:
                await self.aclose()
                raise
            finally:
                self._wake = None
        self._taken += 1
        if self._taken >= WINDOW // 2 and not self._ended:
            self._router.require_loop(self._call[1].name)
            self._router.pull(self._number, self._taken)
            self._taken = 0
        return self._items.popleft()

    async def aclose(self) -> None:
        """Close the stream and cancel its handler. Safe to call repeatedly."""
        if not self._ended:
            if self._number:
                self._router.require_loop("aclose")
            self._finish()
            if self._number:
                self._router.abandon(self._number)
        self._items.clear()

    async def asend(self, value: None) -> Any:
        """Return the next item. `value` must be None."""
        if value is not None:
            raise TypeError("a streamed reply takes no values")
        return await self.__anext__()

    async def athrow(self, *error: Any) -> Any:
        """Close the stream and raise the error locally. The handler does not receive it."""
        await self.aclose()
        raise error[-1] if isinstance(error[-1], BaseException) else error[0]

    def __del__(self) -> None:
        """Close the stream when the iterator is garbage-collected."""
        if self._number and not self._ended:
            self._ended = True
            self._router.abandon_later(self._number, self.holder)
            if self.on_end is not None and not self._router.loop.is_closed():
                self._router.loop.call_soon_threadsafe(self.on_end, None)

    def allow(self, limit: float, once: str | None) -> None:
        """Give each item `limit` seconds. `once` is the ref's idempotency key."""
        if once is not None:
            raise TypeError("a stream takes no idempotency key: there is no single reply to store")
        self.limit = limit

    def feed(self, item: Any) -> None:
        """Buffer a received item. Fail the stream if the producer overruns its window."""
        if len(self._items) >= 2 * WINDOW:
            self._items.clear()
            self.fail(CallError("the stream's owner sent more items than it was asked for", certainty=MAYBE_EXECUTED))
            self._router.abandon_later(self._number, self.holder)
            return
        self._items.append(item)
        self._wake_reader()

    def fail(self, error: BaseException) -> None:
        """Raise `error` in the consumer after the buffered items."""
        self._error = error
        self._report_end(error)
        self._wake_reader()

    def end(self) -> None:
        """End the stream after the buffered items."""
        self._finish()
        self._wake_reader()

    def _finish(self) -> None:
        self._ended = True
        self._router.stream_closed(self)
        self._report_end(None)

    def _report_end(self, error: BaseException | None) -> None:
        if (on_end := self.on_end) is not None:
            self.on_end = None
            on_end(error)

    def _wake_reader(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)
