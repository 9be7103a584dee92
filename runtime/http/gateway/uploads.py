"""Bounds the memory of request bodies: the size of each, and the number of large ones that a user sends at a time."""

from __future__ import annotations

import asyncio
from weakref import WeakValueDictionary

from starlette.types import Message, Receive

from .problems import Problem

LARGE_BODY = 1 << 20
"""Bytes of a body that are read without one of its user's places."""

PLACES = 4
"""How many large bodies of one user are read, or wait for their validation, at a time."""


class UploadPlaces:
    """The places for large bodies, by user."""

    def __init__(self) -> None:
        self._of_users: WeakValueDictionary[str | None, asyncio.Semaphore] = WeakValueDictionary()

    def of(self, user: str | None) -> asyncio.Semaphore:
        """Return a user's places, which exist while a request refers to them."""
        return self._of_users.setdefault(user, asyncio.Semaphore(PLACES))


class Upload:
    """The body of one request.

    Attributes:
        user: Who sends it, or None while that is unknown.
    """

    def __init__(self, receive: Receive, max_body: int, places: UploadPlaces) -> None:
        self.user: str | None = None
        self._receive = receive
        self._max_body = max_body
        self._places = places
        self._size = 0
        self._held: asyncio.Semaphore | None = None

    async def receive(self) -> Message:
        """Return the next part. Raise a 413 `Problem` once the body exceeds `max_body` bytes."""
        message = await self._receive()
        self._size += len(message.get("body", b""))
        if self._size > self._max_body:
            raise Problem(
                413,
                f"The body may have at most {self._max_body} bytes. "
                "Send less at once, or raise the gateway's max_body (--max-body).",
            )
        if self._size > LARGE_BODY and self._held is None and message.get("more_body"):
            places = self._places.of(self.user)
            await places.acquire()
            self._held = places
        return message

    def end(self) -> None:
        """Give up the place, if the body has one."""
        if self._held is not None:
            self._held.release()
            self._held = None
