"""The indexes of one node's classes, and its answers from the store."""

from __future__ import annotations

import copy
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, CallError, NodeStopped

from ....actors.index_tokens import tokens_of
from ...transport import verbs
from ..class_names import stored_name
from .class_indexes import ClassIndexes
from .finder import Finder, Hit
from .keys import LIST, Bounds
from .saved_states import SavedStates, bare

if TYPE_CHECKING:
    from ....actors.actor import ActorType
    from ....actors.indexes import Index
    from ...activation.host import Host
    from ..node_store import NodeStore


class NodeIndexes:
    """A `Source` that reads the node's store."""

    def __init__(self, host: Host, store: NodeStore, patience: float) -> None:
        """Wait `patience` seconds for an index to be whole."""
        self.host, self.store, self.patience = host, store, patience
        self._classes: dict[str, ClassIndexes] = {}
        """The classes in use that have indexes, by their names in rows."""
        self._states: dict[ActorType, SavedStates] = {}

    def within(self, patience: float) -> NodeIndexes:
        """Return the same source for a caller that can wait only `patience` seconds."""
        hasty = copy.copy(self)
        hasty.patience = patience if patience < self.patience else self.patience  # not `min`: a client may send NaN
        return hasty

    def of(self, actor: ActorType) -> ClassIndexes:
        """Return the indexes of a class that has some, and follow them from now on."""
        found = self._classes.get(stored_name(actor))
        if found is None or (found.actor is not actor and tokens_of(found.actor) != tokens_of(actor)):
            self.forget(actor)
            found = self._classes[stored_name(actor)] = ClassIndexes(self.host, self.store, actor)
        return found

    def forget(self, actor: ActorType) -> None:
        """Forget what is known of a class, because another version of it is in use."""
        if (found := self._classes.pop(stored_name(actor), None)) is not None:
            found.close()

    def view_changed(self) -> None:
        """Follow the node's view."""
        for one in self._classes.values():
            one.view_changed()

    def unfinished(self) -> list[str]:
        """Describe the indexes that are not whole."""
        return [line for one in self._classes.values() for line in one.unfinished()]

    async def standing(self, class_name: str) -> verbs.IndexStanding:
        """Tell another node which indexes of a class are whole."""
        kind = self.host.kinds.named(class_name)
        if not (kind.is_here and getattr(kind.actor.cls, "__indexes__", False)):
            raise CallError(f"node {self.host.node_id} has no index of {class_name:.200}", certainty=NOT_SENT)
        await self.store.index_store_for(kind.actor)
        return await self.of(kind.actor).standing()

    def states(self, actor: ActorType) -> SavedStates:
        """See `Source`."""
        if actor not in self._states:
            self._states[actor] = SavedStates(actor, self.store.codec, self.host.kinds.provided)
        return self._states[actor]

    async def page(
        self, actor: ActorType, index: Index[Any, Any], within: Bounds, limit: int, *, reverse: bool
    ) -> tuple[list[Hit], str | None]:
        """See `Source`."""
        store, name = await self.store.index_store_for(actor), f"{index.name}:"
        indexes, end = self.of(actor), monotonic() + self.patience
        while True:
            await indexes.whole(index.name, end)
            page = await store.entries(
                indexes.entries.id, name + within.low, name + within.high, limit, reverse=reverse
            )
            if indexes.is_whole(index.name):
                break
        keys = await self.store.keys_in(actor, [row for _, row, _, _ in page])
        hits = [
            (position[len(name) :], key, schema, state)
            for (position, _, schema, payload), key in zip(page, keys, strict=True)
            if (state := bare(payload)) is not None
        ]
        return hits, page[-1][0][len(name) :] if len(page) == limit else None

    async def count(self, actor: ActorType, index: Index[Any, Any], within: Bounds) -> int:
        """See `Source`."""
        store, name = await self.store.index_store_for(actor), f"{index.name}:"
        indexes, end = self.of(actor), monotonic() + self.patience
        while True:
            await indexes.whole(index.name, end)
            count = await store.count_entries(indexes.entries.id, name + within.low, name + within.high)
            if indexes.is_whole(index.name):
                return count

    async def read(self, actor: ActorType, key: Any) -> tuple[int, bytes] | None:
        """See `Source`."""
        store = await self.store.index_store_for(actor)
        for name in await self.store.rows_of(actor, key):
            for row in await store.read_rows([name], LIST):
                if row.schema:
                    return None if (payload := bare(row.payload)) is None else (row.schema, payload)
        return None


def open_finder(shared: Any) -> Finder:
    """Return the `Finder` of a node that runs, given its `Shared`."""
    if (stopped := shared.router.stopped) is not None:
        raise NodeStopped(f"find, count and read: {stopped}", certainty=NOT_SENT, node=shared.host.node_id)
    shared.router.require_loop("find, count and read")
    return Finder(shared.store.indexes)
