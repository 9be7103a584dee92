"""Keeps the sets of asyncio from changing a run's decisions.

`asyncio.wait` and `as_completed` put tasks and coroutines into sets, whose order follows their addresses, and so
differs from pass to pass. So a task of a run has a hash of its own. A coroutine cannot have one, and Python has no hook
for the order in which `as_completed` starts them. So the name ``set`` is shadowed in `asyncio.tasks`, from the first
run on. Outside runs it gives a plain set.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from typing import Any, cast

from .....actors.turn import BetweenSteps, running_turn


class RunTask(asyncio.Task[Any]):
    """A task that has the same place in a set in each pass."""

    def __init__(self, coro: Any, digest: int, **options: Any) -> None:
        """Start a task whose hash is `digest`."""
        self._digest = digest
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        """Return the digest."""
        return self._digest


class _AsGiven(set[Any]):
    """A set that is only read, and that iterates in the order in which its items were given."""

    def __init__(self, items: Iterable[Any]) -> None:
        self._items = dict.fromkeys(items)
        super().__init__(self._items)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._items)


def _set(items: Iterable[Any] = (), /) -> set[Any]:
    if type(running_turn()) is BetweenSteps and any(map(asyncio.iscoroutine, items := list(items))):
        return _AsGiven(items)
    return set(items)


def start_coroutines_in_order() -> None:
    """Have `asyncio.as_completed` start the coroutines of a run in the order in which it gets them."""
    cast("Any", asyncio.tasks).set = _set
