"""The rules by which a leader handles each request about a row, in a partition that it is ready to serve.

Requests compete with each other and with restarts. The state of the row decides:

==============  ========  ====================  ===================  ==============  ======
Request         No row    Awaits a host         WRITING or STARTING  Running         ENDING
==============  ========  ====================  ===================  ==============  ======
spawn           create    wait, or SpawnReply   wait                 SpawnReply      Moved
look up         Gone      wait                  wait                 Located         wait
look up or end  Gone      end, or wait          wait                 Located         wait
record end      Gone      end                   end                  end             wait
hand over       Gone      wait                  place                place           Gone
rebalance       Gone      write                 write                write           wait
store notes     Gone      write                 write                write           Gone
==============  ========  ====================  ===================  ==============  ======

Capitalised entries are immediate replies; `Moved` makes the caller retry. In the other cases the request joins the
`waiting_requests`, under the *token* that identifies it. In the phase ENDED, which otherwise equals ENDING, "look up"
and "rebalance" get `Gone`.

The last four requests come from the actor's host. Callers repeat a request until it is answered, so it may arrive after
the actor has moved. These four therefore change nothing unless the row still names their sender.
"""

from dataclasses import replace

from ....actors.spawned import ParentPath
from ....actors.supervision import Restart
from ....discovery.member import Identity
from ..decisions import Ancestor, BetweenHosts, Effect, Gone, Located, Moved, NoSuchChild, ReplyEffect
from ..move_marks import MoveMark
from ..replicas import Replicas
from ..rows import Notes, RegistryRow, RowId
from ..watch_log import WatchChanges, with_changes
from .lifecycle import ENDS_WITH_CHILDREN, RowLifecycle
from .pending_rows import PendingRows, RowPhase
from .start_orders import StartOrders
from .waiting_requests import RowRequestKind, WaitingRequests


class RowRequestRules:
    """Handles the requests about the rows that one member leads."""

    def __init__(
        self,
        replicas: Replicas,
        pending: PendingRows,
        waiting: WaitingRequests,
        starts: StartOrders,
        lifecycle: RowLifecycle,
    ) -> None:
        self._replicas = replicas
        self._pending = pending
        self._waiting = waiting
        self._starts = starts
        self._lifecycle = lifecycle

    def spawn(
        self, token: int, requested: RegistryRow, *, is_held: bool, chosen_host: Identity | None = None
    ) -> list[Effect]:
        """Create an actor, or return the live one of that name, so that a name never has two.

        `is_held` marks a supervisor's spawn of a child that starts only on its request.
        """
        row = self._replicas.row(requested.id)
        if row is not None and row.ended is not None:
            return [ReplyEffect(token, Moved())]  # the name is about to become free
        self._waiting.add(RowRequestKind.SPAWN, token, requested.id, requested.claim)
        if row is None:
            host = requested.host  # only a node-local actor has one
            if host is None and chosen_host in self._lifecycle.members:
                host = chosen_host
            return self._lifecycle.create(requested, host, is_held=is_held)
        is_redeclared = is_held and not requested.is_local and requested.spec != row.spec
        if is_redeclared and self._pending.awaits_host(row.id):
            return self._redeclare(row, requested.spec)
        # A spawn waits for a start that is under way, but not for a suitable node to join.
        fits_no_host = row.host is None and self._pending.has_failed(row.id)
        if fits_no_host or self._pending.is_running(row.id):
            return self._waiting.answer_spawns(row)
        return []

    def _redeclare(self, row: RegistryRow, spec: bytes) -> list[Effect]:
        """Store the new arguments and placement that a supervisor declares for a child that waits for a host.

        Usually the child's host reports such a change, through `store_notes`.
        """
        self._pending[row.id].failure = None  # the former ones may be why it has no host
        updated = self._lifecycle.next_version(row, host=row.host)
        return self._lifecycle.replicate(replace(updated, spec=spec))

    def look_up(self, token: int, row_id: RowId, *, or_end: bool = False) -> list[Effect]:
        """Reply with an actor's host once it runs, or with `Gone` once it has ended.

        A caller that wants to stop the actor passes `or_end`, so that it need not wait for a host that may never come.
        If the leader stops the actor's children for it, that caller also waits for their ends.
        """
        row = self._replicas.row(row_id)
        if row is None:
            return [ReplyEffect(token, Gone(None))]
        if self._pending.is_running(row_id):
            return _reply_with_host(token, row)
        if or_end and self._is_stranded(row):
            self._waiting.add(RowRequestKind.END, token, row_id)
            return self._lifecycle.end_without_host(row)
        if or_end and row.host == ENDS_WITH_CHILDREN:
            # An earlier stop has ended it, and the leader is still stopping its children.
            self._waiting.add(RowRequestKind.END, token, row_id)
            return []
        if self._pending.phase(row_id) is RowPhase.ENDED:
            # Waiting could deadlock, because the caller may be one of those children.
            return [ReplyEffect(token, Gone(row.ended))]
        self._waiting.add(RowRequestKind.LOOKUP, token, row_id)
        return []

    def look_up_named(self, token: int, row_id: RowId) -> list[Effect]:
        """Reply whether the root has a living actor of this name, without waiting for it to get a host."""
        row = self._replicas.row(row_id)
        # A name with a slash can equal the path of a child, and any name the random one of an unnamed actor.
        if row is None or row.parent is not None or not row.is_named:
            return [ReplyEffect(token, Gone(None))]
        if row.ended is None and not self._pending.is_running(row_id):
            return [ReplyEffect(token, BetweenHosts())]
        return self.look_up(token, row_id)  # An end counts only once all replicas have it.

    def look_up_child(self, token: int, row_id: RowId, parent: ParentPath) -> list[Effect]:
        """Reply at once whether a parent has a living child of this name, or else which actors may yet create it."""
        row = self._replicas.row(row_id)
        if row is None or not _is_named_child(row, parent):
            return [ReplyEffect(token, NoSuchChild(self._nearest_ancestors(parent.path)))]
        if not self._pending.is_running(row_id):
            return [ReplyEffect(token, BetweenHosts())]  # An end counts only once all replicas have it.
        return _reply_with_host(token, row)

    def _nearest_ancestors(self, path: str) -> tuple[Ancestor, ...]:
        """Return the actors at `path`, or else at the nearest path above it. Several classes can share a path.

        One that waits for a host which may never come is left out, so that no lookup waits for it.
        """
        rows: list[RegistryRow] = []
        while path and not rows:
            rows = self._replicas.rows_at(path)
            path, _, _ = path.rpartition("/")
        ancestors: list[Ancestor] = []
        for row in rows:
            node = row.host[0] if row.host is not None and self._pending.is_running(row.id) else None
            if not self._pending.has_failed(row.id):
                ancestors.append(Ancestor(row.type_name, row.path, node))
        return tuple(ancestors)

    def _is_stranded(self, row: RegistryRow) -> bool:
        """Return whether an actor waits for a host that may never come, so that only the leader can stop it.

        One that a member has just handed over does not count until a placement has failed. It is about to run again.
        """
        if not self._pending.awaits_host(row.id):
            return False
        return row.host not in self._lifecycle.members or self._pending.has_failed(row.id)

    def record_end(self, token: int, row_id: RowId, host: Identity, reason: str) -> list[Effect]:
        """Write that an actor has ended on `host`. Reply once all replicas have that, so that none can restart it."""
        row = self._replicas.row(row_id)
        if row is None or (row.ended is None and row.host != host):
            return [ReplyEffect(token, Gone(None))]  # a late report must not end an actor that runs elsewhere
        self._waiting.add(RowRequestKind.END, token, row_id)
        is_already_ending = row.ended is not None
        return [] if is_already_ending else self._lifecycle.end(row, reason)

    def hand_over(self, token: int, row_id: RowId, host: Identity) -> list[Effect]:
        """Find a new host for an actor that a leaving `host` has stopped. Reply once the actor runs there.

        If no host fits for now, the reply is `Gone`, so that the node can leave. The row stays, and waits for one.
        """
        row = self._replicas.row(row_id)
        if row is None or row.ended is not None:
            return [ReplyEffect(token, Gone(None))]
        # A repeated request finds the move finished or under way, and must not begin another.
        has_left_host = row.host != host
        if has_left_host and self._pending.is_running(row_id):
            return _reply_with_host(token, row)
        self._waiting.add(RowRequestKind.HANDOVER, token, row_id)
        if has_left_host or self._pending.awaits_host(row_id):
            return []
        self._starts.withdraw(row_id, host)
        return self._lifecycle.place(row)

    def rebalance(self, token: int, row_id: RowId, host: Identity, move: MoveMark) -> list[Effect]:
        """Send an actor that `host` has stopped to the move's target, or back if that has gone. Reply once it runs."""
        row = self._replicas.row(row_id)
        # The move is recorded in the row, because the actor may be back on `host` when a repeated request arrives.
        if row is None or row.ended is not None or row.host != host or move.is_recorded_in(row.notes):
            return self.look_up(token, row_id)
        self._waiting.add(RowRequestKind.HANDOVER, token, row_id)
        target = move.target if move.target in self._lifecycle.members else host
        updated = self._lifecycle.next_version(row, host=target)
        return self._lifecycle.write_placement(replace(updated, notes=move.added_to(row.notes)))

    def store_notes(
        self, token: int, row_id: RowId, host: Identity, notes: Notes, declared: tuple[bytes, Restart] | None
    ) -> list[Effect]:
        """Write what an actor needs for its next start, and reply once all replicas have it.

        The `notes` are its supervision state. `declared` has its new arguments and restart policy, if they changed.
        """
        row = self._replicas.row(row_id)
        if row is None or row.ended is not None or row.host != host:
            return [ReplyEffect(token, Gone(None))]
        self._waiting.add(RowRequestKind.NOTES, token, row_id)
        if self._pending.phase(row_id) is RowPhase.RUNNING:  # a placement or start must keep its phase to continue
            self._pending.enter(row_id, RowPhase.NOTING)
        spec, restart = declared or (row.spec, row.restart)
        updated = self._lifecycle.next_version(row, host=host)
        return self._lifecycle.replicate(replace(updated, notes=notes, spec=spec, restart=restart))

    def amend_notes(
        self, token: int, row_id: RowId, host: Identity, texts: tuple[str, ...], changes: WatchChanges
    ) -> list[Effect]:
        """Like `store_notes`, given the notes' texts and the changes to the watches that the row has."""
        row = self._replicas.row(row_id)
        watches = with_changes(() if row is None else row.notes.watching, changes)
        return self.store_notes(token, row_id, host, Notes(texts, watches), None)


def _is_named_child(row: RegistryRow, parent: ParentPath) -> bool:
    """Return whether a row is that of a named child of `parent`. Its path does not tell, as names may have slashes."""
    if row.parent is None or not row.is_named:
        return False
    parent_class, _ = row.parent
    return row.parent_path == parent.path and parent.class_name in ("", parent_class)


def _reply_with_host(token: int, row: RegistryRow) -> list[Effect]:
    """Tell a caller where a running actor is."""
    assert row.host is not None, "a running actor has a host"
    return [ReplyEffect(token, Located(row.host))]
