"""A supervisor's declaration of a child, in the form that the child's registry row keeps."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache

from ...actors.ref import ActorRef
from ...actors.supervision import Restart
from ..registry.rows import NONE, Notes

TERM = "\0"
"""Marks `ChildOptions` among `Notes.removed`. Nodes of earlier releases preserve them there, and pass them to a supervisor."""


@dataclass(frozen=True, slots=True)
class ChildOptions:
    """The settings in a child's row beside its arguments, placement and restart policy.

    Attributes:
        is_declared: Whether ``children()`` has listed the child; None if that was not recorded.
        rank: The place of an added child among its siblings.
        shutdown: See `ChildSpec`.
    """

    is_declared: bool | None = None
    rank: int = 0
    shutdown: float | None = None

    @property
    def notes(self) -> Notes:
        """The notes of an actor that has no others. Equal terms share them, which keeps a table of rows small."""
        return NONE if self is NO_OPTIONS else _notes_of(self)

    @staticmethod
    def among(texts: Iterable[str]) -> ChildOptions:
        """Return the terms in the texts of `Notes.removed`."""
        return _terms_in(tuple(text for text in texts if text.startswith(TERM)))


NO_OPTIONS = ChildOptions()


@dataclass(frozen=True, slots=True)
class ChildDeclaration:
    """One child spec or spawn, encoded.

    Attributes:
        type_name: The wire name of the actor's class.
        restart: The restart policy.
        terms: The rest of a child spec.
        spec: See `Row`; empty until it is needed.
        is_local: Whether the actor stays on the node that spawns it. Its arguments are then not in `spec`.
    """

    type_name: str
    restart: Restart
    terms: ChildOptions
    spec: bytes = b""
    is_local: bool = False

    def is_for(self, child: ActorRef) -> bool:
        """Return whether a child of this name can be given this declaration on any node."""
        return self.type_name == child._type_name and bool(self.spec) and not self.is_local


@lru_cache(maxsize=256)
def _notes_of(terms: ChildOptions) -> Notes:
    origin = "declared" if terms.is_declared else f"added {terms.rank}"
    texts = [] if terms.is_declared is None else [f"{TERM}{origin}"]
    texts += [] if terms.shutdown is None else [f"{TERM}shutdown {float(terms.shutdown)}"]
    return Notes(tuple(texts))


@lru_cache(maxsize=256)
def _terms_in(texts: tuple[str, ...]) -> ChildOptions:
    values = {word: value for word, _, value in (text.removeprefix(TERM).partition(" ") for text in texts)}
    is_declared = True if "declared" in values else False if "added" in values else None
    shutdown = float(values["shutdown"]) if "shutdown" in values else None
    return ChildOptions(is_declared, int(values.get("added", 0)), shutdown) if texts else NO_OPTIONS
