"""`Lifecycle`: holds the parts of supervision on one node, and passes the host's reports on to them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ..registry.locator import Locator
from ..registry.registry import Registry
from .keeper import Keeper
from .lost_trees import LostTrees
from .pin_exchange import PinExchange
from .recent_stops import RecentStops
from .row_notes import RowNotes
from .spawn_state import children_of, require_spawn_state
from .spawning import Spawner
from .supervisor_side import SupervisorSide, leave_out
from .watch_handover import WatchHandover
from .watched_side import WatchedSide
from .watcher_side import WatcherSide

if TYPE_CHECKING:
    from ...actors.supervision import Strategy
    from ..activation.cell import Cell
    from ..activation.envelope import Envelope
    from ..activation.host import Host
    from ..routing.node_calls import NodeCalls
    from ..routing.router import Router


class Lifecycle:
    """Spawns, supervises and watches the actors of one node."""

    def __init__(self, host: Host, router: Router, system: NodeCalls, root: Strategy, patience: float) -> None:
        """Create the parts.

        Args:
            host: Holds the activations.
            router: Sends messages to actors.
            system: Sends requests to other nodes.
            root: The strategy for actors that have no parent.
            patience: Seconds that a running turn, and `on_stop`, may take once an actor has to stop.
        """
        self._host = host
        self.patience = patience
        self.registry = Registry(host, system)
        self.locator = Locator(host, router, system, self.registry)
        self.lost_trees = LostTrees(host, system, self.registry)
        self.notes = RowNotes(host, self.registry)
        self.supervisors = SupervisorSide(host, system, self, root, host.rng)
        self.spawner = self.registry.starts.starter = Spawner(host, router, system, self)
        self.stops = RecentStops(host, system)
        self.watchers = WatcherSide(host, system, self)
        self.pins = PinExchange(host, router.routes, system, self.watchers)
        self.watched = WatchedSide(host, system, self)
        self.handover = WatchHandover(host, system, self)
        self.keeper = Keeper(host, system, self)

        # These methods of `activation.interfaces.Lifecycle` are those of the spawner, the supervisors and the watchers.
        self.spawn = self.spawner.spawn
        self.supervise = self.spawner.supervise
        self.declare = self.spawner.declare
        self.released = self.spawner.released
        self.refuse_spawns = self.spawner.refuse_spawns
        self.has_successors = self.spawner.has_successors
        self.started = self.supervisors.started
        self.is_down = self.supervisors.is_down
        self.close = self.supervisors.close
        self.abandon_children = self.supervisors.abandon_children
        self.stops_with_its_parent = self.supervisors.stops_with_its_parent
        self.watch = self.watchers.watch
        self.watch_for = self.watchers.watch_for
        self.unwatch_for = self.watchers.unwatch_for
        self.repeat_notice = self.watchers.repeat_notice

    async def stop(self, ref: Any, by: Cell | None = None) -> None:
        """Stop an actor permanently. If `by` is its parent, the parent leaves it out at later starts."""
        is_child = by is not None and by.children is not None and ref in by.children
        await self.spawner.stop(ref)
        if is_child and by is not None and by.spawn_state is not None:
            leave_out(by, ref)  # a child that never started has not reported its end
            await self.notes.write(require_spawn_state(by))

    def adopt_children(self, cell: Cell) -> None:
        """Begin to take over the running children of an earlier activation of this actor."""
        children = children_of(cell)
        if children is not None and children.is_listening:
            self._host.background(self.supervisors.start_children(cell, children))

    def is_notice(self, envelope: Envelope) -> bool:
        """Return whether a message is a call of `on_terminated`, which moves with its watch and is not forwarded."""
        return envelope.message.name == "on_terminated"

    def seek(self, cell: Cell, envelope: Envelope) -> None:
        """Forward a message to the node on which the spawned actor of `cell` continues."""
        self.locator.seek(None, cell.kind, cell.key, envelope, 0, None)

    def removed(self, cell: Cell, reason: str) -> None:
        """Update the watches of and on an activation that was removed from this node."""
        if cell.spawn_state is None:
            self.watched.released(cell.kind.name, cell.key, reason)
            self.keeper.removed(cell, reason)
        self.watchers.released(cell, reason)
