"""The runs of a class are listed without activating its actors."""

from __future__ import annotations

import asyncio
import copy
from unittest.mock import Mock

import pytest

from ringcast import (
    start,
    tell,
    using,
)
from ringcast.runtime.durable.workflows.lifecycle.run_table import RunTable
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.chats import (
    Chat,
    Visit,
    calls,
    forget,
    listed,
    quick,
    slow,
    stored_items,
)

forgotten = pytest.fixture(autouse=True)(forget)


@simulated
async def test_runs_are_listed_newest_first_by_pages_without_an_activation() -> None:
    async with cluster(1) as c:
        for number in range(9):
            await start(using(c.ref(Chat, number % 4), idempotency_key=f"k{number}").run, (slow, quick)[number % 2])
            await c.ref(Chat, number % 4).note(number)
        await asyncio.sleep(40)
        activations = calls["activations"]
        expected = [(number % 4, f"k{number}", ("waiting", "done")[number % 2]) for number in reversed(range(9))]
        assert (await listed(c), await listed(c, "done", limit=3)) == (expected, expected[1:6:2])
        cursors = [one.cursor async for one in c.runs(Chat)]
        assert (await listed(c, after=cursors[3], limit=2), await listed(c, limit=0)) == (expected[4:6], [])
        assert (calls["activations"], await c.count(Chat.by_length)) == (activations, 4)
        for wrong in ({"status": "lost"}, {"after": "abc"}, {"after": cursors[0][:-1]}, {"limit": -1}):
            with pytest.raises(ValueError, match=next(iter(wrong))):
                await listed(c, **wrong)
        with pytest.raises(ValueError, match="not a cursor"):
            await anext(c.runs(Visit, after=cursors[0]))


@simulated
async def test_a_listing_drops_the_entry_of_a_run_that_has_ended_without_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1) as c:
        await tell(c.ref(Chat, "a").run, slow)
        await asyncio.sleep(20)
        monkeypatch.setattr(RunTable, "with_entries", Mock(side_effect=copy.copy))  # as in release 0.3
        await asyncio.sleep(100)
        assert (len(stored_items(c)), await listed(c), stored_items(c)) == (1, [], [])
