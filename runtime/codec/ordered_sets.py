"""Sets that iterate in the order in which their items were stored.

A plain set iterates by the hashes of its items, and those of strings differ in each process. A workflow that loops over
a recorded set must meet its items in the same order in each replay. These sets are packed and pickled as plain ones.

Numbers and UUIDs have the same hashes in each process. A waiting run may have relied on the order that follows from
those, so a set that has only such items keeps it.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from copy import deepcopy
from decimal import Decimal
from typing import Any, Self, cast
from uuid import UUID

_STABLE_HASHES = frozenset({int.__hash__, float.__hash__, Decimal.__hash__, UUID.__hash__})
_TUPLE_HASH = cast("Any", tuple).__hash__


def stored_set(items: list[Any]) -> set[Any]:
    """Return a set of these items that has the same order in each process."""
    return set(items) if _has_one_order(items) else StoredOrderSet(items)


def stored_frozenset(items: list[Any]) -> frozenset[Any]:
    """Return a frozenset of these items that has the same order in each process."""
    return frozenset(items) if _has_one_order(items) else StoredOrderFrozenSet(items)


def _has_one_order(items: Collection[Any]) -> bool:
    """Return whether a plain set will do. An empty one will not, because it may get items of any kind."""
    return bool(items) and all(map(_has_stable_hash, items))


def _has_stable_hash(item: Any) -> bool:
    hash_function = item.__class__.__hash__
    return all(map(_has_stable_hash, item)) if hash_function is _TUPLE_HASH else hash_function in _STABLE_HASHES


def _keeping_order(name: str) -> Callable[..., Any]:
    """Return the operation of this name, with a result in the order of the operands."""

    def operation(self: Any, *others: Iterable[Any]) -> Any:
        operands = [list(other) if isinstance(other, Iterator) else other for other in others]
        result = getattr(self._plain, name)(self, *operands)
        if result is NotImplemented or _has_one_order(result):
            return result
        order = [*self, *(item for other in operands for item in other)] if result.difference(self) else list(self)
        return self.__class__([item for item in dict.fromkeys(order) if item in result])

    return operation


def _adding_at_end(name: str) -> Callable[..., Any]:
    """Return the operation of this name, which changes a set in place, with the new items in their operands' order."""

    def operation(self: Any, *others: Iterable[Any]) -> Any:
        operands = [list(other) if isinstance(other, Iterator) else other for other in others]
        added = [item for other in operands for item in other if item not in self]
        result = getattr(set, name)(self, *operands)
        self._order += added
        return result

    return operation


class _StoredOrder:
    """What both kinds of sets share."""

    __slots__ = ()

    _plain: type[Any]
    _order: list[Any]
    """The items in their order. It may also have removed ones, and an item more than once."""

    copy: Any = _keeping_order("copy")
    difference: Any = _keeping_order("difference")
    intersection: Any = _keeping_order("intersection")
    symmetric_difference: Any = _keeping_order("symmetric_difference")
    union: Any = _keeping_order("union")
    __copy__ = copy
    __and__: Any = _keeping_order("__and__")
    __or__: Any = _keeping_order("__or__")
    __sub__: Any = _keeping_order("__sub__")
    __xor__: Any = _keeping_order("__xor__")
    __rand__: Any = _keeping_order("__rand__")
    __ror__: Any = _keeping_order("__ror__")
    __rxor__: Any = _keeping_order("__rxor__")

    def __iter__(self) -> Iterator[Any]:
        this: Any = self
        if all(map(_has_stable_hash, self._plain.__iter__(this))):
            return cast("Iterator[Any]", self._plain.__iter__(this))
        ordered = [item for item in dict.fromkeys(self._order) if item in this]
        if len(ordered) < len(this):  # Items were added by an operation that does not say in which order.
            ordered += self._plain.difference(this, ordered)
        return iter(ordered)

    def __repr__(self) -> str:
        items = ", ".join(map(repr, self))
        if not items:
            return repr(self._plain())
        return f"{{{items}}}" if self._plain is set else f"frozenset({{{items}}})"

    def __reduce__(self) -> tuple[Any, ...]:
        return self._plain, (list(self),)

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return cast("Self", cast("Any", self.__class__)([deepcopy(item, memo) for item in self]))


class StoredOrderSet(_StoredOrder, set[Any]):
    """A set that iterates in the order in which it has got its items."""

    __slots__ = ("_order",)

    _plain = set

    def __init__(self, items: Iterable[Any] = ()) -> None:
        self._order = list(items)
        super().__init__(self._order)

    def add(self, item: Any, /) -> None:
        """Add an item at the end."""
        if item not in self:
            super().add(item)
            self._order.append(item)

    update: Any = _adding_at_end("update")
    symmetric_difference_update: Any = _adding_at_end("symmetric_difference_update")
    __ior__: Any = _adding_at_end("__ior__")
    __ixor__: Any = _adding_at_end("__ixor__")

    def pop(self) -> Any:
        """Remove and return the last item."""
        while self._order:
            item = self._order.pop()
            if _has_stable_hash(item) and all(map(_has_stable_hash, super().__iter__())):
                break
            if item in self:
                self.remove(item)
                return item
        return super().pop()

    def copier(self) -> Callable[[], StoredOrderSet]:
        """Return a function that makes copies of this set as it is now, in half the time of the constructor."""
        order = list(self)
        items = set(order)
        new: Any = set.__new__
        fill = set[object].update

        def copy() -> StoredOrderSet:
            made: StoredOrderSet = new(StoredOrderSet)
            fill(made, items)
            made._order = order.copy()
            return made

        return copy


class StoredOrderFrozenSet(_StoredOrder, frozenset[Any]):
    """A frozenset that iterates in the order in which it has got its items."""

    __slots__ = ("_order",)

    _plain = frozenset

    def __init__(self, items: Iterable[Any] = ()) -> None:
        self._order = list(items)
