"""`ActorLifecycle`: holds the parts of supervision on one node, and passes the host's reports on to them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ...actors.messages import TIMEOUT_MAX
from ..registry.locator import Locator
from ..registry.registry import Registry
from .rejoining.revival import ActorRevival
from .rejoining.stop_exchange import StopExchange
from .rejoining.tree_changes import TreeChanges
from .row_writer import RowWriter
from .spawn_state import children_of, require_spawn_state, spawn_state_of
from .spawning.first_starts import FirstStarts
from .spawning.spawner import Spawner
from .survivors import SurvivorRepair
from .trees.child_lookups import ChildLookups
from .trees.declaring import SECOND_TURN, ChildDeclarer
from .trees.moved_children import MovedChildren
from .trees.supervisor_side import SupervisorSide, leave_out
from .watches.always_on import AlwaysOnActors
from .watches.backups import WatchBackups
from .watches.pin_exchange import PinExchange
from .watches.recent_stops import RecentStops
from .watches.watched_side import WatchedSide
from .watches.watcher_side import WatcherSide

if TYPE_CHECKING:
    from ...actors.ref import ActorRef
    from ...actors.supervision import Strategy
    from ...actors.supervisor import ChildSpec
    from ..activation.cell import Cell
    from ..activation.host import Host
    from ..activation.messages.envelope import Envelope
    from ..activation.messages.mailbox import Mailbox
    from ..routing.node_calls import NodeCalls
    from ..routing.router import Router
    from ..transport.rpc import RpcMethod


class ActorLifecycle:
    """Spawns, supervises and watches the actors of one node."""

    def __init__(self, host: Host, router: Router, system: NodeCalls, root: Strategy, stop_timeout: float) -> None:
        """Create the parts.

        Args:
            host: Holds the activations.
            router: Sends messages to actors.
            system: Sends requests to other nodes.
            root: The strategy for actors that have no parent.
            stop_timeout: Seconds that a running turn, and `on_stop`, may take once an actor has to stop.
        """
        self._host = host
        self._system = system
        self.stop_timeout = stop_timeout
        self.registry = Registry(host, system)
        self.locator = Locator(host, router, system, self.registry)
        self.stop_exchange = StopExchange(host, system, self)
        self.revival = ActorRevival(host, system, self)
        self.tree_changes = TreeChanges(host, system, self)
        self.survivors = SurvivorRepair(host, system, self.registry)
        self.notes = RowWriter(host, self.registry)
        self.supervisors = SupervisorSide(host, system, self, root, host.rng)
        self.spawner = self.registry.starts.starter = Spawner(host, router, system, self)
        self.declarer = ChildDeclarer(host, system, self)
        self.returns = MovedChildren(host, system, self)
        self.first_starts = FirstStarts(host, system, self)
        self.lookups = ChildLookups()
        self.stops = RecentStops(host, system)
        self.watchers = WatcherSide(host, system, self)
        self.pins = PinExchange(host, router.routes, system, self.watchers)
        self.watched = WatchedSide(host, system, self)
        self.watch_backups = WatchBackups(host, system, self)
        self.always_on = AlwaysOnActors(host, system, self)

        # These methods of `activation.interfaces.ActorLifecycle` are those of its parts.
        self.spawn = self.spawner.spawn
        self.supervise = self.spawner.supervise
        self.declare = self.declarer.declare
        self.answer_lookup = self.lookups.answer
        self.released = self.spawner.released
        self.refuse_spawns = self.spawner.refuse_spawns
        self.has_successors = self.spawner.has_successors
        self.started = self.supervisors.started
        self.report_down = self.supervisors.report_down
        self.close = self.supervisors.close
        self.abandon_children = self.supervisors.abandon_children
        self.stops_with_its_parent = self.supervisors.stops_with_its_parent
        self.is_failing = self.supervisors.is_failing
        self.child_side = self.supervisors.child_side
        self.watch = self.watchers.watch
        self.watch_for = self.watchers.watch_for
        self.unwatch_for = self.watchers.unwatch_for

    def offers(self, node: str, method: RpcMethod[..., Any]) -> bool:
        """Return whether an RPC method can be called on a node. This one has all, even if it does not announce them."""
        return node == self._host.node_id or self._system.can_call(node, method)

    def stop_timeout_of(self, cell: Cell) -> float:
        """Return the seconds that an actor's running turn, and its `on_stop`, may take once it must stop."""
        spawn_state = spawn_state_of(cell)
        shutdown = None if spawn_state is None else spawn_state.terms.shutdown
        return self.stop_timeout if shutdown is None else min(shutdown, TIMEOUT_MAX)

    async def add_child(self, parent: Cell, spec: ChildSpec, wait: bool) -> ActorRef:
        """Spawn the child of a spec. With `wait`, raise the error of its first start."""
        if not isinstance(wait, bool):
            raise TypeError(f"add_child(wait={wait!r:.100}): it takes True or False")
        return await self.spawn(spec.props, spec.name, spec.restart, spec.on, parent, shutdown=spec.shutdown, wait=wait)

    async def stop(self, ref: Any, by: Cell | None = None) -> None:
        """Stop an actor permanently. If `by` is its parent, the parent leaves it out at later starts."""
        if by is None or by.children is None or ref not in by.children:
            await self.spawner.stop(ref)
            return
        with self.lookups.while_waiting(by, ref):
            await self.spawner.stop(ref)
        if by.spawn_state is not None:
            leave_out(by, ref)  # a child that never started has not reported its end
            await self.notes.write(require_spawn_state(by))

    async def wait_for_handover(self, seconds: float) -> None:
        """Wait until other members have this leaving node's watches, and then its actors; `seconds` for each."""
        await self.watchers.handed_over(seconds)
        await self.spawner.handed_over(seconds)

    def adopt_children(self, cell: Cell) -> None:
        """Begin to take over the running children of an earlier activation of this actor."""
        children = children_of(cell)
        if children is not None and children.is_listening:
            self._host.background(self.supervisors.start_children(cell, children))

    def is_notice(self, envelope: Envelope) -> bool:
        """Return whether a message is not forwarded. A call of `on_terminated` moves with its watch."""
        return envelope.message.name in ("on_terminated", SECOND_TURN)

    def repeat_notice(self, cell: Mailbox, envelope: Envelope) -> bool:
        """Deliver a notice again that has left the mailbox without a turn. Return False if it is lost."""
        return envelope.message.name == SECOND_TURN or self.watchers.repeat_notice(cell, envelope)

    def seek(self, cell: Cell, envelope: Envelope) -> None:
        """Forward a message to the node on which the spawned actor of `cell` continues."""
        self.locator.seek(None, cell.kind, cell.key, envelope, 0, None)

    def removed(self, cell: Cell, reason: str) -> None:
        """Update the watches of and on an activation that was removed from this node."""
        if cell.spawn_state is None:
            self.watched.released(cell.kind.name, cell.key, reason)
            self.always_on.removed(cell, reason)
        self.watchers.released(cell, reason)
