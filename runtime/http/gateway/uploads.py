"""Bounds the request bodies that are read, or wait for their validation: the size of each, and all large ones together.

One user's further bodies wait unread. The total counts only bytes that have arrived, and refuses instead of waiting, so
that slow senders do not hold up other users. Requests whose `authenticate` reads the body count as those of one user.
"""

import asyncio
from weakref import WeakValueDictionary

from starlette.types import Message, Receive

from .hooks import MAX_BODY
from .problems import Problem

LARGE_BODY = 1 << 20
"""Bytes of a body that are read without one of its user's places."""

PLACES = 4
"""How many large bodies of one user are read, or wait for their validation, at a time."""

LARGEST_BODIES = 6
"""All large bodies together may have this many times `max_body` bytes, or its default if that is more."""

SILENCE = 30.0
"""Seconds for which a body that has a place may send nothing."""

QUICK_BODY = 16 << 10
"""Bytes of a body that is validated within a few milliseconds."""


class Uploads:
    """What the requests of one gateway share.

    Attributes:
        large_bytes: The bytes that have arrived of the bodies that have a place.
        validation: Is held by the one request that will validate a body in the event loop's next iteration.
    """

    def __init__(self) -> None:
        self.large_bytes = 0
        self.validation = asyncio.Lock()
        self._places: WeakValueDictionary[str | None, asyncio.Semaphore] = WeakValueDictionary()

    def places_of(self, user: str | None) -> asyncio.Semaphore:
        """Return a user's places, which exist while a request refers to them."""
        return self._places.setdefault(user, asyncio.Semaphore(PLACES))


class Upload:
    """The body of one request.

    Attributes:
        user: Who sends it, or None while that is unknown.
    """

    def __init__(self, receive: Receive, max_body: int, uploads: Uploads) -> None:
        self.user: str | None = None
        self._receive = receive
        self._max_body = max_body
        self._uploads = uploads
        self._size = 0
        self._counted = 0
        """This body's part of `Uploads.large_bytes`."""
        self._held: asyncio.Semaphore | None = None

    async def receive(self) -> Message:
        """Return the next part. Raise a `Problem` if the body is too large, has stalled, or finds no room."""
        message = await (self._receive() if self._held is None else self._receive_in_time())
        self._size += len(message.get("body", b""))
        if self._size > self._max_body:
            raise Problem(
                413,
                f"The body may have at most {self._max_body} bytes. "
                "Send less at once, or raise the gateway's max_body (--max-body).",
            )
        if self._size > LARGE_BODY and self._held is None and message.get("more_body"):
            places = self._uploads.places_of(self.user)
            await places.acquire()
            self._held = places
        if self._held is not None:
            self._count(self._size)
            if self._uploads.large_bytes > LARGEST_BODIES * max(self._max_body, MAX_BODY):
                raise Problem(503, "The gateway is reading too many large bodies. The call was not made; try again.")
        return message

    async def wait_for_validation(self) -> None:
        """Wait until the body may be validated. The loop runs between long validations, however many users send."""
        if self._size > QUICK_BODY:
            async with self._uploads.validation:
                await asyncio.sleep(0)

    def end(self) -> None:
        """Give up the place, if the body has one."""
        if self._held is not None:
            self._count(0)
            self._held.release()
            self._held = None

    async def _receive_in_time(self) -> Message:
        try:
            async with asyncio.timeout(SILENCE):
                return await self._receive()
        except TimeoutError:
            raise Problem(408, f"Nothing more of the body arrived for {SILENCE:g} s. Send it again.") from None

    def _count(self, size: int) -> None:
        self._uploads.large_bytes += size - self._counted
        self._counted = size
