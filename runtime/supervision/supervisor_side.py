"""Supervision at work: what a `Children` decides is carried out, and what happens is told to it.

The family of an actor is kept beside its activation, so decisions are made at the supervisor's
node. Children may run on other nodes: their nodes report, and take orders, by the system's verbs;
on one node both are plain calls. The cluster's root needs no node: it decides for each child apart,
so each node keeps a root for the actors that run there.

A spawned actor that is down keeps its cell: its mailbox, its watchers and its place among its
siblings wait for what its supervisor says. The children of a `Supervisor` that is started again are
kept so, too; those of other actors end with the activation that spawned them.

A child that was lost with its node is started again elsewhere by the register, and reports from there:
to its family that is no failure. A supervisor that was lost is started again, too, and finds its living
children. Orders and reports follow both. Where the register knows nothing of a supervisor any more, its
children are left running, and the root stands in until somebody spawns them by their names.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections.abc import Callable, Iterable
from time import monotonic
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import CallError

from ...actors.ref import ActorRef, child_name, is_spawned
from ...actors.supervision import Restart, Strategy
from ...actors.supervisor import Supervisor
from ..activation.ownership import PASSING
from .child_side import ChildSide
from .children import Children
from .directives import Closed, Directive, End, Escalate, Ready, Start, Stop
from .spawn_state import children_of, require_spawn_state, spawn_state_of

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..activation.host import Host
    from ..routing.node_calls import NodeCalls
    from .lifecycle import Lifecycle

SOON = 0.005
"""Seconds until an actor is looked for again that has just gone from where it was."""

AGAIN = 1.0
"""Seconds after which an order to another node that was not answered is repeated, or at the next view."""

_WITH_THE_NODE = frozenset({"leaving", "lost"})


class TooManyRestarts(Exception):
    """The failure of a supervisor whose children have failed too often."""


class SupervisorSide:
    """Carries out, on one node, what the supervisors there decide."""

    def __init__(
        self, host: Host, system: NodeCalls, lifecycle: Lifecycle, root: Strategy, rng: random.Random, patience: float
    ) -> None:
        """Belong to one node.

        Args:
            host: Has the activations.
            system: Reaches other nodes.
            lifecycle: Holds the other parts of supervision.
            root: How the cluster's root treats its children.
            rng: Draws the jitter of restarts.
            patience: Seconds that a running turn, and `on_stop`, may take once an actor is to be stopped by
                its supervisor, before it is cancelled.
        """
        self._host = host
        self._lifecycle = lifecycle
        self._registry = lifecycle.registry
        self._system = system
        self._rng = rng
        self.patience = patience
        self._root_strategy = root
        self.root = Children(root, rng, is_root=True)
        self._closing: dict[Children, tuple[asyncio.Future[None], str]] = {}
        self._orders = ChildSide(host, system, lifecycle, patience)
        system.verbs["report"] = self._on_report

    # ---- at the child's node: what happens is reported -------------------------------------------

    def started(self, cell: Cell) -> None:
        """A spawned actor has been made, and `on_start` has run."""
        spawn_state = require_spawn_state(cell)
        spawn_state.is_down = False
        spawn_state.since = monotonic()
        self._report(cell, "up")

    def is_down(self, cell: Cell, event: str, why: str) -> None:
        """The activation of a spawned actor is over, its cell is kept: its supervisor decides.

        Args:
            cell: The actor's.
            event: ``failed``, ``ended`` (by itself), or ``halted`` (as its supervisor said).
            why: The reason for people.
        """
        spawn_state = require_spawn_state(cell)
        spawn_state.is_down = True
        spawn_state.event = event
        spawn_state.is_taken_over = False
        cell.not_before = math.inf
        self._host.note_retired()
        if event != "halted":
            spawn_state.why = why
            self._report(cell, event)
        elif spawn_state.parent is not None and not self._lifecycle.spawner.is_elsewhere(spawn_state.parent):
            self._report(cell, "known")  # who has halted it was lost, and may have no successor

    def gone_on(self, cell: Cell) -> None:
        """A spawned actor leaves this node, to go on elsewhere: a family here waits for it, as others' do."""
        spawn_state = require_spawn_state(cell)
        if spawn_state.parent is None or spawn_state.is_orphan:
            self._hear(None, self.root, cell.me, "gone", "")
            return
        parent = self._host.kinds.named(spawn_state.parent._type_name).cells.get(spawn_state.parent._key)
        if parent is not None and (family := children_of(parent)) is not None:
            if family.stopping == cell.me:
                return  # it is answered for
            self.away(parent, cell.me)

    def released(self, cell: Cell, reason: str) -> asyncio.Task[None] | None:
        """A spawned actor has ended for good; return what ends when its supervisor has taken that in."""
        return self._report(cell, "gone", reason)

    def _report(self, cell: Cell, event: str, reason: str = "") -> asyncio.Task[None] | None:
        spawn_state = require_spawn_state(cell)
        if spawn_state.parent is None or spawn_state.is_orphan:
            self._hear(None, self.root, cell.me, event, reason)
            return None
        if not self._is_here(spawn_state.parent):
            return self._host.background(self._report_to(spawn_state.parent, cell, event, reason))
        if not self._hear_at(spawn_state.parent, cell.me, event, reason):
            self._stand_in(cell, event)
        above = self._host.kinds.named(spawn_state.parent._type_name).cells.get(spawn_state.parent._key)
        if event != "gone" or above is None or above.spawn_state is None:
            return None
        return self._host.background(self._lifecycle.notes.write(require_spawn_state(above)))

    async def _report_to(self, parent: ActorRef, cell: Cell, event: str, reason: str) -> None:
        spawn_state = require_spawn_state(cell)

        def is_void() -> bool:  # something newer has been said of it
            return spawn_state.is_down if event == "up" else spawn_state.is_taken_over and event == spawn_state.event

        known = await self._order(parent, "report", cell.me, event, reason, is_void=is_void)
        if not known and not is_void():
            self._stand_in(cell, event)

    def _is_here(self, ref: ActorRef) -> bool:
        """Whether an actor is on this node, or would be."""
        if ref._key in self._host.kinds.named(ref._type_name).cells:
            return True
        if ref._node is not None:
            return False
        return self._host.kinds.owner_or_none(self._host.kinds.named(ref._type_name), ref._key) == self._host.node_id

    def _stand_in(self, cell: Cell, event: str) -> None:
        """The supervisor of an actor is out of reach, or knows nothing of it: the root stands in."""
        spawn_state = require_spawn_state(cell)
        if spawn_state.is_orphan or event == "gone" or cell.kind.cells.get(cell.key) is not cell:
            return
        spawn_state.is_orphan = True
        self._host.log.warning("an actor's supervisor is gone: the root stands in", actor=cell.name)
        self.root.add(cell.me, spawn_state.restart, is_up=event == "up")
        self._hear(None, self.root, cell.me, "failed" if event == "known" else event, "")

    def adopt(self, cell: Cell) -> bool:
        """A living actor was found by its name: its parent supervises it again. Return whether it is up."""
        spawn_state = require_spawn_state(cell)
        if spawn_state.is_orphan:
            spawn_state.is_orphan = False
            self.root.gone(cell.me)
        return cell.actor is not None

    # ---- at the supervisor's node: reports become directives -------------------------------------

    async def _on_report(self, name: str, key: Any, child: ActorRef, event: str, reason: str) -> bool | None:
        if is_spawned(key) and key not in self._host.kinds.named(name).cells:
            return None  # it has gone on elsewhere
        where = self._host.kinds.members.get(child._node or "")
        if where is not None:  # else a view without its last place would have it taken for lost
            self._registry.locations.learn(child._type_name, child._key, where.identity)
        knows = self._hear_at(self._host.kinds.ref_by_name(name, key, None), child, event, reason)
        cell = self._host.kinds.named(name).cells.get(key)
        if event == "gone" and cell is not None and cell.spawn_state is not None:
            await self._lifecycle.notes.write(require_spawn_state(cell))
        return knows

    def _hear_at(self, parent: ActorRef, child: ActorRef, event: str, reason: str) -> bool:
        """Take a report for a supervisor of this node; return False if it does not know the child."""
        cell = self._host.kinds.named(parent._type_name).cells.get(parent._key)
        family = children_of(cell)
        if cell is None or family is None or child not in family:
            if cell is None or not cell.kind.supervises:
                return event == "gone"
            # It holds children before it knows them all; then it sees for itself whether they are up.
            is_declaring = cell.actor is None or (
                cell.spawn_state is not None and require_spawn_state(cell).is_declaring
            )
            return is_declaring or event in ("gone", "known")
        self._hear(cell, family, child, event, reason)
        return True

    def _hear(self, parent: Cell | None, family: Children, child: ActorRef, event: str, reason: str) -> None:
        now = monotonic()
        directives: list[Directive] = []
        match event:
            case "up":
                directives = family.up(child, now)
            case "failed":
                directives = family.failed(child, now)
            case "ended":
                directives = family.ended(child, now)
            case "halted":
                directives = family.halted(child)
            case "gone":
                if parent is not None and reason == "stopped" and not family.is_closing and family.stopping != child:
                    leave_out(parent, child)
                directives = family.gone(child)
            case _:  # "known", which only asks
                pass
        self.carry_out(parent, family, directives)

    def carry_out(self, parent: Cell | None, family: Children, directives: Iterable[Directive]) -> None:
        """Do what a family has decided; `parent` is None for the root."""
        for directive in directives:
            match directive:
                case Start(child):
                    self._start(parent, family, cast("ActorRef", child), directive)
                case Stop(child, is_final):
                    ref = cast("ActorRef", child)
                    reason = self._closing[family][1] if family in self._closing else "stopped"
                    if reason in _WITH_THE_NODE and family.is_named(ref) and not self._is_here(ref):
                        self._host.loop.call_soon(self._hear, parent, family, ref, "gone", "")  # it runs on
                        continue
                    if not (self._is_here(ref) and family.is_named(ref)):
                        reason = "stopped"
                    self._host.background(self._halt(parent, family, ref, reason if is_final else None))
                case End(child):
                    ref = cast("ActorRef", child)
                    if self._is_here(ref):
                        self._orders.end(ref._type_name, ref._key)
                    else:
                        self._host.background(self._order(ref, "end"))
                case Escalate(child, restarts):
                    assert parent is not None, "the root never fails"
                    self._escalate(parent, cast("ActorRef", child), restarts)
                case Ready():
                    assert parent is not None, "the root declares no children"
                    if parent.spawn_state is not None and parent.kind.supervises:
                        self.started(parent)
                case Closed():
                    if family in self._closing:  # else nobody waits any more: the node stops
                        self._closing[family][0].set_result(None)

    def _start(self, parent: Cell | None, family: Children, child: ActorRef, start: Start) -> None:
        cause = cast("ActorRef | None", start.cause)
        rest = (start.delay, cause, start.restarts, start.is_failing)
        if not self._orders.revive(child._type_name, child._key, *rest):
            self._host.background(self._start_there(parent, family, child, rest))

    async def _start_there(self, parent: Cell | None, family: Children, child: ActorRef, rest: tuple[Any, ...]) -> None:
        if not await self._order(child, "start", *rest):
            self._hear(parent, family, child, "gone", "")

    async def _halt(self, parent: Cell | None, family: Children, child: ActorRef, reason: str | None) -> None:
        """Stop a child, for good if there is a reason, and tell its family when that is done."""
        if reason is not None:
            await self._lifecycle.spawner.stop(child, reason, True)
            self._hear(parent, family, child, "gone", "")
            return
        # Who was lost meanwhile is started again elsewhere, and is not to be halted there.
        is_kept = await self._order(child, "halt", is_void=lambda: family.stopping != child)
        if is_kept and family.stopping != child and child in family and not family.is_closing:
            self._start(parent, family, child, Start(child, 0.0, None, 0))  # its next activation has got the order
        elif is_kept or family.stopping == child:
            self._hear(parent, family, child, "halted" if is_kept else "gone", "")

    async def _order(self, ref: ActorRef, verb: str, *rest: Any, is_void: Callable[[], bool] = lambda: False) -> Any:
        """Tell an actor's node until it answers, wherever the actor is meanwhile; None if it has ended, or is void."""
        where = ""
        while True:
            is_again, last = bool(where), where
            try:
                where = await self._lifecycle.spawner.locate(ref, afresh=is_again)
            except CallError:
                return None
            if is_void():
                return None
            if where == last:  # it has just gone from there, and its keeper does not know it yet
                await self._host.wait_for_view(SOON)
            try:
                done = await self._system.call(where, verb, ref._type_name, ref._key, *rest)
            except CallError as error:
                self._host.log.debug("a node did not answer", peer=where, verb=verb, error=str(error))
                await self._host.wait_for_view(AGAIN)
                continue
            if done is not None:
                return done

    def _escalate(self, parent: Cell, child: ActorRef, restarts: int) -> None:
        strategy = parent.kind.actor.options.supervision
        what = f"{restarts} restarts within {strategy.within:g} s, and {strategy.max_restarts} are allowed"
        self._host.log.error("too many restarts: the supervisor fails", actor=parent.name, child=repr(child), why=what)
        parent.fail(TooManyRestarts(f"{parent.name}: {what}; the last was that of {child!r}"))

    # ---- the supervisor's own beginning and end --------------------------------------------------

    def family_of(self, parent: Cell) -> Children:
        """Return the children of an actor of this node."""
        if (family := children_of(parent)) is None:
            family = parent.children = self._new_family(parent, declares=parent.kind.supervises)
        return family

    def _new_family(self, parent: Cell, *, declares: bool) -> Children:
        return Children(parent.kind.actor.options.supervision, self._rng, declares=declares)

    async def adopt_children(self, parent: Cell, family: Children) -> None:
        """Go on with the children that an actor has found at its start, and that it does not declare."""
        await self.take_over(parent, family)
        if family.is_listening:  # else the parent goes already
            self.carry_out(parent, family, family.declare((), monotonic()))

    async def take_over(self, parent: Cell, family: Children) -> None:
        """Learn how the children are that a supervisor has when it begins, whatever the last one had ordered."""
        await asyncio.gather(*(self._learn(parent, family, cast("ActorRef", child)) for child in family))

    async def _learn(self, parent: Cell, family: Children, child: ActorRef) -> None:
        while family.is_started(child):  # else it was lost meanwhile, and comes up by itself
            where = self._registry.locations.of(child._type_name, child._key, child._node or "")
            try:
                event = where and await self._system.call(where, "take_over", child._type_name, child._key)
            except CallError:
                await self._host.wait_for_view(AGAIN)
                continue
            if event is None:
                self.away(parent, child)
            else:
                self._hear(parent, family, child, event, "")
            return

    async def close(self, parent: Cell, reason: str) -> None:
        """Stop what an actor has spawned, last started first, because its activation ends.

        The children of a `Supervisor` that may be started again are kept: they are down, and wait.
        """
        family = children_of(parent)
        if family is None:
            return
        is_kept = (
            parent.spawn_state is not None
            and not parent.spawn_state.is_over
            and reason in PASSING
            and issubclass(parent.kind.actor.cls, Supervisor)
        )
        closed = self._host.loop.create_future()
        self._closing[family] = closed, reason if reason in _WITH_THE_NODE else "stopped"
        try:
            self.carry_out(parent, family, family.close(is_final=not is_kept))
            await closed
        finally:
            del self._closing[family]
        if not is_kept:
            parent.children = None

    def take_kin(self, parent: Cell, kin: Iterable[tuple[ActorRef, Restart]]) -> None:
        """A supervisor is started again because its node was lost or has left: here are the children that it had."""
        family = parent.children = self._new_family(parent, declares=True)
        for child, restart in kin:
            is_up = self._lifecycle.spawner.is_elsewhere(child)
            family.add(child, restart, is_up=is_up)
            if not is_up:
                family.moved(child)

    def stops_with_its_parent(self, cell: Cell) -> bool:
        """Whether an actor has a parent on this node, which stops it in its turn."""
        parent = None if cell.spawn_state is None else cell.spawn_state.parent
        above = None if parent is None else self._host.kinds.named(parent._type_name).cells.get(parent._key)
        return above is not None and above.children is not None and cell.me in above.children

    def is_failing(self, cell: Cell, now: float) -> bool:
        """Whether an actor is past the root's intensity, and has not been up for long enough since."""
        spawn_state = spawn_state_of(cell)
        if spawn_state is None or not spawn_state.is_failing:
            return False
        return spawn_state.is_down or now - spawn_state.since < self._root_strategy.within

    def view_changed(self) -> None:
        """Say who was lost with its node, and see that nobody waits for orders from there."""
        lost = self._registry.locations.view_changed()
        for cell in self._host.cells():
            for child in cell.children or ():
                ref = cast("ActorRef", child)
                if (ref._type_name, ref._key) in lost or not self._lifecycle.spawner.is_elsewhere(ref):
                    self.away(cell, ref)
            spawn_state = spawn_state_of(cell)
            if (
                spawn_state is not None
                and spawn_state.is_down
                and spawn_state.parent is not None
                and not spawn_state.is_orphan
            ):
                self._report(cell, "known")

    def away(self, parent: Cell, child: ActorRef) -> None:
        """A child was lost, or waits for a node that fits: it comes up by itself, or somebody ends it."""
        if (family := children_of(parent)) is not None and not self._is_here(child):
            self.carry_out(parent, family, family.moved(child))
            self._host.background(self._ask_for(parent, family, child))

    async def _ask_for(self, parent: Cell, family: Children, child: ActorRef) -> None:
        """See whether a child is started again elsewhere; it reports from there."""
        host, reason = None, None
        with contextlib.suppress(CallError):
            host, reason = await self._registry.find(child._type_name, child._key)
        if host is None:
            self._hear(parent, family, child, "gone", reason or "lost")


def leave_out(parent: Cell, child: ActorRef) -> None:
    """Remember that a child was stopped for good, whatever `children` says at the next start."""
    name = child_name(parent.me, child)
    if parent.spawn_state is not None and name in require_spawn_state(parent).declared:
        require_spawn_state(parent).removed = (require_spawn_state(parent).removed or set()) | {name}
