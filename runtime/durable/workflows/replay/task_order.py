"""Keeps the sets inside asyncio from changing a workflow's decisions.

`asyncio.wait` and `as_completed` put tasks and coroutines into sets. The order of a set follows the addresses of its
items, and so would differ from one execution to the next.

A task of a workflow therefore has a hash of its own. A coroutine cannot have one, and Python has no hook for the order
in which `as_completed` starts them. So the name ``set`` is shadowed in the module `asyncio.tasks`, from the first
workflow on. Outside workflows it gives a plain set.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from typing import Any, cast

from .....actors.turn import BetweenSteps, running_turn


class StableHashTask(asyncio.Task[Any]):
    """A task with a given hash, so that it has the same place in a set in each execution."""

    def __init__(self, coro: Any, stable_hash: int, **options: Any) -> None:
        self._stable_hash = stable_hash  # before `Task.__init__`, which puts the task into a set
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        """Return the hash that the task was given."""
        return self._stable_hash


class _OrderedSet(set[Any]):
    """A set that iterates in the order in which its items were given. It must not be changed."""

    def __init__(self, items: Iterable[Any]) -> None:
        self._items = dict.fromkeys(items)
        super().__init__(self._items)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._items)


def _set_in_asyncio(items: Iterable[Any] = (), /) -> set[Any]:
    """Stand in for the built-in ``set`` in `asyncio.tasks`: keep the order of coroutines that workflow code passes."""
    if type(running_turn()) is BetweenSteps:
        items = list(items)
        if any(map(asyncio.iscoroutine, items)):
            return _OrderedSet(items)
    return set(items)


def start_coroutines_in_order() -> None:
    """Have `asyncio.as_completed` start the coroutines of a workflow in the order in which it gets them."""
    cast("Any", asyncio.tasks).set = _set_in_asyncio
