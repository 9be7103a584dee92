"""A shop in trouble: its mailer keeps failing, and payments queue up. `main` opens it."""

import asyncio
import json
import os
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from ringcast import Actor, ChildSpec, Cron, DurableActor, Node, OneForOne, Seeds, Supervisor, job, props, tell

CUSTOMERS = int(os.environ.get("SHOP_CUSTOMERS", "3"))
"""Customers in each tick."""
CARD = os.environ.get("SHOP_CARD", "visa")
BLOCK = Path("block")
"""While this file exists, a handler blocks the loop of one node."""


class Price(Actor):
    async def of(self) -> int:
        return 250


class Cart(Actor):
    async def add(self, item: int) -> int:
        return await self.context.ref(Price, item).of()


@dataclass
class Sold:
    items: int = 0


class Stock(DurableActor[Sold], name="shop:Stock"):
    async def take(self) -> None:
        self.state.items += 1
        if self.context.key % 5 == 0:
            await self.context.send(send_receipt, self.state.items)


class Payment(Actor):
    async def charge(self) -> None:
        await asyncio.sleep(0.25)


class Mailer(Actor):
    async def send(self) -> None:
        raise ConnectionError("smtp.shop.test:25 closed the connection")


async def rebuild_index() -> None:
    await asyncio.sleep(600)


@job
async def send_receipt(order: int) -> None:
    await asyncio.sleep(0.3)


@job(schedule=Cron("30 3 * * *"))
async def close_the_day() -> None: ...


def read_from_disk() -> None:
    while BLOCK.exists():
        time.sleep(0.05)


class Storefront(Actor, supervision=OneForOne(max_restarts=100)):
    async def on_start(self) -> None:
        self.ticks = 0
        await tell(self.context.me.open)

    async def open(self) -> None:
        self.mailer = await self.context.spawn(props(Mailer), name="mailer")
        await self.context.queue("invoices", int).put(1)
        await self.context.subscribe(self.context.topic("orders", int), self.ordered)
        for _ in range(40):
            await tell(self.mailer.send)
        self.context.every(0.2, self.tick)

    async def ordered(self, number: int) -> None:
        for _ in range(2):
            await tell(self.context.ref(Payment, CARD).charge)
        await tell(self.context.ref(Stock, number % 20).take)

    async def tick(self) -> None:
        read_from_disk()
        self.ticks += 1
        await self.context.topic("orders", int).publish(self.ticks)
        for number in range(self.ticks * CUSTOMERS, (self.ticks + 1) * CUSTOMERS):
            await tell(self.context.ref(Cart, f"c-{number % 1200}").add, number % 40)


class Backoffice(Supervisor):
    def children(self) -> Sequence[ChildSpec]:
        return [ChildSpec(props(Storefront), name="front")]


async def main(seed: str) -> None:
    async with Node(discovery=[Seeds([seed])], bootstrap="join", labels={"zone": "c"}, http="127.0.0.1:0") as node:
        await node.supervise(Backoffice, "office")
        print(json.dumps({"node": node.id, "address": node.address, "http": node.http_address}), flush=True)
        await node.submit(rebuild_index)
