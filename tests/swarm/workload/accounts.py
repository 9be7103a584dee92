"""Durable actors that keep collections, and that send each other money with `context.send`."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from random import Random

from ringcast import Actor, Context, DurableActor, Node, Queue, Topic, handler, stored_dict, stored_list

from ..record import Contents, Edit, Statement, Transfer, record
from . import traces
from .actors import TIRELESS, Planned, PlannedFatal, call_id, carry_id
from .operations import attempt

ACCOUNTS = range(4)
ARCHIVES = range(2)


def receipts(origin: Node | Context) -> Queue[int]:
    return origin.queue("receipts", int)


def journal(origin: Node | Context) -> Topic[int]:
    return origin.topic("journal", int, keep=3600)


@dataclass
class Balance:
    cents: int = 0
    sent: list[int] = field(default_factory=list[int])
    received: list[int] = field(default_factory=list[int])


class Account(DurableActor[Balance], name="swarm.Account", idle_after=0.5, supervision=TIRELESS):
    async def transfer(self, id: int) -> None:
        transfer, context = record.transfers[id], self.context
        self.state.cents -= transfer.cents
        self.state.sent.append(id)
        await context.send(account(context, transfer.target).deposit, id, transfer.cents)
        if transfer.copy_to == "actor":
            await context.send(context.ref(Auditor, 0).note, id)
        elif transfer.copy_to == "queue":
            await context.send(receipts(context).put, id)
        elif transfer.copy_to == "topic":
            await context.send(journal(context).publish, id)
        if transfer.fails:
            raise Planned(id)

    async def deposit(self, id: int, cents: int) -> None:
        transfer = record.transfers[id]
        self.state.cents += cents
        self.state.received.append(id)
        transfer.carried.append(call_id.get())
        transfer.seen.append(traces.seen())
        record.worked()
        if transfer.seconds:
            await asyncio.sleep(transfer.seconds)
        if transfer.refusals:
            transfer.refusals -= 1
            raise (PlannedFatal if id % 2 else Planned)(id)
        transfer.deposited = record.now

    @handler(read_only=True)
    async def statement(self) -> tuple[int, list[int], list[int]]:
        return self.state.cents, self.state.sent, self.state.received


class SharedAccount(Account, name="swarm.SharedAccount", shares_commit=True): ...


def account(origin: Node | Context, key: int) -> Account:
    return origin.ref(SharedAccount if "shares_commit" in record.on else Account, key)


class Auditor(Actor):
    async def note(self, id: int) -> None:
        record.transfers[id].carried.append(call_id.get())
        record.transfers[id].message_ids.append(self.context.message_id)
        record.worked()


async def transfer(node: Node, rng: Random) -> None:
    async def one(source: int, target: int) -> None:
        crashes = "crashes" in record.on
        made = Transfer(
            source=source,
            target=target,
            cents=rng.randrange(1, 1000),
            seconds=rng.choice([0, 0, 0.05]) if "slow" in record.on else 0,
            fails=rng.random() < 0.1 and crashes,
            refusals=rng.choice([1, 2]) if rng.random() < 0.05 and crashes else 0,
            copy_to=rng.choice(["", "actor", "queue", "topic"]),
        )
        record.transfers[made.id] = made
        carry_id(made)
        with attempt(made, Planned), traces.traced(made, 3):
            await account(node, source).transfer(made.id)

    source, target = rng.choice(ACCOUNTS), rng.choice(ACCOUNTS)
    await asyncio.gather(*(one(source, target) for _ in range(rng.choice([1, 1, 5]))))


async def read_statement(node: Node, key: int) -> Statement:
    return Statement(*await account(node, key).statement())


@dataclass
class Model:
    """What an archive's collections have to hold."""

    lines: list[int] = field(default_factory=list[int])
    index: dict[int, int] = field(default_factory=dict[int, int])


class Archive(DurableActor[Model], name="swarm.Archive", idle_after=0.5, supervision=TIRELESS):
    """Makes each change in its collections and in its state, which have to commit and roll back together."""

    lines = stored_list(int)
    index = stored_dict(int, int)

    async def edit(self, id: int, steps: list[str], fails: bool) -> tuple[Contents, Contents]:
        for step in steps:
            await self._step(id, step)
        found = await self._both()
        if fails:
            raise (PlannedFatal if id % 2 else Planned)(id)
        return found

    @handler(read_only=True)
    async def contents(self) -> tuple[Contents, Contents]:
        return await self._both()

    async def _step(self, id: int, step: str) -> None:
        model = self.state
        if step == "append":
            model.lines.append(id)
            await self.lines.append(id)
        elif step == "extend":
            model.lines.extend([id, -id])
            await self.lines.extend([id, -id])
        elif step == "trim":
            del model.lines[:-4]
            await self.lines.trim(4)
        elif step == "set":
            model.index[id % 7] = id
            await self.index.set(id % 7, id)
        elif step == "pop":
            model.index.pop(id % 7, None)
            await self.index.pop(id % 7)
        elif step == "clear":
            (model.lines if id % 2 else model.index).clear()
            await (self.lines if id % 2 else self.index).clear()
        elif step == "save":
            await self.context.save()
        else:
            await self.context.delete_state()

    async def _both(self) -> tuple[Contents, Contents]:
        lines, index = self.state.lines, self.state.index
        return (list(lines), lines[-2:], len(lines), sorted(index.items()), len(index)), (
            [line async for line in self.lines.items()],
            await self.lines.last(2),
            await self.lines.count(),
            [item async for item in self.index.items()],
            await self.index.count(),
        )


class SharedArchive(Archive, name="swarm.SharedArchive", shares_commit=True): ...


STEPS = {"append": 8, "extend": 3, "trim": 2, "set": 8, "pop": 3, "clear": 1, "save": 1, "delete": 0.5}


async def edit(node: Node, rng: Random) -> None:
    steps = rng.choices(list(STEPS), list(STEPS.values()), k=rng.choice([0, 1, 1, 3]))
    record.edits.append(made := Edit(key=rng.choice(ARCHIVES), steps=steps))
    archive = node.ref(SharedArchive if "shares_commit" in record.on else Archive, made.key)
    fails = rng.random() < 0.15
    with attempt(made, Planned, PlannedFatal):
        made.expected, made.found = await (archive.edit(made.id, steps, fails) if steps else archive.contents())
