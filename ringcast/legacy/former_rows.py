"""Finds the rows that release 0.1.0 named by ``str(key)``, where that differs from the key's value.

For a member of ``class Currency(str, Enum)``, 0.1.0 wrote the *former key* ``"Currency.EUR"``, and later releases write
``"eur"``. Such a row is not renamed, so it keeps its reminders and replies.

A key often arrives as its plain value, so every imported enum with a member of that value is considered. A custom
``__str__`` could return the key of another actor, so it counts only for classes in the actor's own package.

Since 0.2, the string ``"Currency.EUR"`` is also a key of its own, whose row has the same name. Nothing in the row tells
the two apart, so `RowMarks` records which of them has used it first, and the row then stays with that key.
"""

import contextlib
import inspect
import sys
from collections.abc import Iterator
from enum import Enum
from itertools import islice, product
from typing import Any, cast

from ..actors.keys import plain_key
from ..runtime.durable.rows.row_names import row_id
from ..runtime.stores import Outcome, Store
from ..runtime.stores.own_rows import claim_own_row, write_own_row

FORMER_MAX = 8
"""The most former names that are tried for one key."""

AS_TEXT = b"text"
"""The stored mark of a row that belongs to the very string in its name."""

AS_MEMBER = b"member"
"""The stored mark of a row whose name has a former key, such as that of an enum member."""

_MARK_CLASS = "ringcast:key"
_MARK_REPLY_KEY = "mark"


def mark_row(row: str) -> str:
    """Return the name of the row that holds a row's mark."""
    return row_id(_MARK_CLASS, row)


class RowMarks:
    """Records which key a row belongs to, if its name could stand for two.

    Each mark has a row of its own, which earlier releases never read. It is also stored as a reply, because only that
    can be read without a claim.
    """

    def __init__(self, store: Store, node: str) -> None:
        self._store = store
        self._node = node

    async def of(self, row: str) -> bytes | None:
        """Return a row's mark, if it has one."""
        return await self._store.reply(mark_row(row), _MARK_REPLY_KEY, 0.0)

    async def set_default(self, row: str, mark: bytes) -> bytes:
        """Give a row a mark unless it has one, and return the one that it has."""
        name = mark_row(row)
        while True:
            stored_mark = await self.of(row)
            if stored_mark is not None:
                return stored_mark

            claimed = await claim_own_row(self._store, name, self._node)
            first_mark = claimed.payload or mark  # Another node may have written one since the read.
            result = await write_own_row(self._store, name, claimed, _MARK_REPLY_KEY, first_mark)
            if result.outcome is Outcome.COMMITTED:
                return first_mark


class FormerKeys:
    """Converts between current and former keys, for the subclasses of `str` that this process has imported."""

    def __init__(self) -> None:
        self._module_count = 0
        """The size of `sys.modules` when the tables below were built."""
        self._former_keys_by_value: dict[str, list[str]] = {}
        self._members_by_former_key: dict[str, Enum] = {}
        self._custom_classes: dict[str, list[type[str]]] = {}
        """The classes that define ``__str__`` themselves, by top-level package."""

    def of(self, actor_class: type, key: object) -> list[Any]:
        """Return the keys, other than its plain value, under which 0.1.0 may have stored an actor."""
        self._refresh()
        custom_classes = self._custom_classes.get(_package(actor_class), [])
        if type(key) is int:
            return []
        if type(key) is str and key not in self._former_keys_by_value and not custom_classes:
            return []
        plain = plain_key(key)
        candidates = islice(self._candidates(key, custom_classes), FORMER_MAX + 1)
        return [candidate for candidate in candidates if candidate != plain]

    def current_key(self, key: Any) -> Any:
        """Return the key that a former key stands for, and any other key unchanged."""
        self._refresh()
        if key.__class__ is tuple:
            return tuple(map(self.current_key, key))
        return plain_key(self._members_by_former_key.get(key, key))

    def may_be_former(self, key: Any) -> bool:
        """Return whether a key is, or contains, the string by which 0.1.0 named an enum member."""
        return type(key) is not int and self.current_key(key) != plain_key(key)

    def _candidates(self, key: object, custom_classes: list[type[str]]) -> Iterator[Any]:
        """Yield each form in which a key may have been stored."""
        if isinstance(key, tuple):
            parts = cast("tuple[object, ...]", key)
            return product(*(self._candidates(part, custom_classes) for part in parts))
        plain = plain_key(key)
        if not isinstance(key, str):
            return iter([plain])

        candidates = [str(key), *self._former_keys_by_value.get(plain, ())]
        for cls in custom_classes:
            with contextlib.suppress(Exception):  # The application's `__str__` may raise anything.
                instance = cls(plain) if issubclass(cls, Enum) else str.__new__(cls, plain)
                candidates.append(str(instance))
        candidates.append(plain)
        return iter(dict.fromkeys(candidates))  # in order, without duplicates

    def _refresh(self) -> None:
        """Build the tables again if modules were imported since the last call."""
        if len(sys.modules) == self._module_count:
            return
        self._module_count = len(sys.modules)
        self._former_keys_by_value = {}
        self._members_by_former_key = {}
        self._custom_classes = {}
        for cls in _all_subclasses(str):
            if issubclass(cls, Enum) and cls.__str__ is Enum.__str__:
                self._members_by_former_key |= {str(member): member for member in cls}
            elif inspect.isfunction(cls.__str__):
                self._custom_classes.setdefault(_package(cls), []).append(cls)
        for former_key in sorted(self._members_by_former_key):
            value = plain_key(self._members_by_former_key[former_key])
            self._former_keys_by_value.setdefault(value, []).append(former_key)


def _package(cls: type) -> str:
    return cls.__module__.partition(".")[0]


def _all_subclasses(base: type[str]) -> Iterator[type[str]]:
    for cls in base.__subclasses__():
        yield cls
        yield from _all_subclasses(cls)
