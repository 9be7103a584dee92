"""The release before and this one read each other's stamps of types, so both refuse a changed type."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.released.check import RELEASES, extract

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio, json, os, sys
from dataclasses import dataclass
from typing import NamedTuple
from ringcast import After, DurableActor, Node, StoreError, stored_dict, stored_list

folder, declared, value = sys.argv[1], eval(sys.argv[2]), eval(sys.argv[3])

@dataclass
class Bill:
    cents: declared = 0

class Pair(NamedTuple):
    cents: declared

class Invoice(DurableActor[Bill], name="stamps.Invoice"):
    bills = stored_list(Bill)
    by_name = stored_dict(str, Bill)
    pairs = stored_dict(str, Pair)
    lists = stored_dict(str, list[Bill])

    async def put(self):
        self.state.cents = value
        for number in range(self.context.key):
            await self.context.remind(str(number), After(1e6), self.get)
        await self.bills.clear()
        await self.bills.append(Bill(value))
        await self.by_name.set("k", Bill(value))
        await self.pairs.set("k", Pair(value))
        await self.lists.set("k", [Bill(value)])

    async def get(self):
        items = await self.bills.get(0), await self.by_name.get("k"), await self.pairs.get("k")
        return sorted({one.cents for one in (self.state, *items, *await self.lists.get("k"))})

async def main():
    seen = []
    async with Node(discovery=[], secret=os.urandom(32), store=f"sqlite:///{folder}/shop.db") as node:
        for reminders in (0, 2, 1001):
            invoice = node.ref(Invoice, reminders)
            try:
                seen.append(await node.read(invoice) and await invoice.get())
            except StoreError as error:
                seen.append("refused" if "has changed" in str(error) else str(error))
            if seen[-1] not in (None, "refused"):  # as `ringcast state show` does
                parts = node._instance.parts
                shown = await parts.durable.stored_actor(parts.host.classes.named("stamps.Invoice"), reminders).show()
                assert len(json.loads(shown["content"])["reminders"]) == reminders
            if value is not None:
                await invoice.put()
    print(json.dumps(seen))

asyncio.run(main())
"""


def test_a_rollback_and_the_next_upgrade(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM)
    before = extract(RELEASES[-1], tmp_path / "release") / "editable"

    def run(declared: str, value: object = None, *, release: Path | None = None) -> Any:
        environment = os.environ | {"XDG_DATA_HOME": str(tmp_path), "PYTHONPATH": str(release or "")}
        command = [sys.executable, "shop.py", str(tmp_path), declared, repr(value)]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    assert run("int", 5) == [None] * 3
    assert run("str") == ["refused"] * 3
    assert run("str", release=before) == ["refused"] * 3
    assert run("int", 7, release=before) == [[5]] * 3
    assert run("str") == ["refused"] * 3
    assert run("int") == [[7]] * 3
