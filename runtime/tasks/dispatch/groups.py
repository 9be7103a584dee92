"""The arguments with which `ProcessPoolExecutor` describes its workers."""

import hashlib
import math
import operator
import secrets
from collections.abc import Callable, Iterable
from typing import NamedTuple

from ..scheduling.capacity import Quota
from ..scheduling.records import Group
from .dispatcher import Packing


class Workers(NamedTuple):
    """How many workers an executor uses at once, what each calls first, and after how many tasks it is replaced."""

    most: int | None = None
    calls: tuple[tuple[Callable[..., object], tuple[object, ...]], ...] = ()
    tasks_each: int | None = None


def checked_workers(
    max_workers: int | None,
    initializer: Callable[..., object] | None,
    initargs: Iterable[object],
    max_tasks_per_child: int | None,
) -> Workers:
    """Return the workers for these arguments, or raise `TypeError` or `ValueError` as `ProcessPoolExecutor` does."""
    if max_workers is not None:
        max_workers = operator.index(max_workers)
        if max_workers <= 0:
            raise ValueError("max_workers must be greater than 0")
    if initializer is not None and not callable(initializer):
        raise TypeError(f"initializer must be a callable, not {initializer!r:.100}")
    if max_tasks_per_child is not None:
        max_tasks_per_child = operator.index(max_tasks_per_child)
        if max_tasks_per_child <= 0:
            raise ValueError("max_tasks_per_child must be at least 1")
    calls = () if initializer is None else ((initializer, tuple(initargs)),)
    return Workers(max_workers, calls, max_tasks_per_child)


def make_group(packing: Packing, workers: Workers, *, is_reused: bool = False) -> Group:
    """Pack the initializer, or raise `CodecError`. With `is_reused`, groups with equal initializers share workers."""
    group = Group(Quota(workers.most or math.inf), tasks_per_worker=workers.tasks_each or 0)
    if workers.calls:
        group.initializer, _, group.holds, _ = packing.argument(workers.calls, None)
    if workers.calls or workers.tasks_each:
        # Such workers cannot serve other executors. The name is what keeps them apart.
        content = repr((group.initializer, group.tasks_per_worker)).encode()
        group.name = hashlib.sha256(content).hexdigest()[:16] if is_reused else secrets.token_hex(8)
    return group
