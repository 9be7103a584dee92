"""Ends the unnamed actors of a spawner that has gone, because nobody could find them any more.

* An unnamed child ends with the node on which its parent spawned it; `takes_children_along` has the one exception.
* An unnamed actor or pool under the root ends with its spawner if that was a *script*: a member that never served.

Each node decides from its own views, and only about a member that it has seen go. It stops its own actors, and those
whose rows it holds. The latter covers an actor that waits for a node, or runs on one of the release before.
"""

from collections import OrderedDict
from functools import partial
from typing import TYPE_CHECKING

from ....actors.ref import POOL, UNNAMED_POOL, ActorRef
from ....actors.supervision import TEMPORARY
from ....discovery.features import SERVES, listed_value
from ....discovery.window import THIS_RELEASE, release_of
from ...flow.slices import CHECK, TASK, UPDATE, SlicedWork
from ...registry.claim_ids import parent_activation_of, spawner_of
from ...registry.leading.lifecycle import outlives_its_host
from ...registry.rows import RegistryRow, RowId, may_lack_row
from ..spawn_state import SpawnState

if TYPE_CHECKING:
    from ....discovery.member import Identity, View
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls
    from ..supervision import Supervision

GONE_MAX = 1000
"""The most former members to remember, for the starts that were under way when they went."""

RETRY_DELAY = 1.0
"""Seconds until a stop is repeated whose node has not answered."""


class LostSpawners:
    """What one node knows of the members that have gone, and the ends that follow from it."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._members: dict[Identity, bool] = {}
        """The members of the last view, and whether each is a script."""
        self._gone: OrderedDict[Identity, bool] = OrderedDict()
        """The same for former members, the oldest first."""

    def view_changed(self, view: View) -> None:
        """Stop the actors that end with the members that have gone. Call this before the registry ends their rows."""
        former = self._members
        self._members = {
            member.identity: former.get(member.identity, True)
            and listed_value(member.features, SERVES) is None
            and release_of(member) >= THIS_RELEASE  # A script of 0.12 relies on its actors staying. Until 0.14.
            for member in view.members
        }
        gone = {identity: is_script for identity, is_script in former.items() if identity not in self._members}
        if not gone:
            return
        self._gone.update(gone)
        while len(self._gone) > GONE_MAX:
            self._gone.popitem(last=False)
        self._host.run_in_slices(self._stop_own_actors())
        self._host.run_in_slices(self._stop_held_actors(self._supervision.registry.held_rows()))

    def fenced(self) -> None:
        """Forget the members. Those that go while this node is away may have begun to serve first."""
        self._members = {}

    def must_not_start(self, row: RegistryRow, *, is_restart: bool) -> bool:
        """Return whether an actor's spawner has gone, or is a leaving script that hands the actor over."""
        if self._has_ended(row):
            return True
        spawner = spawner_of(row) if is_restart and _is_unnamed_top(row) else None
        if spawner is None or not self._members.get(spawner):
            return False
        node, _ = spawner
        return self._host.members[node].leaving

    def _has_ended(self, row: RegistryRow) -> bool:
        """Return whether the actor of a row must end, because its spawner has gone."""
        if not self._gone or (row.is_named and not _is_unnamed_top(row)):
            return False
        spawner = spawner_of(row)
        if spawner is None or spawner not in self._gone:
            return False
        if row.parent is None:
            return self._gone[spawner] or row.is_local
        activation = parent_activation_of(row)
        if activation is None or activation.ends_child or row.restart is TEMPORARY:
            return True
        _, parent_key = row.parent
        return may_lack_row(parent_key)  # A node of 0.12 also lets the children of an unnamed parent stay. Until 0.14.

    def _must_stop(self, state: SpawnState) -> bool:
        if state.spawner is None:
            return state.row is not None and self._has_ended(state.row)
        return state.spawner in self._gone and (state.parent is not None or self._gone[state.spawner])

    def _stop_own_actors(self) -> SlicedWork:
        for cell in self._host.walk():
            state = cell.spawn_state
            if state is not None and cell.is_registered and self._must_stop(state):
                self._host.background(self._stop(cell.me))
                yield TASK
            yield CHECK

    def _stop_held_actors(self, rows: list[RegistryRow]) -> SlicedWork:
        """Stop those of the rows' actors that must end, unless the leader does that when it restarts their parents."""
        children: dict[RowId | None, list[RegistryRow]] = {}
        restarting: set[RowId | None] = set()
        ended: list[RegistryRow] = []
        for row in rows:
            if row.ended is None:
                children.setdefault(row.parent_id, []).append(row)
                if outlives_its_host(row):
                    restarting.add(row.id)
                if self._has_ended(row):
                    ended.append(row)
            yield UPDATE
        for row in ended:
            if row.parent_id not in restarting:
                self._host.background(self._stop_tree(row, children))
            yield TASK

    async def _stop_tree(self, row: RegistryRow, children: dict[RowId | None, list[RegistryRow]]) -> None:
        """Stop an actor, and then its children, which it cannot have stopped itself if it had no node."""
        await self._stop(self._supervision.spawner.make_untyped_ref(*row.actor))
        for child in children.get(row.id, ()):
            await self._stop_tree(child, children)

    async def _stop(self, ref: ActorRef) -> None:
        await self._node_calls.repeat(partial(self._supervision.stopper.stop, ref), RETRY_DELAY)


def _is_unnamed_top(row: RegistryRow) -> bool:
    """Return whether a row is that of an actor or a pool under the root, which its spawner has given no name."""
    return row.parent is None and (not row.is_named or (row.type_name == POOL and row.path.endswith(UNNAMED_POOL)))
