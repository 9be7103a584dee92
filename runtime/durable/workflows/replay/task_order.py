"""Keeps the sets inside asyncio from changing a workflow's decisions.

`asyncio.wait` and `as_completed` put tasks and coroutines into sets. The order of a set follows the hashes of its
items, which are their addresses, and so would differ from one execution to the next.

A task of a workflow therefore gets its hash from its place in the tree of tasks. For the rest, the name ``set`` is
shadowed in the module `asyncio.tasks`, from the first workflow on. Outside workflows it gives a plain set.

* A coroutine cannot have a hash of its own, so `as_completed` gets a set that keeps the given order.
* A task's hash cannot change when it turns out that a deployment has shifted the task. So `wait` gets sets that then
  iterate as if each task still had its old hash.
"""

import asyncio
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from ringcast.interpreter.event_loop import replace_set_in_asyncio

from .....actors.turn import BetweenSteps, running_turn
from .task_identity import TaskIdentity, recorded_paths


class StableHashTask(asyncio.Task[Any]):
    """A task whose hash is the same in each execution of the same code."""

    def __init__(self, coro: Any, identity: TaskIdentity, hash_seed: int, **options: Any) -> None:
        # These come before `Task.__init__`, which puts the task into a set.
        self.identity = identity
        self.hash_seed = hash_seed
        self._hash = hash_seed + identity.initial_path
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        """Return the hash that follows from the task's initial path."""
        return self._hash


class _OrderedSet(set[Any]):
    """A set that iterates in the order in which its items were given. It must not be changed."""

    def __init__(self, items: Iterable[Any]) -> None:
        self._items = dict.fromkeys(items)
        super().__init__(self._items)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._items)


@dataclass(slots=True, eq=False)
class _WithOldHash:
    """Stands in a set for an item, with the hash that this had in earlier executions."""

    item: Any
    old_hash: int

    def __hash__(self) -> int:
        return self.old_hash


class _TaskSet(set[Any]):
    """A set of tasks that iterates in the order which it had before any deployment shifted them."""

    def __init__(self, items: Iterable[Any] = (), root: TaskIdentity | None = None) -> None:
        """`root` is the identity of the workflow's handler, which knows whether any task has shifted."""
        given = list(items)
        super().__init__(given)
        self._root = root
        self._arrivals = dict.fromkeys(given)
        """The items in the order in which they were added, which decides between hashes that collide."""

    def add(self, item: Any) -> None:
        """Add an item."""
        super().add(item)
        self._arrivals[item] = None

    def pop(self) -> Any:
        """Remove and return the item that iteration gives first."""
        if not self or not self._has_moved_tasks:
            return super().pop()
        item = next(iter(self))
        self.remove(item)
        return item

    @property
    def _has_moved_tasks(self) -> bool:
        return self._root is not None and self._root.has_moved_tasks

    def __iter__(self) -> Iterator[Any]:
        if not self._has_moved_tasks:
            return super().__iter__()
        # Let a real set work out the order. Items that were removed since stay in, because they have affected it.
        items = list(self._arrivals | dict.fromkeys(super().__iter__()))
        tasks = [item for item in items if isinstance(item, StableHashTask)]
        paths = recorded_paths([task.identity for task in tasks])
        old_hashes: dict[Any, int] = {task: task.hash_seed + path for task, path in zip(tasks, paths, strict=True)}
        stand_ins = {_WithOldHash(item, old_hashes.get(item, hash(item))) for item in items}
        return iter([one.item for one in stand_ins if one.item in self])


def _set_in_asyncio(items: Iterable[Any] = (), /) -> set[Any]:
    """Stand in for the built-in ``set`` in `asyncio.tasks`."""
    turn = running_turn()
    if type(turn) is not BetweenSteps:
        return set(items)
    given = list(items)
    if any(map(asyncio.iscoroutine, given)):
        return _OrderedSet(given)
    root: TaskIdentity | None = turn.steps.scheduler.tasks.root
    # `wait` makes a set of its arguments before they have run, when no shift can be known yet. The empty sets are
    # those that it returns to the handler, and are plain ones unless that is needed.
    if given or (root is not None and root.has_moved_tasks):
        return _TaskSet(given, root)
    return set()


def keep_order_in_asyncio_sets() -> None:
    """Shadow ``set`` in `asyncio.tasks`, so that `wait` and `as_completed` have the same order in each execution."""
    replace_set_in_asyncio(_set_in_asyncio)
