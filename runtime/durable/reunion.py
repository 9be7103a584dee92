"""`Reunion`: keeps durable actors from answering with an older state after the sides of a split have met.

With ``split_brain="continue"``, a node that joins may have served on another side, and claimed rows there. Its own
actors have ended, but those of this side still have their state in memory, and only a save would show that it is old.

So at each join, every active durable actor reads who has claimed its row last, in a turn ahead of its mailbox. If that
was another node, the activation ends as after a fenced save, and its messages go to the next one. A message from a
node that has the view first waits for it, and so comes behind that turn; see `routing.early_messages`.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from ringcast._timing.delays import delays
from ringcast.errors import ConfigError, StaleActivation, StoreError

from ...discovery.features import CONTINUES
from ..activation.cell import UPKEEP
from ..stores.group_commit import Batcher
from ..stores.opting_in import not_own

if TYPE_CHECKING:
    from ...discovery.member import Identity
    from ..activation.host import Host
    from .access.node_store import NodeStore
    from .turn.cell import TransactionalCell

ROWS_AT_ONCE: Final = 256

_FIRST_PAUSE: Final = 0.1
_LONGEST_PAUSE: Final = 1.0


class Reunion:
    """One node's checks of its claims."""

    def __init__(self, host: Host, store: NodeStore) -> None:
        self._host = host
        self._store = store
        self._members: set[Identity] = set()
        self._claimers: Batcher[str, str] = Batcher(self._read_claimers, at_once=2, most=ROWS_AT_ONCE)

    def view_changed(self) -> None:
        """Have all claims checked if the view has a new member, and that or another may have continued alone."""
        members = self._host.members.values()
        before = self._members
        self._members = {member.identity for member in members}
        if self._members <= before or not any(CONTINUES in member.features for member in members):
            return
        for actor_class in list(self._host.classes.by_name.values()):
            for cell in list(actor_class.cells.values()) if actor_class.is_durable else ():
                self._check_first(cast("TransactionalCell", cell))

    def _check_first(self, cell: TransactionalCell) -> None:
        # The answer to a claim that is under way may be older than the join. A later claim needs no check.
        has_claim = cell.actor is not None or cell.task is not None
        if has_claim and not cell.life.is_ending:
            cell.maintenance.post(partial(self._require_claim, cell))
            cell.promote(UPKEEP)

    async def _require_claim(self, cell: TransactionalCell) -> None:
        if await self._claimer_of(cell) != self._host.node_id:
            cell.row.is_stale = True
            raise cell.failure(f"{cell.name} may have been changed on another side of a split", StaleActivation)

    async def _claimer_of(self, cell: TransactionalCell) -> str:
        """Return the node that has claimed a row last, or "" if that cannot be known. Wait out a store's outage."""
        pauses = delays(_FIRST_PAUSE, _LONGEST_PAUSE)
        while True:
            try:
                return await self._claimers.ask(cell.row.name)
            except ConfigError:  # A custom store may read rows only by claiming them, as the next activation does.
                return ""
            except StoreError:
                if cell.life.is_ending:
                    return ""
            await self._host.wait_for_view(next(pauses))

    async def _read_claimers(self, ids: list[str]) -> list[str]:
        store = self._store.index_store()
        if not_own(store, ["read_row_starts"]):
            rows = await store.read_rows(ids, "")
        else:  # The states are not needed, and may be large.
            rows = await cast("Any", store).read_row_starts(ids, "", 0)
        claimers = {row.id: row.owner.partition(" ")[0] for row in rows}  # A word about indexes may follow the id.
        return [claimers.get(id, "") for id in ids]
