"""Durable actors that pass a message on and then end, by deletion, expiry or erasure. Their keys are used again."""

from __future__ import annotations

import asyncio
from contextlib import AbstractContextManager, nullcontext, suppress
from random import Random
from unittest import mock

from ringcast import After, Context, DurableActor, Node, RingcastError, handler
from ringcast.testing import Cluster

from ..record import Erasure, Name, Visit, record
from .actors import TIRELESS
from .operations import attempt

GUESTS = [Name(kind, key) for kind in ("Guest", "Lodger") for key in range(6)]
ERASED = [name for name in GUESTS if name.key == 0]
ROWS = '["swarm.ends.'

WALK = 15.0
"""Seconds between two searches for what a crash has left, instead of an hour."""

ARCHIVE_GRACE = 60.0
"""Seconds for which the store keeps an archived run after its expiry."""


class Guestbook(DurableActor[list[int]], name="swarm.ends.Guestbook", idle_after=0.5, supervision=TIRELESS):
    async def sign(self, id: int) -> None:
        self.state.append(id)
        record.worked()


class Lodger(DurableActor[int], name="swarm.ends.Lodger", idle_after=0.2, expire_after=1, supervision=TIRELESS):
    async def visit(self, id: int, stop: int) -> int:
        """Send the visit on along its route, and at last to the guestbook."""
        route, context = record.visits[id].route, self.context
        self.state += 1
        record.worked()
        if stop + 1 < len(route):
            await context.send(_guest(context, route[stop + 1]).visit, id, stop + 1)
        else:
            await context.send(context.ref(Guestbook, 0).sign, id)
        await self._go()
        return context.epoch

    @handler(resumable=True, keep=1)
    async def check_in(self) -> None:
        """Leave an archived run and a fired reminder, which must not keep the row for ever."""
        await self.context.step("plan", self._plan)

    async def _plan(self) -> None:
        await self.context.remind("ring", After(0.01), self.ring)

    async def ring(self) -> None:
        record.worked()

    async def check_out(self) -> None:
        await self._go()

    async def _go(self) -> None:
        pass


class Guest(Lodger, name="swarm.ends.Guest", expire_after=None):
    async def _go(self) -> None:
        await self.context.delete_state()


def _guest(origin: Node | Context, name: Name) -> Lodger:
    return origin.ref(Guest if name.kind == "Guest" else Lodger, name.key)


def frequent_walks() -> AbstractContextManager[object]:
    if "ends" not in record.on:
        return nullcontext()
    return mock.patch.multiple("ringcast.runtime.durable.poll", PRUNE_INTERVAL=WALK, FIRST_PRUNE=(10.0, WALK))


async def visit(node: Node, rng: Random) -> None:
    await _visit(node, rng.sample(GUESTS, rng.choice([1, 2, 3])))


async def come_back(node: Node, rng: Random) -> None:
    """Visit an actor that nobody else calls: anew, after it has gone idle, and after its row has gone."""
    name = Name(rng.choice(GUESTS).kind, f"own {next(record.ids)}")
    for pause in (0, 0.4, 3):
        await asyncio.sleep(pause)
        await _visit(node, [name])


async def _visit(node: Node, route: list[Name]) -> None:
    # A wrong date may put the archive's expiry far ahead.
    checks_in = "dropped_parts" in record.on and "date" not in record.on
    has_checked_in = False  # After an error the run may go on, and store a state after the visit has deleted it.
    if checks_in:
        record.check_ins.append(route[0])
        with suppress(RingcastError):
            await _guest(node, route[0]).check_in()
            has_checked_in = True
        await asyncio.sleep(0.1)
    made = Visit(route=route)
    record.visits[made.id] = made
    with attempt(made):
        made.epoch = await _guest(node, made.route[0]).visit(made.id, 0)
        if has_checked_in:
            record.check_ins.remove(route[0])


async def erase(node: Node, rng: Random) -> None:
    record.erasures.append(made := Erasure(target=rng.choice(ERASED)))
    with attempt(made):
        await node.erase(_guest(node, made.target))


async def read_guestbook(node: Node) -> None:
    record.survey.signatures = await node.read(node.ref(Guestbook, 0)) or []


async def _check_out(node: Node) -> None:
    """Delete the states that a check-in has stored, and that the visit of a lost caller would have deleted."""
    for name in record.check_ins:
        await _guest(node, name).check_out()


async def wait_until_gone(c: Cluster) -> None:
    """Note the rows and receipts that outlast three searches."""
    await c.running[0].run(_check_out)
    end = c.now + 3 * WALK + (ARCHIVE_GRACE if "dropped_parts" in record.on else 0)
    while (left := await _remains(c)) and c.now < end:  # noqa: ASYNC110
        await asyncio.sleep(1)
    record.survey.remains = left


async def _remains(c: Cluster) -> list[tuple[str, str]]:
    left: list[tuple[str, str]] = []
    heads, _ = await c.sim.store.heads(ROWS, None)
    for row, *_, size in heads:
        if "Guestbook" in row:
            left += [("receipt", f"{key} in {row}") for key, _ in await c.sim.store.items(row, None, 3)]
        elif not (size and "Lodger" in row and record.had("date")):  # a wrong date may put its expiry far ahead
            left.append(("state" if size else "row", row))
    return left
