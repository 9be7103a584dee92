"""An application's life in real processes: SQLite, PostgreSQL, three nodes, a release, a rollback and a restore."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import subprocess
import sys
import uuid
from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from ringcast import DurableActor, Node, NodeConfig, Seeds, using
from tests.servers import free_port, postgresql_server

pytestmark = pytest.mark.slow

KEYS = range(12)
WAIT_LIMIT = 120.0
"""Seconds for any one step or call. Steps end by what has happened, never by the clock."""

FIRST = """
from dataclasses import dataclass, field
from ringcast import DurableActor

@dataclass
class Order:
    items: list[int] = field(default_factory=list)

class Orders(DurableActor[Order], name="life.Orders"):
    async def add(self, item: int) -> int:
        self.state.items.append(item)
        return len(self.state.items)

    async def items(self) -> list[int]:
        return self.state.items
"""
NEW_FIELD = "    notes: list[int] = field(default_factory=list)"
SECOND = (
    FIRST.replace("\nclass Orders", f"{NEW_FIELD}\n\nclass Orders")
    + """
    async def note(self, note: int) -> None:
        self.state.notes.append(note)

    async def notes(self) -> list[int]:
        return self.state.notes
"""
)


class Orders(DurableActor[int], name="life.Orders"):
    """What callers know of the class."""

    async def add(self, item: int) -> int:
        raise NotImplementedError

    async def items(self) -> list[int]:
        raise NotImplementedError

    async def note(self, note: int) -> None:
        raise NotImplementedError

    async def notes(self) -> list[int]:
        raise NotImplementedError


class Machines:
    """Three places for `ringcast up`. Each keeps its port and data folder for the whole life."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.cluster = f"life-{uuid.uuid4().hex[:12]}"
        self.addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self.running: dict[int, asyncio.subprocess.Process] = {}
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGCAST_")}

    async def command(self, *words: str) -> None:
        line = sys.executable, "-m", "ringcast", *words
        done = await asyncio.to_thread(
            subprocess.run, line, cwd=self.folder, env=self._environment, capture_output=True, timeout=WAIT_LIMIT
        )
        assert done.returncode == 0, done.stderr.decode()

    async def start(self, number: int, code: str, store: str) -> None:
        (release := self.folder / uuid.uuid4().hex).mkdir()
        (release / "orders.py").write_text(code)
        settings = {"CLUSTER": self.cluster, "STORE": store, "DATA_DIR": str(self.folder / f"data-{number}")}
        settings |= {"LISTEN": self.addresses[number], "LOG": "warning", "CONFIG": f"drain_timeout={WAIT_LIMIT}"}
        seeds = [word for address in self.addresses for word in ("--seed", address)]
        process = self.running[number] = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "ringcast", "up", "orders", "--json", *seeds),
            cwd=release,
            env=self._environment | {f"RINGCAST_{name}": value for name, value in settings.items()},
            stdout=subprocess.PIPE,
        )
        assert process.stdout is not None
        assert b'"ready"' in await asyncio.wait_for(process.stdout.readline(), WAIT_LIMIT)

    async def stop(self, number: int) -> None:
        process = self.running[number]
        process.terminate()
        await asyncio.wait_for(process.communicate(), WAIT_LIMIT)
        assert self.running.pop(number).returncode == 0

    async def kill_all(self) -> None:
        for process in self.running.values():
            with contextlib.suppress(ProcessLookupError):
                process.kill()
        while self.running:
            await self.running.popitem()[1].communicate()

    def caller(self) -> Node:
        """Return a member that only calls, as a web server does."""
        config = NodeConfig(ask_timeout=WAIT_LIMIT, task_slots=0)
        found = [Seeds(self.addresses)]
        return Node(cluster=self.cluster, discovery=found, bootstrap="join", hosts=[], config=config)


@dataclass
class Customers:
    """Calls every order all the time, with no retry, and remembers what was acknowledged."""

    items: dict[int, list[int]] = field(default_factory=lambda: {key: [] for key in KEYS})
    notes: dict[int, list[int]] = field(default_factory=lambda: {key: [] for key in KEYS})
    writes_notes: bool = False
    _numbers: itertools.count[int] = field(default_factory=itertools.count)
    _served: asyncio.Condition = field(default_factory=asyncio.Condition)
    _is_ending: bool = False

    @contextlib.asynccontextmanager
    async def calling(self, node: Node) -> AsyncGenerator[None]:
        """Keep up the load during the block. The first call that fails ends the block with its error."""
        self._is_ending = False
        async with asyncio.TaskGroup() as group:
            for key in KEYS:
                group.create_task(self._call(node.ref(Orders, key), key))
            await self.served()
            yield
            self._is_ending = True

    async def _call(self, order: Orders, key: int) -> None:
        while not self._is_ending:
            number = next(self._numbers)
            if self.writes_notes:
                await order.note(number)
                self.notes[key].append(number)
            assert await order.add(number) == len(self.items[key]) + 1
            self.items[key].append(number)
            async with self._served:
                self._served.notify_all()
            await asyncio.sleep(0.1)  # leaves processor time for starting nodes

    async def served(self) -> None:
        """Wait until every order has had a round of calls that began after now."""
        goal = {key: len(self.items[key]) + 2 for key in KEYS}
        async with asyncio.timeout(WAIT_LIMIT), self._served:
            await self._served.wait_for(lambda: all(len(self.items[key]) >= goal[key] for key in KEYS))

    async def check(self, node: Node) -> None:
        assert {key: await node.ref(Orders, key).items() for key in KEYS} == self.items
        if self.writes_notes:
            assert {key: await node.ref(Orders, key).notes() for key in KEYS} == self.notes


async def test_no_call_fails_and_nothing_acknowledged_is_lost(tmp_path: Path) -> None:
    machines, customers, sqlite = Machines(tmp_path), Customers(), f"sqlite:///{tmp_path}/shop.db"
    async with contextlib.AsyncExitStack() as stack:
        postgresql = stack.enter_context(postgresql_server()).address
        stack.push_async_callback(machines.kill_all)

        async def roll(code: str) -> None:
            for number in range(3):
                if code is FIRST and number == 2:  # the last node that has the new method is about to leave
                    customers.writes_notes = False
                    await customers.served()
                await machines.stop(number)
                await machines.start(number, code, postgresql)
                customers.writes_notes |= code is SECOND
                await customers.served()

        # One node on SQLite, and the move to PostgreSQL.
        await machines.start(0, FIRST, sqlite)
        async with machines.caller() as node, customers.calling(node):
            assert await using(node.ref(Orders, "paid"), idempotency_key="once").add(1) == 1
        await machines.stop(0)
        await machines.command("store", "copy", sqlite, postgresql)
        await machines.start(0, FIRST, postgresql)

        # Under load: three nodes, a release, its rollback, and the release again.
        async with machines.caller() as node:
            await customers.check(node)
            async with customers.calling(node):
                for number in (1, 2):
                    await machines.start(number, FIRST, postgresql)
                    await customers.served()
                await roll(SECOND)
                await roll(FIRST)
                noted = {key: len(customers.notes[key]) for key in KEYS}
                await roll(SECOND)
                assert all(0 < noted[key] < len(customers.notes[key]) for key in KEYS)
                acknowledged = {key: (len(customers.items[key]), len(customers.notes[key])) for key in KEYS}
                await machines.command("store", "backup", "shop.backup", "--store", postgresql)
                await customers.served()
            await customers.check(node)

        # All machines fail, and the database is lost. They return with their data folders.
        await machines.kill_all()
        await asyncio.to_thread(subprocess.run, ["psql", "-qXc", "CREATE DATABASE again", postgresql], check=True)
        restored = f"{postgresql.rpartition('/')[0]}/again"
        await machines.command("store", "restore", "shop.backup", "--store", restored)
        await asyncio.gather(*(machines.start(number, SECOND, restored) for number in range(3)))
        async with machines.caller() as node:
            for key in KEYS:
                items, notes = await node.ref(Orders, key).items(), await node.ref(Orders, key).notes()
                assert (items, notes) == (customers.items[key][: len(items)], customers.notes[key][: len(notes)])
                assert len(items) >= acknowledged[key][0]
                assert len(notes) >= acknowledged[key][1]
                assert len(items) < len(customers.items[key]), "what was saved after the backup is not in it"
                customers.items[key], customers.notes[key] = items, notes
            assert await using(node.ref(Orders, "paid"), idempotency_key="once").add(1) == 1
            async with customers.calling(node):
                pass
            await customers.check(node)
