"""Processes with two versions of one class: a rolling upgrade, and a rollback."""

from __future__ import annotations

import asyncio
import sys
import uuid
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from ringcast import DurableActor, Node, StoreError

pytestmark = pytest.mark.slow

KEYS = range(24)

OLD = """
from ringcast import DurableActor

class Cart(DurableActor[int], name="roll.Cart"):
    async def add(self) -> int:
        self.state += 1
        return self.state
"""
NEW_METHOD = f"""{OLD}
    async def total(self) -> int:
        return self.state
"""
NEW_SCHEMA = f"""{OLD}
    schema = 2

    def migrate(self, old, schema):
        return old
"""
NODE = """
import asyncio, sys
import carts
from ringcast import Node, Seeds

async def main(cluster, seed, store):
    async with Node(cluster=cluster, discovery=[Seeds([seed])], bootstrap="join", store=store):
        print("joined", flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main(*sys.argv[1:]))
"""


class Cart(DurableActor[int], name="roll.Cart"):
    """What the caller knows of the class. It hosts nothing."""

    async def add(self) -> int:
        raise NotImplementedError

    async def total(self) -> int:
        raise NotImplementedError


async def stop(process: asyncio.subprocess.Process) -> None:
    assert process.stdin is not None
    process.stdin.close()
    await process.communicate()


@pytest.mark.parametrize("new", [NEW_METHOD, NEW_SCHEMA], ids=["method", "schema"])
async def test_calls_reach_the_new_version_as_long_as_one_node_has_it(new: str, tmp_path: Path) -> None:
    name, store = f"roll-{uuid.uuid4().hex[:12]}", f"sqlite:///{tmp_path}/state.db"
    async with AsyncExitStack() as stack:
        caller = await stack.enter_async_context(Node(cluster=name, discovery=[], hosts=[], store=store))
        rounds = 0

        async def start(code: str) -> asyncio.subprocess.Process:
            (folder := tmp_path / uuid.uuid4().hex).mkdir()
            (folder / "carts.py").write_text(code)
            (folder / "node.py").write_text(NODE)
            count, pipe = len(caller.members), asyncio.subprocess.PIPE
            command = sys.executable, str(folder / "node.py"), name, caller.address, store
            process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
            stack.push_async_callback(stop, process)
            assert process.stdout is not None
            assert await process.stdout.readline() == b"joined\n"
            await caller.wait_for_members(count + 1)
            return process

        async def call_all(*, has_new: bool) -> None:
            nonlocal rounds
            rounds += 1
            assert await asyncio.gather(*(caller.ref(Cart, key).add() for key in KEYS)) == [rounds] * len(KEYS)
            if has_new and new is NEW_METHOD:
                assert await asyncio.gather(*(caller.ref(Cart, key).total() for key in KEYS)) == [rounds] * len(KEYS)

        first = await start(OLD)
        await call_all(has_new=False)
        upgraded = await start(new)
        await call_all(has_new=True)
        await stop(first)
        await start(OLD)
        await call_all(has_new=True)
        await stop(upgraded)
        if new is NEW_METHOD:
            await call_all(has_new=False)
        else:
            with pytest.raises(StoreError, match="schema"):
                await caller.ref(Cart, 0).add()
