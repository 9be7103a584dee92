"""Processes whose versions of one class differ only in the schema of a stored collection."""

from __future__ import annotations

import asyncio
import sys
import uuid
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from ringcast import DurableActor, Node
from tests.integration.test_versions_roll import KEYS, NODE, stop

pytestmark = pytest.mark.slow

CODE = """
from ringcast import DurableActor, stored_list

class Diary(DurableActor[int], name="roll.Diary"):
    lines = stored_list(str, schema={schema}, migrate=lambda old, schema: old)

    async def write(self) -> int:
        await self.lines.append("dear diary")
        return len(await self.lines.last(9))
"""


class Diary(DurableActor[int], name="roll.Diary"):
    """What the caller knows of the class. It hosts nothing."""

    async def write(self) -> int:
        raise NotImplementedError


async def test_items_of_a_higher_schema_are_read_by_a_node_that_can(tmp_path: Path) -> None:
    name, store = f"roll-{uuid.uuid4().hex[:12]}", f"sqlite:///{tmp_path}/state.db"
    async with AsyncExitStack() as stack:
        caller = await stack.enter_async_context(Node(cluster=name, discovery=[], hosts=[], store=store))
        for count, schema in enumerate((2, 1), 1):  # an old node returns during the upgrade
            (folder := tmp_path / str(schema)).mkdir()
            (folder / "carts.py").write_text(CODE.format(schema=schema))
            (folder / "node.py").write_text(NODE)
            command, pipe = (sys.executable, str(folder / "node.py"), name, caller.address), asyncio.subprocess.PIPE
            process = await asyncio.create_subprocess_exec(*command, store, stdin=pipe, stdout=pipe)
            stack.push_async_callback(stop, process)
            assert process.stdout is not None
            assert await process.stdout.readline() == b"joined\n"
            await caller.wait_for_members(count + 1)
            assert await asyncio.gather(*(caller.ref(Diary, key).write() for key in KEYS)) == [count] * len(KEYS)
