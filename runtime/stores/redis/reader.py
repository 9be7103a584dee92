"""Reads a Redis store while nodes write to it. Each row is of one moment with its items, but the rows are not.

Every change of a row's items raises its version. So a row is read between two looks at that version, in one pipeline,
and again if they differ. Only plain read commands are used, so a user with ``+@read +@connection`` is enough.
"""

import contextlib
from collections.abc import AsyncGenerator, Iterator
from typing import Any

from ..transfer import BATCH, Batch, Record, Table
from .scripts import DUE, ITEM_KEYS, ITEMS, REGISTER, STATE
from .server import is_durability_required, why_lossy
from .transfer import ROW_FIELDS, RedisKeySet, RedisTransfer, row_record

TRIES = 10

ROWS_AT_ONCE = 100

ITEMS_AT_ONCE = 5000
"""The most items in one pipeline. A row with more is read in pages, because the server would stall for its nodes."""

_VERSION = ROW_FIELDS.index("ver")


class RedisReader(RedisTransfer):
    """A `TransferSource` of the rows and their items, without replies.

    Attributes:
        unsettled_rows: The rows that changed during each try, so that their items may not fit together.
        objection: Why nodes would refuse the server, once it is open. A replica's settings say nothing of that.
    """

    def __init__(self, url: str, name: str) -> None:
        super().__init__(url, name)
        self.unsettled_rows: set[str] = set()
        self.objection = ""

    async def open(self) -> None:
        await super().open()
        with self._refusing():
            info = await self._info()
        if info.get("role") != "slave" and is_durability_required() and (why := why_lossy(info)):
            self.objection = f"nodes would refuse this server, which {why}"

    async def read(self) -> AsyncGenerator[Batch]:
        """Yield all rows that exist from the beginning of the read to its end."""
        with self._refusing(), contextlib.closing(RedisKeySet()) as keys:
            await self._collect(keys)
            for page in keys.pages(STATE):
                rows = [key.removeprefix(STATE) for key in page]
                sizes = dict(zip(rows, await self._pipeline([("HLEN", ITEMS + row) for row in rows]), strict=True))
                for group in _groups({row: size for row, size in sizes.items() if size <= ITEMS_AT_ONCE}):
                    for batch in await self._read_together(group):
                        yield batch
                for row in (row for row, size in sizes.items() if size > ITEMS_AT_ONCE):
                    async for batch in self._read_in_pages(row):
                        yield batch

    async def cluster_row(self, cluster: str) -> bytes | None:
        """Return the present contents of a cluster's row."""
        with self._refusing():
            contents: bytes | None = await self._client.get(REGISTER + cluster)
        return contents

    async def _pipeline(self, commands: list[tuple[Any, ...]]) -> list[Any]:
        async with self._client.pipeline(transaction=False) as pipeline:
            for command in commands:
                pipeline.execute_command(*command)
            return list(await pipeline.execute())

    async def _read_together(self, rows: list[str]) -> list[Batch]:
        """Read small rows with all their items."""
        found: dict[str, tuple[Record, dict[bytes, bytes]]] = {}
        for _ in range(TRIES):
            commands: list[tuple[Any, ...]] = []
            for row in rows:
                commands += [*_row_commands(row), ("HGETALL", ITEMS + row), ("HGET", STATE + row, "ver")]
            replies = await self._pipeline(commands)
            changed: list[str] = []
            for index, row in enumerate(rows):
                fields, due, items, version_after = replies[4 * index : 4 * index + 4]
                found[row] = row_record(STATE + row, *fields, due), items
                if fields[_VERSION] != version_after:
                    changed.append(row)
            rows = changed
            if not rows:
                break
        self.unsettled_rows.update(rows)
        all_items = [(row, key.decode(), value) for row, (_, items) in found.items() for key, value in items.items()]
        return [Batch(Table.ROWS, [record for record, _ in found.values()]), Batch(Table.ITEMS, all_items)]

    async def _read_in_pages(self, row: str) -> AsyncGenerator[Batch]:
        """Read one large row. It gets a single try, because its pages are passed on as they come."""
        fields, due = await self._pipeline(_row_commands(row))
        yield Batch(Table.ROWS, [row_record(STATE + row, *fields, due)])
        start = b"-"
        while keys := await self._client.zrangebylex(ITEM_KEYS + row, start, b"+", 0, BATCH):
            items = zip(keys, await self._client.hmget(ITEMS + row, keys), strict=True)
            yield Batch(Table.ITEMS, [(row, key.decode(), value) for key, value in items if value is not None])
            start = b"(" + keys[-1]
        if await self._client.hget(STATE + row, "ver") != fields[_VERSION]:
            self.unsettled_rows.add(row)


def _row_commands(row: str) -> list[tuple[Any, ...]]:
    return [("HMGET", STATE + row, *ROW_FIELDS), ("ZSCORE", DUE, row)]


def _groups(sizes: dict[str, int]) -> Iterator[list[str]]:
    """Divide rows, given with their numbers of items, into groups that fit into one pipeline."""
    group: list[str] = []
    item_count = 0
    for row, size in sizes.items():
        if len(group) == ROWS_AT_ONCE or item_count + size > ITEMS_AT_ONCE:
            yield group
            group = []
            item_count = 0
        group.append(row)
        item_count += size
    if group:
        yield group
