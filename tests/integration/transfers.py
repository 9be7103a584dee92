"""Transfers by `context.send` between real processes, under kills, pauses and crashes of PostgreSQL.

    python -m tests.integration.transfers 50000 [ROUNDS]

In each round one node is killed, one is paused, and the database is killed. Exits with code 1 unless every transfer
has arrived once and in order, and the money adds up.
"""

from __future__ import annotations

import asyncio
import os
import random
import signal
import sys
import tempfile
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from ringcast import CallError, DurableActor, Node, Seeds, StoreError, handler, stored_list, using
from tests.servers import Server, postgresql_server

NODES, ACCOUNTS, AT_ONCE = 3, 20, 32


@dataclass
class Balance:
    cents: int = 0
    sent: dict[int, int] = field(default_factory=dict[int, int])
    """The number of transfers to each account."""


class Account(DurableActor[Balance], name="transfers.Account"):
    received = stored_list(tuple[int, int])

    async def transfer(self, target: int, cents: int) -> int:
        self.state.cents -= cents
        number = self.state.sent[target] = self.state.sent.get(target, 0) + 1
        await self.context.send(self.context.ref(Account, target).deposit, self.context.key, number, cents)
        return number

    async def deposit(self, source: int, number: int, cents: int) -> None:
        self.state.cents += cents
        await self.received.append((source, number))

    @handler(read_only=True)
    async def statement(self) -> tuple[int, dict[int, int], list[tuple[int, int]]]:
        return self.state.cents, self.state.sent, [one async for one in self.received.items()]


class Run:
    """The driver, which hosts no account."""

    def __init__(self, node: Node, server: Server, size: int, pause: float) -> None:
        self.node, self.server, self.size, self.pause = node, server, size, pause
        self.processes: list[asyncio.subprocess.Process] = []
        self.answered: list[tuple[int, int, int]] = []
        self.unanswered = 0
        self.allowed = 0
        """How many transfers may be answered before the next fault has begun."""

    async def start_node(self, cluster: str) -> None:
        arguments = "-m", "tests.integration.transfers", "--serve", cluster, self.node.address, self.server.address
        pipe = asyncio.subprocess.PIPE
        root = Path(__file__).parents[2]
        process = await asyncio.create_subprocess_exec(sys.executable, *arguments, stdin=pipe, stdout=pipe, cwd=root)
        self.processes.append(process)
        assert process.stdout is not None
        assert await process.stdout.readline() == b"ready\n"

    async def transfer(self) -> None:
        while len(self.answered) < self.size:
            if len(self.answered) >= self.allowed:
                await asyncio.sleep(0.01)
                continue
            source, target = random.sample(range(ACCOUNTS), 2)
            try:
                number = await using(self.node.ref(Account, source), timeout=3.0).transfer(target, random.randrange(99))
            except CallError, StoreError:
                self.unanswered += 1
                await asyncio.sleep(0.1)
            else:
                self.answered.append((source, target, number))

    async def disturb(self, cluster: str, rounds: int) -> None:
        """Spread the faults over the transfers, so that each meets messages under way."""
        faults = ["kill", "pause", "database"] * rounds
        share = self.size // (len(faults) + 1)
        for number, fault in enumerate(faults, 1):
            self.allowed = number * share + share // 2
            while len(self.answered) < number * share:  # noqa: ASYNC110
                await asyncio.sleep(0.002)
            victim = random.choice(self.processes)
            if fault == "kill":
                victim.kill()
                await victim.wait()
                self.processes.remove(victim)
                await self.start_node(cluster)
            elif fault == "pause":
                victim.send_signal(signal.SIGSTOP)
                await asyncio.sleep(self.pause)
                victim.send_signal(signal.SIGCONT)
            else:
                await asyncio.to_thread(self.crash_database)
            await self.node.wait_for_members(NODES + 1)
        self.allowed = self.size

    def crash_database(self) -> None:
        assert self.server.process is not None
        self.server.process.send_signal(signal.SIGQUIT)  # ends its workers too, without a checkpoint
        self.server.process.wait()
        self.server.start()

    async def faults_found(self) -> tuple[int, list[str]]:
        """Return the number of transfers that were saved, and what is wrong with them."""
        statements = [await self.node.ref(Account, account).statement() for account in range(ACCOUNTS)]
        wrong = [f"{money} cents appeared"] if (money := sum(cents for cents, _, _ in statements)) else []
        for target, (_, _, received) in enumerate(statements):
            for source, (_, sent, _) in enumerate(statements):
                if [number for one, number in received if one == source] != list(range(1, sent.get(target, 0) + 1)):
                    wrong.append(f"the transfers from {source} to {target} are lost, doubled or out of order")
        for (source, target, number), count in Counter(self.answered).items():
            if count > 1 or number > statements[source][1].get(target, 0):
                wrong.append(f"transfer {number} from {source} to {target} was answered, but not saved")
        return sum(sum(sent.values()) for _, sent, _ in statements), wrong

    async def wait_until_delivered(self) -> None:
        """Wait until no row is due, without calling any account."""
        store, end = self.node._parts.store.item_store(), time.monotonic() + 60
        while time.monotonic() < end:
            try:
                if not await store.due(time.time(), None, 1):
                    return
            except StoreError:
                pass
            await asyncio.sleep(0.2)


async def run(server: Server, size: int, rounds: int, pause: float) -> tuple[str, list[str]]:
    """Return a summary, and what went wrong."""
    cluster = f"transfers-{os.getpid()}"
    async with Node(cluster=cluster, discovery=[Seeds([])], hosts=[], store=server.address) as node:
        driver, began = Run(node, server, size, pause), time.monotonic()
        try:
            for _ in range(NODES):
                await driver.start_node(cluster)
            await node.wait_for_members(NODES + 1)
            await asyncio.gather(driver.disturb(cluster, rounds), *(driver.transfer() for _ in range(AT_ONCE)))
            await driver.wait_until_delivered()
            saved, wrong = await driver.faults_found()
        finally:
            for process in driver.processes:
                process.kill()
            await asyncio.gather(*(process.communicate() for process in driver.processes))
    calls = f"{len(driver.answered)} transfers answered, {driver.unanswered} not, {saved} saved"
    return f"{calls}; {rounds} kills, pauses and database crashes each; {time.monotonic() - began:.0f} s", wrong


async def serve(cluster: str, seed: str, store: str) -> None:
    async with Node(cluster=cluster, discovery=[Seeds([seed])], bootstrap="join", store=store):
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.read)


def main(size: str = "50000", rounds: str = "3") -> int:
    with tempfile.TemporaryDirectory() as folder, postgresql_server() as server:
        os.environ |= {"XDG_DATA_HOME": folder, "RINGCAST_LOG": os.environ.get("RINGCAST_LOG", "critical")}
        summary, wrong = asyncio.run(run(server, int(size), int(rounds), pause=12.0))
    print(summary, *(wrong or ["none is lost, doubled or out of order, and the money adds up"]), sep="\n")
    return 1 if wrong else 0


if __name__ == "__main__":
    if sys.argv[1:2] == ["--serve"]:
        asyncio.run(serve(*sys.argv[2:]))
    else:
        sys.exit(main(*sys.argv[1:]))
