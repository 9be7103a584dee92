"""Senders and nodes in processes of their own, which a test kills. They fork from one that has imported everything."""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
from collections.abc import Callable, Generator
from multiprocessing.process import BaseProcess

import ringcast
from ringcast import Client
from tests.integration.enqueue.libraries import Order, place
from tests.integration.enqueue.shop import NOWHERE, TIMEOUT, Database

_IMPORTED_ON_FIRST_USE = [
    "django.db.backends.postgresql.base",
    "ringcast.runtime.clients.enqueue",
    "ringcast.runtime.stores.postgresql.store",
    "sqlalchemy.dialects.postgresql",
]


@contextlib.contextmanager
def process(program: Callable[..., None], *arguments: object) -> Generator[BaseProcess]:
    """Run a function of this module in a new process, which is killed when the block ends."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__, *_IMPORTED_ON_FIRST_USE])
    child = context.Process(target=program, args=arguments)
    child.start()
    try:
        yield child
    finally:
        child.kill()
        child.join()
        child.close()


def place_order(library: str, order: Order) -> None:
    asyncio.run(place(library, Client(NOWHERE), ringcast.connect(NOWHERE), order))


def run_node(store: str) -> None:
    async def serve() -> None:
        async with Database(store, None).node():
            await asyncio.sleep(TIMEOUT)

    asyncio.run(serve())
