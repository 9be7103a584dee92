"""Decisions about the spawned actors whose registry rows one member leads. No I/O and no clock.

`Leader` takes views, requests and the results of earlier effects, and returns new effects (`decisions`). The rules:

* There is one row per class and path. Spawning the name of a live actor returns the existing row.
* An actor starts only after all replicas have its row, so at most one node is told to run it in one view.
* A row whose host has left the view gets a new host; this does not count towards any restart limit. A TEMPORARY or
  node-local actor ends instead, with the reason "lost".
* A lost child waits until its supervisor is running again or has ended. Unnamed children end with their parent's
  activation, so they are stopped when the parent is lost.
* A row without a suitable host waits, and placement is retried in each new view.
* A new leader of a partition tells each host to start its actors. The host confirms those that already run.
* A change to an actor's notes is acknowledged once all replicas have it.
* An actor's end is acknowledged once all replicas have it. The row is then deleted.

A request for a row that this member does not lead gets `Moved`, and the caller looks up the leader again.

`host_choice` picks hosts, `starting` limits the restart rate, and `supervision.children` has the supervision rules.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from ringcast.values import dataclass

from ...actors.supervision import TEMPORARY
from ...discovery.member import Identity, View
from .messages import Word
from .replicas import BATCH, NEVER, CopyEffect, IsKept, Replicas, Send, Settled
from .rows import Notes, Row, RowId, partition_of_path

__all__ = [
    "Answer",
    "Begin",
    "Claimed",
    "Effect",
    "Gone",
    "Leader",
    "Located",
    "Moved",
    "Noted",
    "Place",
    "Reply",
    "Send",
    "Stopping",
    "Unplaced",
]

LEAVES = "the node leaves"
"""The reason that a leaving node gives for refusing a start. Placement is retried, and the spawner sees no error."""

PLACE_AGAIN = 1.0
"""Seconds until placement is retried for a row that found no host, or whose host refused it."""


class Phase(enum.Enum):
    """The pending step of a row that this member leads. A running, fully replicated actor has no phase."""

    WAITING = "its supervisor is not there yet"
    PLACING = "a node is chosen"
    WRITING = "its copies are made"
    STARTING = "its node starts it"
    NOTING = "its copies learn what it notes"
    ENDING = "its copies learn that it has ended"


@dataclass(frozen=True, slots=True)
class Claimed:
    """Reply to a spawn, with the actor's row. `is_new` is false if the actor already existed."""

    row: Row
    is_new: bool


@dataclass(frozen=True, slots=True)
class Located:
    """Reply: the actor runs on this node incarnation."""

    host: Identity


@dataclass(frozen=True, slots=True)
class Gone:
    """Reply: the actor has ended or never had a row. `reason` is None if the actor is unknown."""

    reason: str | None


@dataclass(frozen=True, slots=True)
class Unplaced:
    """Reply: the actor could not be started, and its row is removed."""

    why: str


@dataclass(frozen=True, slots=True)
class Noted:
    """Reply: all replicas have the actor's notes."""


@dataclass(frozen=True, slots=True)
class Moved:
    """Reply: look up the leader and retry, for example because this member does not lead the row."""


Reply = Claimed | Located | Gone | Unplaced | Noted | Moved


@dataclass(frozen=True, slots=True)
class Answer:
    """Effect: reply to the request that `token` identifies."""

    token: int
    reply: Reply


@dataclass(frozen=True, slots=True)
class Place:
    """Effect: choose a host for a row, then call `Leader.placed`. `is_new` marks the first attempt."""

    row: Row
    is_new: bool


@dataclass(frozen=True, slots=True)
class Begin:
    """Effect: tell a node to start actors, then pass the results to `Leader.begun`.

    Attributes:
        host: The node incarnation.
        rows: The actors to start.
        children: The existing named children of these actors, by parent.
        held: The actors that get a cell now, but start only on their supervisor's request.
        is_restart: Whether any of the actors ran before. Restarts come in bursts, so they are rate-limited.
    """

    host: Identity
    rows: tuple[Row, ...]
    kin: Mapping[RowId, tuple[Row, ...]]
    held: frozenset[RowId]
    is_restart: bool


@dataclass(frozen=True, slots=True)
class Stopping:
    """Effect: tell an actor's host to stop the actor permanently."""

    row: Row


Effect = Send | Answer | Place | Begin | Stopping


class Leader:
    """The state machine for the rows that one member leads."""

    def __init__(self, node_id: str) -> None:
        """Start with no rows and no view."""
        self.copies = Replicas(node_id)
        self.why: dict[RowId, str] = {}
        """The human-readable reason why a row has no host."""
        self.restarts = 0
        """The number of rows that were placed again because their host was lost or left."""
        self._runs: frozenset[Identity] = frozenset()
        self._phases: dict[RowId, Phase] = {}
        self._led: frozenset[int] = frozenset()
        self._claims: dict[RowId, dict[int, str]] = {}
        self._fresh: set[RowId] = set()
        self._held: set[RowId] = set()
        self._waiters: dict[RowId, dict[int, bool]] = {}
        self._leavers: dict[RowId, dict[int, None]] = {}
        self._ends: dict[RowId, list[int]] = {}
        self._noters: dict[RowId, dict[int, None]] = {}
        self._queued: dict[int, list[Callable[[float], list[Effect]]]] = {}
        self._to_start: dict[Identity, dict[RowId, None]] = {}
        self._starting: dict[Identity, frozenset[RowId]] = {}
        self._again_at: dict[RowId, float] = {}
        self._count = 0

    # ---- views -----------------------------------------------------------------------------------

    def clear(self) -> list[Effect]:
        """Drop all state at the end of this node's incarnation. Pending requests get `Moved`."""
        tokens = self._all_tokens()
        self.copies.clear()
        self._phases.clear()
        self._led = frozenset()
        self._runs = frozenset()
        self._forget_questions()
        return [Answer(token, Moved()) for token in tokens]

    def _all_tokens(self) -> list[int]:
        tokens = {token for claims in self._claims.values() for token in claims}
        tokens.update(token for waiting in self._waiters.values() for token in waiting)
        tokens.update(token for leaving in self._leavers.values() for token in leaving)
        tokens.update(token for ends in self._ends.values() for token in ends)
        tokens.update(token for noting in self._noters.values() for token in noting)
        return sorted(tokens)

    def _forget_questions(self) -> None:
        self._claims.clear()
        self._fresh.clear()
        self._held.clear()
        self._waiters.clear()
        self._leavers.clear()
        self._ends.clear()
        self._noters.clear()
        self._to_start.clear()
        self._starting.clear()
        self._again_at.clear()
        self.why.clear()

    def install(self, view: View, now: float) -> list[Effect]:
        """Apply a new view. Pending requests get `Moved`, so their callers retry."""
        old = self.copies.view
        if old is not None and old.lineage != view.lineage:
            effects = self.clear()
        else:
            effects = [Answer(token, Moved()) for token in self._all_tokens()]
            self._forget_questions()
        queued, self._queued = self._queued, {}
        self._runs = frozenset(member.identity for member in view.members)
        is_next = self.copies.view is not None and view.number == self.copies.view.number + 1
        self._led = frozenset(partition for partition in self._led if is_next and self.copies.is_settled(partition))
        copied = self.copies.install(view, now)
        self._led = frozenset(partition for partition in self._led if self.copies.leads(partition))
        self._phases = {
            row_id: phase for row_id, phase in self._phases.items() if partition_of_path(row_id[1]) in self._led
        }
        effects += self._carry_on(copied, now)
        for partition in sorted(queued):
            for ask in queued[partition]:
                effects += ask(now)
        return effects

    def receive(self, word: Word, sender: str, now: float) -> list[Effect]:
        """Handle a replication message from another member."""
        return self._carry_on(self.copies.receive(word, sender, now), now)

    def excuse(self, node: str, now: float) -> list[Effect]:
        """Stop waiting, in this view, for a member whose credential is limited or no longer valid."""
        return self._carry_on(self.copies.excuse(node), now)

    def _carry_on(self, copied: Iterable[CopyEffect], now: float) -> list[Effect]:
        effects: list[Effect] = []
        for effect in copied:
            match effect:
                case Send():
                    effects.append(effect)
                case Settled(partition):
                    effects += self._settled(partition, now)
                case _:
                    effects += self._kept(effect, now)
        return effects

    def _settled(self, partition: int, now: float) -> list[Effect]:
        """Check each row of a partition that has just settled, then handle the queued requests."""
        was_led = partition in self._led
        self._led |= {partition}
        effects: list[Effect] = []
        rows = self.copies.copies[partition].rows
        for row in sorted(rows.values(), key=lambda row: (row.id[1].count("/"), row.version)):
            if row.id in rows:  # it may have been removed together with an ancestor
                effects += self._look_at(rows[row.id], was_led, now)
        for ask in self._queued.pop(partition, ()):
            effects += ask(now)
        return effects

    def _look_at(self, row: Row, was_led: bool, now: float) -> list[Effect]:
        if row.ended is not None:
            self._phases[row.id] = Phase.ENDING
            return self._write(row, now)
        phase = self._phases.get(row.id)
        if row.host is None:
            return self._place(row, now)
        if row.host not in self._runs:
            return self._lost(row, now)
        if not was_led or phase is Phase.STARTING:
            self._start(row)
        elif phase in (Phase.WRITING, Phase.NOTING):
            return self._write(row, now)
        elif phase is not None:
            return self._place(row, now)
        return []

    def _lost(self, row: Row, now: float) -> list[Effect]:
        """End or relocate an actor whose host has left the view."""
        if row.restart is TEMPORARY or row.is_local:
            return self._end(row, "lost", now)
        return [*self._orphan(row, now), *self._place(row, now)]

    def _orphan(self, parent: Row, now: float) -> list[Effect]:
        """Stop the unnamed children of a lost parent, and their descendants."""
        effects: list[Effect] = []
        copy = self.copies.copies[parent.partition]
        for child_id in tuple(copy.children.get(parent.id, ())):
            effects += self._take_down(copy.rows[child_id], now) if not copy.rows[child_id].is_named else []
        return effects

    def _take_down(self, row: Row, now: float) -> list[Effect]:
        if row.ended is not None:
            return []
        if row.host in self._runs:
            return [Stopping(row)]  # the actor stops its own children and reports its end
        copy = self.copies.copies[row.partition]
        effects = self._end(row, "stopped", now)
        for child_id in tuple(copy.children.get(row.id, ())):
            effects += self._take_down(copy.rows[child_id], now)
        return effects

    # ---- questions -------------------------------------------------------------------------------

    def _ask(self, row_id: RowId, token: int, ask: Callable[[float], list[Effect]], now: float) -> list[Effect] | None:
        """Redirect or defer a request unless its partition is settled here; return None if it is."""
        partition = partition_of_path(row_id[1])
        if self.copies.view is None or not self.copies.leads(partition):
            return [Answer(token, Moved())]
        if self.copies.is_settled(partition):
            return None
        effects = self._carry_on(self.copies.lead(partition), now)
        if self.copies.is_settled(partition):
            return [*effects, *ask(now)]
        self._queued.setdefault(partition, []).append(ask)
        return effects

    def claim(self, token: int, wish: Row, now: float, *, is_held: bool = False) -> list[Effect]:
        """Create a row or find the existing one. Reply once the actor is on its host, or has to wait for a host.

        Args:
            token: Identifies the request.
            requested: The row that the spawner proposes. Only a node-local actor has its host set.
            now: Monotonic seconds.
            is_held: Whether the actor starts only on its supervisor's request.
        """
        late = self._ask(wish.id, token, lambda now: self.claim(token, wish, now, is_held=is_held), now)
        if late is not None:
            return late
        row = self.copies.row(wish.id)
        if row is not None and row.ended is not None:
            return [Answer(token, Moved())]  # the name is about to become free
        self._claims.setdefault(wish.id, {})[token] = wish.claim
        if row is not None:
            is_there = not self._is_on_its_way(row.id) or (row.id in self.why and row.host is None)
            return self._answer_claims(row) if is_there else []
        self._fresh.add(wish.id)
        if is_held:
            self._held.add(wish.id)
        if wish.host is not None:
            return self._write(self._next(wish, host=wish.host), now)
        row = self._next(wish, host=None)
        self.copies.copies[row.partition].put(row)
        self._phases[row.id] = Phase.PLACING
        return [Place(row, is_new=True)]

    def where(self, token: int, row_id: RowId, now: float, *, or_end: bool = False) -> list[Effect]:
        """Reply with an actor's host once it has one. With `or_end`, end an actor that has no host."""
        late = self._ask(row_id, token, lambda now: self.where(token, row_id, now, or_end=or_end), now)
        if late is not None:
            return late
        row = self.copies.row(row_id)
        if row is None:
            return [Answer(token, Gone(None))]
        if not self._is_on_its_way(row_id):
            assert row.host is not None, "what runs has a host"
            return [Answer(token, Located(row.host))]
        self._waiters.setdefault(row_id, {})[token] = or_end
        if or_end and self._phases[row_id] in (Phase.PLACING, Phase.WAITING) and row.host not in self._runs:
            return self._end(row, "stopped", now)
        return []

    def ended(self, token: int, row_id: RowId, host: Identity, reason: str, now: float) -> list[Effect]:
        """Record that an actor has ended permanently. Reply once all replicas have the change."""
        late = self._ask(row_id, token, lambda now: self.ended(token, row_id, host, reason, now), now)
        if late is not None:
            return late
        row = self.copies.row(row_id)
        if row is None or (row.ended is None and row.host != host):
            return [Answer(token, Gone(None))]
        self._ends.setdefault(row_id, []).append(token)
        return self._end(row, reason, now) if row.ended is None else []

    def released(self, token: int, row_id: RowId, host: Identity, now: float) -> list[Effect]:
        """Relocate an actor that a leaving node has stopped. Reply once the actor is on its new host."""
        late = self._ask(row_id, token, lambda now: self.released(token, row_id, host, now), now)
        if late is not None:
            return late
        row = self.copies.row(row_id)
        if row is None or row.ended is not None:
            return [Answer(token, Gone(None))]
        if row.host != host and not self._is_on_its_way(row_id):
            assert row.host is not None, "what runs has a host"
            return [Answer(token, Located(row.host))]
        self._leavers.setdefault(row_id, {})[token] = None
        if row.host != host or self._phases.get(row_id) in (Phase.PLACING, Phase.WAITING):
            return []
        self._to_start.get(host, {}).pop(row_id, None)
        return self._place(row, now)

    def noted(self, token: int, row_id: RowId, host: Identity, notes: Notes, now: float) -> list[Effect]:
        """Store an actor's notes. Reply once all replicas have them, or with `Gone` if the actor is not on `host`."""
        late = self._ask(row_id, token, lambda now: self.noted(token, row_id, host, notes, now), now)
        if late is not None:
            return late
        row = self.copies.row(row_id)
        if row is None or row.ended is not None or row.host != host:
            return [Answer(token, Gone(None))]
        self._noters.setdefault(row_id, {})[token] = None
        self._phases.setdefault(row_id, Phase.NOTING)  # a pending placement or start keeps its phase
        return self._carry_on(self.copies.write(replace(self._next(row, host=host), notes=notes)), now)

    def give_up(self, token: int) -> None:
        """Drop a request whose caller has stopped waiting."""
        for waiting in (self._claims, self._waiters, self._leavers, self._noters):
            for row_id in [row_id for row_id, tokens in waiting.items() if token in tokens]:
                del waiting[row_id][token]

    # ---- what became of orders -------------------------------------------------------------------

    def placed(self, row_id: RowId, host: Identity | None, why: str, now: float) -> list[Effect]:
        """Handle the result of `Place`. If no node is suitable, `host` is None and `why` has the reason."""
        row = self.copies.row(row_id)
        if row is None or self._phases.get(row_id) is not Phase.PLACING:
            return []
        if host is not None and host in self._runs:
            self.why.pop(row_id, None)
            self._again_at.pop(row_id, None)
            return self._write(self._next(row, host=host), now)
        self.why[row_id] = why
        self._again_at[row_id] = now + PLACE_AGAIN
        leaving: list[Effect] = [Answer(token, Gone(None)) for token in self._leavers.pop(row_id, {})]
        return [*leaving, *(self._write(self._next(row, host=None), now) if self._claims.get(row_id) else [])]

    def unplaceable(self, row_id: RowId, why: str, now: float) -> list[Effect]:
        """End a new actor that no node can run, and reply `Unplaced` to its spawners."""
        row = self.copies.row(row_id)
        if row is None or row.ended is not None:
            return []
        answers: list[Effect] = [Answer(token, Unplaced(why)) for token in self._claims.pop(row_id, {})]
        return [*answers, *self._end(row, "stopped", now)]

    def begun(self, host: Identity, outcomes: Mapping[RowId, str | None], now: float) -> list[Effect]:
        """Handle the result of `Begin`: for each actor, None on success or the reason for the failure."""
        self._starting.pop(host, None)
        effects: list[Effect] = []
        for row_id, why in outcomes.items():
            row = self.copies.row(row_id)
            if row is None or row.host != host or self._phases.get(row_id) is not Phase.STARTING:
                continue
            if why is None:
                effects += self._runs_now(row, now)
            elif self._claims.get(row_id) and why != LEAVES:
                effects += self.unplaceable(row_id, why, now)
            else:
                self._phases[row_id] = Phase.PLACING
                self.why[row_id] = why
                self._again_at[row_id] = now + PLACE_AGAIN
        return effects

    def unanswered(self, host: Identity) -> None:
        """Queue the rows of an unanswered `Begin` for another attempt."""
        for row in self._still_to_start(self._starting.pop(host, frozenset()), host):
            self._start(row)

    def _still_to_start(self, row_ids: Iterable[RowId], host: Identity) -> list[Row]:
        rows = [self.copies.row(row_id) for row_id in row_ids if self._phases.get(row_id) is Phase.STARTING]
        return sorted((row for row in rows if row is not None and row.host == host), key=lambda row: row.version)

    def _runs_now(self, row: Row, now: float) -> list[Effect]:
        assert row.host is not None, "what runs has a host"
        del self._phases[row.id]
        self._fresh.discard(row.id)
        self._held.discard(row.id)
        located = Located(row.host)
        tokens = [*self._waiters.pop(row.id, {}), *self._leavers.pop(row.id, {})]
        waiting: list[Effect] = [Answer(token, located) for token in tokens]
        return [*self._answer_claims(row), *waiting, *self._release_children(row.id, now)]

    def _answer_claims(self, row: Row) -> list[Effect]:
        claims = self._claims.pop(row.id, {})
        return [Answer(token, Claimed(row, claim == row.claim)) for token, claim in claims.items()]

    def _release_children(self, row_id: RowId, now: float) -> list[Effect]:
        """Place the lost children of a supervisor that is now running or has ended."""
        copy = self.copies.copies[partition_of_path(row_id[1])]
        effects: list[Effect] = []
        for child_id in tuple(copy.children.get(row_id, ())):
            if self._phases.get(child_id) is Phase.WAITING:
                effects += self._place(copy.rows[child_id], now)
        return effects

    # ---- the way of a row ------------------------------------------------------------------------

    def _is_on_its_way(self, row_id: RowId) -> bool:
        """Return whether an actor is being placed, started or ended."""
        return self._phases.get(row_id, Phase.NOTING) is not Phase.NOTING

    def _next(self, row: Row, *, host: Identity | None, ended: str | None = None) -> Row:
        assert self.copies.view is not None, "nothing is written without a view"
        self._count += 1
        return replace(row, host=host, version=(self.copies.view.number, self._count), ended=ended)

    def _write(self, row: Row, now: float) -> list[Effect]:
        self._phases[row.id] = Phase.WRITING if row.ended is None else Phase.ENDING
        return self._carry_on(self.copies.write(row), now)

    def _place(self, row: Row, now: float) -> list[Effect]:
        """Request a host for a row, unless the row has to wait for its supervisor."""
        above = None if row.parent_id is None else self.copies.row(row.parent_id)
        if above is not None and above.ended is None and self._is_on_its_way(above.id):
            self._phases[row.id] = Phase.WAITING
            return []
        self._phases[row.id] = Phase.PLACING
        self.restarts += row.host is not None
        return [Place(row, is_new=False)]

    def _kept(self, kept: IsKept, now: float) -> list[Effect]:
        """Advance a row to its next phase now that all replicas have it."""
        row = self.copies.row(kept.id)
        assert row is not None and row.version == kept.version, "what is kept is what was written last"  # noqa: PT018
        if row.ended is not None:
            return self._over(row, now)
        noted: list[Effect] = [Answer(token, Noted()) for token in self._noters.pop(row.id, {})]
        phase = self._phases.get(row.id)
        if phase is Phase.NOTING:
            del self._phases[row.id]
        if phase is not Phase.WRITING:
            return noted
        if row.host is None:
            self._phases[row.id] = Phase.PLACING
            self._held.discard(row.id)  # its siblings do not wait for it
            return [*noted, *self._answer_claims(row)]
        self._start(row)
        return noted

    def _start(self, row: Row) -> None:
        assert row.host is not None, "who starts an actor is known"
        self._phases[row.id] = Phase.STARTING
        self._to_start.setdefault(row.host, {})[row.id] = None

    def _end(self, row: Row, reason: str, now: float) -> list[Effect]:
        """Write that an actor has ended. Pending spawns of its name get `Moved` and retry."""
        tokens = self._claims.pop(row.id, {})
        self._fresh.discard(row.id)
        self._held.discard(row.id)
        self.why.pop(row.id, None)
        self._again_at.pop(row.id, None)
        answers: list[Effect] = [Answer(token, Moved()) for token in tokens]
        return [*answers, *self._write(self._next(row, host=row.host, ended=reason), now)]

    def _over(self, row: Row, now: float) -> list[Effect]:
        """Delete an ended row that all replicas have acknowledged, and reply to the pending requests."""
        gone = Gone(row.ended)
        tokens = [
            *self._ends.pop(row.id, ()),
            *self._waiters.pop(row.id, {}),
            *self._leavers.pop(row.id, {}),
            *self._noters.pop(row.id, {}),
        ]
        self.copies.forget(row)
        self._phases.pop(row.id, None)
        return [*(Answer(token, gone) for token in tokens), *self._release_children(row.id, now)]

    # ---- time ------------------------------------------------------------------------------------

    def flush(self) -> list[Effect]:
        """Return the unsent writes, and one batch of starts for each host that has none in flight."""
        effects: list[Effect] = [effect for effect in self.copies.flush() if isinstance(effect, Send)]
        for host in sorted(self._to_start.keys() - self._starting.keys()):
            waiting = list(self._to_start.pop(host))
            rows = self._still_to_start(waiting[:BATCH], host)
            if len(waiting) > BATCH:
                self._to_start[host] = dict.fromkeys(waiting[BATCH:])
            if rows:
                self._starting[host] = frozenset(row.id for row in rows)
                kin = {row.id: found for row in rows if (found := self._kin(row))}
                held = frozenset(row.id for row in rows if row.id in self._held)
                is_restart = any(row.id not in self._fresh for row in rows)
                effects.append(Begin(host, tuple(rows), kin, held, is_restart))
        return effects

    def _kin(self, row: Row) -> tuple[Row, ...]:
        copy = self.copies.copies[row.partition]
        children = (copy.rows[child] for child in copy.children.get(row.id, ()))
        return tuple(replace(child, spec=b"") for child in children if child.ended is None and child.is_named)

    def tick(self, now: float) -> list[Effect]:
        """Resend unanswered messages and retry the placements that are due."""
        effects = self._carry_on(self.copies.tick(now), now)
        due = sorted(row_id for row_id, at in self._again_at.items() if at <= now)
        self._again_at = {row_id: at for row_id, at in self._again_at.items() if at > now}
        rows = [self.copies.row(row_id) for row_id in due if self._phases.get(row_id) is Phase.PLACING]
        return [*effects, *(Place(row, is_new=False) for row in rows if row is not None)]

    def next_deadline(self) -> float:
        """Return the latest time for the next call of `tick`."""
        return min(self.copies.next_deadline(), *self._again_at.values(), NEVER)

    # ---- for people --------------------------------------------------------------------------------

    def awaited(self, row_id: RowId) -> tuple[tuple[str, ...], str]:
        """Return the members that a row is waiting for, and a phrase that describes their role."""
        row = self.copies.row(row_id)
        if row is not None and row.host is not None and self._phases.get(row_id) is Phase.STARTING:
            return (row.host[0],), "is to start it"
        return self.copies.awaited(row_id), "keeps a copy of its row"

    def waiting(self) -> list[tuple[Row, str]]:
        """Return the rows that this member leads and that wait for a host, each with the reason."""
        waiting = [row_id for row_id, phase in self._phases.items() if phase in (Phase.PLACING, Phase.WAITING)]
        rows = [row for row_id in waiting if (row := self.copies.row(row_id)) is not None]
        return [(row, self.why.get(row.id, self._phases[row.id].value)) for row in rows]
