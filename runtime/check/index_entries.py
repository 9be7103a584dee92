"""Compares the stored index entries of each row with those that the imported code computes for its state."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from ringcast.errors import StoreError

from ...actors.indexes import Index
from ..durable.indexes.checks import Checks
from ..durable.indexes.entries import Entries
from ..durable.indexes.keys import LIST
from ..durable.indexes.saved_states import SavedStates
from ..stores import Row
from .inert_actor import SilentLog
from .report import CheckProblem, ProblemKind

if TYPE_CHECKING:
    from ...actors.actor import ActorType
    from ..codec.codec import Codec
    from .snapshot import SnapshotRow, StoreSnapshot


class EntryComparison:
    """The indexes of one class that has some."""

    def __init__(self, actor: ActorType, codec: Codec, provided: Mapping[str, object]) -> None:
        cls: Any = actor.cls
        self._entries = Entries(actor, SavedStates(actor, codec, provided), lambda error: None)
        self._checks = Checks(self._entries, SilentLog())
        self._indexes = [Index(cls, one.name, one.version, one.function, one.many) for one in cls.__indexes__]

    def problems(self, stored: SnapshotRow, snapshot: StoreSnapshot) -> list[CheckProblem]:
        """Return a problem for each index whose queries would raise because of this row."""
        if not (stored.op_id or b"").startswith(self._entries.stamp):
            return []  # It was saved under other versions, so a build will give it new entries.
        listed = snapshot.item(stored.name, LIST)
        row = Row(stored.name, 0, "", stored.op_id, stored.schema, stored.payload, None, listed)
        found: list[CheckProblem] = []
        for index in self._indexes:
            try:
                self._checks.compare(index, row)
            except StoreError:
                cause = f"its entries in the index {index.name} are not those that this code computes"
                remedy = f"Give the index version={index.version + 1}, which builds it again."
                found.append(CheckProblem(ProblemKind.INDEX, cause, remedy))
        return found


def closed_to_clients(actor: ActorType) -> list[CheckProblem]:
    """Return a note for each index of an exposed class that does not say whether clients may use it."""
    cls: Any = actor.cls
    return [
        CheckProblem(
            ProblemKind.UNCHECKED,
            f"clients that use the index {one.name} get NotAllowed",
            "Give it expose=True if they may read whole states, and otherwise expose=False.",
        )
        for one in cls.__indexes__
        if one.expose is None and actor.options.expose
    ]
