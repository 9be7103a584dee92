"""Delivers children's events to `SupervisedChildren` and executes the directives that it returns.

Decisions are made on the supervisor's node. Reports from remote children and requests to them go through `NodeCalls`;
on one node they are plain calls. The cluster's root treats each child separately, so every node has its own root.

A spawned actor that is down keeps its cell, mailbox, watchers and position among its siblings until its supervisor
decides. The children of a restarting `Supervisor` are kept in the same way. The children of other actors end with the
activation that spawned them.

The registry finds a node for a child that has lost its own, and `returns` has it started there. It also restarts a lost
supervisor, which then takes over its live children. Requests and reports follow both to their new nodes. If the
registry no longer knows a supervisor, its children keep running under the root until they are spawned again by name.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, TypeVar, cast

from ringcast.clock import monotonic
from ringcast.errors import CallError

from ....actors.ref import SPAWNED, ActorRef, child_name, is_spawned, spawned_path
from ....actors.supervision import TEMPORARY, TRANSIENT, Restart, Strategy
from ....actors.supervisor import Supervisor
from ...activation.lifecycle.life import RESTARTABLE_REASONS
from ...flow.slices import CHECK, TASK, TASKS_PER_SLICE, UPDATE, Job, consume, run_to_end
from ...registry.replicas import BATCH
from ...routing.node_calls import AT_ONCE, NodeCalls, TryAgain
from ...transport import rpc
from ...transport.rpc import Request, RpcMethod
from ..declaration import ChildOptions
from ..errors import TooManyRestarts
from ..rules.children import SupervisedChildren
from ..rules.directives import Closed, Directive, Escalate, Ready, RemoveChild, Resume, StartChild, StopChild
from ..spawn_state import children_of, require_spawn_state, spawn_state_of
from .child_side import ChildSide
from .moved_children import orders_children

if TYPE_CHECKING:
    from ....discovery.member import Identity
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ...registry.rows import Row
    from ..lifecycle import ActorLifecycle

R = TypeVar("R")

STALE_DELAY = 0.005
"""Seconds until the next attempt to reach an actor that has just left its node."""

RETRY_DELAY = 1.0
"""Seconds until an unanswered request is retried. A new view ends the wait early."""

LEADER_DELAY = 0.1
"""Seconds until a row's leader is asked again that has named a node which is no member."""

RETURN_WAIT = 2.0
"""Seconds for which the starts of later siblings wait for a child that is moving."""

_WITH_THE_NODE = frozenset({"leaving", "lost"})

_HowToStart = tuple[float, ActorRef | None, int, bool]
"""The arguments of `ChildSide.revive` that follow the key."""


class SupervisorSide:
    """Executes the decisions of the supervisors on one node."""

    def __init__(
        self, host: Host, system: NodeCalls, lifecycle: ActorLifecycle, root: Strategy, rng: random.Random
    ) -> None:
        """Create this node's root and install the request handlers.

        Args:
            host: Holds the activations.
            system: Sends requests to other nodes.
            lifecycle: Holds the other parts of supervision.
            root: The strategy for actors that have no parent.
            rng: The source of backoff jitter.
        """
        self._host = host
        self._lifecycle = lifecycle
        self._registry = lifecycle.registry
        self._system = system
        self._rng = rng
        self._root_strategy = root
        self.root = SupervisedChildren(root, rng, is_root=True)
        self._closing: dict[SupervisedChildren, tuple[asyncio.Future[None], str]] = {}
        self.child_side = ChildSide(host, system, lifecycle)
        self._runs: set[Identity] = set()
        """The members of the last view."""
        self._leaving: set[str] = set()
        """The ids of the members that are leaving."""
        self._expected: dict[tuple[SupervisedChildren, ActorRef], asyncio.TimerHandle] = {}
        """The end of each wait for a child that is moving."""
        self._ups: dict[ActorRef, list[Cell]] = {}
        """The children that have just come up, by their supervisor on another node."""
        system.serve(rpc.REPORT, self._on_report)
        system.serve(rpc.REPORT_UP, self._on_report_up)

    # ---- at the child's node: sending reports ----------------------------------------------------

    def started(self, cell: Cell) -> None:
        """Report that a spawned actor is up: it was constructed and `on_start` has run."""
        spawn_state = require_spawn_state(cell)
        spawn_state.is_down = False
        spawn_state.since = monotonic()
        self._lifecycle.first_starts.started(cell)
        if cell in self.child_side.in_run:
            return
        parent = spawn_state.parent
        if parent is None or spawn_state.is_orphan or self._is_here(parent):
            self._report(cell, "up")
        elif (cells := self._ups.get(parent)) is not None and len(cells) < BATCH:
            cells.append(cell)
        else:
            cells = self._ups[parent] = [cell]
            self._host.background(self._report_up(parent, cells))

    async def _report_up(self, parent: ActorRef, cells: list[Cell]) -> None:
        """Report in one call that children are up. If that does not succeed, each reports by itself."""
        self._ups.pop(parent, None)
        cells = [cell for cell in cells if not require_spawn_state(cell).is_down]
        if (where := self._batch_node(parent, rpc.REPORT_UP)) is not None:
            names, paths = [cell.kind.name for cell in cells], [cell.key[1] for cell in cells]
            with contextlib.suppress(CallError):
                report = rpc.REPORT_UP(parent._type_name, parent._key, self._host.node_id, names, paths)
                if await self._system.call(where, report):
                    return
        for cell in cells:
            self._host.background(self._report_to(parent, cell, "up", ""))

    def _node_of(self, ref: ActorRef) -> str | None:
        """Return the member on which an actor probably runs, without a lookup."""
        if ref._node is None:
            return self._host.kinds.owner_or_none(self._host.kinds.named(ref._type_name), ref._key)
        return self._registry.known_host(ref)

    def _batch_node(self, ref: ActorRef, method: RpcMethod[..., Any]) -> str | None:
        """Return an actor's node if that is a connected peer which has an RPC method about several actors."""
        where, here = self._node_of(ref), self._host.node_id
        if where is None or where == here or not self._system.peers.is_up(where):
            return None
        return where if self._system.can_call(where, method) else None

    def report_down(self, cell: Cell, event: str, why: str, error: BaseException | None = None) -> None:
        """Report that a spawned actor's activation has ended. The cell is kept until the supervisor decides.

        Args:
            cell: The actor's cell.
            event: ``failed``, ``ended`` (by itself), or ``halted`` (by its supervisor).
            why: The human-readable reason.
            error: The cause of a failure.
        """
        spawn_state = require_spawn_state(cell)
        spawn_state.is_down = True
        spawn_state.event = event
        spawn_state.is_taken_over = False
        spawn_state.earlier = spawn_state.outdated if spawn_state.is_outdated else spawn_state.earlier
        spawn_state.outdated = None
        cell.life.stay_down()
        self._host.signal_retired(cell)
        if event != "halted":
            spawn_state.why = why
            if error is None or not self._lifecycle.first_starts.failed(cell, error):
                self._report(cell, event)
        elif spawn_state.parent is not None and self._registry.known_host(spawn_state.parent) is None:
            self._report(cell, "known")  # the supervisor was lost: check whether it has a successor

    def moved(self, cell: Cell) -> None:
        """Tell a local supervisor that its child is moving to another node."""
        spawn_state = require_spawn_state(cell)
        if spawn_state.parent is None or spawn_state.is_orphan:
            self._handle_event(None, self.root, cell.me, "gone", "")
            return
        parent = self._cell_of(spawn_state.parent)
        if parent is not None and (children := children_of(parent)) is not None and children.stopping != cell.me:
            self.away(parent, cell.me)  # otherwise the pending `StopChild` handles the move

    def released(self, cell: Cell, reason: str) -> asyncio.Task[None] | None:
        """Report an actor's permanent end. Return the task that completes the report, if one is needed."""
        return self._report(cell, "gone", reason)

    def _report(self, cell: Cell, event: str, reason: str = "") -> asyncio.Task[None] | None:
        spawn_state = require_spawn_state(cell)
        if spawn_state.parent is None or spawn_state.is_orphan:
            self._handle_event(None, self.root, cell.me, event, reason)
            return None
        if not self._is_here(spawn_state.parent):
            return self._host.background(self._report_to(spawn_state.parent, cell, event, reason))
        if not self._deliver_report(spawn_state.parent, cell.me, event, reason):
            self._move_to_root(cell, event)
        if event != "gone":
            return None
        above = spawn_state_of(self._cell_of(spawn_state.parent))
        return None if above is None else self._lifecycle.notes.note(above)

    async def _report_to(self, parent: ActorRef, cell: Cell, event: str, reason: str) -> None:
        spawn_state = require_spawn_state(cell)

        def is_obsolete() -> bool:  # a newer state has superseded this report
            if cell.life.is_fenced and spawn_state.outlives_its_node:
                return True
            return spawn_state.is_down if event == "up" else spawn_state.is_taken_over and event == spawn_state.event

        report = rpc.REPORT(parent._type_name, parent._key, cell.me, event, reason)
        known = await self.call_host_of(parent, report, is_obsolete=is_obsolete)
        if not known and not is_obsolete():
            self._move_to_root(cell, event)

    def _cell_of(self, ref: ActorRef) -> Cell | None:
        return self._host.kinds.named(ref._type_name).cells.get(ref._key)

    def _is_here(self, ref: ActorRef) -> bool:
        """Return whether an actor runs on this node or would be activated here."""
        return self._cell_of(ref) is not None or (ref._node is None and self._node_of(ref) == self._host.node_id)

    def _move_to_root(self, cell: Cell, event: str) -> None:
        """Put an actor under the root, because its supervisor is unreachable or does not know it."""
        spawn_state = require_spawn_state(cell)
        if spawn_state.is_orphan or event == "gone" or cell.kind.cells.get(cell.key) is not cell:
            return
        spawn_state.is_orphan = True
        self._host.log.warning("an actor's supervisor is gone: the root supervises the actor now", actor=cell.name)
        self.root.add(cell.me, spawn_state.restart, is_up=event == "up")
        self._handle_event(None, self.root, cell.me, "failed" if event == "known" else event, "")

    def adopt(self, cell: Cell) -> bool:
        """Put an actor back under its parent if it was an orphan. Return whether it is up."""
        spawn_state = require_spawn_state(cell)
        if spawn_state.is_orphan:
            spawn_state.is_orphan = False
            self.root.gone(cell.me)
        return cell.actor is not None

    # ---- at the supervisor's node: reports become directives -------------------------------------

    async def _on_report(self, name: str, key: Any, child: ActorRef, event: str, reason: str) -> bool | None:
        if is_spawned(key) and key not in self._host.kinds.named(name).cells:
            return None  # the supervisor has moved
        where = self._registry.identity_of(child._node or "")
        if where is not None:  # otherwise the child would count as lost when its previous node leaves
            self._registry.locations.learn(child._type_name, child._key, where)
        knows = self._deliver_report(self._host.kinds.ref_by_name(name, key, None), child, event, reason)
        cell = self._host.kinds.named(name).cells.get(key)
        if event == "gone" and cell is not None and cell.spawn_state is not None:
            await self._lifecycle.notes.write(require_spawn_state(cell))
        return knows

    async def _on_report_up(self, name: str, key: Any, node: str, names: list[str], paths: list[str]) -> bool:
        """Record that children are up on `node`. Return whether the supervisor is here and knows them all."""
        kinds = self._host.kinds
        cell, host = kinds.named(name).cells.get(key), self._registry.identity_of(node)
        if (children := children_of(cell)) is None or host is None:
            return False
        now = monotonic()
        for type_name, path in zip(names, paths, strict=True):
            child = cast("ActorRef | None", children.get(kinds.ref_by_name(type_name, (SPAWNED, path), node)))
            if child is None:
                return False
            self._registry.locations.learn(type_name, child._key, host)
            self.execute(cell, children, children.up(child, now))
        return True

    def _deliver_report(self, parent: ActorRef, child: ActorRef, event: str, reason: str) -> bool:
        """Deliver a report to a local supervisor. Return False if the supervisor does not know the child."""
        cell = self._cell_of(parent)
        children = children_of(cell)
        if cell is None or children is None or child not in children:
            if cell is not None and cell.spawn_state is not None and cell.life.reason == "leaving":
                if event == "gone":
                    self._note_end(cell, child, reason)
                return True  # it has let go of the child, which its next activation takes over
            if cell is None or not cell.kind.supervises:
                return event == "gone"
            # A declaring supervisor does not know all its children yet. It queries their state afterwards.
            is_declaring = cell.actor is None or (
                cell.spawn_state is not None and require_spawn_state(cell).is_declaring
            )
            return is_declaring or event in ("gone", "known")
        self._handle_event(cell, children, child, event, reason)
        return True

    def _handle_event(
        self, parent: Cell | None, children: SupervisedChildren, child: ActorRef, event: str, reason: str
    ) -> None:
        now = monotonic()
        directives: list[Directive] = []
        match event:
            case "up":
                directives = children.up(child, now)
            case "failed":
                directives = children.failed(child, now, by_task=self._take_failed_task(child))
            case "ended":
                directives = children.ended(child, now)
            case "halted":
                directives = children.halted(child)
            case "gone":
                is_moving = parent is not None and parent.life.reason == "leaving"
                if parent is not None and (is_moving or not (children.is_closing or children.stopping == child)):
                    self._note_end(parent, child, reason)
                directives = children.gone(child)
            case _:  # "known" only checks that the supervisor knows the child
                pass
        self.execute(parent, children, directives)

    def _note_end(self, parent: Cell, child: ActorRef, reason: str) -> None:
        """Remember the end of a declared child that its supervisor has not ordered."""
        if reason == "stopped":
            leave_out(parent, child)
        elif reason == "ended":
            self._settle(parent, child, TRANSIENT)

    def _settle(self, parent: Cell | None, child: ActorRef, *policies: Restart) -> None:
        """Record that a child has had its run, if it is declared with one of these policies."""
        spawn_state = spawn_state_of(parent)
        if parent is not None and spawn_state is not None and spawn_state.declared:
            declaration = spawn_state.declaration_of(name := child_name(parent.me, child))
            if declaration and declaration.restart in policies and declaration.type_name == child._type_name:
                spawn_state.settle(name, declaration)
                self._lifecycle.notes.note(spawn_state)

    def execute(self, parent: Cell | None, children: SupervisedChildren, directives: list[Directive]) -> None:
        """Execute the directives for a supervisor's children. `parent` is None for the root."""
        for directive in directives:  # grows while children stop without waiting
            match directive:
                case StartChild():
                    self._start(parent, children, cast("ActorRef", directive.child), directive)
                case StopChild():
                    ref = cast("ActorRef", directive.child)
                    if directive.is_final:
                        self._stop(parent, children, ref)
                    elif len(directives) < TASKS_PER_SLICE and self.child_side.halt_now(ref._type_name, ref._key):
                        directives += children.halted(ref)
                    else:
                        self._host.background(self._halt(parent, children, ref))
                case Resume():
                    self._host.loop.call_soon(lambda: self.execute(parent, children, children.resume()))
                case RemoveChild(child):
                    ref = cast("ActorRef", child)
                    self._settle(parent, ref, TRANSIENT, TEMPORARY)
                    if self._is_here(ref):
                        self.child_side.end(ref._type_name, ref._key)
                    else:
                        self._host.background(self._end_there(ref))
                case Escalate(child, restarts):
                    assert parent is not None, "the root never fails"
                    self._escalate(parent, cast("ActorRef", child), restarts)
                case Ready():
                    assert parent is not None, "the root declares no children"
                    if parent.spawn_state is not None and parent.kind.supervises:
                        self.started(parent)
                case Closed():
                    closing = self._closing.get(children)  # absent if the node is stopping and `close` was cancelled
                    if closing is not None and not closing[0].done():
                        closing[0].set_result(None)

    def _start(self, parent: Cell | None, children: SupervisedChildren, child: ActorRef, start: StartChild) -> None:
        cause = cast("ActorRef | None", start.cause)
        rest = (start.delay, cause, start.restarts, start.is_failing)
        self._settle(parent, child, TEMPORARY)  # now, because it may be lost together with its supervisor
        if parent is not None and (cell := self._cell_of(child)) is not None and cell.spawn_state is not None:
            self.adopt(cell)
        if self.child_side.revive(child._type_name, child._key, *rest):
            return
        if (
            not start.delay
            and children.awaited is child
            and (where := self._batch_node(child, rpc.START_RUN)) is not None
        ):
            run = cast("list[ActorRef]", children.begin_batch(lambda other: self._node_of(other) == where))
            for other in run[1:]:
                self._settle(parent, other, TEMPORARY)
            self._host.background(self._start_run(parent, children, where, run, rest))
        else:
            self._host.background(self._start_there(parent, children, child, rest))

    async def _start_run(
        self, parent: Cell | None, children: SupervisedChildren, where: str, run: list[ActorRef], rest: _HowToStart
    ) -> None:
        _, cause, restarts, _ = rest
        failed = None if cause is None else [cause._type_name, cause._key[1]]
        try:
            up, started = await self._system.call(where, rpc.START_RUN(*_names_and_paths(run), failed, restarts))
        except CallError:
            up = started = 0
        directives = children.end_batch(up, started or 1, monotonic(), is_certain=started > 0)
        is_restarted = any(isinstance(directive, StartChild) for directive in directives)
        must_repeat = not started and not is_restarted and children.awaited == run[0]
        self.execute(parent, children, directives)
        if must_repeat:
            await self._start_there(parent, children, run[0], rest)

    async def _start_there(
        self, parent: Cell | None, children: SupervisedChildren, child: ActorRef, rest: _HowToStart
    ) -> None:
        if not await self.call_host_of(child, rpc.START(child._type_name, child._key, *rest)):
            self._handle_event(parent, children, child, "gone", "")

    async def _end_there(self, child: ActorRef) -> None:
        await self.call_host_of(child, rpc.END(child._type_name, child._key))

    def _stop(self, parent: Cell | None, children: SupervisedChildren, child: ActorRef) -> None:
        """Stop a child permanently. A named child on another node keeps running if only this node is going."""
        reason = self._closing[children][1] if children in self._closing and children.is_named(child) else "stopped"
        gone = partial(self._handle_event, parent, children, child, "gone", "")

        async def stop() -> None:
            await self._lifecycle.spawner.stop(child, supervisors_reason=reason)
            if children.stopping is child:  # otherwise it has reported its end, and its name may be in use again
                gone()

        if reason in _WITH_THE_NODE and not self._is_here(child):
            self._host.loop.call_soon(gone)
        else:
            self._host.background(stop())

    async def _halt_run(self, children: SupervisedChildren, first: ActorRef) -> bool:
        """Try to halt a remote child and those that follow it on its node. Return whether the first was halted."""
        if children.stopping is not first or (where := self._batch_node(first, rpc.HALT_RUN)) is None:
            return False
        run = cast("list[ActorRef]", [first, *children.next_stops(lambda other: self._node_of(other) == where)])
        try:
            count = await self._system.call(where, rpc.HALT_RUN(*_names_and_paths(run)))
        except CallError:
            return False
        if children.stopping is first:
            children.halted_ahead(run[1:count])
        return count > 0

    async def _halt(self, parent: Cell | None, children: SupervisedChildren, child: ActorRef) -> None:
        """End a child's activation, and report the result to `SupervisedChildren`."""
        # A child that is lost meanwhile restarts on another node, and must not be halted there.
        is_kept: bool | None = await self._halt_run(children, child)
        if not is_kept:
            halt = rpc.HALT(child._type_name, child._key)
            is_kept = await self.call_host_of(child, halt, is_obsolete=lambda: children.stopping != child)
        if is_kept and children.stopping != child and child in children and not children.is_closing:
            self._start(
                parent, children, child, StartChild(child, 0.0, None, 0)
            )  # undo: its next activation was halted
        elif is_kept or children.stopping == child:
            self._handle_event(parent, children, child, "halted" if is_kept else "gone", "")

    async def call_host_of(
        self, ref: ActorRef, request: Request[R], *, is_obsolete: Callable[[], bool] = lambda: False
    ) -> R | None:
        """Send a request to an actor's current node until it replies; None if the actor ended or `is_obsolete()`."""
        where = ""

        async def attempt() -> R | TryAgain | None:
            nonlocal where
            last = where
            try:
                where = await self._lifecycle.spawner.locate_relative(ref, afresh=bool(last))
            except CallError:
                return None
            if is_obsolete():
                return None
            if where == last:  # the leader does not know yet that the actor has left that node
                await self._host.wait_for_view(STALE_DELAY)
            done = await self._system.call(where, request)
            return AT_ONCE if done is None else done

        return await self._system.repeat(attempt, RETRY_DELAY)

    def _escalate(self, parent: Cell, child: ActorRef, restarts: int) -> None:
        strategy = parent.kind.actor.options.supervision
        what = f"{restarts} restarts within {strategy.within:g} s, and {strategy.max_restarts} are allowed"
        self._host.log.error("too many restarts: the supervisor fails", actor=parent.name, child=repr(child), why=what)
        parent.fail(TooManyRestarts(f"{parent.name}: {what}; the last was that of {child!r}"))

    # ---- starting and stopping the supervisor ----------------------------------------------------

    def ensure_children(self, parent: Cell) -> SupervisedChildren:
        """Return the `SupervisedChildren` of a local actor, creating it on first use."""
        if (children := children_of(parent)) is None:
            children = parent.children = self._new_children(parent.kind, parent.me, declares=parent.kind.supervises)
        return children

    def _new_children(self, kind: HostedClass, parent: ActorRef, *, declares: bool) -> SupervisedChildren:
        name_of = partial(_name_after, f"{spawned_path(parent)}/")
        return SupervisedChildren(kind.actor.options.supervision, self._rng, declares=declares, name_of=name_of)

    async def start_children(
        self, parent: Cell, children: SupervisedChildren, declared: Iterable[tuple[ActorRef, Restart]] = ()
    ) -> None:
        """Take over the children that an actor found at its start, and start them together with the declared ones."""
        await self._take_over(parent, children)

        def arrange() -> Job:
            steps = children.arrange(declared)
            while children.is_listening:  # false if the parent is already stopping
                try:
                    end = next(steps)
                except StopIteration:
                    self.execute(parent, children, children.start_all(monotonic()))
                    return
                if end is not None:
                    self.execute(parent, children, [end])
                yield 2 * CHECK if end is None else 2 * TASK

        await run_to_end(arrange())

    async def _take_over(self, parent: Cell, children: SupervisedChildren) -> None:
        """Query the actual state of the children that a starting supervisor has inherited."""
        refs = cast("Iterator[ActorRef]", iter(children))
        while batch := list(islice(refs, TASKS_PER_SLICE)):
            for ref in filter(children.is_lost, batch):
                self._expect(parent, children, ref)  # it may be on this node by now
                self.away(parent, ref, is_expected=False)
            queries = [self._learn(parent, children, ref) for ref in batch if children.is_started(ref)]
            await (asyncio.gather(*queries) if queries else asyncio.sleep(0))

    async def _learn(self, parent: Cell, children: SupervisedChildren, child: ActorRef) -> None:
        is_started = partial(children.is_started, child)  # false if it is lost meanwhile; the registry restarts it
        where = self._registry.known_host(child)
        event = where and await self._system.call_while(is_started, where, rpc.TAKE_OVER(child._type_name, child._key))
        if event is not None:
            self._handle_event(parent, children, child, event, "")
        elif is_started():
            self.away(parent, child)

    async def close(self, cell: Cell, reason: str) -> None:
        """Stop an actor's children in reverse start order, because its activation is ending.

        The children of a `Supervisor` that may restart keep their cells and stay down.
        """
        children = children_of(cell)
        if children is None:
            return
        is_kept = (
            cell.spawn_state is not None
            and not cell.life.is_over
            and reason in RESTARTABLE_REASONS
            and issubclass(cell.kind.actor.cls, Supervisor)
        )
        spawn_state = spawn_state_of(cell)
        is_redeclared = spawn_state is not None and reason == "restarting" and spawn_state.is_outdated
        if spawn_state is not None and is_kept and not (children.is_listening or is_redeclared):
            spawn_state.unsettle()
            self._lifecycle.notes.note(spawn_state)
        closed = self._host.loop.create_future()
        self._closing[children] = closed, reason if reason in _WITH_THE_NODE else "stopped"
        try:
            with self._lifecycle.lookups.while_waiting(cell, None):
                self.execute(cell, children, children.close(is_final=not is_kept))
                await closed
        finally:
            del self._closing[children]
        if not is_kept:
            cell.children = None

    def abandon_children(self, cell: Cell) -> None:
        """Give no more orders to the children of a fenced actor, and free their records in slices.

        Local ones are fenced too; others see that this node is lost.
        """
        if (children := children_of(cell)) is None:
            return

        def forget() -> Job:
            for _ in steps:
                yield CHECK
            self.execute(cell, children, [Closed()])

        cell.children = None
        steps = children.abandon()
        self._host.run_in_slices(forget())

    async def restore_children(self, kind: HostedClass, key: Any, rows: Iterable[Row]) -> SupervisedChildren:
        """Return the children of a supervisor that restarts here after its node left or was lost."""
        kinds, here = self._host.kinds, self._host.node_id
        children = self._new_children(kind, kinds.ref_by_name(kind.name, key, here), declares=True)

        def restore() -> Job:
            found: list[tuple[ChildOptions, ActorRef, Restart, bool]] = []
            for row in rows:
                child = kinds.ref_by_name(row.type_name, (SPAWNED, row.path), here)
                if row.host is not None:
                    self._registry.locations.learn(child._type_name, child._key, row.host)
                is_up = self._registry.known_host(child) is not None
                if is_up and row.host is not None:  # for whoever gets the ref: a wrong hint costs each message a hop
                    child = kinds.ref_by_name(row.type_name, (SPAWNED, row.path), row.host[0])
                found.append((ChildOptions.among(row.notes.removed), child, row.restart, is_up))
                yield 2 * UPDATE
            found.sort(key=lambda one: one[0].rank)
            for terms, child, restart, is_up in consume(found):
                children.inherit(child, restart, is_declared=terms.is_declared, rank=terms.rank)
                if not is_up:
                    children.moved(child)
                yield UPDATE

        await run_to_end(restore())
        return children

    def stops_with_its_parent(self, cell: Cell) -> bool:
        """Return whether an actor has a parent on this node that stops it in order."""
        parent = None if cell.spawn_state is None else cell.spawn_state.parent
        above = None if parent is None else self._cell_of(parent)
        return above is not None and above.children is not None and cell.me in above.children

    def _take_failed_task(self, child: ActorRef) -> bool:
        """Return whether a task has caused the failure of a child on this node, once for each failure."""
        if (spawn_state := spawn_state_of(self._cell_of(child))) is None:
            return False
        by_task, spawn_state.has_failed_task = spawn_state.has_failed_task, False
        return by_task

    def is_failing(self, cell: Cell, now: float) -> bool:
        """Return whether an actor exceeded the root's intensity and has not stayed up long enough since."""
        spawn_state = spawn_state_of(cell)
        if spawn_state is None or not spawn_state.is_failing:
            return False
        return spawn_state.is_down or now - spawn_state.since < self._root_strategy.within

    def view_changed(self) -> None:
        """Mark children on lost nodes as away, and check that actors that are down still have a supervisor."""
        before, self._runs = self._runs, {member.identity for member in self._host.kinds.members.values()}
        were_leaving = self._leaving
        self._leaving = {member.id for member in self._host.kinds.members.values() if member.leaving}
        leaving = self._leaving - were_leaving
        self._host.run_in_slices(self._review(leaving, has_lost_members=not before <= self._runs))

    def _review(self, leaving: set[str], *, has_lost_members: bool) -> Job:
        locations = self._registry.locations
        for cell in self._host.walk():
            children = children_of(cell)
            is_due = children is not None and (has_lost_members or (leaving and orders_children(cell.kind)))
            for ref in cast("Iterable[ActorRef]", children if is_due else ()):
                name, key = ref._type_name, ref._key
                # A lost child's ref may still name a member. So the ref counts only if nothing else is known.
                where = locations.node_of(name, key, "" if locations.was_learned(name, key) else ref._node or "")
                if children is not None and children is children_of(cell):
                    if where is None:
                        self.away(cell, ref)
                    elif where in leaving and self._host.node_id not in self._leaving:
                        self._expect(cell, children, ref)
                yield TASK if where is None or where in leaving else CHECK
            state = spawn_state_of(cell)
            if state and state.is_down and state.parent is not None and not state.is_orphan and cell.is_registered:
                self._report(cell, "known")
                yield TASK
            yield CHECK

    def away(self, parent: Cell, child: ActorRef, *, is_expected: bool = True) -> None:
        """Mark a child as lost or waiting for a node. The registry either finds it one or ends it."""
        if (children := children_of(parent)) is not None and not self._is_here(child):
            if is_expected:
                self._expect(parent, children, child)
            self.execute(parent, children, children.moved(child))
            self._host.background(self._remove_if_ended(parent, children, child))

    def _expect(self, parent: Cell, children: SupervisedChildren, child: ActorRef) -> None:
        """Let a child's later siblings wait for its return, for a while."""

        def give_up() -> None:
            del self._expected[children, child]
            if self._host.ended is None:
                self.execute(parent, children, children.expect_no_more(child))

        if orders_children(parent.kind) and not children.is_closing:
            children.expect(child)
            if (earlier := self._expected.get((children, child))) is not None:
                earlier.cancel()
            self._expected[children, child] = self._host.loop.call_later(RETURN_WAIT, give_up)

    async def _remove_if_ended(self, parent: Cell, children: SupervisedChildren, child: ActorRef) -> None:
        """Remove an absent child if the registry says that it has ended. A restarted child reports by itself."""
        unfinished = self._lifecycle.spawner.unfinished

        async def look_up() -> tuple[Identity | None, str | None] | TryAgain:
            if child in unfinished:  # the registry would say that it has no such actor, and then create it
                return TryAgain()
            found: tuple[Identity | None, str | None] = None, None
            with contextlib.suppress(CallError):
                found = await self._registry.find(child._type_name, child._key)
            if found[0] is not None and self._registry.identity_of(found[0][0]) != found[0]:
                return TryAgain(LEADER_DELAY)  # the leader has another view, and may not know of the loss yet
            return AT_ONCE if child in unfinished else found

        host, reason = await self._system.repeat(look_up, RETRY_DELAY)
        if host is None:
            self._handle_event(parent, children, child, "gone", reason or "lost")


def _names_and_paths(refs: list[ActorRef]) -> tuple[list[str], list[str]]:
    return [ref._type_name for ref in refs], [ref._key[1] for ref in refs]


def _name_after(prefix: str, child: ActorRef) -> str:
    return str(child._key[1]).removeprefix(prefix)


def leave_out(parent: Cell, child: ActorRef) -> None:
    """Record that a declared child was stopped permanently, so later starts of its parent skip it."""
    name = child_name(parent.me, child)
    spawn_state = spawn_state_of(parent)
    if spawn_state is None:
        return
    declaration, children = spawn_state.declaration_of(name), children_of(parent)
    if declaration is None:  # the supervisor may not have got that far since its move
        is_declared = spawn_state.declared is None and children is not None and children.is_declared(child)
    else:
        is_declared = declaration.type_name == child._type_name or spawn_state.is_settled(name, declaration)
    if is_declared:
        spawn_state.set_removed(name, is_removed=True)
