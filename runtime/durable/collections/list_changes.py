"""Reports each commit that changes a list with ``followed=True``, so that its readers need not poll the store.

A report is only a hint, and may be lost. `runtime.shared.followed` sends it, and has the readers.
It carries the list's *extent*: the prefix of its items' keys, and the range of their numbers.
"""

from typing import TYPE_CHECKING, Any, Protocol, cast

from ....actors.stored import followed_in
from ..turn.participant import DurableFeature, TurnParticipant

if TYPE_CHECKING:
    from ....actors.actor import ActorType
    from ...activation.host import Host
    from ...stores import Claimed, Write
    from ..rows.row_items import Extent
    from ..turn.cell import TransactionalCell


class ListAnnouncing(Protocol):
    """Tells the nodes that follow a list of its changes. No method waits or raises."""

    def committed(self, row: str, name: str, extent: Extent | None, new_items: list[bytes]) -> None:
        """Announce a list's new extent, which ends with `new_items`. None means that the list is empty now."""
        ...

    def unanswered(self, row: str, name: str) -> None:
        """Announce that a write may have changed a list, or may still do so."""
        ...


def _announcer_of(host: Host) -> ListAnnouncing:
    """Return the node's announcer. It is looked up by name, because the durable layer may not import it."""
    return cast(ListAnnouncing, host.shared.open("list_announcer"))


def announce_deletion(host: Host, actor: ActorType, row: str) -> None:
    """Report that an actor's followed lists were deleted without an activation, as erasure and expiry do."""
    for name in followed_in(actor.cls):
        _announcer_of(host).committed(row, name, None, [])


class ListFollowing(DurableFeature):
    """Gives a `ListChanges` to each activation that has a followed list."""

    def __init__(self) -> None:
        self._followed_names: dict[ActorType, list[str]] = {}
        """The followed lists of each class, so that not every activation has to search its class for them."""

    async def load(self, cell: TransactionalCell, claimed: Claimed) -> Claimed | None:
        """Add a `ListChanges` to a starting activation if it needs one, and pass its `claimed` row on unchanged."""
        actor = cell.actor_class.actor
        if actor not in self._followed_names:
            self._followed_names[actor] = followed_in(actor.cls)
        names = self._followed_names[actor]
        is_keyed = cell.spawn_state is None  # `follow` refuses spawned actors, so those have no readers.
        if names and is_keyed:
            cell.join(ListChanges(cell, names))
        return claimed


class ListChanges(TurnParticipant):
    """Watches the writes of one activation, and adds nothing to them.

    Every kind of save passes through a participant: a shared commit, an early save, and an application's transaction.
    """

    __slots__ = ("_announcer", "_cell", "_extents_before", "_names", "_row", "_written_items")

    def __init__(self, cell: TransactionalCell, names: list[str]) -> None:
        """`names` are those of the followed lists in the store."""
        self._cell = cell
        self._names = names
        self._announcer = _announcer_of(cell.host)
        # Readers know the actor by this name, even if its row has another.
        self._row = cell.store.row_of(cell.actor_class.actor, cell.key)
        self._extents_before: dict[str, Extent | None] = {}
        """The committed extents of those lists that the write in progress changes. None stands for an empty list."""
        self._written_items: dict[str, bytes | None] = {}
        """The items of that write, by key."""

    def add_to(self, write: Write, state: bytes) -> Write:
        """Note which lists the write changes, for `commit` or `restore` to announce. Return the write unchanged."""
        items = self._cell.items
        if items is not None:
            changed = [name for name in self._names if items.extents.get(name) != items.committed.get(name)]
            self._extents_before = {name: items.committed.get(name) for name in changed}
            self._written_items = items.changes
        return write

    def commit(self) -> None:
        """Announce the lists that the committed write has changed."""
        for name, before in self._extents_before.items():
            extent = self._cell.open_items().committed.get(name)
            new_items = [] if extent is None else self._items_added(before, extent)
            self._announcer.committed(self._row, name, extent, new_items)
        self._forget_write()

    def _items_added(self, before: Extent | None, after: Extent) -> list[bytes]:
        """Return the items that the write has appended to a list, without those that it has also trimmed."""
        start = after.first
        if before is not None and before.prefix == after.prefix:  # Otherwise the write has begun a new list.
            start = max(start, before.end)
        return [cast(bytes, self._written_items[after.key(number)]) for number in range(start, after.end)]

    def draft(self) -> None:
        """Return nothing, because this participant has no changes of its own."""

    def restore(self, draft: Any) -> None:
        """Have the readers look into the store if a turn is being undone although its write may have been committed.

        The cell calls this whenever it undoes changes. `draft` is always None; see the method of that name.
        """
        if self._cell.row.is_stale:  # The write got no answer, or another node has claimed the row.
            for name in self._extents_before:
                self._announcer.unanswered(self._row, name)
            self._forget_write()

    def _forget_write(self) -> None:
        self._extents_before = {}
        self._written_items = {}
