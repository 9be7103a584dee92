"""Bank transfers that complete even though nodes are killed.

    python examples/outbox_transfers.py [--transfers 1000] [--kills 4]

Expect four kills, each with the time at which it came, and a last line that begins with
``money: 2,000,000 cents before, 2,000,000 after``. Takes half a minute.

A transfer withdraws from one account and sends the deposit to the other. The message is saved with the withdrawal, so
it is delivered whichever node is killed, and takes effect exactly once. Each account keeps a ledger, by which the
program checks that in the end.
"""

import argparse
import asyncio
import os
import random
import sys
import tempfile
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from ringcast import CallError, DurableActor, Node, StoreError, handler, run, stored_list, using

NODES = 3
ACCOUNTS = 20
EACH = 100_000
AT_ONCE = 10
LIMIT = 120.0


@dataclass
class Balance:
    cents: int = EACH


@dataclass
class Entry:
    transfer: int
    cents: int


class Account(DurableActor[Balance], name="bank.Account"):
    ledger = stored_list(Entry)

    async def transfer(self, number: int, target: int, cents: int) -> None:
        if cents > self.state.cents:
            raise ValueError(f"account {self.context.key} has {self.state.cents} cents")
        await self.book(Entry(number, -cents))
        await self.context.send(self.context.ref(Account, target).book, Entry(number, cents))

    async def book(self, entry: Entry) -> None:
        self.state.cents += entry.cents
        await self.ledger.append(entry)

    @handler(read_only=True)
    async def statement(self) -> tuple[int, list[Entry]]:
        return self.state.cents, [entry async for entry in self.ledger.items()]


async def serve(cluster: str, store: str) -> None:
    async with Node(cluster=cluster, store=store) as node:
        print(node.id, flush=True)
        await asyncio.to_thread(sys.stdin.read)  # ends when the driver closes it, or dies


async def start(*arguments: str) -> asyncio.subprocess.Process:
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(sys.executable, __file__, *arguments, stdin=pipe, stdout=pipe)
    assert process.stdout is not None
    await process.stdout.readline()
    return process


@dataclass
class Bank:
    """Drives the transfers, and kills nodes meanwhile."""

    node: Node
    plan: list[tuple[int, int, int]]
    kills: int
    ended: dict[int, str] = field(default_factory=dict[int, str])

    async def transfer(self, numbers: list[int]) -> None:
        while numbers:
            number = numbers.pop()
            source, target, cents = self.plan[number]
            try:
                await using(self.node.ref(Account, source), timeout=5.0).transfer(number, target, cents)
                self.ended[number] = "done"
            except ValueError:
                self.ended[number] = "refused"
            except CallError, StoreError:  # it has happened wholly or not at all; the ledgers will tell
                self.ended[number] = "unanswered"
                await asyncio.sleep(0.05)

    async def audit(self) -> tuple[int, bool]:
        """Wait for the deposits under way. Return all money, and whether the ledgers and the answers agree."""
        end = time.monotonic() + 30
        while True:
            statements = [await self.node.ref(Account, account).statement() for account in range(ACCOUNTS)]
            booked: dict[int, list[tuple[int, int]]] = defaultdict(list)
            for account, (_, ledger) in enumerate(statements):
                for entry in ledger:
                    booked[entry.transfer].append((entry.cents, account))
            is_right = all(cents == EACH + sum(entry.cents for entry in ledger) for cents, ledger in statements)
            for number, (source, target, cents) in enumerate(self.plan):
                whole = [(-cents, source), (cents, target)]
                if booked[number]:
                    is_right &= sorted(booked[number]) == whole and self.ended[number] != "refused"
                else:
                    is_right &= self.ended[number] != "done"
            if is_right or time.monotonic() > end:
                return sum(cents for cents, _ in statements), is_right
            await asyncio.sleep(0.2)

    async def kill(self, processes: list[asyncio.subprocess.Process], *arguments: str) -> None:
        began = time.monotonic()
        for kill in range(self.kills):
            while len(self.ended) < len(self.plan) * (kill + 1) // (self.kills + 1):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            victim = processes.pop(random.randrange(len(processes)))
            victim.kill()
            await victim.wait()
            print(f"killed a node after {time.monotonic() - began:.1f} s, {len(self.ended)} transfers were done")
            processes.append(await start(*arguments))


async def main(transfers: int, kills: int) -> int:
    pairs = [random.sample(range(ACCOUNTS), 2) for _ in range(transfers)]
    plan = [(source, target, random.randrange(1, EACH // 2)) for source, target in pairs]
    with tempfile.TemporaryDirectory() as folder:
        arguments = "--serve", f"bank-{os.getpid()}", f"sqlite:///{folder}/bank.db"
        processes = [await start(*arguments) for _ in range(NODES)]  # the first founds the cluster, the others join
        try:
            async with asyncio.timeout(LIMIT), Node(cluster=arguments[1], hosts=[]) as node:
                await node.wait_for_members(NODES + 1)
                bank = Bank(node, plan, kills)
                numbers = list(range(transfers))
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(bank.kill(processes, *arguments))
                    for _ in range(AT_ONCE):
                        tasks.create_task(bank.transfer(numbers))
                money, is_right = await bank.audit()
        finally:
            for process in processes:
                process.kill()
            await asyncio.gather(*(process.wait() for process in processes))
    ends = Counter(bank.ended.values())
    print(f"transfers: {ends['done']} done, {ends['refused']} refused, {ends['unanswered']} unanswered")
    each = "each account right" if is_right else "ACCOUNTS ARE WRONG"
    print(f"money: {EACH * ACCOUNTS:,} cents before, {money:,} after, {each}")
    return 0 if is_right else 1


if __name__ == "__main__":
    os.environ.setdefault("RINGCAST_LOG", "critical")
    if sys.argv[1:2] == ["--serve"]:
        run(serve(*sys.argv[2:4]))
        sys.exit(0)
    parser = argparse.ArgumentParser(description="Move money between accounts while nodes are killed.")
    parser.add_argument("--transfers", type=int, default=1000)
    parser.add_argument("--kills", type=int, default=4)
    given = parser.parse_args()
    sys.exit(run(main(given.transfers, given.kills)))
