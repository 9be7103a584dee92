"""`Lifecycle`: holds the parts of supervision on one node, and passes the host's reports on to them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ..registry.locator import Locator
from ..registry.registry import Registry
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
    from collections.abc import Callable

    from ...actors.placement import Placement
    from ...actors.props import Props
    from ...actors.ref import ActorRef
    from ...actors.supervision import Restart, Strategy
    from ..activation.cell import Cell
    from ..activation.envelope import Envelope
    from ..activation.host import Host
    from ..activation.mailbox import Mailbox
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
        self.locator = Locator(host, router, self.registry)
        self.lost_trees = LostTrees(host, self.registry)
        self.notes = RowNotes(host, self.registry)
        self.supervisors = SupervisorSide(host, system, self, root, host.rng, patience)
        self.spawner = self.registry.starts.starter = Spawner(host, router, system, self)
        self.stops = RecentStops(host, system)
        self.watchers = WatcherSide(host, system, self)
        self.pins = PinExchange(host, router.routes, system, self.watchers)
        self.watched = WatchedSide(host, system, self)
        self.handover = WatchHandover(host, system, self)

    async def spawn(
        self, props: Props[Any], name: str | None, restart: Restart, on: Placement | None, parent: Cell | None
    ) -> ActorRef:
        """Start an actor as a child of `parent`, or return the running actor of that name."""
        return await self.spawner.spawn(props, name, restart, on, parent)

    async def supervise(self, cls: type[Any], name: str | None) -> ActorRef:
        """Start a supervisor under the root, or return the running one of that name."""
        return await self.spawner.supervise(cls, name)

    async def stop(self, ref: Any, by: Cell | None = None) -> None:
        """Stop an actor permanently. If `by` is its parent, the parent leaves it out at later starts."""
        is_child = by is not None and by.children is not None and ref in by.children
        await self.spawner.stop(ref)
        if is_child and by is not None and by.spawn_state is not None:
            leave_out(by, ref)  # a child that never started has not reported its end
            await self.notes.write(require_spawn_state(by))

    async def watch(self, ref: ActorRef, notice: Callable[[str], None]) -> Callable[[], None]:
        """Call `notice` with the reason when an actor ends; return a function that cancels the watch."""
        return await self.watchers.watch(ref, notice)

    async def watch_for(self, cell: Cell, ref: Any) -> None:
        """Call the `on_terminated` of `cell` when the actor of `ref` ends."""
        await self.watchers.watch_for(cell, ref)

    async def declare(self, cell: Cell, actor: Any) -> None:
        """Start the children that a supervisor declares."""
        await self.spawner.declare(cell, actor)

    def adopt_children(self, cell: Cell) -> None:
        """Begin to take over the running children of an earlier activation of this actor."""
        children = children_of(cell)
        if children is not None and children.is_listening:
            self._host.background(self.supervisors.start_children(cell, children))

    def started(self, cell: Cell) -> None:
        """Report to its supervisor that a spawned actor is up."""
        self.supervisors.started(cell)

    def is_down(self, cell: Cell, event: str, why: str) -> None:
        """Report to its supervisor that a spawned actor has failed, ended or halted."""
        self.supervisors.is_down(cell, event, why)

    async def close(self, cell: Cell, reason: str) -> None:
        """Stop the children of an activation that ends, unless they are kept for its next start."""
        await self.supervisors.close(cell, reason)

    def abandon_children(self, cell: Cell) -> None:
        """Forget the children of a fenced activation. Local ones are fenced too; others see that this node is lost."""
        if (children := children_of(cell)) is not None:
            cell.children = None
            self.supervisors.abandon(cell, children)

    def stops_with_its_parent(self, cell: Cell) -> bool:
        """Return whether an actor on this node is the parent of `cell`, and will stop it."""
        return self.supervisors.stops_with_its_parent(cell)

    def is_notice(self, envelope: Envelope) -> bool:
        """Return whether a message is a call of `on_terminated`, which moves with its watch and is not forwarded."""
        return self.watchers.is_notice(envelope)

    def repeat_notice(self, cell: Mailbox, envelope: Envelope) -> bool:
        """Deliver a notice again that has left the mailbox without a turn. Return False if its watch has ended."""
        return self.watchers.repeat_notice(cell, envelope)

    def seek(self, cell: Cell, envelope: Envelope) -> None:
        """Forward a message to the node on which the spawned actor of `cell` continues."""
        self.locator.seek(None, cell.kind, cell.key, envelope, 0, None)

    def removed(self, cell: Cell, reason: str) -> None:
        """Update the watches of and on an activation that was removed from this node."""
        if cell.spawn_state is None:
            self.watched.released(cell.kind.name, cell.key, reason)
        self.watchers.released(cell, reason)

    def released(self, cell: Cell, reason: str) -> None:
        """Report to the registry and to watchers that a spawned actor has left this node."""
        self.spawner.released(cell, reason)

    def refuse_spawns(self) -> None:
        """Fail the pending spawns that cannot complete because this node is leaving."""
        self.spawner.refuse_spawns()

    def has_successors(self) -> bool:
        """Return whether another member can take over this node's actors."""
        return self.spawner.has_successors()
