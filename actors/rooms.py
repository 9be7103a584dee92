"""`follow` and `presence`: the public interface for reading an actor's list live, and for seeing who is there."""

from __future__ import annotations  # noqa: TID251 - It keeps the public signatures readable.

from abc import ABC, abstractmethod
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, NoReturn, cast, overload

from .shared import SharedAccess, checked_name
from .topics import Inbox

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from .stored import Stored, StoredList


class Present[T](ABC):
    """One entry of a `Presence`. Get one from `Presence.enter`.

    Attributes:
        id: Its key in the dicts that `Presence.subscribe` yields. No other entry has the same id.
    """

    id: str

    @abstractmethod
    def set(self, value: T) -> None:
        """Replace the entry's value with a copy of `value`. This never waits, and does nothing after the block.

        Raises:
            TypeError: If `value` is None, or is not of the presence's type.
            CodecError: If `value` cannot be encoded, or takes more than 4 KiB.
        """


class Presence[T](ABC):
    """A named set of entries, each of which lasts as long as an ``async with`` block. Get one from `Node.presence`."""

    @abstractmethod
    def enter(self, value: T) -> AbstractAsyncContextManager[Present[T], None]:
        """Add an entry until the ``async with`` block ends. It is absent while its node is not a member of the cluster.

        Entering waits until this node's subscribers can see the entry, but for at most a second. If the cluster takes
        longer, the block begins anyway, and the entry appears later.

        Raises:
            TypeError: If `value` is None, or is not of the presence's type.
            CodecError: If `value` cannot be encoded, or takes more than 4 KiB.
            MailboxFull: If the name has too many entries, or the node has too many names or unsent changes.
        """

    @abstractmethod
    def subscribe(self) -> Inbox[dict[str, T | None]]:
        """Return an inbox that yields all entries by their ids, and then their changes. None means that one has left.

        The changes that a slow reader has not taken yet are merged, so it gets the latest values and delays nobody.
        """

    def __reduce__(self) -> NoReturn:
        """Raise `TypeError`: a presence is bound to its node."""
        raise TypeError(f"{self!r} cannot be sent; send its name, and call `presence(name, …)` there")


class RoomAccess(SharedAccess):
    """Provides `follow` and `presence` to nodes and contexts."""

    __slots__ = ()

    def follow[T](
        self, ref: object, list: Stored[StoredList[T]], *, after: str | None = None, last: int | None = None
    ) -> Inbox[T]:
        """Return an inbox that yields the committed items of an actor's stored list, each once and in order.

        Example::

            async with node.follow(node.ref(Room, "lobby"), Room.history, last=50) as lines:
                async for line in lines:
                    print(lines.position, line)

        The actor is not activated, and may move, crash or be idle meanwhile. No middleware runs. Items that are removed
        before the reader reaches them are counted in `Inbox.missed`.

        Args:
            ref: A keyed durable actor.
            list: An attribute of its class that is declared with ``stored_list(…, followed=True)``.
            after: The `Inbox.position` of an earlier reader on any node, from which to continue. An empty string counts
                as None.
            last: Start with only this many of the newest items, instead of with the oldest. `after` takes precedence.

        Raises:
            TypeError: If `ref` has no such list.
            ValueError: If `after` is not a position, or `last` is not a number of items.
        """
        return cast("Inbox[T]", self._open("followed_list", ref, list, after, last))

    @overload
    def presence[T](self, name: str, type: type[T]) -> Presence[T]: ...
    @overload
    def presence[T](self, name: str, type: TypeForm[T]) -> Presence[T]: ...
    def presence(self, name: str, type: object) -> Presence[Any]:
        """Return the presence with this name. It is created automatically on first use, and needs no store.

        Example::

            online = node.presence("rooms/lobby", User)
            async with online.enter(User("ann")) as me, online.subscribe() as inbox:
                me.set(User("ann", typing=True))
                async for changes in inbox:
                    print(changes)

        Args:
            name: The cluster-wide name.
            type: The type of the entries' values: a class or a union of classes. An actor class stands for its refs.

        Raises:
            TypeError: If `name` is not a string, or `type` is not a type.
            ValueError: If `name` is empty, too long or not printable.
        """
        return cast("Presence[Any]", self._open("presence", checked_name("presence", name), type))
