"""The actors that are timed and counted. They use only what the earlier commit of the comparison offers too."""

import asyncio
import time
from typing import ClassVar

from ringcast import Actor, Ref, handler, tell

from .order import Order, price


class Till(Actor):
    async def charge(self, cents: int) -> int:
        return price(cents) if cents else 0

    @handler(timeout=30)
    async def charge_in_time(self, cents: int) -> int:
        return price(cents) if cents else 0

    @handler(read_only=True)
    async def quote(self, cents: int) -> int:
        return price(cents) if cents else 0

    async def charge_later(self, cents: int) -> int:
        await asyncio.sleep(0)
        return price(cents) if cents else 0

    async def echo(self, value: object) -> object:
        return value

    async def confirm(self, order: Order) -> Order:
        return order if price(order.cents) else order.model_copy()


class Clerk(Actor):
    """Asks a till before it answers."""

    _till: Ref[Till] | None = None

    async def charge(self, cents: int) -> int:
        if self._till is None:
            self._till = self.context.ref(Till, "behind")
        return await self._till.charge(cents)


class Bouncer(Actor):
    """Tells another, which tells it back, until no tell is left."""

    arrivals: ClassVar[list[asyncio.Future[None]]] = []

    async def bounce(self, other: Ref[Bouncer], left: int) -> None:
        if left:
            await tell(other.bounce, self.context.me, left - 1)
        else:
            self.arrivals.pop().set_result(None)


class ArraySink(Actor):
    async def take(self, arrays: object) -> float:
        return time.process_time()
