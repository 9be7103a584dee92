"""`Indexing`: connects a node's indexes to its claims and turns. Their code is imported when it is first used."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ringcast.errors import ConfigError

from ....actors.index_tokens import has_indexes
from ..turn.participant import DurableFeature
from .leftover_json import JSONRemoval, LeftoverJSON
from .stamps import stamped_owner

if TYPE_CHECKING:
    from ....actors.actor import ActorType
    from ...activation.host import Host
    from ...stores import Claimed
    from ..access.node_store import NodeStore
    from ..turn.cell import TransactionalCell
    from .entries import Entries
    from .node_indexes import ExpiryCheck, NodeIndexes


class Indexing(DurableFeature):
    """The indexes of one node."""

    def __init__(self, host: Host, store: NodeStore, timeout: float) -> None:
        """Let a query wait `timeout` seconds for its index to be whole."""
        self._host = host
        self._store = store
        self._timeout = timeout
        self._indexes: NodeIndexes | None = None
        self._unindexed: set[ActorType] = set()
        self.leftover_json = LeftoverJSON(store)
        self.expiry: Callable[[], ExpiryCheck]
        """Tells which states have expired; set by `Retention`."""
        store.owner_name = self._owner_name

    def _owner_name(self, actor: ActorType) -> str:
        entries = self.entries_of(actor)
        return self._host.node_id if entries is None else stamped_owner(self._host.node_id, entries.stamp)

    async def load(self, cell: TransactionalCell, claimed: Claimed) -> Claimed | None:
        actor = cell.actor_class.actor
        if (entries := self.entries_of(actor)) is None:
            if claimed.schema and await self.leftover_json.exists(actor):  # Every write stores a schema.
                cell.join(JSONRemoval())
            return claimed
        from .own_entries import OwnEntries

        if entries.has_view:
            await self.views_were_tried()
        own = cell.join(OwnEntries(cell, entries))
        cell.row.last_op_id = own.first_operation()
        return await own.load(cell.row.name, claimed)

    def ended(self, cell: TransactionalCell) -> None:
        """See `OwnEntries.close`."""
        if self._indexes is None:
            return
        from .own_entries import OwnEntries

        if (own := cell.participant(OwnEntries)) is not None:
            own.close()

    async def views_were_tried(self) -> None:
        """Wait until the SQL views of the classes in use exist, or are known not to."""
        if self._indexes is not None:
            await self._indexes.views_were_tried()

    def view_changed(self) -> None:
        """Follow the node's view."""
        if self._indexes is not None:
            self._indexes.view_changed()

    @property
    def indexes(self) -> NodeIndexes:
        """The indexes of this node's classes. A node that has none and makes no query never imports their code."""
        if self._indexes is None:
            from .node_indexes import NodeIndexes

            self._indexes = NodeIndexes(self._host, self._store, self._timeout, self.expiry)
        return self._indexes

    def follow(self) -> None:
        """Have the indexes of the hosted classes built, once the store is open."""
        for actor in self._store.hosted:
            if has_indexes(actor):
                self.entries_of(self._host.classes.named(actor.name).actor)

    def entries_of(self, actor: ActorType) -> Entries | None:
        """Return what keeps a class's index entries; None if it has no index, or the open store can keep none."""
        if has_indexes(actor):
            try:
                self._store.index_store()
                return self.indexes.of(actor).entries
            except ConfigError as error:  # its actors work, and a query says what the store lacks
                if actor not in self._unindexed:
                    self._unindexed.add(actor)
                    self._host.log.warning(
                        "the indexes of a class are not kept", actor_class=actor.name, error=str(error)
                    )
        elif self._indexes is not None:
            self._indexes.forget(actor)
        return None

    async def answer_query(self, class_name: str, method: str, key: Any, args: list[Any], may_all: bool) -> Any:
        """Answer a client's `find`, `count` or `read`; see `for_clients`."""
        from .for_clients import answer

        return await answer(self.indexes, class_name, method, key, args, may_all)

    def unfinished(self) -> list[str]:
        """Describe the indexes that are not whole."""
        return [] if self._indexes is None else self._indexes.unfinished()
