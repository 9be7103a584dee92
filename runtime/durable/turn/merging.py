"""Applies the change between two versions of a value to a third version: a three-way merge.

Fields, dict entries and the members of a set are merged one by one. A list takes appended items, and any edit of a part
that is in the same place in both. Two changes to one number or text cannot be told apart: ``+= 1`` and ``= 7`` may look
alike.
"""

from collections import deque
from collections.abc import Callable
from typing import Any

from ...codec.records import kind_of
from .containers import parts_of, refill

_ABSENT = object()


class MergeConflict(Exception):
    """The change concerns a part that differs in the third version too.

    Attributes:
        path: The fields that lead to it, such as ``.cart[…].total``. It has no keys, which may be private.
    """

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.path = path


class ThreeWayMerge:
    """Merges decoded values. It takes them apart, so nothing else may refer to them."""

    def __init__(self, pack: Callable[[object], bytes]) -> None:
        """Two parts count as equal if `pack` encodes them alike."""
        self._pack = pack

    def merged(self, base: Any, before: Any, after: Any, path: str = "") -> Any:
        """Return `base` with the change that has made `after` of `before`, or raise `MergeConflict`."""
        if self._are_same(before, after):
            return base
        if self._are_same(base, before) or (base is _ABSENT and after is _ABSENT):
            return after
        return self._merged_inside(base, before, after, path)

    def _merged_inside(self, base: Any, before: Any, after: Any, path: str) -> Any:
        """Merge the parts of three versions that all differ."""
        cls: type = base.__class__
        if {before.__class__, after.__class__} != {cls}:
            raise MergeConflict(path)
        if cls in (set, frozenset):
            return (base - (before - after)) | (after - before)
        if cls in (list, deque):
            return refill(base, self._merged_items(list(base), list(before), list(after), path))
        if issubclass(cls, dict):
            return refill(base, self._merged_parts(dict(base), dict(before), dict(after), lambda key: f"{path}[…]"))

        kind = kind_of(base.__class__)
        if kind is None or not kind.is_by_name:
            raise MergeConflict(path)
        fields = self._merged_parts(parts_of(base), parts_of(before), parts_of(after), lambda name: f"{path}.{name}")
        getattr(base, "__dict__", {}).clear()
        for name, value in fields.items():
            kind.assign(base, name, value)
        return base

    def _merged_parts(
        self, base: dict[Any, Any], before: dict[Any, Any], after: dict[Any, Any], path_of: Callable[[Any], str]
    ) -> dict[Any, Any]:
        for key in before | after:
            versions = base.get(key, _ABSENT), before.get(key, _ABSENT), after.get(key, _ABSENT)
            base[key] = self.merged(*versions, path_of(key))
        return {key: part for key, part in base.items() if part is not _ABSENT}

    def _merged_items(self, base: list[Any], before: list[Any], after: list[Any], path: str) -> list[Any]:
        start = self._common_start(before, after)
        if start == len(before):
            return base + after[start:]
        # The edit has replaced `before[start:end]`.
        unchanged_end = self._common_start(before[start:][::-1], after[start:][::-1])
        end = len(before) - unchanged_end
        replacement = after[start : len(after) - unchanged_end]
        is_in_place = len(base) >= end and self._are_same(base[start:end], before[start:end])
        if is_in_place and (len(base) == len(before) or self._common_start(base, before) >= end):
            return base[:start] + replacement + base[end:]
        raise MergeConflict(path)

    def _common_start(self, one: list[Any], other: list[Any]) -> int:
        pairs = enumerate(zip(one, other, strict=False))
        return next((index for index, pair in pairs if not self._are_same(*pair)), min(len(one), len(other)))

    def _are_same(self, one: object, other: object) -> bool:
        if one is _ABSENT or other is _ABSENT:
            return one is other
        return self._pack(one) == self._pack(other)
