"""The contract of `RemovingStore`, on each kind of store."""

from __future__ import annotations

import asyncio
import os
import time

from ringcast.runtime.stores.item_ranges import (
    RANGE_BYTES_MAX,
    RANGE_ITEMS_MAX,
    RANGES_MAX,
    ItemRange,
    read_small_ranges,
)
from ringcast.stores import Claim, Outcome, Reply, Store, Write, with_removal


async def claimed(store: Store, row: str, view: int = 1, generation: str = "one") -> int:
    found = await store.claim(Claim(row, generation, view, "node"))
    assert found is not None
    return found.ver


async def test_a_new_row_starts_above_all_that_were_removed(store: Store) -> None:
    ver = max([await claimed(store, "old") for _ in range(3)])
    assert await with_removal(store).remove_rows([("old", ver), ("missing", 1)]) == ["old"]
    late = Write("old", ver, os.urandom(16), 1, b"late")
    assert (await store.write(late)).outcome is Outcome.FENCED
    assert list(await asyncio.gather(claimed(store, "old"), claimed(store, "other"))) == [ver + 1] * 2
    assert (await store.write(late)).outcome is Outcome.FENCED


async def test_an_older_view_cannot_claim_a_removed_row(store: Store) -> None:
    kept = await claimed(store, "kept", view=3)
    await with_removal(store).remove_rows([("row", await claimed(store, "row", view=5))])
    await with_removal(store).remove_rows([("kept", kept + 1), ("other", await claimed(store, "other", view=5))])
    assert await store.claim(Claim("row", "one", 4, "node")) is None
    assert await claimed(store, "kept", view=4) == kept + 1
    assert await claimed(store, "row", view=1, generation="two") > 1


async def test_only_an_empty_row_of_the_given_version_goes_and_its_replies_stay(store: Store) -> None:
    removing, replies = with_removal(store), (Reply("key", b"reply", time.time() + 600),)
    contents = {"state": (b"x", ()), "item": (None, (("~a", b"1"),)), "empty": (None, ()), "erased": (None, ())}
    for row, (payload, items) in contents.items():
        await store.write(Write(row, await claimed(store, row), os.urandom(16), 1, payload, None, replies, None, items))
    assert await removing.remove_rows([("empty", 1)]) == []
    assert await removing.remove_rows([("state", 2), ("item", 2), ("empty", 2)]) == ["empty"]
    assert await removing.remove_rows([("erased", 2), ("state", 2)], with_replies=True) == ["erased"]
    assert [row for row in contents if await store.reply(row, "key", 0.0)] == ["state", "item", "empty"]
    await claimed(store, "empty")
    assert await store.reply("empty", "key", 0.0) == b"reply"


async def test_an_item_goes_only_with_its_value(store: Store) -> None:
    removing, items = with_removal(store), (("a", b"0"), ("~a", b"1"), ("~b", b"2"))
    for row, count in (("receipts", 3), ("plain", 1)):
        await store.write(Write(row, await claimed(store, row), os.urandom(16), 1, b"x", items=items[:count]))
    await claimed(store, "empty")
    assert sorted((await removing.leftovers(None))[0]) == ["empty", "receipts"]
    await removing.remove_items([("receipts", "~a", b"1"), ("receipts", "~b", b"1")])
    assert await removing.items("receipts", None, 9) == [items[0], items[2]]
    assert await claimed(store, "receipts") == 3


async def test_claims_that_race_with_removals_never_see_a_version_again(store: Store) -> None:
    async def churn(row: str) -> None:
        last = 0
        for _ in range(25):
            _, ver = await asyncio.gather(with_removal(store).remove_rows([(row, last)]), claimed(store, row))
            assert ver > last
            last = ver

    await asyncio.gather(*(churn(f"row {number}") for number in range(4)))


async def store_items(store: Store, row: str, items: dict[str, bytes]) -> None:
    await store.write(Write(row, await claimed(store, row), os.urandom(16), 1, None, items=tuple(items.items())))


async def test_a_row_with_an_archived_run_is_a_leftover_only_if_it_has_a_receipt(store: Store) -> None:
    removing = with_removal(store)
    await store_items(store, "archived", {"=run": b"1"})
    await store_items(store, "receipt", {"=run": b"1", "~a": b"1"})
    await store_items(store, "span", {"<": b"1", ">": b"1", "@expiry": b"1"})
    assert sorted((await removing.leftovers(None))[0]) == ["receipt", "span"]
    await removing.remove_items([("archived", "=run", b"1")])
    assert sorted((await removing.leftovers(None))[0]) == ["archived", "receipt", "span"]


async def test_ranges_have_exactly_their_own_items(store: Store) -> None:
    await store_items(store, "one", {"=b": b"3", "=a:é": b"2", "=a": b"", "=A": b"0", "~~": b"4"})
    await store_items(store, "two", {"=a": b"5"})
    expected = {
        ItemRange.of_prefix("one", "=a"): [("=a", b""), ("=a:é", b"2")],
        ItemRange.of_key("one", "=a"): [("=a", b"")],
        ItemRange.of_prefix("missing", "=a"): [],
        ItemRange.of_prefix("one", "~"): [("~~", b"4")],
        ItemRange.of_prefix("two", "="): [("=a", b"5")],
    }
    repeats = RANGES_MAX // len(expected) + 2
    assert await read_small_ranges(store, [*expected] * repeats) == [*expected.values()] * repeats


async def test_a_range_is_returned_whole_or_not_at_all(store: Store) -> None:
    many = {f"a{number:03}": b"1" for number in range(RANGE_ITEMS_MAX)}
    large = {"a0": bytes(RANGE_BYTES_MAX - 1), "a1": b"1"}
    for row, items in {"many": many, "large": large}.items():
        await store_items(store, row, items | {"b": b"1"})
        found = await read_small_ranges(store, [ItemRange(row, "a", "c"), ItemRange(row, "a", "b")])
        assert found == [None, list(items.items())]
