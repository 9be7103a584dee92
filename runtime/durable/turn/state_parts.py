"""`StateParts`: rolls a state back in place, so that an attribute which refers to a part of it stays connected.

An actor may have ``self.cart = self.state.carts[0]``. If a rollback replaced the state by a decoded copy, later changes
to ``self.cart`` would never be saved.

So before a transaction, the containers in the state's upper levels are *recorded*, each with the objects that are in
it. A rollback decodes the last save and fills those same objects with it. It changes no other object: one that the
failed turn has put into the state may be shared, such as a constant. Below the recorded levels, an unchanged part stays
and a changed one is *replaced* by its decoded copy.
"""

import sys
from collections.abc import Callable, Container
from enum import Enum
from itertools import islice
from typing import Any

from ringcast.errors import CodecError

from .containers import are_same_objects, copy_into_array, is_composite, parts_of, refill, values_in, with_parts
from .reference_search import attributes_of, refers_in_any_way_to

RECORDED_MAX = 32
"""The most containers that are recorded for an actor with attributes. For any other, the state's root is enough."""


class StateParts:
    """The objects that a state consisted of at one moment.

    Attributes:
        limit: The most containers that it was allowed to record.
    """

    __slots__ = ("_ids", "_pack", "_recorded", "_replaced", "_root", "limit")

    def __init__(self, state: object, limit: int) -> None:
        """Record up to `limit` containers of a state, breadth-first. This runs before most turns."""
        self._root = state
        self.limit = limit
        self._recorded: dict[int, tuple[object, Any]] = {}
        """By its id, each container and a shallow copy of its contents, which is a list or a dict."""
        self._ids: set[int] | None = None
        containers = [state]
        for container in containers:  # The list grows while it is read.
            parts = parts_of(container)
            if parts is None:  # It is neither a container nor a record.
                continue
            self._recorded[id(container)] = container, parts
            room = limit - len(containers)
            if room:
                first_parts = islice(values_in(parts), RECORDED_MAX)
                containers += islice(filter(is_composite, first_parts), room)

    @property
    def ids(self) -> Container[int]:
        """The ids of the objects that a rollback restores: the recorded ones, and the mutable ones directly in them."""
        if self._ids is None:
            self._ids = set(self._recorded)
            for _, parts in self._recorded.values():
                self._ids.update(id(part) for part in values_in(parts) if _is_mutable(part))
        return self._ids

    def have_moved(self, state: object) -> bool:
        """Return whether a recorded object is no longer in its place in `state`, even if an equal one is."""
        if not self._recorded:
            return False
        if state is not self._root:
            return True
        return not all(are_same_objects(parts, parts_of(container)) for container, parts in self._recorded.values())

    def restore(self, saved: Any, pack: Callable[[object], bytes]) -> Any:
        """Fill the recorded objects with the content of `saved`, and return the state's root.

        Args:
            saved: A decoded copy of the state to go back to, which nothing else refers to. It is taken apart.
            pack: Encodes a value. Two parts count as equal if their encodings are.
        """
        self._pack = pack
        self._replaced: dict[int, object] = {}
        """By their ids, the objects that could not be restored in place, and have left the state."""
        return self._restore_part(self._root, saved, set())

    def _restore_part(self, old: Any, saved: Any, seen: set[int]) -> Any:
        """Return the object for one place in the state: `old` with the content of `saved`, or else `saved` itself.

        Args:
            old: The object that was at this place before the turn.
            saved: The decoded value that belongs there.
            seen: The ids of the old objects that have got a place. One that was in the state twice gets only its first.
        """
        if old.__class__ is not saved.__class__ or not is_composite(old) or id(old) in seen:
            return saved
        seen.add(id(old))

        # Values without parts are treated as a whole.
        if old.__class__ in (set, bytearray):
            return refill(old, saved)
        new_parts = parts_of(saved)
        if new_parts is None:
            if self._is_equal(old, saved) or copy_into_array(old, saved):
                return old
            self._record_replaced(old)
            return saved

        # In a container or a record, put the old object back into each place where that is safe.
        is_recorded = id(old) in self._recorded
        if is_recorded:
            _, old_parts = self._recorded[id(old)]
        else:
            old_parts = parts_of(old)
        places = list(new_parts) if new_parts.__class__ is dict else range(min(len(new_parts), len(old_parts)))
        for place in places:
            if not is_composite(new_parts[place]) or (old_parts.__class__ is dict and place not in old_parts):
                continue
            old_part = old_parts[place]
            if is_recorded:
                new_parts[place] = self._restore_part(old_part, new_parts[place], seen)
            elif id(old_part) not in seen and self._is_equal(old_part, new_parts[place]):
                # The failed turn may have put this object here, so it must not be changed. But it need not be.
                seen.add(id(old_part))
                new_parts[place] = old_part
            elif is_composite(old_part):
                self._record_replaced(old_part)
        return with_parts(old, new_parts, saved)

    def _is_equal(self, one: object, other: object) -> bool:
        """Return whether two values have the same encoding. One that cannot be encoded equals nothing."""
        try:
            return self._pack(one) == self._pack(other)
        except CodecError:
            return False

    def _record_replaced(self, old: object) -> None:
        """Remember that a part leaves the state, together with the mutable objects inside it."""
        found = [old]
        seen: set[int] = set()
        for current in found:  # The list grows while it is read.
            if id(current) in seen:
                continue
            seen.add(id(current))
            # A member of an enum is shared by all who use it, so a reference to one says nothing about the state.
            if _is_mutable(current) or (current is old and not isinstance(old, Enum)):
                self._replaced[id(current)] = current
            found += filter(is_composite, values_in(parts_of(current) or ()))

    @property
    def has_replaced_any(self) -> bool:
        """Whether `restore` has put a copy in the place of any part."""
        return bool(self._replaced)

    def find_disconnected_attribute(self, actor: object) -> str | None:
        """After `restore`, return the name of an attribute of the actor that refers to a replaced part, if any."""
        if not self._replaced:
            return None
        for name, value in attributes_of(actor).items():
            if name in ("context", "state"):
                continue
            # However large the attribute is: changes through a reference that is missed here would never be saved.
            if refers_in_any_way_to(value, self._replaced, not_through=self._recorded, owner=actor, limit=sys.maxsize):
                return name
        return None


def _is_mutable(value: object) -> bool:
    """Return whether a value's class is unhashable, which is how lists, dicts and most records say they can change."""
    return type(value).__hash__ is None
