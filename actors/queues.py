"""`Queue`: the public interface of work queues."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Unpack, cast, overload

from .dicts import SchemaOptions
from .keys import ActorKey
from .shared import SharedAccess, checked_name
from .supervision import Backoff

if TYPE_CHECKING:
    from typing_extensions import TypeForm


@dataclass(frozen=True)
class FailedItem[T]:
    """A queue item that was dead-lettered after its last attempt, or a failing topic message that blocks a cursor.

    Attributes:
        id: Identifies it for `Queue.retry`, `Queue.drop` and `Cursor.skip`.
        item: The item's value, or its stored fields if they cannot be loaded as the queue's type.
        error: The type and text of the last error.
        tries: The number of attempts made.
    """

    id: str
    item: T
    error: str
    tries: int


class QueueWriter[T](ABC):
    """The producer side of a queue, which is the only side available to clients. Get one from `Client.queue`."""

    name: str

    @abstractmethod
    async def put(self, item: T, *, delay: float = 0.0, id: ActorKey | None = None) -> None:
        """Add a copy of `item`, and return when it is stored. Wait for room if the queue has `max_waiting` items.

        Args:
            item: A value of the queue's type.
            delay: Seconds before it can be taken.
            id: A deduplication id. Further puts with the same id are ignored for 24 hours.

        Raises:
            TypeError: If `item` is not of the queue's type.
            CodecError: If it cannot be stored without pickle.
            StoreError: If it is too large, or the store fails. Its `certainty` says whether it may have been added.
            CallError: If the queue is unreachable for `NodeConfig.ask_timeout`; also with a `certainty`.
        """


class Queue[T](QueueWriter[T]):
    """A named queue whose items are each handled at least once, oldest first. Get one from `Node.queue`."""

    @abstractmethod
    def take(self) -> AbstractAsyncContextManager[T]:
        """Wait for an item, and hold it for an ``async with`` block.

        The item is acknowledged when the block ends. If the block raises an exception, the item is retried after a
        backoff. If the task is cancelled, the item returns to the queue immediately, and this does not count as an
        attempt. A node that is leaving lets running blocks finish.

        Raises:
            NodeStopped: If the node leaves before there is an item.
        """

    @abstractmethod
    async def serve(self, handle: Callable[[T], object], *, at_once: int = 1) -> None:
        """Await ``handle(item)`` for up to `at_once` items concurrently, until cancelled or until the node leaves.

        Exceptions are logged, and items are retried as in `take`. A node that is leaving lets running calls finish.
        Each call runs in its own asyncio task. A plain function runs on the event loop, so it must not block.

        Raises:
            ValueError: If `at_once` is not an integer from 1 to 1,000,000.
        """

    # Methods with a body are not abstract, so that an application's own stand-in for a queue need not have them.

    @property
    def try_number(self) -> int:
        """The current attempt, starting at 1, inside a `take` block or a `serve` handler. Elsewhere it is 0."""
        return 0

    @abstractmethod
    async def waiting(self) -> int:
        """Return the number of items that are neither in progress nor dead-lettered, including delayed ones."""

    @abstractmethod
    def failed(self) -> AsyncIterator[FailedItem[T]]:
        """Iterate over the dead-lettered items."""

    @abstractmethod
    async def retry(self, failed: FailedItem[T] | str) -> bool:
        """Requeue a failed item, given as the item or its id, and reset its attempts. Return whether it existed."""

    @abstractmethod
    async def drop(self, failed: FailedItem[T] | str) -> bool:
        """Delete a failed item, given as the item or its id. Return whether it existed."""

    async def cancel(self, id: ActorKey) -> bool:
        """Delete the waiting item that was put with this `id`, which can then be used again.

        Returns:
            Whether it was waiting. An item that is in progress, finished or dead-lettered is not affected.
        """
        raise NotImplementedError

    async def clear(self) -> int:
        """Delete the waiting items, including delayed ones, and return their number.

        Items that are in progress or have failed are kept.
        """
        raise NotImplementedError

    async def delete(self) -> None:
        """Delete all items and deduplication ids, including items in progress and failed ones.

        The queue's name can be used again afterwards.
        """
        raise NotImplementedError


class QueueOptions(SchemaOptions, total=False):
    """The keywords of `Node.queue`."""

    durable: bool
    tries: int
    backoff: Backoff
    max_waiting: int | None
    expose: bool


class QueueAccess(SharedAccess):
    """Provides `queue` to nodes and contexts."""

    __slots__ = ()

    @overload
    def queue[T](self, name: str, of: type[T], **options: Unpack[QueueOptions]) -> Queue[T]: ...
    @overload
    def queue[T](self, name: str, of: TypeForm[T], **options: Unpack[QueueOptions]) -> Queue[T]: ...
    @overload
    def queue(self, name: str, of: object = ..., **options: Unpack[QueueOptions]) -> Queue[Any]: ...
    def queue(self, name: str, of: object = object, **options: Unpack[QueueOptions]) -> Queue[Any]:
        """Return the queue with this name. It is created automatically on first use, and outlives its users.

        Example::

            mails = node.queue("mails", Mail)
            await mails.put(Mail("ann@example.com"))
            async with mails.take() as mail:
                await send(mail)

        Args:
            name: The cluster-wide name.
            of: The type of the items.
            options: ``durable=False`` selects a separate queue in the memory of one node, whose items are lost when
                that fails or the queue moves, as it may at a join. `tries` (default 5) and `backoff` apply to items
                taken through this object, and `max_waiting` applies to its puts. ``expose=True`` lets clients put items
                through this object, if their credentials allow it. For `schema` and `migrate`, see `Node.dict`. An item
                of a higher schema waits for a consumer with newer code.

        Raises:
            ValueError: If an option is invalid.
        """
        return cast("Queue[Any]", self._open("queue", checked_name("queue", name), of, **options))


class QueueWriterAccess(SharedAccess):
    """Provides `queue` to clients."""

    __slots__ = ()

    @overload
    def queue[T](self, name: str, of: type[T]) -> QueueWriter[T]: ...
    @overload
    def queue[T](self, name: str, of: TypeForm[T]) -> QueueWriter[T]: ...
    @overload
    def queue(self, name: str, of: object = ...) -> QueueWriter[Any]: ...
    def queue(self, name: str, of: object = object) -> QueueWriter[Any]:
        """Return the producer side of a queue that a node has opened with ``node.queue(name, …, expose=True)``.

        Example::

            await client.queue("mails", Mail).put(Mail("ann@example.com"))

        The options of that node's queue apply. `put` raises `NotAllowed` if no node exposes the queue, or if the
        credential lacks the pattern ``mails.put``. It waits for room in a full queue for at most `ask_timeout`. An
        ``authorize`` hook sees the class ``ringcast:Queue``, with the queue's name as the key.

        Args:
            name: The cluster-wide name.
            of: The type of the items.
        """
        return cast("QueueWriter[Any]", self._open("queue", checked_name("queue", name), of))
