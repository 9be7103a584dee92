"""Manages a supervisor's children when the supervisor starts, stops or moves."""

import asyncio
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from ringcast._timing.clock import monotonic

from ....actors.ref import POOL, SPAWNED, ActorRef, spawned_path
from ....actors.supervision import Restart, Strategy
from ....actors.supervisor import Supervisor
from ...activation.lifecycle.life import FENCED, RESTARTABLE_REASONS, EndReason
from ...flow.slices import CHECK, TASK, TASKS_PER_SLICE, UPDATE, SlicedWork, consume, run_to_end
from ...transport import rpc
from ..child_events import ChildEvent
from ..declaration import ChildOptions
from ..notes_format import options_in
from ..rules.children import SupervisedChildren

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ...registry.rows import RegistryRow
    from ...routing.node_calls import NodeCalls
    from ..supervision import Supervision

NODE_IS_GOING = frozenset({"leaving", FENCED})
"""The stop reasons of an activation that ends only because its node does. The actor may continue elsewhere."""


class _Closing(NamedTuple):
    """A supervisor that waits for its children to stop, and the stop reason that its named children are given."""

    done: asyncio.Future[None]
    reason: EndReason


class _InheritedChild(NamedTuple):
    """A child as its row describes it to a supervisor that has moved."""

    ref: ActorRef
    restart: Restart
    options: ChildOptions
    is_up: bool


class SupervisorSide:
    """Starts and stops the children of one node's actors, and holds the node's root."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision, root: Strategy) -> None:
        """Create this node's root, which supervises the actors without a parent by the strategy `root`."""
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._registry = supervision.registry
        self._root_strategy = root
        self.root = SupervisedChildren(root, host.rng, is_root=True)
        self._closing: dict[SupervisedChildren, _Closing] = {}

    def ensure_children(self, parent: Cell) -> SupervisedChildren:
        """Return the children of a local actor, creating their state on first use."""
        children = parent.children
        if children is None:
            children = self._new_children(parent.actor_class, parent.me, declares=parent.actor_class.supervises)
            parent.children = children
        return children

    def _new_children(self, actor_class: HostedClass, parent: ActorRef, *, declares: bool) -> SupervisedChildren:
        name_of = partial(_path_after, f"{spawned_path(parent)}/")
        strategy = actor_class.actor.options.supervision
        return SupervisedChildren(strategy, self._host.rng, declares=declares, name_of=name_of)

    def stops_with_its_parent(self, cell: Cell) -> bool:
        """Return whether an actor has a parent on this node that stops it in order."""
        state = cell.spawn_state
        if state is None or state.parent is None or self._leaves_before_its_pool(cell):
            return False
        parent = self._supervision.relatives.cell_of(state.parent)
        return parent is not None and parent.children is not None and cell.me in parent.children

    def waits_for_its_pool(self, cell: Cell) -> bool:
        """Return whether an actor is a pool's supervisor, and has actors here that leave this node before it."""
        children = cell.children if cell.actor_class.name == POOL else None
        actors = map(self._supervision.relatives.cell_of, cast("Iterable[ActorRef]", children or ()))
        return any(actor is not None and self._leaves_before_its_pool(actor) for actor in actors)

    def _leaves_before_its_pool(self, cell: Cell) -> bool:
        """A pool's actors need no order. One at a time, their calls would add up to more than the drain."""
        state = cell.spawn_state
        is_in_pool = state is not None and state.pool is not None and state.outlives_its_node
        return is_in_pool and self._supervision.has_successors()

    def is_failing(self, cell: Cell, now: float) -> bool:
        """Return whether an actor's failure exceeded the root's restart intensity, and it has not stayed up since.

        An actor that keeps stopping itself exceeds the intensity too, but has not failed.
        """
        state = cell.spawn_state
        if state is None or not state.is_failing or state.down_event == ChildEvent.ENDED:
            return False
        return state.is_down or now - state.started_at < self._root_strategy.within

    # ---- when the supervisor starts --------------------------------------------------------------

    async def restore_children(
        self, actor_class: HostedClass, key: Any, rows: Iterable[RegistryRow]
    ) -> SupervisedChildren:
        """Rebuild, from their rows, the children of a supervisor that restarts here after its node left or was lost."""
        parent = self._host.classes.ref_by_name(actor_class.name, key, self._host.node_id)
        children = self._new_children(actor_class, parent, declares=True)

        def restore() -> SlicedWork:
            inherited: list[_InheritedChild] = []
            for row in rows:
                inherited.append(self._inherited_child(row))
                yield 2 * UPDATE
            inherited.sort(key=lambda child: child.options.rank)
            for child in consume(inherited):
                options = child.options
                children.inherit(child.ref, child.restart, is_declared=options.is_declared, rank=options.rank)
                if not child.is_up:
                    children.moved(child.ref)
                yield UPDATE

        await run_to_end(restore())
        return children

    def _inherited_child(self, row: RegistryRow) -> _InheritedChild:
        """Describe the child of a row, and remember its location. It counts as up if its node is still a member."""
        classes = self._host.classes
        key = SPAWNED, row.path
        ref = classes.ref_by_name(row.type_name, key, self._host.node_id)
        if row.host is not None:
            self._registry.locations.learn(ref._type_name, ref._key, row.host)
        is_up = self._registry.known_host(ref) is not None
        if is_up and row.host is not None:
            # The ref is handed out, and one that names the wrong node costs each message a hop.
            node, _ = row.host
            ref = classes.ref_by_name(row.type_name, key, node)
        return _InheritedChild(ref, row.restart, options_in(row.notes), is_up)

    async def start_children(
        self, parent: Cell, children: SupervisedChildren, declared: Iterable[tuple[ActorRef, Restart]] = ()
    ) -> None:
        """Take over the children that an actor found at its start, and start them together with the declared ones."""
        await self._take_over_all(parent, children)
        execute = self._supervision.executor.execute

        def arrange_and_start() -> SlicedWork:
            steps = children.arrange(declared)
            while children.awaits_declaration:  # false if the parent is already stopping
                try:
                    removal = next(steps)
                except StopIteration:
                    execute(parent, children, children.start_all(monotonic()))
                    return
                if removal is None:
                    yield 2 * CHECK
                else:
                    execute(parent, children, [removal])
                    yield 2 * TASK

        await run_to_end(arrange_and_start())

    async def _take_over_all(self, parent: Cell, children: SupervisedChildren) -> None:
        """Find out the actual state of the children that a starting supervisor has inherited, a few at a time."""
        absent_children = self._supervision.absent_children
        refs = cast("Iterator[ActorRef]", iter(children))
        while batch := list(islice(refs, TASKS_PER_SLICE)):
            for child in filter(children.is_lost, batch):
                # Expect it in any case. It may be on this node by now, and then is not marked as away.
                absent_children.expect(parent, children, child)
                absent_children.mark_away(parent, child, is_expected=False)
            queries = [self._take_over(parent, children, child) for child in batch if children.is_started(child)]
            if queries:
                await asyncio.gather(*queries)
            else:
                await asyncio.sleep(0)

    async def _take_over(self, parent: Cell, children: SupervisedChildren, child: ActorRef) -> None:
        """Ask a child's node whether the child is up or why it is down, and give that to the rules as an event."""
        is_started = partial(children.is_started, child)  # false if it is lost meanwhile; the registry restarts it
        node = self._registry.known_host(child)
        event = None
        if node is not None:
            event = await self._node_calls.call_while(is_started, node, rpc.TAKE_OVER(child._type_name, child._key))
        if event is not None:
            self._supervision.report_handler.handle_event(parent, children, child, event)
        elif is_started():
            self._supervision.absent_children.mark_away(parent, child)

    # ---- when the supervisor stops ---------------------------------------------------------------

    async def close(self, cell: Cell, reason: EndReason) -> None:
        """Stop an actor's children in reverse start order, because its activation is ending for `reason`.

        The children of a `Supervisor` that may restart keep their cells and stay down.
        """
        supervision = self._supervision
        children = cell.children
        if children is None:
            return
        state = cell.spawn_state
        if state is not None and state.is_outdated and reason == "restarting" and cell.actor_class.name == POOL:
            # A pool's supervisor passes its new arguments on to its actors, which so keep their mailboxes.
            state.inherited = set(cast("Iterable[ActorRef]", children))
            return
        # A spawned actor may restart after it has ended, failed or been halted, unless its supervisor has given up.
        may_restart = state is not None and not cell.life.is_over and reason in RESTARTABLE_REASONS
        keeps_children = may_restart and issubclass(cell.actor_class.actor.cls, Supervisor)
        if state is not None and keeps_children:
            # A restart gives the children that have had their run another one. That holds neither for an activation
            # that never got to its declarations, nor for a restart that only applies new arguments.
            is_for_new_arguments = reason == "restarting" and state.is_outdated
            if not (children.awaits_declaration or is_for_new_arguments):
                state.skipped = state.skipped.after_restart()
                supervision.row_writer.write_soon(state)

        done = self._host.loop.create_future()
        self._closing[children] = _Closing(done, reason if reason in NODE_IS_GOING else "stopped")
        try:
            with supervision.child_lookups.while_waiting(cell, None):
                supervision.executor.execute(cell, children, children.close(is_final=not keeps_children))
                await done
        finally:
            # The end of a drain cancels this wait, but the stops continue. Without their reason, they would end the
            # remaining named children permanently, even those on other nodes.
            is_cut_short_by_drain = done.cancelled() and reason == "leaving"
            if not is_cut_short_by_drain:
                del self._closing[children]
        if not keeps_children:
            cell.children = None

    def stop_reason_for(self, children: SupervisedChildren, child: ActorRef) -> EndReason:
        """Return the reason for a child's permanent stop. Only a named child outlives its parent's node."""
        closing = self._closing.get(children)
        if closing is not None and children.is_named(child):
            return closing.reason
        return "stopped"

    def finish_closing(self, children: SupervisedChildren) -> None:
        """Let `close` return, because all of these children have stopped."""
        closing = self._closing.get(children)  # may be absent if `close` was cancelled
        if closing is not None and not closing.done.done():
            closing.done.set_result(None)

    def abandon_children(self, cell: Cell) -> None:
        """Give no more orders to the children of a fenced actor, and free their records in slices.

        Those on this node are fenced too. The others see that this node is lost.
        """
        children = cell.children
        if children is None:
            return
        cell.children = None
        steps = children.abandon()

        def free_records() -> SlicedWork:
            for _ in steps:
                yield CHECK
            self.finish_closing(children)

        self._host.run_in_slices(free_records())


def _path_after(prefix: str, child: ActorRef) -> str:
    """Return a child's name: the part of its path after `prefix`, which is its parent's path and a slash."""
    _, path = child._key
    return str(path).removeprefix(prefix)
