"""Dask's side: ``with_dask local|server|ADDRESS``. It runs in Dask's environment, without TLS.

Calls go directly to the worker, and async methods run on its event loop instead of a thread. The profiler and the
dashboards are off. Local calls use the in-process transport.
"""

import asyncio
import logging
import sys

import dask
import uvloop
from distributed import Client, Scheduler, Worker
from distributed.comm import inproc

from .order import ORDER, price
from .worker import IN_FLIGHT, Load, serve


class Till:
    async def charge(self, cents):
        return price(cents) if cents else 0

    def charge_directly(self, cents):
        return price(cents) if cents else 0

    async def charge_later(self, cents):
        await asyncio.sleep(0)
        return price(cents) if cents else 0

    async def confirm(self, order):
        return order if price(order.cents) else order.model_copy()


class Clerk:
    def __init__(self, till):
        self._till = till

    def charge(self, cents):
        # Only a synchronous method calls an actor of the same worker without going through a socket.
        return self._till.charge_directly(cents).result()


async def start_cluster(transport):
    """Start a scheduler and a worker in this process, and return the scheduler's address."""
    # Each has an HTTP server even without a dashboard, which by default listens on all interfaces.
    options = {"dashboard": False, "dashboard_address": "127.0.0.1:0", **transport}
    scheduler = await Scheduler(**options)
    await Worker(scheduler.address, nthreads=1, memory_limit=0, **options)
    return scheduler.address


async def main(role):
    logging.getLogger("distributed").setLevel(logging.ERROR)
    dask.config.set({"distributed.worker.profile.enabled": False})
    inproc.global_manager._ip = "127.0.0.1"  # Dask would look for the interface that leads to a public DNS server.
    if role == "server":
        await serve({}, await start_cluster({"host": "127.0.0.1", "port": 0}))
    address = await start_cluster({"protocol": "inproc"}) if role == "local" else role
    in_flight = 1 if role == "local" else IN_FLIGHT
    client = await Client(address, asynchronous=True, direct_to_workers=True)

    def create(cls, *arguments):
        return client.submit(cls, *arguments, actor=True, pure=False)

    till = await create(Till)
    own = await client.gather([create(Till) for _ in range(in_flight)])
    clerks = await client.gather([create(Clerk, till) for _ in range(in_flight)])
    created = []  # Dask deletes an actor that has no reference, which must not be timed.

    async def first(cents):
        created.append(await create(Till))
        return await created[-1].charge(cents)

    loads = {
        "plain": Load([till.charge] * in_flight),
        "single": Load([till.charge]),
        "second": Load([clerk.charge for clerk in clerks]),
        "suspends": Load([one.charge_later for one in own]),
        "model": Load([lambda _: till.confirm(ORDER)] * in_flight, ORDER),
        "first": Load([first]),
    }
    await serve(loads)


if __name__ == "__main__":
    # Classes of `__main__` would be pickled by value for each new actor.
    from benchmarks.calls import with_dask

    uvloop.run(with_dask.main(*sys.argv[1:]))
