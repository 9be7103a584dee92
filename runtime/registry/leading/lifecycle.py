"""Moves a row through its phases: the leader chooses a host, replicates the row, has the actor started, and ends it.

`pending_rows` draws the phases. The result of an effect may arrive after its row has moved on, so each handler of a
result checks the row first.

A write is *committed* when all replicas have it. An actor starts only after that, so any later leader knows its host,
and does not start it a second time elsewhere. Likewise, a row is deleted only after its end is committed.

An *activation* is one run of an actor on one node. A named child outlives its parent's activation, and the next one
takes it over. An unnamed child ends with it, because the next one could not find it.
"""

import math
from collections import OrderedDict
from collections.abc import Mapping
from itertools import islice

from ....actors.supervision import TEMPORARY
from ....discovery.member import Identity
from ..claim_ids import parent_activation_of
from ..decisions import LEAVES, ChooseHost, Effect, Gone, Located, Moved, Noted, Stopping, Unplaced
from ..messages import BATCH
from ..move_marks import mark_in
from ..replicas import Replicas
from ..replication.effects import Committed
from ..rows import RegistryRow, RowId
from .pending_rows import PendingRows, RowPhase
from .start_orders import StartOrders
from .sweeps import RowSweeps, Sweep, snapshot
from .waiting_requests import RowRequestKind, WaitingRequests

PLACE_AGAIN = 1.0
"""Seconds until placement is retried for a row that found no host, or whose host refused it."""

ENDS_WITH_CHILDREN: Identity = "", 0
"""Stands for the host in the ended row of an actor whose children the leader stops, because it has no node to do that.

The row is deleted after theirs, also by a later leader.
"""


def outlives_its_host(row: RegistryRow) -> bool:
    """Return whether an actor restarts elsewhere if its node is lost. A TEMPORARY or node-local one ends instead."""
    return row.restart is not TEMPORARY and not row.is_local


class RowLifecycle:
    """The phase transitions of the rows that one member leads."""

    def __init__(
        self, replicas: Replicas, pending: PendingRows, waiting: WaitingRequests, starts: StartOrders, sweeps: RowSweeps
    ) -> None:
        self._replicas = replicas
        self._pending = pending
        self._waiting = waiting
        self._starts = starts
        self._sweeps = sweeps
        self.members: frozenset[Identity] = frozenset()
        """The node incarnations in the current view. A host that is not among them is *lost*."""
        self.restarts = 0
        """The number of rows that were placed again because their host was lost or left."""
        self._retry_at: OrderedDict[RowId, float] = OrderedDict()
        """The time at which each failed placement is retried, earliest first."""
        self._write_count = 0

    def abandon_view(self) -> list[Effect]:
        """Drop the work of a view that has ended, and have the waiting callers retry. The rows keep their phases."""
        self._pending.forget_attempts()
        self._starts.clear()
        self._sweeps.clear()
        self._retry_at.clear()
        return self._waiting.redirect_all()

    # ---- choosing a host -------------------------------------------------------------------------

    def create(self, requested: RegistryRow, host: Identity | None, *, is_held: bool) -> list[Effect]:
        """Create the row of a newly spawned actor: write it if its `host` is known, and otherwise ask for one."""
        record = self._pending.enter(requested.id, RowPhase.PLACING)
        record.is_first_start = True
        record.is_held = is_held
        row = self.next_version(requested, host=host)
        if host is not None:
            return self.write_placement(row)
        # Storing the row here reserves its name. It is replicated once the host is chosen, which saves a write.
        self._replicas.partitions[row.partition].put(row)
        return [ChooseHost(row, is_new=True)]

    def place(self, row: RegistryRow) -> list[Effect]:
        """Ask for a new host for a row. If its supervisor is restarting too, wait, since a tree starts from the top."""
        if self._must_end_with_parent(row):
            return self.end_without_host(row)
        parent = self._parent_of(row)
        if parent is not None and parent.ended is None and not self._pending.is_running(parent.id):
            self._pending.enter(row.id, RowPhase.WAITING)
            return []
        self._pending.enter(row.id, RowPhase.PLACING)
        if row.host is not None:
            self.restarts += 1
        return [ChooseHost(row, is_new=False)]

    def on_host_chosen(self, row_id: RowId, host: Identity | None, why: str, now: float) -> list[Effect]:
        """Write the host that was chosen for a row. If there is none, or it has just been lost, retry later."""
        row = self._replicas.row(row_id)
        if row is None or self._pending.phase(row_id) is not RowPhase.PLACING:
            return []  # the actor has ended or got a host while this one was being chosen
        if host not in self.members:
            return self._wait_for_host(row, why, now)
        self._retry_at.pop(row_id, None)
        return self.write_placement(self.next_version(row, host=host))

    def _wait_for_host(self, row: RegistryRow, why: str, now: float) -> list[Effect]:
        """Schedule another placement of a row that no host fits, and let a waiting hand-over or spawn return.

        A suitable node may not join for a long time, which must not hold up a leaving node or the spawner.
        """
        self._retry_later(row.id, why, now)
        effects = self._waiting.answer(row.id, Gone(None), RowRequestKind.HANDOVER)
        if self._waiting.has_spawn(row.id):
            # The spawn may return only once the row would survive the loss of this leader.
            effects += self.write_placement(self.next_version(row, host=None))
        return effects

    def _retry_later(self, row_id: RowId, why: str, now: float) -> None:
        """Record why an actor could not be placed or started, and schedule another choice of a host."""
        record = self._pending.enter(row_id, RowPhase.PLACING)
        record.failure = why
        self._retry_at[row_id] = now + PLACE_AGAIN
        self._retry_at.move_to_end(row_id)

    def retry_placements(self, now: float) -> list[Effect]:
        """Ask again for hosts for the rows whose retry is due. Take at most one batch, so that each call is short."""
        due = sorted(row_id for row_id, at in islice(self._retry_at.items(), BATCH) if at <= now)
        for row_id in due:
            del self._retry_at[row_id]
            if self._pending.phase(row_id) is RowPhase.WRITING:
                # A slow replica still holds up the write of the row without a host. Nothing else would retry after it.
                self._retry_at[row_id] = now + PLACE_AGAIN
        rows = [self._replicas.row(row_id) for row_id in due if self._pending.phase(row_id) is RowPhase.PLACING]
        effects: list[Effect] = []
        for row in filter(None, rows):
            if self._must_end_with_parent(row):
                # It was created or refused after the sweep of its parent's children, and would hold up that stop.
                effects += self.end_without_host(row)
            else:
                effects.append(ChooseHost(row, is_new=False))
        return effects

    def next_retry_at(self) -> float:
        """Return the time at which `retry_placements` next has work; infinity if no placement has failed."""
        return next(iter(self._retry_at.values()), math.inf)

    def on_unplaceable(self, row_id: RowId, why: str) -> list[Effect]:
        """Fail the spawn of a new actor that no node can run, unless that finding is outdated."""
        row = self._replicas.row(row_id)
        if row is None or row.ended is not None:
            return []
        if row.host is not None or row_id not in self._pending:
            return []  # a new view has given the actor a host, or the row another leader
        return self._fail_spawn(row, why)

    def _fail_spawn(self, row: RegistryRow, why: str) -> list[Effect]:
        """Tell an actor's spawners why it cannot start, and end it, so that its name is free again."""
        return self._waiting.answer(row.id, Unplaced(why), RowRequestKind.SPAWN) + self.end(row, "stopped")

    # ---- writing ---------------------------------------------------------------------------------

    def next_version(self, row: RegistryRow, *, host: Identity | None, ended: str | None = None) -> RegistryRow:
        """Return a changed copy of a row. Its version begins with the view's number, so it beats any earlier write."""
        view = self._replicas.view
        assert view is not None, "nothing is written without a view"
        self._write_count += 1
        return row.updated(host, (view.number, self._write_count), ended)

    def write_placement(self, row: RegistryRow) -> list[Effect]:
        """Replicate a row in the phase WRITING, so that its host, if it has one, starts the actor after the commit."""
        record = self._pending.enter(row.id, RowPhase.WRITING)
        if row.host is not None:
            record.failure = None
        return self.replicate(row)

    def replicate(self, row: RegistryRow) -> list[Effect]:
        """Write a row without changing its phase. On a leader without followers, the write commits at once."""
        effects: list[Effect] = []
        for committed in self._replicas.write(row):
            effects += self.on_committed(committed)
        return effects

    def on_committed(self, committed: Committed) -> list[Effect]:
        """Advance a row to its next phase, now that all replicas have it."""
        row = self._replicas.row(committed.id)
        assert row is not None, "a row is not deleted before it is committed"
        assert row.version == committed.version, "only the latest write commits"
        if row.ended is not None:
            return self._on_end_committed(row)
        # Each write has the whole row, so it also commits all earlier changes to the notes.
        effects = self._waiting.answer(row.id, Noted(), RowRequestKind.NOTES)
        match self._pending.phase(row.id):
            case RowPhase.WRITING if row.host is not None:
                self._starts.add(row)
            case RowPhase.WRITING:
                # No host fits yet. The spawn returns, and a supervisor starts its other children without this one.
                record = self._pending.enter(row.id, RowPhase.PLACING)
                record.is_held = False
                effects += self._waiting.answer_spawns(row)
            case RowPhase.NOTING:
                self._pending.finish(row.id)
            case _:
                pass  # the notes or arguments were changed during a placement or start, which continues
        return effects

    # ---- starting --------------------------------------------------------------------------------

    def on_start_results(self, host: Identity, failures: Mapping[RowId, str | None], now: float) -> list[Effect]:
        """Handle a host's answer to an order to start actors: for each, the reason why it failed, or None."""
        self._starts.on_answered(host)
        effects: list[Effect] = []
        for row_id, why in failures.items():
            row = self._replicas.row(row_id)
            if row is None or row.host != host or self._pending.phase(row_id) is not RowPhase.STARTING:
                continue  # the actor has ended or moved since the order
            if why is None:
                effects += self._on_started(row, host)
            else:
                effects += self._on_start_refused(row, why, now)
        return effects

    def _on_started(self, row: RegistryRow, host: Identity) -> list[Effect]:
        """Mark an actor as running, and let the requests and the children that have waited for it continue."""
        self._pending.finish(row.id)
        effects = self._waiting.answer_spawns(row)
        effects += self._waiting.answer(row.id, Located(host), RowRequestKind.LOOKUP, RowRequestKind.HANDOVER)
        if self.is_orphan(row) or self._must_end_with_parent(row):
            effects.append(Stopping(row))  # an earlier order to stop may have reached its node before the actor did
        return effects + self._resume_children(row)

    def _on_start_refused(self, row: RegistryRow, why: str, now: float) -> list[Effect]:
        """Decide what becomes of an actor that its host could not start."""
        move = mark_in(row.notes)
        if move is not None and move.target == row.host and move.fallback in self.members:
            # Rebalancing has sent it there. It returns to the node on which it ran before.
            return self.write_placement(self.next_version(row, host=move.fallback))
        if self._waiting.has_spawn(row.id) and why != LEAVES:
            return self._fail_spawn(row, why)
        # Either no caller could be told of the error, or the host is merely leaving and another will do.
        self._retry_later(row.id, why, now)
        return []

    # ---- ending ----------------------------------------------------------------------------------

    def end(self, row: RegistryRow, reason: str) -> list[Effect]:
        """End an actor permanently. Waiting spawns are told to retry, because its name is about to become free."""
        return self._begin_end(self.next_version(row, host=row.host, ended=reason))

    def _begin_end(self, ended: RegistryRow) -> list[Effect]:
        self._retry_at.pop(ended.id, None)
        redirected = self._waiting.answer(ended.id, Moved(), RowRequestKind.SPAWN)
        return redirected + self.write_end(ended)

    def write_end(self, row: RegistryRow) -> list[Effect]:
        """Replicate an ended row in the phase ENDING, so that it is deleted after the commit."""
        self._pending.enter(row.id, RowPhase.ENDING).forget_attempt()
        effects = self.replicate(row)
        if row.host == ENDS_WITH_CHILDREN:
            # A new view writes the end again, and so repeats a sweep that it has interrupted.
            effects += self._sweeps.add(self.stop_children(row, named_too=True))
        return effects

    def _on_end_committed(self, row: RegistryRow) -> list[Effect]:
        """Delete an ended row, or keep it until the children that the leader stops have ended too.

        Its stop must not return before theirs. A successor of another class would take them for its own, since they
        have its path, and then lose them. Lookups are answered at once, because a stopping child may call its parent.
        """
        if row.host != ENDS_WITH_CHILDREN or not self._replicas.children(row):
            return self._delete(row)
        self._pending.enter(row.id, RowPhase.ENDED)
        kinds = RowRequestKind.LOOKUP, RowRequestKind.HANDOVER, RowRequestKind.NOTES
        return self._waiting.answer(row.id, Gone(row.ended), *kinds)

    def _delete(self, row: RegistryRow) -> list[Effect]:
        """Delete a row whose end is committed, and let the requests and the children that wait for it continue."""
        kinds = RowRequestKind.END, RowRequestKind.LOOKUP, RowRequestKind.HANDOVER, RowRequestKind.NOTES
        replies = self._waiting.answer(row.id, Gone(row.ended), *kinds)
        self._replicas.forget(row)
        self._pending.finish(row.id)
        effects = replies + self._resume_children(row)
        parent = self._parent_of(row)
        if parent is None or self._pending.phase(parent.id) is not RowPhase.ENDED:
            return effects
        # The parent's row was kept only for its children.
        if not self._replicas.children(parent):
            effects += self._delete(parent)
        return effects

    def end_without_host(self, row: RegistryRow) -> list[Effect]:
        """Stop an actor that waits for a host. The leader does so, because no node runs the actor.

        An actor inside a tree takes all its children along. Those of a top-level actor are left to run.
        """
        if row.parent is None:
            return self.end(row, "stopped")
        return self._begin_end(self.next_version(row, host=ENDS_WITH_CHILDREN, ended="stopped"))

    # ---- parents and children --------------------------------------------------------------------

    def _parent_of(self, row: RegistryRow) -> RegistryRow | None:
        """Return the row of an actor's supervisor; None if that is not a spawned actor, or its row is gone."""
        parent_id = row.parent_id
        return None if parent_id is None else self._replicas.row(parent_id)

    def _must_end_with_parent(self, row: RegistryRow) -> bool:
        """Return whether the leader has stopped an actor's parent, whose row now waits for this actor's end."""
        parent = self._parent_of(row)
        return parent is not None and parent.host == ENDS_WITH_CHILDREN

    def is_orphan(self, row: RegistryRow) -> bool:
        """Return whether an actor is an unnamed child that must end, because its parent's activation was lost.

        Such children are stopped when the parent is lost. But nodes that fail together may be removed one by one, so
        that order can go to a dead node. Each child is therefore checked again before it restarts, and once it runs.
        """
        activation = parent_activation_of(row)
        if activation is None or activation.host in self.members or row.ended is not None:
            return False
        return activation.ends_child

    def stop_children(self, parent: RegistryRow, *, named_too: bool) -> Sweep:
        """Stop a parent's unnamed children, or all, with their descendants. The parent cannot, since it has no host."""
        rows = self._replicas.partitions[parent.partition].rows
        for listed in snapshot(self._replicas.children(parent)):
            child = rows.get(listed.id)  # it may have changed while the sweep paused
            if child is None or child.ended is not None or (child.is_named and not named_too):
                yield []
            elif self._must_end_with_parent(child) and not self._has_host(child):
                yield self.end_without_host(child)
            elif child.host in self.members:
                yield [Stopping(child)]  # the actor stops its own children and reports its end
            else:
                # Descendants come first. If a new view interrupts the sweep, the child's row still leads to them.
                yield from self.stop_children(child, named_too=True)
                yield self.end(child, "stopped")

    def _has_host(self, row: RegistryRow) -> bool:
        """Return whether a member has an actor, or is about to. A row that was handed over still names the last one."""
        return row.host in self.members and not self._pending.awaits_host(row.id)

    def _resume_children(self, parent: RegistryRow) -> list[Effect]:
        """Begin to place the children that have waited for a supervisor, which is now running or has ended."""
        children = self._replicas.children(parent)
        return self._sweeps.add(self._place_waiting(children)) if children else []

    def _place_waiting(self, children: dict[RowId, RegistryRow]) -> Sweep:
        """Place those of a supervisor's children that have waited for it, one at a time because they may be many."""
        for listed in snapshot(children):
            child = children.get(listed.id)  # it may have changed while the sweep paused
            if child is not None and self._pending.phase(child.id) is RowPhase.WAITING:
                yield self.place(child)
            else:
                yield []
