"""`ringcast state find` and `ringcast state export`, against a real node."""

from __future__ import annotations

import asyncio
import json
from datetime import date
from typing import Any

import pytest

from ringcast import DurableActor, Node, index
from ringcast.runtime.cli import state
from ringcast.stores import Claim, MemoryStore, Write
from tests.unit.runtime.cli.beside_nodes import invoke


class Visit(DurableActor[dict[str, Any]], name="find.Visit"):
    by_guest = index(lambda visit: (visit["guest"], visit["day"]))

    def initial_state(self) -> dict[str, Any]:
        return {}

    async def book(self, guest: str, day: date) -> None:
        self.state = {"guest": guest, "day": day}


async def test_find_and_export(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state, "FOUND_AT_ONCE", 2)
    async with Node(discovery=[], hosts=[__name__], store=(store := MemoryStore())) as node:

        async def lines(*words: object, exit_code: int = 0) -> list[Any]:
            result = await invoke("state", *words, "--node", node.address)
            assert result.exit_code == exit_code, result
            return [json.loads(line) for line in result.stdout.splitlines()]

        await asyncio.gather(*(node.ref(Visit, n).book("ann" if n else "bob", date(2026, 1, 1 + n)) for n in range(6)))
        find = "find", "Visit", "by_guest"
        found = await lines(*find, "ann", "--start", '["ann", {"date": "2026-01-03"}]', "--limit", 3)
        assert [one["key"] for one in found] == [2, 3, 4]
        assert found[0]["state"] == {"guest": "ann", "day": "2026-01-03"}
        assert [one["key"] for one in await lines(*find, f"--after={found[-1]['cursor']}")] == [5, 0]
        assert (await invoke("state", "delete", "Visit", 5, "--int", "--yes", "--node", node.address)).exit_code == 0
        assert await lines(*find, "--count") == [5]
        assert await lines("find", "Visit", "by_day", exit_code=1) == []
        assert await lines(*find, '{"day": 1}', exit_code=1) == []
        assert (
            "nested too deeply"
            in (await invoke("state", *find, "[" * 20_000 + "]" * 20_000, "--node", node.address)).error
        )

        # The collector may have removed the deleted row by now. A new row then starts above version 1.
        claimed = await store.claim(Claim('["find.Visit","broken"]', "", 0, ""))
        assert claimed
        await store.write(Write('["find.Visit","broken"]', claimed.ver, bytes(16), 1, b"\xc1"))
        assert sorted(one["key"] for one in await lines("export", "Visit", exit_code=1)) == [0, 1, 2, 3, 4]
