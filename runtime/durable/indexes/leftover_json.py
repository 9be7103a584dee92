"""Removes the JSON that a class has stored for an SQL view which it no longer has.

The view itself belongs to the database's users, and would go on showing old and deleted states. A class that still has
an index loses the JSON in a build. Any other drops an actor's at its next save or deletion.
"""

from typing import TYPE_CHECKING, cast

from ...activation.placement.class_names import stored_name
from ...activation.placement.traits import traits_of
from ...stores.opting_in import not_own
from ...stores.sql_views import JSON_ITEM, JSONStore
from ..rows.row_names import row_prefix
from ..turn.participant import TurnParticipant, WriteStage

if TYPE_CHECKING:
    from ....actors.actor import ActorType
    from ...stores import Write
    from ..access.node_store import NodeStore


def without_json(write: Write) -> Write:
    """Return a write that also drops its row's JSON."""
    return write._replace(items=(*write.items, (JSON_ITEM, None)))


class LeftoverJSON:
    """Knows which classes without a view have such JSON. The store is asked once about each."""

    def __init__(self, store: NodeStore) -> None:
        self._store = store
        self._known: dict[ActorType, bool] = {}

    async def exists(self, actor: ActorType) -> bool:
        """Return whether rows of a class may have JSON. The store must be open, and `StoreError` is its failure."""
        if actor not in self._known:
            store = self._store.unopened()
            name = stored_name(actor)
            if traits_of(name).has_own_rows and not not_own(store, ["has_json"]):
                self._known[actor] = await cast("JSONStore", store).has_json(row_prefix(name))
            else:
                self._known[actor] = False
        return self._known[actor]


class JSONRemoval(TurnParticipant):
    """Drops the JSON of one claimed row with its first write."""

    __slots__ = ("_is_done",)

    stage = WriteStage.DERIVED

    def __init__(self) -> None:
        self._is_done = False

    def add_to(self, write: Write, state: bytes) -> Write:
        return write if self._is_done else without_json(write)

    def commit(self) -> None:
        self._is_done = True
