"""The application of these tests: a table of orders, and an actor that records what it was sent."""

from __future__ import annotations

import asyncio
import contextlib
import uuid
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from datetime import date
from typing import Any, cast

import asyncpg

from ringcast import DurableActor, Node, handler
from tests.servers import Server

connect = cast("Any", asyncpg).connect

TIMEOUT = 60.0

NOWHERE = ["127.0.0.1:1"]
"""The address for clients that are never connected."""


@dataclass
class Address:
    city: str
    since: date


class Ledger(DurableActor[list[tuple[Any, str | None]]], name="enqueue.Ledger"):
    """Keeps each value that it gets, with the id of its message."""

    @handler(from_sql=True)
    async def record(self, number: int, padding: str = "") -> None:
        self.state.append((number, self.context.message_id))

    @handler(from_sql=True)
    async def move(self, to: Address) -> None:
        self.state.append((f"{to.city} {to.since.year}", self.context.message_id))

    async def wipe(self) -> None:
        self.state.clear()

    @handler(resumable=True, from_sql=True, expose=True)
    async def place(self, number: int) -> int:
        await self.context.step("record", self.record, number)
        return 2 * number

    @handler(read_only=True)
    async def entries(self) -> list[tuple[Any, str | None]]:
        return self.state


@dataclass
class Database:
    """A database's address, and a superuser's connection to it."""

    address: str
    admin: Any

    def node(self, *, store: str | None = None, hosts: tuple[str, ...] = (), **options: Any) -> Node:
        """Return a lone node that hosts `Ledger`, and keeps its state in this database."""
        return Node(discovery=[], store=store or self.address, hosts=[__name__, *hosts], **options)

    async def orders(self) -> list[int]:
        return [row[0] for row in await self.admin.fetch("SELECT id FROM orders ORDER BY id")]

    async def role(self, *grants: str) -> str:
        """Create a role with some privileges, and return an address that logs in as it."""
        name = f"role_{uuid.uuid4().hex}"
        await self.admin.execute(f"CREATE ROLE {name} LOGIN; " + "".join(f"GRANT {one} TO {name};" for one in grants))
        return self.address.replace("//ringcast@", f"//{name}@")


@contextlib.asynccontextmanager
async def new_database(server: Server) -> AsyncGenerator[Database]:
    name = f"shop_{uuid.uuid4().hex}"
    async with connected(server.address) as connection:
        await connection.execute(f"CREATE DATABASE {name}")
    address = f"{server.address.rpartition('/')[0]}/{name}"
    async with connected(address) as admin:
        await admin.execute("CREATE TABLE orders (id integer PRIMARY KEY)")
        yield Database(address, admin)


@contextlib.asynccontextmanager
async def connected(address: str) -> AsyncGenerator[Any]:
    connection = await connect(address)
    try:
        yield connection
    finally:
        await connection.close()


async def recorded(node: Node, key: Any, count: int) -> list[Any]:
    """Wait until a ledger has at least `count` values, and return them."""
    async with asyncio.timeout(TIMEOUT):
        while len(entries := await node.ref(Ledger, key).entries()) < count:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
    return [value for value, _ in entries]
