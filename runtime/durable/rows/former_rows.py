"""Finds the rows that release 0.1.0 named by ``str(key)``, where that differs from the key's value.

For a member of ``class Currency(str, Enum)`` it wrote ``"Currency.EUR"``, and later releases ``"eur"``. Such a row is
used where it is, so its reminders and replies stay with it, and so do members that still run 0.1.0. A key often arrives
as its plain value, so every imported enum that has a member of this value is considered. Any other ``__str__``
could give the key of another actor, so it counts only for classes in the actor's own package.

From the next release on, ``"Currency.EUR"`` is also a key of its own, with a row of the same name. No row tells
the two apart, so `RowMarks` records the use that it meets first, and a marked row stays with that use.
"""

from __future__ import annotations

import contextlib
import inspect
import sys
import uuid
from collections.abc import Iterator
from enum import Enum
from itertools import islice, product
from typing import Any, cast

from ....actors.keys import plain_key
from ...stores import Claim, Outcome, Reply, Store, Write
from .row_names import row_id

FORMER_MAX = 8
"""The most former names that are tried for one key."""

AS_TEXT, AS_MEMBER = b"text", b"member"
"""The marks of a row whose name is the key itself, and of one that 0.1.0 named for a member. They are stored."""

_MARKS = "ringcast:key"
_MARK = "mark"
_FOREVER = 4_000_000_000.0


def mark_row(row: str) -> str:
    """Return the name of the row that holds a row's mark."""
    return row_id(_MARKS, row)


class RowMarks:
    """Says whose a row is, if its name could be a former one.

    Each mark has a row of its own, which earlier releases never read. It is also stored as a reply, because only that
    can be read without a claim.
    """

    def __init__(self, store: Store, node: str) -> None:
        self._store = store
        self._node = node

    async def of(self, row: str) -> bytes | None:
        """Return a row's mark, if it has one."""
        return await self._store.reply(mark_row(row), _MARK, 0.0)

    async def set_default(self, row: str, mark: bytes) -> bytes:
        """Give a row a mark unless it has one, and return the one that it has."""
        while (found := await self.of(row)) is None:
            claimed = await self._store.claim(Claim(name := mark_row(row), uuid.uuid4().hex, 0, self._node))
            assert claimed is not None, "each claim is of a generation of its own"
            first = claimed.payload or mark
            write = Write(name, claimed.ver, uuid.uuid4().bytes, 1, first, None, (Reply(_MARK, first, _FOREVER),))
            if (await self._store.write(write)).outcome is Outcome.COMMITTED:
                return first
        return found


class FormerKeys:
    """The subclasses of `str` in this process whose instances 0.1.0 did not name by their values."""

    def __init__(self) -> None:
        self._modules = 0
        self._texts: dict[str, list[str]] = {}
        self._members: dict[str, Enum] = {}
        self._classes: dict[str, list[type[str]]] = {}
        """The classes that define ``__str__`` themselves, by top-level package."""

    def of(self, actor_class: type, key: object) -> list[Any]:
        """Return the keys, other than its plain value, under which 0.1.0 may have stored an actor."""
        self._look()
        classes = self._classes.get(_package(actor_class), [])
        if type(key) is int or (type(key) is str and key not in self._texts and not classes):
            return []
        plain = plain_key(key)
        return [one for one in islice(self._forms(key, classes), FORMER_MAX + 1) if one != plain]

    def now(self, key: Any) -> Any:
        """Return the key that a former key stands for, and any other key unchanged."""
        self._look()
        if key.__class__ is tuple:
            return tuple(map(self.now, key))
        return plain_key(self._members.get(key, key))

    def may_be_former(self, key: Any) -> bool:
        """Return whether a key is, or contains, the text by which 0.1.0 named an enum member."""
        return type(key) is not int and self.now(key) != plain_key(key)

    def _forms(self, key: object, classes: list[type[str]]) -> Iterator[Any]:
        """Yield what a key may have been called, first what 0.1.0 calls this very object."""
        if isinstance(key, tuple):
            return product(*(self._forms(part, classes) for part in cast("tuple[object, ...]", key)))
        plain = plain_key(key)
        if not isinstance(key, str):
            return iter([plain])
        texts = [str(key), *self._texts.get(plain, ())]
        for cls in classes:
            with contextlib.suppress(Exception):  # whatever the application's `__str__` raises
                texts.append(str(cls(plain) if issubclass(cls, Enum) else str.__new__(cls, plain)))
        return iter(dict.fromkeys([*texts, plain]))

    def _look(self) -> None:
        if len(sys.modules) == self._modules:
            return
        self._modules = len(sys.modules)
        self._texts = {}
        self._members = {}
        self._classes = {}
        for cls in _classes_below(str):
            if issubclass(cls, Enum) and cls.__str__ is Enum.__str__:
                self._members |= {str(member): member for member in cls}
            elif inspect.isfunction(cls.__str__):
                self._classes.setdefault(_package(cls), []).append(cls)
        for text in sorted(self._members):
            self._texts.setdefault(plain_key(self._members[text]), []).append(text)


def as_released(key: object) -> Any:
    """Return the key by which 0.1.0 names the row of this very object."""
    if isinstance(key, tuple):
        return tuple(map(as_released, cast("tuple[object, ...]", key)))
    return str(key) if isinstance(key, str) else plain_key(key)


def _package(cls: type) -> str:
    return cls.__module__.partition(".")[0]


def _classes_below(base: type[str]) -> Iterator[type[str]]:
    for cls in base.__subclasses__():
        yield cls
        yield from _classes_below(cls)
