"""Durable actors whose turns also write a table of the application, with `context.transaction`."""

from __future__ import annotations

import asyncio
from random import Random

from ringcast import DurableActor, Node, handler, start, using

from ..record import Booking, record
from .actors import TIRELESS, Planned
from .operations import attempt

KEYS = range(3)
WAYS = ("call", "call", "message", "step", "block")


class Bookkeeper(DurableActor[list[int]], name="swarm.Bookkeeper", idle_after=0.5, supervision=TIRELESS):
    """Each booking adds its id to the table, to the state, and by a message to the state of a `Controller`."""

    async def book(self, id: int) -> None:
        booking = record.bookings[id]
        record.worked()
        session = await self.context.transaction(record.booked_rows)
        session.add(id)
        self.state.append(id)
        await self.context.send(self.context.ref(Controller, booking.key).note, id)
        if booking.seconds:
            await asyncio.sleep(booking.seconds)
        if booking.refusals:
            booking.refusals -= 1
            raise Planned(id)

    async def book_by_message(self, id: int) -> None:
        await self.context.send(self.book, id)

    @handler(resumable=True)
    async def book_in_a_step(self, id: int) -> None:
        await self.context.step("book", self.book, id, tries=2)

    @handler(background=True)
    async def book_in_a_block(self, id: int) -> None:
        async with self.context.turn():
            await self.book(id)


class Controller(DurableActor[list[int]], name="swarm.Controller", idle_after=0.5, supervision=TIRELESS):
    async def note(self, id: int) -> None:
        self.state.append(id)
        record.worked()


def _lose_connections(ids: list[int]) -> None:
    for id in ids:
        if record.bookings[id].lost_commits:
            record.bookings[id].lost_commits -= 1
            raise ConnectionResetError("planned loss of the connection")


async def book(node: Node, rng: Random) -> None:
    has_crashes = "crashes" in record.on
    booking = Booking(
        key=rng.choice(KEYS),
        way=rng.choice(WAYS),
        seconds=rng.choice([0, 0, 0.05]) if "slow" in record.on else 0,
        refusals=int(rng.random() < 0.1 and has_crashes),
        lost_commits=rng.choice([1, 3]) if rng.random() < 0.1 and has_crashes else 0,
    )
    record.bookings[booking.id] = booking
    record.booked_rows.check = _lose_connections
    keeper = node.ref(Bookkeeper, booking.key)
    keyed = using(keeper, idempotency_key=str(booking.id))
    with attempt(booking, Planned):
        if booking.way == "call":
            await (keyed if "keys" in record.on else keeper).book(booking.id)
        elif booking.way == "message":
            await keeper.book_by_message(booking.id)
        elif booking.way == "step":
            await start(keyed.book_in_a_step, booking.id)
        else:
            await keeper.book_in_a_block(booking.id)


async def read_books(node: Node) -> None:
    """Read the states without activating their actors."""
    for key in KEYS:
        booked = await node.read(node.ref(Bookkeeper, key)) or []
        noted = await node.read(node.ref(Controller, key)) or []
        record.survey.booked[key] = booked, noted
