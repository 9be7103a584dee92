"""The actors of the fault test, and a program that runs them in processes which the test may kill.

Each order is booked once, by a call, a sent message or a step. That writes a row, the order's state, and a message to
its auditor.

As a program, ``orders.py LIBRARY STORE TABLES WAY`` forks a node for each line of its input, which has the key of an
order and that of the one before. The node finishes the earlier order, prints its process id, and books the new one
after a further line.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import sys
import traceback
from collections.abc import AsyncIterator
from typing import Any

from ringcast import NOT_SENT, DurableActor, Node, NodeConfig, StoreError, handler, provided, using
from tests.integration.tables.libraries import Source, add_entry, open_source, providing

WAYS = ("call", "message", "step")

WAIT_LIMIT = 120.0
"""Seconds for anything that has to happen."""


class Auditor(DurableActor[int], name="tables.Auditor"):
    async def note(self) -> None:
        self.state += 1


class Order(DurableActor[int], name="tables.Order"):
    source: Any = provided(Source)

    async def book(self) -> int:
        session = await self.context.transaction(self.source)
        await add_entry(session, self.context.key, 1)
        self.state += 1
        await self.context.send(self.context.ref(Auditor, self.context.key).note)
        return self.state

    async def book_by_message(self) -> None:
        await self.context.send(self.book)

    @handler(resumable=True)
    async def book_in_a_step(self) -> int:
        return await self.context.step("book", self.book)

    async def booked(self) -> int:
        """Return the state, once the turns before have ended."""
        return self.state


@contextlib.asynccontextmanager
async def shop(library: str, store: str, tables: str, **config: Any) -> AsyncIterator[Node]:
    """Run a node whose actors reach the application's tables at an address of their own, with one connection."""
    async with (
        open_source(library.removesuffix(" pooled"), tables, size=1, is_pooled=library.endswith(" pooled")) as source,
        Node(
            discovery=[],
            store=store,
            provide=providing(source),
            config=NodeConfig(ask_timeout=WAIT_LIMIT, task_slots=0, **config),
        ) as node,
    ):
        yield node


async def book(node: Node, way: str, key: str) -> int:
    """Book an order, and return how often it was booked as far as the caller can tell."""
    order = using(node.ref(Order, key), idempotency_key="book")
    if way == "step":
        return await order.book_in_a_step()
    if way == "message":
        await order.book_by_message()
        async with asyncio.timeout(WAIT_LIMIT):
            while not await node.ref(Order, key).booked():  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        return 1
    try:
        return await order.book()
    except StoreError as error:
        if error.certainty is NOT_SENT and error.is_transient:
            return 0
        raise


async def warm_up(node: Node, key: str) -> None:
    """Have the pool hold a live connection that has seen the statements, so that only a turn's packets follow."""
    async with asyncio.timeout(WAIT_LIMIT):
        while not await book(node, "call", f"before {key}"):
            pass


async def booked_and_audited(node: Node, key: str) -> tuple[int, int]:
    """Return an order's state, and that of its auditor once that has caught up."""
    booked = await node.ref(Order, key).booked()
    async with asyncio.timeout(WAIT_LIMIT):
        while (audited := await node.read(node.ref(Auditor, key)) or 0) < booked:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    return booked, audited


# ---- the program ---------------------------------------------------------------------------------


def _read_line() -> str:
    """Read without a buffer, because the forked processes share the input."""
    line = b""
    while (byte := os.read(0, 1)) not in (b"\n", b""):
        line += byte
    return line.decode()


async def _live(library: str, store: str, tables: str, way: str, key: str, earlier: str) -> None:
    async with shop(library, store, tables) as node:
        if way != "call" and earlier != "none":  # or it would go on later, among the packets that are counted
            await book(node, way, earlier)
        await warm_up(node, key)
        print(os.getpid(), flush=True)
        await asyncio.to_thread(_read_line)
        print(await book(node, way, key), flush=True)
        await asyncio.sleep(WAIT_LIMIT)  # it is killed in any case


async def _import_everything(library: str, store: str, tables: str, way: str) -> None:
    async with shop(library, store, tables) as node:
        await book(node, way, "first")


def main() -> None:
    library, store, tables, way = sys.argv[1:]
    asyncio.run(_import_everything(library, store, tables, way))  # once, and not in each forked process
    gc.freeze()
    while line := _read_line():
        if (child := os.fork()) == 0:
            try:
                asyncio.run(_live(library, store, tables, way, *line.split()))
            except BaseException:
                traceback.print_exc()
            finally:
                os._exit(1)
        os.waitpid(child, 0)
        print("ended", flush=True)
