"""Checks durable state while five processes that share a store are killed and paused.

Each process writes to all actors, retries with idempotency keys, and prints each acknowledged operation. At the end a
new node reads every actor: each acknowledged operation must be there exactly once, and epochs must never decrease.

Each reply also gives the operation's position in its actor. Positions must be unique, and must grow for each writer.
Half of the operations go to a few actors with `shares_commit`.
"""

from __future__ import annotations

import asyncio
import os
import random
import signal
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

from benchmarks.servers import NoServer, _free_port, postgresql_server
from ringcast import CallError, DurableActor, Node, Seeds, StoreError, run, using

from .figures import Figure

__all__ = ["durable"]

PROCESSES, ACTORS, HANDS = 5, 200, 24
HOT = 3
"""The first keys, which get half of all operations."""

START = 120.0
"""The most seconds until every process has written."""

ROOT = Path(__file__).resolve().parents[3]


@dataclass
class Journal:
    """The operations applied to one actor, and the activations that applied them."""

    applied: list[str] = field(default_factory=list[str])
    epochs: list[int] = field(default_factory=list[int])


class Ledger(DurableActor[Journal], name="chaos.Ledger"):
    """Applies operations, and replies with the position of each."""

    async def apply(self, operation: str) -> int:
        journal = self.state
        journal.applied.append(operation)
        if not journal.epochs or journal.epochs[-1] != self.context.epoch:
            journal.epochs.append(self.context.epoch)
        return len(journal.applied)

    async def journal(self) -> Journal:
        return self.state


class SharedLedger(Ledger, name="chaos.SharedLedger", shares_commit=True):
    """The same for the `HOT` keys, whose waiting operations are written together."""


def _ledger(node: Node, key: int) -> Ledger:
    return node.ref(SharedLedger if key < HOT else Ledger, key)


async def _write(node: Node, name: str) -> None:
    chance = random.Random(name)
    number = 0
    while True:
        number += 1
        operation, key = f"{name}.{number}", chance.randrange(chance.choice([HOT, ACTORS]))
        ref = using(_ledger(node, key), idempotency_key=operation, timeout=5.0)
        while True:
            try:
                place = await ref.apply(operation)
                break
            except CallError, StoreError:
                await asyncio.sleep(0.01)
        os.write(1, f"{key} {operation} {place}\n".encode())


async def child(store: str, cluster: str, ports: list[int], number: int, name: str) -> None:
    """Run a member with several concurrent writers, until the process is killed."""
    seeds = Seeds([f"127.0.0.1:{port}" for port in ports])
    listen = f"127.0.0.1:{ports[number]}"
    async with Node(cluster=cluster, listen=listen, discovery=[seeds], store=store) as node:
        await asyncio.gather(*(_write(node, f"{name}.{hand}") for hand in range(HANDS)))


class _Process:
    """A member process that is restarted after a kill, with its acknowledged operations."""

    def __init__(self, arguments: list[str], number: int) -> None:
        self._arguments = arguments
        self._number = number
        self.run = 0
        self.said: list[tuple[int, str, int]] = []
        self._process: asyncio.subprocess.Process
        self._reading: asyncio.Task[None]

    async def start(self) -> None:
        self.run += 1
        program = [sys.executable, "-m", "tests.faults.chaos.state", *self._arguments, str(self._number)]
        self._process = await asyncio.create_subprocess_exec(
            *program, f"{self._number}.{self.run}", stdout=asyncio.subprocess.PIPE, cwd=ROOT
        )
        self._reading = asyncio.create_task(self._read())

    async def _read(self) -> None:
        assert self._process.stdout is not None
        async for line in self._process.stdout:
            if line.endswith(b"\n"):
                key, operation, place = line.decode().split()
                self.said.append((int(key), operation, int(place)))

    async def kill(self) -> None:
        self._process.kill()
        await self._process.wait()
        await self._reading

    async def stop(self, seconds: float) -> None:
        self._process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(seconds)
        self._process.send_signal(signal.SIGCONT)


async def _judge(store: str, said: list[tuple[int, str, int]]) -> tuple[int, int, int, int]:
    """Return the numbers of lost, duplicated and wrongly answered operations, and of claims."""
    by_key: dict[int, list[tuple[str, int]]] = defaultdict(list)
    for key, operation, place in said:
        by_key[key].append((operation, place))
    lost = twice = wrong = claims = 0
    async with Node(cluster=f"judge-{os.getpid()}", discovery=[], store=store) as node:
        for key in range(ACTORS):
            journal = await _ledger(node, key).journal()
            place_of = {operation: place for place, operation in enumerate(journal.applied, 1)}
            twice += len(journal.applied) - len(place_of)
            lost += sum(operation not in place_of for operation, _ in by_key[key])
            wrong += sum(place_of.get(operation, place) != place for operation, place in by_key[key])
            wrong += _out_of_order(by_key[key])
            wrong += journal.epochs != sorted(set(journal.epochs))
            claims += len(journal.epochs)
    return lost, twice, wrong, claims


def _out_of_order(said: list[tuple[str, int]]) -> int:
    """Count the operations that lie before an earlier one of their writer."""
    last: dict[str, int] = {}
    count = 0
    for operation, place in said:
        writer = operation.rpartition(".")[0]
        count += place <= last.get(writer, 0)
        last[writer] = place
    return count


async def durable(seconds: int) -> AsyncGenerator[Figure]:
    """Kill and pause processes that use SQLite and, if it is installed, PostgreSQL."""
    with tempfile.TemporaryDirectory() as folder:
        async for figure in _on(f"sqlite:///{folder}/state.db", "SQLite", seconds):
            yield figure
    try:
        with postgresql_server() as server:
            async for figure in _on(server.address, "PostgreSQL", seconds):
                yield figure
    except NoServer as error:
        yield Figure("durable actors on PostgreSQL", f"not here: {error}")


async def _on(store: str, name: str, seconds: int) -> AsyncGenerator[Figure]:
    chance = random.Random(1)
    async with _processes(store) as processes:
        async with asyncio.timeout(START):  # on a busy machine the faults could end before any process has begun
            while not all(process.said for process in processes):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        end = time.monotonic() + seconds
        kills = stops = 0
        while time.monotonic() < end:
            await asyncio.sleep(chance.uniform(1.0, 3.0))
            victim = chance.choice(processes)
            if chance.random() < 0.6:
                kills += 1
                await victim.kill()
                await asyncio.sleep(chance.uniform(0.0, 1.0))
                await victim.start()
            else:
                stops += 1
                await victim.stop(chance.uniform(0.1, 4.0))
    said = [one for process in processes for one in process.said]
    lost, twice, wrong, claims = await _judge(store, said)
    what = f"durable actors on {name}, {kills} kills and {stops} stops"
    yield Figure(f"{what}: acknowledged operations", f"{len(said):,}", "some", bool(said))
    shared = sum(key < HOT for key, _, _ in said)
    yield Figure("  those of them with shared commits", f"{shared:,}", "some", bool(shared))
    yield Figure(
        "  acknowledged and lost; applied twice; answered wrongly",
        f"{lost}; {twice}; {wrong}",
        "0; 0; 0",
        not (lost or twice or wrong),
    )
    yield Figure("  activations that wrote", f"{claims:,}")


@asynccontextmanager
async def _processes(store: str) -> AsyncIterator[list[_Process]]:
    ports = ",".join(str(_free_port()) for _ in range(PROCESSES))
    processes = [_Process([store, f"chaos-{os.getpid()}", ports], number) for number in range(PROCESSES)]
    for process in processes:
        await process.start()
    try:
        yield processes
    finally:
        for process in processes:
            await process.kill()


if __name__ == "__main__":
    where, cluster, ports, number, name = sys.argv[1:]
    run(child(where, cluster, [int(port) for port in ports.split(",")], int(number), name))
