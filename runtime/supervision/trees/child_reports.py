"""On a child's node: reports the child's events to its supervisor, wherever that runs.

If the supervisor has ended or does not know the child, the child becomes an *orphan*: this node's root supervises it,
until a parent claims it again. A child that has started without a row ends instead.
"""

import asyncio
import contextlib
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic
from ringcast.errors import CallError

from ...activation.lifecycle.life import FENCED
from ...registry.messages import BATCH
from ...transport import rpc
from ..child_events import ChildEvent
from ..spawn_state import children_of, require_spawn_state, spawn_state_of

if TYPE_CHECKING:
    from ....actors.ref import ActorRef
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls
    from ..supervision import Supervision


class ChildReports:
    """Sends the reports of one node's spawned actors."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._relatives = supervision.relatives
        self._unsent_ups: dict[ActorRef, list[Cell]] = {}
        """The children that have come up in this loop iteration, by their supervisor on another node."""

    def report_up(self, cell: Cell) -> None:
        """Report that a spawned actor is up: it was constructed, and its `on_start` has run."""
        state = require_spawn_state(cell)
        state.is_down = False
        state.started_at = monotonic()
        self._supervision.first_starts.actor_started(cell)
        if cell in self._supervision.child_side.starting_in_batch:
            return  # the reply to the batch says so
        parent = state.parent
        if parent is None or state.is_orphan or self._relatives.is_here(parent):
            self.report(cell, ChildEvent.UP)
            return
        if state.spawner is not None:
            return  # No sibling waits for an unnamed temporary child, so its parent need not know.
        # Siblings that come up together share one request.
        batch = self._unsent_ups.get(parent)
        if batch is not None and len(batch) < BATCH:
            batch.append(cell)
        else:
            batch = [cell]
            self._unsent_ups[parent] = batch
            self._host.background(self._send_ups(parent, batch))

    async def _send_ups(self, parent: ActorRef, batch: list[Cell]) -> None:
        """Report in one request that children are up. If that does not succeed, each reports by itself."""
        self._unsent_ups.pop(parent, None)
        cells = [cell for cell in batch if not require_spawn_state(cell).is_down]
        node = self._relatives.node_for_batch(parent, rpc.REPORT_UP)
        if node is not None:
            type_names = [cell.actor_class.name for cell in cells]
            paths = [cell.key[1] for cell in cells]
            request = rpc.REPORT_UP(parent._type_name, parent._key, self._host.node_id, type_names, paths)
            with contextlib.suppress(CallError):
                if await self._node_calls.call(node, request):
                    return
        for cell in cells:
            self._host.background(self._send(parent, cell, ChildEvent.UP, ""))

    def report_down(self, cell: Cell, event: str, why: str, error: BaseException | None = None) -> None:
        """Report that a spawned actor's activation has ended. The cell is kept until the supervisor decides.

        Args:
            cell: The actor's cell.
            event: The `ChildEvent`: it has failed, has ended by itself, or was halted by its supervisor.
            why: The human-readable reason.
            error: The cause of a failure.
        """
        supervision = self._supervision
        state = require_spawn_state(cell)
        state.is_down = True
        state.down_event = event
        state.is_taken_over = False
        # The activation ran with an earlier spec, which later comparisons of arguments need.
        if state.is_outdated:
            state.previous_spec = state.running_spec
        state.running_spec = None
        cell.life.stay_down()
        self._host.signal_retired(cell)
        if event == ChildEvent.HALTED:
            # The supervisor learns of this from the reply to its order. If it was lost, see if it has a successor.
            if state.parent is not None and supervision.registry.known_host(state.parent) is None:
                self.report(cell, ChildEvent.PROBE)
            return
        state.why = why
        is_callers_error = error is not None and supervision.first_starts.take_failure(cell, error)
        if not is_callers_error:
            self.report(cell, event)

    def report_move(self, cell: Cell) -> None:
        """Tell a supervisor on this node that its child moves away. One on another node sees that in the next view."""
        state = require_spawn_state(cell)
        if state.parent is None or state.is_orphan:
            self._report_to_root(cell, ChildEvent.GONE)  # the root of its next node takes it over
            return
        parent = self._relatives.cell_of(state.parent)
        children = children_of(parent)
        if parent is None or children is None:
            return
        if children.stopping != cell.me:  # otherwise the pending stop follows the child
            self._supervision.absent_children.mark_away(parent, cell.me)

    def report(self, cell: Cell, event: str, reason: str = "") -> asyncio.Task[None] | None:
        """Report a `ChildEvent` to the actor's supervisor. `reason` says why an actor that is gone has ended.

        Returns:
            The task that completes the report, if it is not complete yet.
        """
        supervision = self._supervision
        state = require_spawn_state(cell)
        parent = state.parent
        if parent is None or state.is_orphan:
            self._report_to_root(cell, event, reason)
            return None
        if not self._relatives.is_here(parent):
            # Its parent learns of such an end from the reply to its order, or from the next view.
            is_known = state.placement is not None and (state.is_stopped_by_parent or reason == FENCED)
            if event == ChildEvent.GONE and is_known:
                return None
            return self._host.background(self._send(parent, cell, event, reason))
        if not supervision.report_handler.deliver(parent, cell.me, event, reason):
            self._make_orphan(cell, event)
        if event != ChildEvent.GONE:
            return None
        # The supervisor may skip this child from now on, and that must be in its row before the end counts as reported.
        parent_state = spawn_state_of(self._relatives.cell_of(parent))
        return None if parent_state is None else supervision.row_writer.write_soon(parent_state)

    async def _send(self, parent: ActorRef, cell: Cell, event: str, reason: str) -> None:
        """Send a report to a supervisor on another node, until it is answered or a newer state has superseded it."""
        state = require_spawn_state(cell)

        def is_obsolete() -> bool:
            if cell.life.is_fenced and state.outlives_its_node:
                return True  # the actor continues elsewhere, and reports from there
            if event == ChildEvent.UP:
                return state.is_down
            return state.is_taken_over and event == state.down_event

        request = rpc.REPORT(parent._type_name, parent._key, cell.me, event, reason)
        is_known_to_parent = await self._relatives.call_host_of(parent, request, is_obsolete=is_obsolete)
        if not is_known_to_parent and not is_obsolete():
            self._make_orphan(cell, event)

    # ---- orphans ---------------------------------------------------------------------------------

    def _report_to_root(self, cell: Cell, event: str, reason: str = "") -> None:
        supervision = self._supervision
        supervision.report_handler.handle_event(None, supervision.supervisors.root, cell.me, event, reason)

    def _make_orphan(self, cell: Cell, event: str) -> None:
        """Put an actor under the root, and give that the event which its own supervisor has not taken."""
        state = require_spawn_state(cell)
        has_left = event == ChildEvent.GONE or not cell.is_registered
        if state.is_orphan or has_left:
            return
        if state.placement is not None:  # It has no name by which a parent could claim it again.
            self._node_calls.post(self._host.node_id, rpc.STOP(cell.actor_class.name, cell.key))
            return
        state.is_orphan = True
        self._host.log.warning("an actor's supervisor is gone: the root supervises the actor now", actor=cell.name)
        root = self._supervision.supervisors.root
        root.add(cell.me, state.restart, is_up=event == ChildEvent.UP)
        # Only an actor that is down probes. Counting that as a failure has the root restart it.
        self._report_to_root(cell, ChildEvent.FAILED if event == ChildEvent.PROBE else event)

    def return_to_parent(self, cell: Cell) -> None:
        """Put an actor back under its parent if it was an orphan."""
        state = require_spawn_state(cell)
        if state.is_orphan:
            state.is_orphan = False
            self._supervision.supervisors.root.gone(cell.me)
