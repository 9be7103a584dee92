"""Every store commits index entries with their row's write, and reads rows without claiming them."""

from __future__ import annotations

import asyncio
import time
from typing import Any

from ringcast.stores import Claim, Head, Outcome, Row, Store, Write, with_indexes


async def written(store: Store, row: str, *entries: tuple[str, bool], behind: int = 0) -> Outcome:
    claimed = await store.claim(Claim(row, "lineage", 1, "me"))
    assert claimed is not None
    op_id = f"{row} {claimed.ver}".encode().ljust(16)
    write = Write(row, claimed.ver - behind, op_id, 3, row.encode(), 9.5, (), None, (("^", b"list"),), "index", entries)
    return (await store.write(write)).outcome


async def test_entries_change_only_with_a_write_that_commits(store: Store) -> None:
    indexed = with_indexes(store)
    await asyncio.gather(*(written(store, row, (f"k{row}", True)) for row in ("a", "b", "c*", "é")))
    assert await written(store, "a", ("ka", False), ("kz", True), behind=1) is Outcome.FENCED
    assert await written(store, "b", ("kb", False), ("kd", True)) is Outcome.COMMITTED
    every = [("ka", "a", 3, b"a"), ("kc*", "c*", 3, b"c*"), ("kd", "b", 3, b"b"), ("ké", "é", 3, "é".encode())]
    assert await indexed.entries("index", "k", "l", 9, reverse=False) == every
    assert await indexed.entries("index", "ka", "ké", 2, reverse=True) == [every[2], every[1]]
    assert await indexed.entries("index", "l", "k", 9, reverse=False) == []
    assert [await indexed.count_entries("index", *bounds) for bounds in (("ka", "kd"), ("l", "k"))] == [2, 0]


async def test_the_sizes_of_entries_are_those_of_their_payloads(store: Any) -> None:
    await asyncio.gather(*(written(store, row, (f"k{row}", True)) for row in ("a", "bbb", "cc")))
    assert await store.entry_sizes("index", "k", "l", 9, reverse=False, enough=6) == [1, 3, 2]
    assert await store.entry_sizes("index", "k", "l", 9, reverse=False, enough=1) in ([1, 3], [1, 3, 2])
    assert await store.entry_sizes("index", "k", "l", 2, reverse=True, enough=6) == [2, 3]
    assert await store.entry_sizes("index", "l", "m", 9, reverse=False, enough=6) == []


async def test_rows_are_read_and_walked_without_a_claim(store: Store) -> None:
    indexed, op_id = with_indexes(store), b"c*1 1".ljust(16)
    await asyncio.gather(written(store, "c*1"), written(store, "cc"), written(store, "d"))
    await store.claim(Claim("c*2", "lineage", 1, "other"))
    assert sorted(await indexed.read_rows(["c*1", "missing", "c*2"], "^")) == [
        Row("c*1", 2, "me", op_id, 3, b"c*1", 9.5, b"list"),
        Row("c*2", 1, "other", None, 0, None, None, None),
    ]
    heads: set[Head] = set()
    page, after = await indexed.heads("c*", None)
    heads.update(page)
    while after is not None:
        page, after = await indexed.heads("c*", after)
        heads.update(page)
    assert heads == {("c*1", 2, "me", op_id, 3), ("c*2", 1, "other", None, 0)}


async def test_the_starts_of_rows_are_read_without_the_rest(store: Any) -> None:
    await asyncio.gather(written(store, "a"), written(store, "long"))
    await store.claim(Claim("claimed", "lineage", 1, "other"))
    names = ["a", "claimed", "long", "missing"]
    short, claimed, long = sorted(await store.read_rows(names, "^"))
    assert sorted(await store.read_row_starts(names, "^", 3)) == [short, claimed, long._replace(payload=b"lon")]


async def test_a_server_tells_its_date(store: Any) -> None:
    assert hasattr(store, "date") == store.name.startswith(("postgresql", "redis"))
    if hasattr(store, "date"):
        before, date = time.time(), await store.date()
        assert before - 0.001 <= date <= time.time()
