"""Repeated and late requests, and long stretches of time, at the owner of a queue."""

from __future__ import annotations

from typing import Any

from ringcast.runtime.shared.items import MemoryItems
from ringcast.runtime.shared.queues.ledger import Request
from ringcast.runtime.shared.queues.queue_ledger import ID_KEEP, QueueLedger


async def ask(items: MemoryItems, number: int, now: float = 1000.0, **fields: Any) -> list[bytes] | None:
    """Send a request to a new owner, and return the values that it grants."""
    ledger = QueueLedger(items)
    await ledger.load()
    await ledger.advance(now, {"a 1"})
    response = await ledger.exchange("a 1", Request(number, True, [], [], [], [])._replace(**fields))
    await items.commit()
    return None if response is None else [grant.values[0] for _, grant in response.grants]


async def test_a_request_whose_reply_was_lost_can_be_repeated() -> None:
    items, puts = MemoryItems(), [(1, [b"x", 0.0, None, None])]
    assert await ask(items, 1, puts=puts, wants=[(1, 5)]) == [b"x"]
    assert await ask(items, 3, puts=puts, wants=[(1, 5)]) == [b"x"]
    assert await ask(items, 2, puts=puts, wants=[(1, 5)]) is None
    assert (items.head["waiting"], items.head["failed"]) == (0, 0)


async def test_an_owner_whose_clock_is_behind_keeps_the_order() -> None:
    items = MemoryItems()
    await ask(items, 1, puts=[(1, [b"x", 0.0, None, None])])
    assert await ask(items, 2, 10.0, puts=[(2, [b"y", 0.0, None, None])], wants=[(1, 5)]) == [b"x", b"y"]


async def test_ids_are_kept_for_a_day_and_then_deleted() -> None:
    items = MemoryItems()
    await ask(items, 1, 0.0, puts=[(n, [b"x", 0.0, f"{n:03}", None]) for n in range(1, 301)])
    for number, now, waiting in ((301, ID_KEEP - 1, 300), (302, ID_KEEP + 1, 301), (303, ID_KEEP + 9, 301)):
        await ask(items, number, now, puts=[(number, [b"x", 0.0, "300", None])])
        assert items.head["waiting"] == waiting
    assert [len((await items.page(prefix))[0]) for prefix in "ei"] == [1, 1]


async def clocks(items: MemoryItems, *readings: tuple[float, float]) -> list[float]:
    """Give a new owner dates, each with the seconds that have passed, and return its clock at each."""
    ledger, found = QueueLedger(items), list[float]()
    for date, elapsed in readings:
        await ledger.advance(date, None, elapsed)
        await ledger.commit()
        found.append(ledger.now)
    return found


async def test_the_clock_counts_on_after_a_date_was_taken_back() -> None:
    items = MemoryItems()
    assert await clocks(items, (9000, 0), (1005, 5)) == [9000, 9005]
    assert await clocks(items, (1405, 0), (6000, 4595)) == [9405, 14_000]
    assert await clocks(items, (10_000, 0)) == [18_000], "the stored clock has stayed ahead of the date"


async def test_a_date_that_was_behind_for_a_moment_does_not_advance_the_clock() -> None:
    assert await clocks(MemoryItems(), (9000, 0), (1005, 5), (9010, 5)) == [9000, 9005, 9010]
    items = MemoryItems()
    await clocks(items, (9000, 0), (1005, 5))
    assert await clocks(items, (9004, 0), (9010, 6)) == [9005, 9011], "nor at the next owner"
    assert not items.head["shift"]
