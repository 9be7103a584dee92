"""Checks the store of a simulated cluster, in virtual time. The command itself reads only real stores."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator
from typing import Any

from ringcast import Node
from ringcast.runtime.check.checker import CheckOptions, DeploymentChecker
from ringcast.runtime.check.report import CheckProblem, CheckReport
from ringcast.runtime.check.snapshot import StoreSnapshot
from ringcast.runtime.stores.transfer import Batch, Table
from ringcast.stores import MemoryStore


async def contents(store: Any) -> list[Batch]:
    """Return all rows and items of a memory store."""
    rows = [
        (name, row.ver, row.generation, row.view, row.owner, row.op_id, row.schema, row.payload, row.due)
        for name, row in store._rows.items()
    ]
    items: list[tuple[str, str, bytes]] = []
    for name in list(store._items):
        after = None
        while page := await MemoryStore.items(store, name, after, 256):
            items += [(name, key, value) for key, value in page]
            after = page[-1][0]
    return [Batch(Table.ROWS, rows), Batch(Table.ITEMS, items)]


class MemorySource:
    name = "memory:"

    def __init__(self, store: MemoryStore) -> None:
        self._store = store

    async def open(self) -> None: ...

    async def read(self) -> AsyncGenerator[Batch]:
        for batch in await contents(self._store):
            yield batch

    async def has_changed(self) -> bool:
        return False

    async def aclose(self) -> None: ...


class FullReport(CheckReport):
    """Also keeps each problem with its key."""

    def __init__(self) -> None:
        super().__init__()
        self.problems: list[tuple[str, CheckProblem]] = []

    def add(self, class_name: str, key: str | None, problem: CheckProblem) -> None:
        super().add(class_name, key, problem)
        self.problems.append((key or "", problem))


async def check(store: MemoryStore, options: CheckOptions | None = None, **node_options: Any) -> FullReport:
    report = FullReport()
    node = Node(store=store, discovery=[], **node_options)
    with contextlib.closing(StoreSnapshot()) as snapshot:
        await snapshot.fill(MemorySource(store), lambda count: None)
        checker = DeploymentChecker(node, snapshot, options or CheckOptions(), report)
        await checker.run()
        checker.check_classes()
    return report
