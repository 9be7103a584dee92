"""`BuiltAttributes`: finds an attribute of an actor that is ahead of its state after a failed save.

An actor may build something from its state when it starts, such as an index or a parsed document. A handler changes
that along with the state. If the save then fails, only the state is rolled back, and the attribute is *ahead* of it.
The actor must then be made anew.

Nothing shows where an attribute came from. So if an actor's start has used the state, all attributes that it has set
are watched. Before each turn their content is recorded, and one is ahead only if the failed turn has changed it. One
that is too large or too opaque to be recorded counts as changed, because it could spoil later saves.
"""

from typing import Any

from ....actors.actor import Actor
from .containers import SCALARS
from .content_snapshot import CONTAINERS, NO_CONTENT, ContentSnapshot, is_infrastructure
from .reference_search import refers_plainly_to
from .state_parts import StateParts


class BuiltAttributes:
    """The attributes of one actor that may have been built from its state."""

    __slots__ = ("_before_turn", "_unrecorded_lengths")

    def __init__(self, names: list[str]) -> None:
        self._before_turn: dict[str, tuple[object, ContentSnapshot | None]] = dict.fromkeys(names, (None, NO_CONTENT))
        """By name, each attribute's value and its content. The content is None if it could not be recorded."""
        self._unrecorded_lengths: dict[str, int] = {}
        """The lengths of the latter. Recording them is tried again only once they are shorter, or were replaced."""

    @classmethod
    def watch(cls, actor: Actor) -> BuiltAttributes | None:
        """Watch the attributes that an actor has set while it started. Return None if it has set none.

        An attribute that starts as None is not watched, which gives applications a way to opt out.
        """
        names = [name for name, value in vars(actor).items() if name not in ("context", "state") and value is not None]
        return cls(names) if names else None

    def record(self, actor: Actor, state: StateParts) -> None:
        """Record the attributes' content before a turn, without the parts of the state, which a rollback restores."""
        for name, (old_value, content) in self._before_turn.items():
            value = vars(actor).get(name)
            if value is old_value:
                if content is not None and content.refresh():
                    continue
                if content is None and _length_of(value) >= self._unrecorded_lengths[name]:
                    continue
            new_content = NO_CONTENT if type(value) in SCALARS else ContentSnapshot.capture(value, state.ids)
            self._before_turn[name] = value, new_content
            if new_content is None:
                self._unrecorded_lengths[name] = _length_of(value)

    def find_changed(self, actor: Actor, state: StateParts) -> str | None:
        """After a rollback, return the name of an attribute that may be ahead of the state, or None."""
        for name, (old_value, content) in self._before_turn.items():
            value = vars(actor).get(name, old_value)
            if is_infrastructure(value):
                continue
            if content is not None and _is_same(old_value, value) and content.is_unchanged(_is_same):
                continue
            # It has changed, or may have. A container of the actor's own, such as an index, is then ahead. Any other
            # value that refers to the state is taken for a view of it, which the rollback has restored.
            is_own_container = content is not None and type(value) in CONTAINERS and id(value) not in state.ids
            if is_own_container or not refers_plainly_to(value, state.ids):
                return name
        return None


def _length_of(value: Any) -> int:
    """Return the length of a built-in container, and 0 for any other value, whose `len` might do anything."""
    return len(value) if type(value) in CONTAINERS else 0


def _is_same(one: object, other: object) -> bool:
    """Return whether two values are the same object, or are equal numbers or texts of one type."""
    return one is other or (type(one) is type(other) and type(one) in SCALARS and one == other)
