"""The mark that rebalancing leaves in an actor's row, and its format.

A node that leaves never gets an actor back, but one that rebalances can. Its requests may be repeated, and so may the
leader's orders to start the actor. The mark numbers the moves, so that each side can tell which of these are outdated.

A row has no room for new fields, so the mark is a text in `Notes.removed`; see `supervision.notes_format`.
"""

import json
from dataclasses import dataclass, replace

from ...discovery.member import Identity
from .rows import Notes

_PREFIX = "\0move "


@dataclass(frozen=True, slots=True)
class MoveMark:
    """An actor's latest move between two nodes that both stay in the cluster.

    Attributes:
        number: Counts the actor's moves, from 1.
        target: The node incarnation to which it moves.
        fallback: The one to which it returns if it cannot start there. None if this move is such a return.
    """

    number: int
    target: Identity
    fallback: Identity | None

    @property
    def text(self) -> str:
        """The encoded form."""
        return _PREFIX + json.dumps([self.number, self.target, self.fallback])

    @classmethod
    def parse(cls, text: str) -> MoveMark:
        """Decode a `text`."""
        number, target, fallback, *_ = json.loads(text.removeprefix(_PREFIX))
        return cls(number, tuple(target), None if fallback is None else tuple(fallback))

    def is_recorded_in(self, notes: Notes) -> bool:
        """Return whether a row with these notes has seen this move, or a later one."""
        recorded = mark_in(notes)
        return recorded is not None and recorded.number >= self.number

    def added_to(self, notes: Notes) -> Notes:
        """Return the same notes, with this mark in place of any earlier one."""
        others = (text for text in notes.removed if not text.startswith(_PREFIX))
        return replace(notes, removed=(*others, self.text))


def mark_in(notes: Notes) -> MoveMark | None:
    """Return the mark in a row's notes; None if its actor was never rebalanced."""
    return next((MoveMark.parse(text) for text in notes.removed if text.startswith(_PREFIX)), None)
