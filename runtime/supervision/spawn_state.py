"""The state that only spawned actors have, and typed access to it from a `Cell`."""

from __future__ import annotations

import json
from bisect import bisect_left, bisect_right
from collections.abc import Collection
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Any, cast

from ...actors.ref import ActorRef
from ...actors.supervision import TEMPORARY, TRANSIENT, Restart
from ..registry.rows import Notes, Row, RowId
from .declaration import NO_OPTIONS, TERM, ChildDeclaration, ChildOptions

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from .rules.children import SupervisedChildren

SUBSCRIBED = "/topic "
"""Marks subscriptions among `Notes.removed`, where nodes of release 0.1 preserve them."""

SETTLED = "\1"
"""Marks, among `Notes.removed`, the declarations that a move does not carry out again; see `SpawnState.settle`."""

_CARRIED = SETTLED + "/"
"""Marks what a supervisor that was brought back carries for those below it. Like `SETTLED`, a restart drops it."""

WATCHING_MAX = 1000
"""The most watches that move with an actor to another node. This bounds the size of a row."""


@dataclass(slots=True, eq=False)
class SpawnState:
    """The state of a spawned actor that lasts across its activations on one node.

    Attributes:
        args: The constructor's positional arguments.
        kwargs: The constructor's keyword arguments.
        restart: The restart policy.
        parent: The ref of the actor that spawned it; None for the cluster's root.
        terms: What else its supervisor has said about it.
        spec: The encoded arguments and placement of its next start, which belong into its row.
        outdated: The `spec` with which the running activation was constructed, if that was another.
        earlier: The last `outdated` with which an activation on this node has ended.
        has_warned: Whether a spawn with other arguments has been logged.
        is_orphan: Whether the root supervises the actor because its parent is unreachable.
        is_down: Whether the actor has no activation and waits for its supervisor to start or end it.
        event: The report event for going down: `failed`, `ended` or `halted`.
        is_taken_over: Whether a new activation of the supervisor already knows `event`, and needs no report.
        is_stopped_by_parent: Whether the supervisor is stopping the actor permanently, as one of its children in turn.
        why: The human-readable reason why the last activation ended.
        restarts: The number of restarts.
        is_failing: Whether the actor exceeded the root's intensity and is retried at the maximum backoff.
        has_failed_task: Whether a task has failed the actor, and the root has not heard of it yet.
        since: The time of its last start, in monotonic seconds.
        row: The registry row; None for an unnamed, node-local actor.
        is_declaring: Whether the actor is a supervisor that is still creating its declared children.
        declared: The children declared at the last start, by name; None before the first.
        removed: The names of declared children that were stopped permanently, which later starts skip, and the marks
            of settled ones. Sorted.
        watching: The watched actors, with the last known node of each spawned one; see `WatcherSide`.
        subscriptions: The terms of the actor's subscriptions to topics.
    """

    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    restart: Restart
    parent: ActorRef | None
    terms: ChildOptions = NO_OPTIONS
    spec: bytes = b""
    outdated: bytes | None = None
    earlier: bytes | None = None
    has_warned: bool = False
    is_orphan: bool = False
    is_down: bool = False
    event: str = "halted"
    is_taken_over: bool = False
    is_stopped_by_parent: bool = False
    why: str = ""
    restarts: int = 0
    is_failing: bool = False
    has_failed_task: bool = False
    since: float = 0.0
    row: Row | None = None
    is_declaring: bool = False
    declared: dict[str, ChildDeclaration] | None = None
    removed: tuple[str, ...] = ()
    watching: dict[tuple[str, Any], str | None] | None = None
    subscriptions: tuple[str, ...] = ()

    @property
    def outlives_its_node(self) -> bool:
        """Whether the actor restarts elsewhere when its node leaves or is lost."""
        return self.row is not None and not self.row.is_local and self.restart is not TEMPORARY

    @property
    def is_outdated(self) -> bool:
        """Whether the running activation was constructed with another spec than the next one will be."""
        return self.outdated not in (None, self.spec)

    def set_removed(self, name: str, *, is_removed: bool) -> None:
        """Add a child's name to `removed`, or take it out."""
        removed = self.removed
        start, end = bisect_left(removed, name), bisect_right(removed, name)
        if is_removed != (start < end):
            self.removed = removed[:start] + ((name,) if is_removed else ()) + removed[end:]

    def is_removed(self, name: str) -> bool:
        """Return whether `removed` has a child's name."""
        return bisect_left(self.removed, name) < bisect_right(self.removed, name)

    def declaration_of(self, name: str) -> ChildDeclaration | None:
        """Return what the actor has declared under a name at its last start."""
        return None if self.declared is None else self.declared.get(name)

    def settle(self, name: str, declaration: ChildDeclaration) -> None:
        """Record that a declared child has had its run, or was replaced by an added one, until the next restart."""
        self.set_removed(_settled(name, declaration), is_removed=True)

    def is_settled(self, name: str, declaration: ChildDeclaration) -> bool:
        """Return whether `settle` was called for a declaration of this name, class and restart policy."""
        return self.is_removed(_settled(name, declaration))

    def finished_among(self, marks: Collection[str]) -> list[str]:
        """Return the names of the declared `TRANSIENT` children that another copy of this supervisor has settled."""
        return [
            name
            for name, declaration in (self.declared or {}).items()
            if declaration.restart is TRANSIENT and _settled(name, declaration) in marks
        ]

    def take_marks_for(self, child: RowId) -> tuple[str, ...]:
        """Take the entries that `carried_for` has made for a child out of `removed`, and return them for its own."""
        prefix = _carried_prefix(child)
        start = end = bisect_left(self.removed, prefix)
        while end < len(self.removed) and self.removed[end].startswith(prefix):
            end += 1
        marks = tuple(one.removeprefix(prefix) for one in self.removed[start:end])
        if marks:
            self.removed = self.removed[:start] + self.removed[end:]
        return marks

    def unsettle(self) -> None:
        """Let the next start carry out all declarations, as a restart does."""
        self.removed = tuple(name for name in self.removed if not name.startswith(SETTLED))

    @property
    def notes(self) -> Notes:
        """The part of this state that moves with the actor to another node."""
        if not (self.removed or self.watching or self.subscriptions):
            return self.terms.notes
        watching = islice((self.watching or {}).items(), WATCHING_MAX)
        removed = self.terms.notes.removed + self.removed + tuple(SUBSCRIBED + terms for terms in self.subscriptions)
        return Notes(removed, tuple((name, key, hint) for (name, key), hint in watching))

    @notes.setter
    def notes(self, notes: Notes) -> None:
        self.terms = ChildOptions.among(notes.removed)
        self.removed = tuple(name for name in notes.removed if not name.startswith((SUBSCRIBED, TERM)))
        self.subscriptions = tuple(one.removeprefix(SUBSCRIBED) for one in notes.removed if one.startswith(SUBSCRIBED))
        self.watching = {(name, key): hint for name, key, hint in notes.watching} or None


def removed_children(notes: Notes) -> tuple[str, ...]:
    """Return the names of the declared children that were stopped permanently, without the marks among them."""
    return tuple(name for name in notes.removed if not name.startswith((SUBSCRIBED, TERM, SETTLED)))


def settled_marks(notes: Notes) -> list[str]:
    """Return the marks that `SpawnState.settle` has made."""
    return [one for one in notes.removed if one.startswith(SETTLED) and not one.startswith(_CARRIED)]


def settled_name(mark: str) -> str:
    """Return the name of the child that a mark of `SpawnState.settle` is about."""
    return mark.split(" ", 2)[2]


def carried_for(child: Row) -> list[str]:
    """Return a supervisor's `SpawnState.removed`, encoded so that its parent can carry it until it declares it."""
    own = [one for one in child.notes.removed if not one.startswith((SUBSCRIBED, TERM))]
    return [_carried_prefix(child.id) + one for one in own]


def _carried_prefix(child: RowId) -> str:
    return _CARRIED + json.dumps(child)


def _settled(name: str, declaration: ChildDeclaration) -> str:
    return f"{SETTLED}{declaration.restart.value} {declaration.type_name} {name}"


def require_spawn_state(cell: Cell) -> SpawnState:
    """Return the state of an actor that is known to be spawned."""
    assert isinstance(cell.spawn_state, SpawnState), "a keyed actor has no supervisor"
    return cell.spawn_state


def spawn_state_of(cell: Cell | None) -> SpawnState | None:
    """Return the state of a spawned actor; None for a keyed actor, or without a cell."""
    return None if cell is None else cast("SpawnState | None", cell.spawn_state)


def children_of(cell: Cell | None) -> SupervisedChildren | None:
    """Return the children of an actor; None if it has none, or without a cell."""
    return None if cell is None else cast("SupervisedChildren | None", cell.children)
