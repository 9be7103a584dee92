"""The four ways in which an application reaches PostgreSQL, behind one interface, so that each test runs with all."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import Any, NewType, cast

import asyncpg
import psycopg
import psycopg_pool
from sqlalchemy import BigInteger, text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

LIBRARIES = ("sqlalchemy+asyncpg", "sqlalchemy+psycopg", "asyncpg", "psycopg")

Source = NewType("Source", object)
"""The key under which a node provides a session factory or a pool."""

TABLES = """
CREATE TABLE entries (id bigserial PRIMARY KEY, actor text NOT NULL, number bigint NOT NULL);
CREATE TABLE names (name text PRIMARY KEY);
CREATE TABLE late_names (name text UNIQUE DEFERRABLE INITIALLY DEFERRED);
"""
"""Nothing in `entries` is unique, so a turn that commits twice shows as two rows."""


class Base(DeclarativeBase): ...


class Entry(Base):
    __tablename__ = "entries"
    id: Mapped[int] = mapped_column(BigInteger, primary_key=True)
    actor: Mapped[str]
    number: Mapped[int] = mapped_column(BigInteger)


class Name(Base):
    __tablename__ = "names"
    name: Mapped[str] = mapped_column(primary_key=True)


@contextlib.asynccontextmanager
async def open_source(
    library: str, address: str, *, size: int = 4, wait: float = 30, is_pooled: bool = False, **engine_options: Any
) -> AsyncIterator[Any]:
    """Yield a source for `context.transaction`, with the settings that a pooler needs if it `is_pooled`."""
    plain = {"ssl": False} if library.endswith("asyncpg") else {"sslmode": "disable", "gssencmode": "disable"}
    options: dict[str, Any] = dict(plain)
    if is_pooled:
        options |= {"statement_cache_size": 0} if library.endswith("asyncpg") else {"prepare_threshold": None}
    if library == "asyncpg":
        pool = await cast("Any", asyncpg).create_pool(address, min_size=0, max_size=size, **options)
        try:
            yield pool
        finally:
            await pool.close()
    elif library == "psycopg":
        # The pool's own pause before it connects again is a second.
        async with psycopg_pool.AsyncConnectionPool(
            address, min_size=1, max_size=size, timeout=wait, kwargs=options, open=False
        ) as psycopg_connections:
            yield psycopg_connections
    else:
        if is_pooled and library.endswith("asyncpg"):
            options |= {"prepared_statement_cache_size": 0, "prepared_statement_name_func": lambda: ""}
        url = address.replace("postgresql:", f"postgresql+{library.partition('+')[2]}:")
        engine = create_async_engine(
            url, pool_size=size, max_overflow=0, pool_timeout=wait, connect_args=options, **engine_options
        )
        try:
            yield async_sessionmaker(engine)
        finally:
            await engine.dispose()


def providing(source: Any) -> dict[Any, Any]:
    """Return a node's ``provide=``. A pool that a provider returned would be closed with the node."""

    async def lend() -> AsyncIterator[Any]:
        yield source

    return {Source: lend}


async def add_entry(session: Any, actor: object, number: int) -> None:
    """Insert a row in the library's usual way. SQLAlchemy sends it only with the last flush."""
    if isinstance(session, AsyncSession):
        session.add(Entry(actor=str(actor), number=number))
    elif isinstance(session, psycopg.AsyncConnection):
        await cast("Any", session).execute("INSERT INTO entries (actor, number) VALUES (%s, %s)", (str(actor), number))
    else:
        await session.execute("INSERT INTO entries (actor, number) VALUES ($1, $2)", str(actor), number)


async def run_sql(session: Any, statement: str) -> Any:
    """Run a statement, and return its first value if it is a query."""
    is_query = statement.startswith(("SELECT", "SHOW"))
    if isinstance(session, AsyncSession):
        result = await session.execute(text(statement))
        return result.scalar() if is_query else None
    if isinstance(session, psycopg.AsyncConnection):
        cursor = await cast("Any", session).execute(statement)
        return (await cursor.fetchone())[0] if is_query else None
    return await session.fetchval(statement)


def savepoint(session: Any) -> Any:
    """Return a block that is undone alone if it raises."""
    return session.begin_nested() if isinstance(session, AsyncSession) else session.transaction()


def borrow(source: Any) -> Any:
    """Return a block with a session or connection of the source, as a view would take it."""
    if isinstance(source, async_sessionmaker):
        return cast("Any", source).begin()
    return (
        cast("Any", source).connection() if isinstance(source, psycopg_pool.AsyncConnectionPool) else source.acquire()
    )


class Database:
    """A database with `TABLES`, and a connection of the test's own to it."""

    def __init__(self, address: str, connection: Any) -> None:
        self.address = address
        self.connection = connection

    async def numbers(self, actor: object) -> list[int]:
        """Return the committed entries of an actor, in order."""
        rows = await self.connection.fetch("SELECT number FROM entries WHERE actor = $1 ORDER BY id", str(actor))
        return [row["number"] for row in rows]

    async def open_transactions(self) -> int:
        """Count the application's. Behind a pooler, the store opens a short one on each new connection."""
        query = """SELECT count(*) FROM pg_stat_activity
            WHERE datname = current_database() AND application_name <> 'ringcast'
            AND state LIKE 'idle in transaction%'"""
        return cast("int", await self.connection.fetchval(query))
