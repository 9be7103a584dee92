"""Brings back named actors, pools, trees and always-on actors when their node rejoins after a fence.

A fence ends all of a node's actors and drops its part of the registry. The other members normally carry on with both,
but on a small network all nodes are often fenced together. So each node notes what it knew, and after it has rejoined:

1. It waits briefly for its former fellow members, so that none of them still runs an actor in the old generation.
2. It exchanges stops with all members (`stop_exchange`), and drops what was stopped on purpose.
3. It claims the path of each remaining actor. A path is unique, so the actor starts once, however many nodes claim it,
   and not at all if it runs already. An always-on keyed actor is handed to its one owner instead (`keeper`).
4. It gives each supervisor the children that were added or removed at run time (`tree_changes`).

If stops may be missing from the log, the node brings back only what release 0.4 did; see `_Absence.returns`.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.delays import delays
from ringcast.errors import CallError

from ....actors.ref import SPAWNED, display, is_spawned
from ....actors.supervision import TEMPORARY
from ....discovery.agreement.continuing import all_continue
from ....discovery.cluster_row import is_decided_by_store
from ....discovery.member import View, founded_at
from ...flow.slices import TASKS_PER_SLICE
from ...registry.rows import Row, RowId, row_from_wire
from ...routing.node_calls import NodeCalls, TryAgain
from ...transport import rpc
from ..declaration import ChildOptions
from ..spawn_state import spawn_state_of
from .stop_exchange import has_older_member
from .stop_log import StartOrigin, Target, origin_in
from .tree_changes import children_by_parent, revived, with_inner_marks

if TYPE_CHECKING:
    from ...activation.host import Host
    from ..lifecycle import ActorLifecycle

FIRST_RETRY, LAST_RETRY = 0.5, 30.0
"""The shortest and the longest pause, in seconds, while an actor cannot be started. A new view ends it early."""

HEIR_SECONDS = 10.0
"""How long after a takeover by the store a joining node still counts as one of its survivors."""

MERGE_WAIT = 5.0
"""Seconds that a node which has yielded in a merge waits for the rest of its generation, which may still be serving."""

REJOIN_WAIT = 0.7
"""Seconds that any other node waits for its former fellow members, which may know of stops."""

SPAWNER_WAIT = 0.5
"""Seconds by which a node that has only spawned an actor lets the others go first. Their rows are more recent."""

REPORT_AFTER = 10.0
"""Seconds after which an actor that is not brought back is looked up, and logged if its parent has not spawned it."""

REPORT_TRIES = 3
"""How often that is tried while the node is fenced again and again."""

CLAIMS_AT_ONCE = 100
"""The most actors that one node brings back, or looks up, at the same time."""


@dataclass(slots=True)
class _Absence:
    """What a node knew when it was fenced, and has not dealt with yet.

    Attributes:
        left: The last view before the fence.
        since_ms: The Unix time at which the node lost its lease.
        was_serving: Whether it had its lease until the fence, as in a merge.
        has_rejoined: Whether the node has rejoined, and chosen the rows that come back.
        fellows: The ids of the members with which it was last in a view.
        rows: The rows of the actors that it ran or replicated.
        ran: The ids of those that it ran.
        always_on: The keyed actors that it had to keep running, or was a backup for.
    """

    left: View
    since_ms: int
    was_serving: bool
    has_rejoined: bool = False
    fellows: set[str] = field(default_factory=set[str])
    rows: dict[RowId, Row] = field(default_factory=dict[RowId, Row])
    ran: set[RowId] = field(default_factory=set[RowId])
    always_on: dict[Target, StartOrigin | None] = field(default_factory=dict[Target, StartOrigin | None])

    def returns(self, view: View, *, knows_all_stops: bool, is_supervisor: bool = False) -> bool:
        """Return whether an actor that is not known to have been stopped comes back in `view`."""
        if knows_all_stops:
            return True
        if view.lineage == self.left.lineage:
            return False  # the others have most likely kept it, or else stopped it
        # A node that joins long after a takeover would bring back what the survivors have stopped since.
        return is_supervisor or not is_decided_by_store(self.left)


class ActorRevival:
    """Notes what one node knew at each fence, and brings it back."""

    def __init__(self, host: Host, system: NodeCalls, lifecycle: ActorLifecycle) -> None:
        """Have the registry report each fence, and install the request handler."""
        self._host = host
        self._system = system
        self._lifecycle = lifecycle
        self._registry = lifecycle.registry
        self._spawned: dict[RowId, Row] = {}
        """The named actors under the root that this process has spawned or found, until they are stopped."""
        self._absence: _Absence | None = None
        self._fences = 0
        self._missing: set[str] = set()
        """The ids of the former fellow members with ``split_brain="continue"`` that this node has not met again."""
        self._task: asyncio.Task[None] | None = None
        self._turns = asyncio.Semaphore(CLAIMS_AT_ONCE)
        self._registry.on_fenced = self._note_fence
        system.serve(rpc.ROW_OF, self._on_row_of)

    # ---- what this process has spawned -----------------------------------------------------------

    async def remember(self, row: Row, where: str | None, *, is_new: bool) -> None:
        """Remember a named actor under the root, which this process has just spawned or found on the node `where`."""
        if not is_new:
            if row.id in self._spawned or where is None:
                return
            found = await self._row_on(where, row.id)
            if found is None or origin_in(found.claim) is None:
                return
            row = found
        self._spawned[row.id] = row
        self.forget_if_stopped(row.actor)

    def forget_if_stopped(self, actor: Target) -> None:
        """Forget a spawned actor if the log of stops cancels it."""
        row = self._spawned_row(actor)
        if row is not None and self._is_stopped(row):
            del self._spawned[row.id]

    def spawned_at_ms(self, actor: Target) -> int:
        """Return when an actor was spawned, if this node may yet bring it back; otherwise 0."""
        row = self._spawned_row(actor)
        if row is None and self._absence is not None and is_spawned(actor[1]):
            row = self._absence.rows.get((actor[0], actor[1][1]))
        origin = None if row is None else origin_in(row.claim)
        return 0 if origin is None else origin.at_ms

    def _spawned_row(self, actor: Target) -> Row | None:
        name, key = actor
        return self._spawned.get((name, key[1])) if is_spawned(key) else None

    def view_changed(self, view: View) -> None:
        """Note who is back. While a member reports no stops, forget what this process has spawned: it may be over."""
        self._missing.difference_update(member.id for member in view.members)
        if has_older_member(view):
            self._spawned.clear()

    @property
    def may_be_split(self) -> bool:
        """Whether former fellow members may be serving apart from this node."""
        return bool(self._missing)

    async def _row_on(self, node: str, row_id: RowId) -> Row | None:
        """Return the row of an actor that runs on a node; None if it is not there, or the node does not say."""
        if self._lifecycle.offers(node, rpc.ROW_OF):
            with contextlib.suppress(CallError):
                parts = await self._system.call(node, rpc.ROW_OF(*row_id))
                return None if parts is None else row_from_wire(parts)
        return None

    async def _on_row_of(self, name: str, path: str) -> list[Any] | None:
        cell = self._host.kinds.named(name).cells.get((SPAWNED, path))
        state = spawn_state_of(cell)
        if cell is None or state is None or state.row is None or cell.life.is_ending_permanently:
            return None
        return state.row.to_wire()

    # ---- the fence -------------------------------------------------------------------------------

    def _note_fence(self, left: View, replicated: Iterable[Row]) -> None:
        self._fences += 1
        if all_continue(left):
            self._missing.update(member.id for member in left.members)
        lease_watch = self._host.lease_watch
        without_lease = lease_watch.seconds_without_lease
        since_ms = self._lifecycle.stop_exchange.now_ms - int(without_lease * 1000)
        if has_older_member(left):
            self._lifecycle.stop_exchange.log.may_have_missed(since_ms)
        absence = _Absence(left, since_ms, was_serving=not lease_watch.is_overdue)
        earlier = self._absence  # set if the node is fenced again before all is back
        if earlier is not None and earlier.has_rejoined:
            absence.rows = earlier.rows
        elif earlier is not None:
            absence = replace(earlier, was_serving=absence.was_serving)
        absence.fellows = {member.id for member in left.members}
        absence.rows.update((row.id, row) for row in replicated if row.ended is None)
        self._note_running(absence)
        absence.always_on.update(self._lifecycle.always_on.always_on())
        if not (absence.rows or absence.always_on or self._spawned) and self._lifecycle.stop_exchange.log.is_empty:
            return
        self._absence = absence
        if self._task is not None:
            self._task.cancel()
        self._task = self._host.background(self._bring_back(absence))

    def _note_running(self, absence: _Absence) -> None:
        """Add the rows of this node's actors, and log those that end with it."""
        for cell in self._host.walk():
            state = spawn_state_of(cell)
            if state is None or cell.life.is_over:
                continue
            if state.outlives_its_node and state.row is not None:
                row = state.row
                if (row.notes, row.spec) != (state.notes, state.spec):  # the registry has not got the change yet
                    row = replace(row, notes=state.notes, spec=state.spec)
                absence.rows[row.id] = row
                absence.ran.add(row.id)
            elif state.restart is TEMPORARY:
                self._log_end(cell.name, "it is TEMPORARY")
            elif not state.terms.is_declared:  # its supervisor declares it again
                self._log_end(cell.name, "it was spawned with on=Local(); pin it with Labels to have it come back")

    def _log_end(self, actor: str, why: str) -> None:
        self._host.log.warning("an actor has ended for good, because its node had to rejoin", actor=actor, why=why)

    def _log_left_behind(self, actor: str, why: str) -> None:
        self._host.log.warning("an actor of a node that is out of reach does not start again", actor=actor, why=why)

    # ---- after rejoining -------------------------------------------------------------------------

    async def _bring_back(self, absence: _Absence) -> None:
        stop_exchange = self._lifecycle.stop_exchange
        while (view := self._view) is None:
            await self._host.wait_for_view(LAST_RETRY)
        await self._wait_for_fellows(absence, view)
        await stop_exchange.exchange()
        knows_all_stops = not has_older_member(view) and stop_exchange.log.complete_since_ms < absence.since_ms
        if not knows_all_stops:
            self._spawned.clear()
        await self._restart_always_on(absence, view, knows_all_stops=knows_all_stops)

        children = children_by_parent(absence.rows.values())
        roots = [row for row in absence.rows.values() if self._returns(row, absence, view, knows_all_stops)]
        only_spawned = [row for row in self._spawned.values() if row.id not in absence.rows]
        returning = {row.id for row in roots}
        others = [row for row in absence.rows.values() if row.id not in returning]
        ran_here = [row for row in others if row.id in absence.ran]
        self._host.background(self._report_ended(ran_here, self._log_end))
        if view.lineage != absence.left.lineage:
            # A machine that has lost power logs nothing, so the nodes that had its actors' rows speak for it.
            members = self._host.kinds.members
            left_behind = [row for row in others if row.host is not None and row.host[0] not in members]
            self._host.background(self._report_ended(left_behind, self._log_left_behind))
        absence.rows = {row.id: row for root in roots for row in _tree_of(root, children)}
        absence.has_rejoined = True

        async def revive(row: Row) -> None:
            found = await self._claim(with_inner_marks(row, children))
            # In its own generation, a tree that has kept its row has also kept its children.
            if found is not None and (view.lineage != absence.left.lineage or found.claim != row.claim):
                await self._lifecycle.tree_changes.restore(row, children, with_added=knows_all_stops)
            for done in _tree_of(row, children):
                absence.rows.pop(done.id, None)

        async def revive_only_spawned() -> None:
            await asyncio.sleep(SPAWNER_WAIT)
            await _for_each(only_spawned, revive)

        await asyncio.gather(_for_each(roots, revive), revive_only_spawned())
        self._absence = None

    def _returns(self, row: Row, absence: _Absence, view: View, knows_all_stops: bool) -> bool:
        """Return whether a row is that of an actor under the root which comes back, unless it was stopped."""
        if row.parent is not None or row.is_local or row.restart is TEMPORARY:
            return False
        # After a takeover by the store the old generation cannot serve, so even an unnamed actor cannot run twice.
        is_takeover = view.lineage != absence.left.lineage and is_decided_by_store(absence.left)
        if is_takeover and self._host.wall_clock.since(founded_at(view.lineage)) < HEIR_SECONDS:
            return True
        # A row without an origin was spawned by an earlier release, so its stop may not be in the log.
        is_sure = knows_all_stops and origin_in(row.claim) is not None
        is_supervisor = self._host.kinds.named(row.type_name).supervises
        return row.is_named and absence.returns(view, knows_all_stops=is_sure, is_supervisor=is_supervisor)

    async def _wait_for_fellows(self, absence: _Absence, view: View) -> None:
        """Wait briefly until the members of the last view before the fence have joined too."""
        if is_decided_by_store(absence.left):
            return  # no other generation can serve
        is_merge = absence.was_serving and view.lineage != absence.left.lineage
        end = monotonic() + (MERGE_WAIT if is_merge else REJOIN_WAIT)
        while not absence.fellows <= self._host.kinds.members.keys() and (left := end - monotonic()) > 0:
            await self._host.wait_for_view(left)

    @property
    def _view(self) -> View | None:
        """The view of this run, once it has one."""
        return self._host.kinds.view if self._registry.has_view and self._registry.me is not None else None

    async def _restart_always_on(self, absence: _Absence, view: View, *, knows_all_stops: bool) -> None:
        for count, (actor, origin) in enumerate(list(absence.always_on.items()), 1):
            if count % TASKS_PER_SLICE == 0:
                await asyncio.sleep(0)
            if absence.returns(view, knows_all_stops=knows_all_stops and origin is not None):
                self._lifecycle.always_on.revive(actor, origin, view.number)
            elif view.lineage != absence.left.lineage:
                self._log_end(display(*actor), "it kept running, but may have been stopped meanwhile")
        absence.always_on.clear()

    def _is_stopped(self, row: Row) -> bool:
        return self._lifecycle.stop_exchange.is_stopped(row.actor, origin_in(row.claim))

    async def _claim(self, row: Row) -> Row | None:
        """Start an actor unless its name is taken. Return the row of the one that runs, or None if it was stopped."""
        name = display(*row.actor)

        async def attempt() -> Row | TryAgain | None:
            me = self._registry.me
            if me is None or self._host.is_leaving or self._is_stopped(row):
                return None
            claim = revived(row, me)
            try:
                async with self._turns:
                    host, is_new = await self._registry.claim(claim, is_held=False)
            except CallError as error:
                self._host.log.warning("a spawned actor waits to start in the new lineage", actor=name, why=str(error))
                return TryAgain()
            if is_new:
                self._host.log.info("a spawned actor starts again in the new lineage", actor=name)
                return claim
            found = None
            if host is not None:
                async with self._turns:
                    found = await self._row_on(host[0], row.id)
            # The name may be held by another actor that was stopped, and ends as soon as its node hears of that.
            may_be_stopped = origin_in(row.claim) is not None and self._lifecycle.stop_exchange.log.knows(row.actor)
            is_asked = host is None or self._lifecycle.offers(host[0], rpc.ROW_OF)
            return found or (TryAgain() if may_be_stopped and is_asked else claim)

        found = await self._system.repeat(attempt, delays(FIRST_RETRY, LAST_RETRY))
        if found is not None and row.id in self._spawned and origin_in(found.claim) is not None:
            self._spawned[row.id] = found
            self.forget_if_stopped(row.actor)
        return found

    async def _report_ended(self, rows: list[Row], log: Callable[[str, str], None]) -> None:
        """Call `log` with the name of each of these actors that neither was stopped nor runs now, and the reason."""
        # An unnamed child ends with its parent's activation in any case, and a declared one is its supervisor's affair.
        rows = [row for row in rows if row.is_named or row.parent is None]
        rows = [
            row for row in rows if row.restart is TEMPORARY or not ChildOptions.among(row.notes.removed).is_declared
        ]

        async def report(row: Row) -> None:
            is_gone = False
            for _ in range(REPORT_TRIES):
                fences = self._fences
                await asyncio.sleep(REPORT_AFTER)
                is_gone = await self._is_gone(row)
                # Just after another fence, even an actor that is about to return has no row.
                if fences == self._fences or (is_gone and not row.is_named):
                    break
            if is_gone and not self._is_stopped(row):
                log(display(*row.actor), _why_ended(row))

        await _for_each(rows, report)

    async def _is_gone(self, row: Row) -> bool:
        with contextlib.suppress(CallError, TimeoutError):  # one that waits for a node has not ended
            async with self._turns, asyncio.timeout(REPORT_AFTER):
                host, _ = await self._registry.find(*row.actor)
            return host is None
        return False


def _why_ended(row: Row) -> str:
    if row.restart is TEMPORARY:
        return "it is TEMPORARY"
    if row.is_local:
        return "it was spawned with on=Local()"
    return "nothing has spawned it again" if row.is_named else "it has no name"


def _tree_of(root: Row, children: dict[RowId, list[Row]]) -> Iterator[Row]:
    """Yield the rows of an actor and of its descendants."""
    yield root
    for child in children.get(root.id, ()):
        yield from _tree_of(child, children)


async def _for_each(rows: list[Row], work: Callable[[Row], Coroutine[Any, Any, None]]) -> None:
    """Work on all rows concurrently, beginning only a few in each iteration of the event loop."""
    tasks: list[asyncio.Task[None]] = []
    try:
        for count, row in enumerate(rows, 1):
            tasks.append(asyncio.create_task(work(row)))
            if count % TASKS_PER_SLICE == 0:
                await asyncio.sleep(0)
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
