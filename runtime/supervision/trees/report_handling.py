"""On a supervisor's node: gives its children's events to the rules, and records which declared children are over."""

from typing import TYPE_CHECKING, Any, cast

from ringcast._timing.clock import monotonic

from ....actors.ref import SPAWNED, ActorRef, child_name, is_spawned
from ....actors.supervision import TRANSIENT, Restart
from ...transport import rpc
from ..child_events import ChildEvent
from ..spawn_state import children_of, require_spawn_state, spawn_state_of

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls
    from ..rules.children import SupervisedChildren
    from ..rules.directives import Directive
    from ..supervision import Supervision


class ReportHandler:
    """Receives the reports for the supervisors on one node, and for its root."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._supervision = supervision
        self._registry = supervision.registry
        self._relatives = supervision.relatives
        node_calls.serve(rpc.REPORT, self._on_report)
        node_calls.serve(rpc.REPORT_UP, self._on_report_up)

    async def _on_report(self, type_name: str, key: Any, child: ActorRef, event: str, reason: str) -> bool | None:
        """Take a report from another node. Return whether the supervisor accepts it; None if that is not here."""
        supervision = self._supervision
        if is_spawned(key) and supervision.local_cell(type_name, key) is None:
            return None
        # Remember the child's node. Otherwise the child would count as lost when its previous node leaves.
        child_host = self._registry.identity_of(child._node or "")
        if child_host is not None:
            self._registry.locations.learn(child._type_name, child._key, child_host)
        parent_ref = self._host.classes.ref_by_name(type_name, key, None)
        is_accepted = self.deliver(parent_ref, child, event, reason)
        parent = supervision.local_cell(type_name, key)
        if event == ChildEvent.GONE and parent is not None and parent.spawn_state is not None:
            # The supervisor may skip this child from now on, and that must be in its row before the reply.
            await supervision.row_writer.write(require_spawn_state(parent))
        return is_accepted

    async def _on_report_up(self, type_name: str, key: Any, node: str, type_names: list[str], paths: list[str]) -> bool:
        """Record that several children are up on `node`. Return whether the supervisor is here and knows them all."""
        parent = self._supervision.local_cell(type_name, key)
        children = children_of(parent)
        child_host = self._registry.identity_of(node)
        if children is None or child_host is None:
            return False
        now = monotonic()
        for child_type, path in zip(type_names, paths, strict=True):
            reported = self._host.classes.ref_by_name(child_type, (SPAWNED, path), node)
            child = cast("ActorRef | None", children.get(reported))
            if child is None:
                return False
            self._registry.locations.learn(child_type, child._key, child_host)
            self._supervision.executor.execute(parent, children, children.up(child, now))
        return True

    def deliver(self, parent_ref: ActorRef, child: ActorRef, event: str, reason: str) -> bool:
        """Deliver a report to a supervisor on this node. Return False if the child has to become an orphan."""
        parent = self._relatives.cell_of(parent_ref)
        if parent is None:
            return event == ChildEvent.GONE
        children = children_of(parent)
        if children is not None and child in children:
            self.handle_event(parent, children, child, event, reason)
            return True

        # The supervisor does not know the child.
        state = spawn_state_of(parent)
        if state is not None and parent.life.reason == "leaving":
            if event == ChildEvent.GONE:
                self._record_unordered_end(parent, child, reason)
            return True  # it has let go of the child, which its activation on the next node takes over
        if not parent.actor_class.supervises:
            return event == ChildEvent.GONE
        # A supervisor that is still starting does not know all its children yet. It queries their state afterwards.
        is_starting = parent.actor is None or (state is not None and state.is_declaring)
        return is_starting or event in (ChildEvent.GONE, ChildEvent.PROBE)

    def handle_event(
        self, parent: Cell | None, children: SupervisedChildren, child: ActorRef, event: str, reason: str = ""
    ) -> None:
        """Give a `ChildEvent` to a supervisor's rules, and execute their directives. `parent` is None for the root."""
        now = monotonic()
        directives: list[Directive] = []
        match event:
            case ChildEvent.UP:
                directives = children.up(child, now)
            case ChildEvent.FAILED:
                directives = children.failed(child, now, by_task=self._take_task_failure(child))
            case ChildEvent.ENDED:
                directives = children.ended(child, now)
            case ChildEvent.HALTED:
                directives = children.halted(child)
            case ChildEvent.GONE:
                # A supervisor that moves only lets go of its named children, so it has not ordered their ends.
                is_ordered = children.is_closing or children.stopping == child
                if parent is not None and (parent.life.reason == "leaving" or not is_ordered):
                    self._record_unordered_end(parent, child, reason)
                directives = children.gone(child)
            case _:  # a probe only checks that the supervisor knows the child
                pass
        self._supervision.executor.execute(parent, children, directives)

    def _take_task_failure(self, child: ActorRef) -> bool:
        """Return whether one of its tasks has caused the failure of a child on this node; once for each failure."""
        state = spawn_state_of(self._relatives.cell_of(child))
        if state is None:
            return False
        has_failed_task = state.has_failed_task
        state.has_failed_task = False
        return has_failed_task

    def _record_unordered_end(self, parent: Cell, child: ActorRef, reason: str) -> None:
        """Remember that a declared child was stopped by somebody else or has finished, so a move does not revive it."""
        if reason == "stopped":
            skip_stopped_child(parent, child)
        elif reason == "ended":
            self.mark_completed(parent, child, TRANSIENT)

    def mark_completed(self, parent: Cell | None, child: ActorRef, *policies: Restart) -> None:
        """Record that a child has had its run, if it is declared with one of these restart policies.

        Its supervisor then leaves it out after a move, until its own next restart.
        """
        state = spawn_state_of(parent)
        if parent is None or state is None or not state.declared:
            return
        name = child_name(parent.me, child)
        declaration = state.declaration_of(name)
        if declaration is not None and declaration.restart in policies and declaration.type_name == child._type_name:
            state.skipped = state.skipped.with_completed(name, declaration)
            self._supervision.row_writer.write_soon(state)


def skip_stopped_child(parent: Cell, child: ActorRef) -> None:
    """Record that a child was stopped permanently, so that later starts of its parent do not declare it again.

    Only declared names are recorded. Those of children that were added at run time would pile up in the parent's row.
    """
    state = parent.spawn_state
    if state is None:
        return
    if state.declared is None:
        # After a move the supervisor may not have declared anything yet. The inherited record then tells.
        children = parent.children
        if children is not None and children.is_declared(child):
            state.skipped = state.skipped.with_removed(child_name(parent.me, child))
        return
    name = child_name(parent.me, child)
    declaration = state.declaration_of(name)
    # A child of another class counts too if it was added in place of the declared one.
    if declaration and (declaration.type_name == child._type_name or state.skipped.is_completed(name, declaration)):
        state.skipped = state.skipped.with_removed(name)
