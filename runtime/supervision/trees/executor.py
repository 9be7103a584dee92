"""On a supervisor's node: carries out the directives of its rules, by sending orders to the children's nodes.

A child on this node gets its order by a plain call. Consecutive children on one other node get theirs in a batch, which
falls back to single orders if it fails. The result of each order goes back to the rules as an event.

`mark_completed` records that a declared child with such a policy has had its run, so that a move of its supervisor does
not start it again. `call_host_of` follows a child that moves, and returns None if it has ended. `children.awaited` and
`children.stopping` are the children whose start and stop the rules are waiting for.
"""

from functools import partial
from typing import TYPE_CHECKING, NamedTuple, cast

from ringcast._timing.clock import monotonic
from ringcast.errors import CallError

from ....actors.supervision import TEMPORARY, TRANSIENT
from ...flow.slices import TASKS_PER_SLICE
from ...transport import rpc
from ..child_events import ChildEvent
from ..errors import TooManyRestarts
from ..rules.directives import Closed, Directive, Escalate, Ready, RemoveChild, Resume, StartChild, StopChild
from .supervisor_side import NODE_IS_GOING

if TYPE_CHECKING:
    from ....actors.ref import ActorRef
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls
    from ..rules.children import SupervisedChildren
    from ..supervision import Supervision

SPAWN_WAIT = 2.0
"""Seconds for which a child's halt or stop waits for its spawn. That may wait for a turn which calls a halted child."""

SPAWN_CHECK_INTERVAL = 0.02
"""Seconds between checks of whether that spawn has finished."""


class _StartOptions(NamedTuple):
    """The fields of a `StartChild` beside the child, in the order in which the child's node takes them."""

    delay: float
    cause: ActorRef | None
    restarts: int
    is_failing: bool


class DirectiveExecutor:
    """Executes the decisions of the supervisors on one node. In all methods, a `parent` of None is the node's root."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._relatives = supervision.relatives
        self._reports = supervision.report_handler

    def execute(self, parent: Cell | None, children: SupervisedChildren, directives: list[Directive]) -> None:
        """Execute the directives that a supervisor's `children` have returned. What takes time runs as a task."""
        supervision = self._supervision
        for directive in directives:  # the list grows while children halt without waiting
            match directive:
                case StartChild():
                    self._start(parent, children, cast("ActorRef", directive.child), directive)
                case StopChild():
                    child = cast("ActorRef", directive.child)
                    has_time_left = len(directives) < TASKS_PER_SLICE
                    if directive.is_final:
                        self._stop_for_good(parent, children, child)
                    elif has_time_left and supervision.child_side.try_halt_now(child._type_name, child._key):
                        directives += children.halted(child)
                    else:
                        self._host.background(self._halt(parent, children, child))
                case Resume():  # the rules have paused a long search for the next child
                    self._host.loop.call_soon(self._resume, parent, children)
                case RemoveChild():
                    self._remove(parent, cast("ActorRef", directive.child))
                case Escalate():
                    assert parent is not None, "the root never fails"
                    self._escalate(parent, cast("ActorRef", directive.child), directive.restarts)
                case Ready():  # each declared child has been started once
                    assert parent is not None, "the root declares no children"
                    if parent.spawn_state is not None and parent.actor_class.supervises:
                        supervision.child_reports.report_up(parent)
                case Closed():  # all children of a stopping supervisor have stopped
                    supervision.supervisors.finish_closing(children)

    def _resume(self, parent: Cell | None, children: SupervisedChildren) -> None:
        self.execute(parent, children, children.resume())

    def _escalate(self, parent: Cell, child: ActorRef, restarts: int) -> None:
        """Fail a supervisor because the restart of `child` has exceeded its restart intensity."""
        strategy = parent.actor_class.actor.options.supervision
        what = f"{restarts} restarts within {strategy.within:g} s, and {strategy.max_restarts} are allowed"
        self._host.log.error("too many restarts: the supervisor fails", actor=parent.name, child=repr(child), why=what)
        parent.fail(
            TooManyRestarts(
                f"{parent.name}: {what}; the last child to fail was {child!r}. Fix that failure, or raise "
                "max_restarts. A child that stops itself needs restart=TRANSIENT"
            )
        )

    # ---- starting children -----------------------------------------------------------------------

    def _start(self, parent: Cell | None, children: SupervisedChildren, child: ActorRef, start: StartChild) -> None:
        """Start a child: at once if it is on this node, and otherwise by a request, in a batch if possible."""
        supervision = self._supervision
        options = _StartOptions(start.delay, cast("ActorRef | None", start.cause), start.restarts, start.is_failing)
        # A temporary child's one run counts from now, because it may be lost together with its supervisor.
        self._reports.mark_completed(parent, child, TEMPORARY)
        cell = self._relatives.cell_of(child)
        if parent is not None and cell is not None and cell.spawn_state is not None:
            supervision.child_reports.return_to_parent(cell)
        if supervision.child_side.revive(child._type_name, child._key, *options):
            return

        can_lead_batch = not start.delay and children.awaited is child
        node = self._relatives.node_for_batch(child, rpc.START_RUN) if can_lead_batch else None
        if node is None:
            self._host.background(self._start_remote(parent, children, child, options))
            return
        batch = cast("list[ActorRef]", children.begin_batch(partial(self._is_on, node)))
        for follower in batch[1:]:
            self._reports.mark_completed(parent, follower, TEMPORARY)
        self._host.background(self._start_batch(parent, children, node, batch, options))

    async def _start_batch(
        self,
        parent: Cell | None,
        children: SupervisedChildren,
        node: str,
        batch: list[ActorRef],
        options: _StartOptions,
    ) -> None:
        """Have a node start consecutive children in order. If it starts none, send the first its order alone."""
        cause = options.cause
        cause_id = None if cause is None else [cause._type_name, cause._key[1]]
        request = rpc.START_RUN(*_type_names_and_paths(batch), cause_id, options.restarts)
        try:
            up, started = await self._node_calls.call(node, request)
        except CallError:
            up = 0
            started = 0
        # The first child counts as started in any case, so that its later siblings continue to wait for it.
        directives = children.end_batch(up, max(started, 1), monotonic(), is_certain=started > 0)
        has_new_plan = any(isinstance(directive, StartChild) for directive in directives)
        must_repeat_first = not started and not has_new_plan and children.awaited == batch[0]
        self.execute(parent, children, directives)
        if must_repeat_first:
            await self._start_remote(parent, children, batch[0], options)

    async def _start_remote(
        self, parent: Cell | None, children: SupervisedChildren, child: ActorRef, options: _StartOptions
    ) -> None:
        """Start one child wherever it is. It reports by itself when it is up; if it has ended, tell the rules."""
        request = rpc.START(child._type_name, child._key, *options)
        if not await self._relatives.call_host_of(child, request):
            self._reports.handle_event(parent, children, child, ChildEvent.GONE)

    def _is_on(self, node: str, child: ActorRef) -> bool:
        return self._relatives.probable_node(child) == node

    # ---- halting children before a restart -------------------------------------------------------

    async def _halt(self, parent: Cell | None, children: SupervisedChildren, child: ActorRef) -> None:
        """End a child's activation but keep its mailbox, and give the result to the rules."""

        def is_obsolete() -> bool:
            # A child that is lost meanwhile restarts on another node, and must not be halted there.
            return children.stopping != child

        was_spawning = self._is_spawning(child)
        request = rpc.HALT(child._type_name, child._key)
        is_halted: bool | None = await self._halt_batch(children, child)
        if not is_halted:
            is_halted = await self._relatives.call_host_of(child, request, is_obsolete=is_obsolete)
        if not is_halted and was_spawning and parent is not None:
            await self._wait_for_spawn(children, child)
            if is_obsolete():
                return
            if self._is_spawning(child) and not self._relatives.is_here(child):
                # Its siblings restart without it, and it reports by itself when it is up.
                self._supervision.absent_children.mark_away(parent, child, is_expected=False)
                return
            is_halted = await self._relatives.call_host_of(child, request, is_obsolete=is_obsolete)
        if not is_halted:
            if not is_obsolete():
                self._reports.handle_event(parent, children, child, ChildEvent.GONE)
        elif is_obsolete() and child in children and not children.is_closing:
            # The order has reached the child's next activation after all. Undo that.
            self._start(parent, children, child, StartChild(child, 0.0, None, 0))
        else:
            self._reports.handle_event(parent, children, child, ChildEvent.HALTED)

    async def _halt_batch(self, children: SupervisedChildren, first: ActorRef) -> bool:
        """Try to halt a remote child and those that follow it on its node. Return whether the first was halted."""
        if children.stopping is not first:
            return False
        node = self._relatives.node_for_batch(first, rpc.HALT_RUN)
        if node is None:
            return False
        batch = cast("list[ActorRef]", [first, *children.next_stops(partial(self._is_on, node))])
        try:
            halted = await self._node_calls.call(node, rpc.HALT_RUN(*_type_names_and_paths(batch)))
        except CallError:
            return False
        if children.stopping is first:
            children.halted_ahead(batch[1:halted])
        return halted > 0

    def _is_spawning(self, child: ActorRef) -> bool:
        """Return whether an order could overtake a child's spawn. The registry then answers as if it had ended."""
        return child in self._supervision.spawner.unfinished

    async def _wait_for_spawn(self, children: SupervisedChildren, child: ActorRef) -> None:
        """Wait up to `SPAWN_WAIT` seconds until a child's spawn has finished, or its stop is no longer pending."""
        deadline = monotonic() + SPAWN_WAIT
        while self._is_spawning(child) and children.stopping == child and monotonic() < deadline:
            await self._host.wait_for_view(SPAWN_CHECK_INTERVAL)

    # ---- ending children -------------------------------------------------------------------------

    def _stop_for_good(self, parent: Cell | None, children: SupervisedChildren, child: ActorRef) -> None:
        """Stop a child permanently. A named child on another node keeps running if only this node is going."""
        reason = self._supervision.supervisors.stop_reason_for(children, child)
        report_gone = partial(self._reports.handle_event, parent, children, child, ChildEvent.GONE)

        async def stop() -> None:
            was_spawning = self._is_spawning(child)
            await self._supervision.stopper.stop(child, supervisors_reason=reason)
            if was_spawning:
                await self._wait_for_spawn(children, child)
                if children.stopping is child:
                    await self._supervision.stopper.stop(child, supervisors_reason=reason)
            if children.stopping is child:  # otherwise it has reported its end, and its name may be in use again
                report_gone()

        if reason in NODE_IS_GOING and not self._relatives.is_here(child):
            self._host.loop.call_soon(report_gone)  # only this activation forgets it; the next one takes it over
        else:
            self._host.background(stop())

    def _remove(self, parent: Cell | None, child: ActorRef) -> None:
        """Remove a child that is down and does not restart, and record that it has had its run."""
        self._reports.mark_completed(parent, child, TRANSIENT, TEMPORARY)
        if self._relatives.is_here(child):
            self._supervision.child_side.remove(child._type_name, child._key)
        else:
            self._host.background(self._remove_remote(child))

    async def _remove_remote(self, child: ActorRef) -> None:
        await self._relatives.call_host_of(child, rpc.END(child._type_name, child._key))


def _type_names_and_paths(refs: list[ActorRef]) -> tuple[list[str], list[str]]:
    """Encode spawned actors for a batch request, as two lists of equal length."""
    return [ref._type_name for ref in refs], [ref._key[1] for ref in refs]
