"""xoscar's side: ``with_xoscar local|server|ADDRESS``. It runs in xoscar's environment, without TLS."""

import asyncio
import itertools
import sys
import time

import uvloop
import xoscar

from .order import ORDER, price
from .worker import IN_FLIGHT, Load, free_address, serve


class Till(xoscar.Actor):
    async def charge(self, cents):
        return price(cents) if cents else 0

    async def charge_later(self, cents):
        await asyncio.sleep(0)
        return price(cents) if cents else 0

    async def confirm(self, order):
        return order if price(order.cents) else order.model_copy()


class Clerk(xoscar.Actor):
    async def __post_create__(self):
        self._till = await xoscar.actor_ref(address=self.address, uid="front")

    async def charge(self, cents):
        return await self._till.charge(cents)


class ArraySink(xoscar.Actor):
    async def take(self, arrays):
        return time.process_time()


async def main(role):
    here = (await xoscar.create_actor_pool(free_address(), n_process=0)).external_address
    if role in ("local", "server"):
        await xoscar.create_actor(Till, address=here, uid="front")
        for key in range(IN_FLIGHT):
            await xoscar.create_actor(Till, address=here, uid=f"own {key}")
            await xoscar.create_actor(Clerk, address=here, uid=f"clerk {key}")
    address, in_flight = (here, 1) if role in ("local", "server") else (role, IN_FLIGHT)

    # Only `actor_ref` gives the quick, direct reference to an actor of this process.
    till, keys = await xoscar.actor_ref(address=address, uid="front"), itertools.count()
    own = [await xoscar.actor_ref(address=address, uid=f"own {key}") for key in range(in_flight)]
    clerks = [await xoscar.actor_ref(address=address, uid=f"clerk {key}") for key in range(in_flight)]

    async def first(cents):
        uid = str(next(keys))
        await xoscar.create_actor(Till, address=address, uid=uid)
        return await (await xoscar.actor_ref(address=address, uid=uid)).charge(cents)

    loads = {
        "plain": Load([lambda cents: till.charge(cents)] * in_flight),
        "single": Load([lambda cents: till.charge(cents)]),
        "second": Load([lambda cents, clerk=clerk: clerk.charge(cents) for clerk in clerks]),
        "suspends": Load([lambda cents, one=one: one.charge_later(cents) for one in own]),
        "model": Load([lambda _: till.confirm(ORDER)] * in_flight, ORDER),
        "first": Load([first]),
    }
    await serve(loads, here)


if __name__ == "__main__":
    uvloop.run(main(*sys.argv[1:]))
