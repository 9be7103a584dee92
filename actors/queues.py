"""`Queue`: the public interface of work queues."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, Generic, TypeVar, Unpack, cast, overload

from ringcast.values import dataclass

from .dicts import SchemaOptions
from .keys import ActorKey
from .shared import SharedAccess, checked_name
from .supervision import Backoff

T = TypeVar("T")


@dataclass(frozen=True)
class FailedItem(Generic[T]):
    """An item that was put aside after its last try.

    Attributes:
        id: Identifies it for `Queue.retry` and `Queue.drop`.
        item: The value that was put; its stored fields, if they do not load as the queue's type.
        error: The type and text of the last error.
        tries: How often it was tried.
    """

    id: str
    item: T
    error: str
    tries: int


class Queue(ABC, Generic[T]):
    """A named queue whose items are each handled at least once, oldest first. Get one from `Node.queue`."""

    name: str

    @abstractmethod
    async def put(self, item: T, *, delay: float = 0.0, id: ActorKey | None = None) -> None:
        """Add a copy of `item`, and return when it is stored. Wait for room if the queue has `max_waiting` items.

        Args:
            item: A value of the queue's type.
            delay: Seconds before it can be taken.
            id: Further puts with this id do nothing for 24 hours.

        Raises:
            TypeError: If `item` is not of the queue's type.
            CodecError: If it cannot be stored without pickle.
            StoreError: If it is too large, or the store fails. Its `certainty` says whether it may have been added.
            CallError: If the queue is unreachable for `NodeConfig.ask_timeout`; also with a `certainty`.
        """

    @abstractmethod
    def take(self) -> AbstractAsyncContextManager[T]:
        """Wait for an item, and hold it for an ``async with`` block.

        The item is done when the block ends. If the block raises, it is tried again after a backoff. If the task is
        cancelled, it goes back at once, and the try is not counted.
        """

    @abstractmethod
    async def serve(self, handle: Callable[[T], object], *, at_once: int = 1) -> None:
        """Await ``handle(item)`` for each item, `at_once` at a time, until cancelled or until the node leaves.

        Errors are logged, and count as in `take`. A leaving node lets running calls finish.
        """

    @abstractmethod
    async def waiting(self) -> int:
        """Return the number of items that are neither taken nor put aside, including delayed ones."""

    @abstractmethod
    def failed(self) -> AsyncIterator[FailedItem[T]]:
        """Iterate over the items that were put aside."""

    @abstractmethod
    async def retry(self, failed: FailedItem[T] | str) -> bool:
        """Queue a failed item again with all its tries. Takes it or its id; returns whether it was still there."""

    @abstractmethod
    async def drop(self, failed: FailedItem[T] | str) -> bool:
        """Delete a failed item. Takes it or its id; returns whether it was still there."""


class QueueOptions(SchemaOptions, total=False):
    """The keywords of `Node.queue`."""

    durable: bool
    tries: int
    backoff: Backoff
    max_waiting: int | None


class QueueAccess(SharedAccess):
    """Provides `queue` to nodes and contexts."""

    __slots__ = ()

    @overload
    def queue(self, name: str, of: type[T], **options: Unpack[QueueOptions]) -> Queue[T]: ...
    @overload
    def queue(self, name: str, of: object = ..., **options: Unpack[QueueOptions]) -> Queue[Any]: ...
    def queue(self, name: str, of: object = object, **options: Unpack[QueueOptions]) -> Queue[Any]:
        """Return the queue of this name. A queue begins with its first use, and outlives its users.

        Example::

            mails = node.queue("mails", Mail)
            await mails.put(Mail("ann@example.com"))
            async with mails.take() as mail:
                await send(mail)

        Args:
            name: The cluster-wide name.
            of: The type of the items.
            options: ``durable=False`` names a separate queue in its owner's memory. `tries` (default 5) and `backoff`
                apply to items taken through this object, and `max_waiting` to its puts. For `schema` and `migrate`,
                see `Node.dict`.

        Raises:
            ValueError: If an option is invalid.
        """
        return cast("Queue[Any]", self._open("queue", checked_name("queue", name), of, **options))
