"""The release before writes rows without their index between two runs of today's code, which then finds them all."""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path

import pytest

from ringcast import DurableActor, Node, index
from tests.released.check import RELEASES, extract

pytestmark = pytest.mark.slow

EARLIER = """
import asyncio, sys
from ringcast import DurableActor, Node

class Tally(DurableActor[int], name="roll.Tally"):
    async def add(self, number: int) -> int:
        self.state += number
        return self.state

    async def remove(self) -> None:
        await self.context.delete_state()

async def main() -> None:
    async with Node(discovery=[], store=sys.argv[1]) as node:
        assert await node.ref(Tally, "changed").add(10) == 11
        await node.ref(Tally, "removed").remove()
        await node.ref(Tally, "new").add(5)

asyncio.run(main())
"""


class Tally(DurableActor[int], name="roll.Tally"):
    by_sum = index(lambda state: state)

    async def add(self, number: int) -> None:
        self.state += number


async def test_a_rollback_and_a_second_roll(tmp_path: Path) -> None:
    store = f"sqlite:///{tmp_path}/state.db"
    async with Node(discovery=[], hosts=[__name__], store=store) as node:
        for key in ("changed", "removed", "same"):
            await node.ref(Tally, key).add(1)
        assert await node.count(Tally.by_sum, 1) == 3
    source = await asyncio.to_thread(extract, RELEASES[-1], tmp_path / "release")
    (program := source / "earlier.py").write_text(EARLIER)
    environment = os.environ | {"PYTHONPATH": str(source)}
    process = await asyncio.create_subprocess_exec(sys.executable, program, store, cwd=source, env=environment)
    assert await process.wait() == 0
    async with Node(discovery=[], hosts=[__name__], store=store) as node:
        found = [(one.key, one.state) async for one in node.find(Tally.by_sum)]
        assert found == [("same", 1), ("new", 5), ("changed", 11)]
