"""Finds the rows that release 0.1.0 named by ``str(key)``, where that differs from the key's value.

For a member of ``class Currency(str, Enum)`` it wrote ``"Currency.EUR"``, and later releases ``"eur"``. Such a row is
used where it is, so its reminders and replies stay with it, and so do members that still run 0.1.0. A key often arrives
as its plain value, so every imported enum that has a member of this value is considered. Any other ``__str__``
could give the key of another actor, so it counts only for a key that has this class.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from enum import Enum
from itertools import islice, product
from typing import Any, cast

from ...actors.keys import plain_key

FORMER_MAX = 8
"""The most former names that are tried for one key."""


class FormerKeys:
    """The enums of this process whose members 0.1.0 did not name by their values."""

    def __init__(self) -> None:
        """Start without having looked."""
        self._modules = 0
        self._texts: dict[str, list[str]] = {}
        self._members: dict[str, Enum] = {}

    def of(self, key: object) -> list[Any]:
        """Return the keys, other than its plain value, under which 0.1.0 may have stored an actor."""
        self._look()
        if type(key) is int or (type(key) is str and key not in self._texts):
            return []
        plain = plain_key(key)
        return [one for one in islice(self._forms(key), FORMER_MAX + 1) if one != plain]

    def now(self, key: Any) -> Any:
        """Return the key that a former key stands for, and any other key unchanged."""
        self._look()
        if type(key) is tuple:
            return tuple(map(self.now, cast("tuple[Any, ...]", key)))
        return plain_key(self._members.get(key, key))

    def _forms(self, key: object) -> Iterator[Any]:
        """Yield what a key may have been called, first what 0.1.0 calls this very object."""
        if isinstance(key, tuple):
            return product(*map(self._forms, cast("tuple[object, ...]", key)))
        plain = plain_key(key)
        return iter(dict.fromkeys([str(key), *self._texts.get(plain, ()), plain]) if isinstance(key, str) else [plain])

    def _look(self) -> None:
        if len(sys.modules) == self._modules:
            return
        self._modules, self._texts = len(sys.modules), {}
        self._members = {str(member): member for member in _members_below(Enum) if _is_plainly_named(member)}
        for text, member in sorted(self._members.items(), key=lambda item: item[0]):
            self._texts.setdefault(plain_key(member), []).append(text)


def as_released(key: object) -> Any:
    """Return the key by which 0.1.0 names the row of this very object."""
    if isinstance(key, tuple):
        return tuple(map(as_released, cast("tuple[object, ...]", key)))
    return str(key) if isinstance(key, str) else plain_key(key)


def _is_plainly_named(member: Enum) -> bool:
    return type(member).__str__ is Enum.__str__


def _members_below(base: type[Enum]) -> Iterator[Enum]:
    for cls in base.__subclasses__():
        if issubclass(cls, str):
            yield from cls
        yield from _members_below(cls)
