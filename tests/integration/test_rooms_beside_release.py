"""Beside a node of release 0.9, `presence` works among the newer nodes, and `follow` reads what that node saves."""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path
from typing import Any

import pytest

from ringcast import DurableActor, Node, Seeds, stored_list
from tests.released.check import extract
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

NAMES = [f"rooms/{number}" for number in range(40)]
"""Enough names that the old node would own some, if it were given any."""

OLD_PROGRAM = """
import asyncio, sys
from ringcast import DurableActor, Node, Seeds, stored_list

class Diary(DurableActor[None], name="beside.Diary"):
    lines = stored_list(int)

    async def add(self, number: int) -> str:
        await self.lines.append(number)
        return self.context.node_id

async def main(cluster: str, seed: str, store: str) -> None:
    assert not hasattr(Node, "presence")
    async with Node(cluster=cluster, listen="127.0.0.1:0", discovery=[Seeds([seed])], store=store):
        await asyncio.to_thread(sys.stdin.read)

if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
"""


class Diary(DurableActor[None], name="beside.Diary"):
    lines = stored_list(int, followed=True)

    async def add(self, number: int) -> str:
        await self.lines.append(number)
        return self.context.node_id


async def check_presence(one: Node, other: Node) -> None:
    for name in NAMES:
        async with other.presence(name, str).subscribe() as inbox:
            assert await anext(inbox) == {}
            async with one.presence(name, str).enter("ann") as me:
                assert await anext(inbox) == {me.id: "ann"}
            assert await anext(inbox) == {me.id: None}


async def check_follow(writer: Node, reader: Node) -> set[str]:
    """Follow so many actors that every node hosts some, and return the ids of their hosts."""

    async def follow_one(key: int) -> str:
        async with reader.follow(reader.ref(Diary, key), Diary.lines) as lines:
            host = await writer.ref(Diary, key).add(key)
            assert await anext(lines) == key
            return host

    return set(await asyncio.gather(*map(follow_one, range(60))))


async def test_rooms_work_while_an_old_node_is_a_member_and_after_it_has_left(tmp_path: Path) -> None:
    source = await asyncio.to_thread(extract, "70ebdc7b", tmp_path / "release")
    program = tmp_path / "old.py"
    program.write_text(OLD_PROGRAM)
    store = f"sqlite:///{tmp_path}/state.db"
    options: dict[str, Any] = {"cluster": new_cluster(), "listen": "127.0.0.1:0", "store": store, "hosts": [__name__]}
    async with Node(discovery=[], **options) as one, Node(discovery=[Seeds([one.address])], **options) as other:
        old = await asyncio.create_subprocess_exec(
            *(sys.executable, program, one.cluster, one.address, store),
            cwd=source,
            env=os.environ | {"PYTHONPATH": str(source)},
            stdin=asyncio.subprocess.PIPE,
        )
        try:
            async with asyncio.timeout(300):
                for node in (one, other):
                    await node.wait_for_members(3, 120)
                await check_presence(one, other)
                assert len(await check_follow(one, other)) == 3
                assert old.stdin is not None
                old.stdin.close()
                assert await old.wait() == 0
                await check_presence(other, one)
        finally:
            if old.returncode is None:
                old.kill()
                await old.wait()
