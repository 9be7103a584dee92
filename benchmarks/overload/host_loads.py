"""The kinds of background work in `host`. Each load prepares its items, yields, and then starts the work."""

import asyncio
import importlib
import time
from collections.abc import AsyncIterator, Callable
from typing import Any, cast

import asyncpg
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from ringcast import Actor, At, DurableActor, Node, handler, job, tell
from ringcast.runtime.durable.rows.row_names import row_id


class Application:
    """The resources that the service's process shares among its background work."""

    database: str
    pool: Any
    sessions: Any
    finished = 0


async def wait_until_finished(count: int, seconds: float) -> None:
    """Wait until so many items are finished, for at most `seconds`."""
    deadline = time.monotonic() + seconds
    while Application.finished < count and time.monotonic() < deadline:  # noqa: ASYNC110 - an event would slow each item
        await asyncio.sleep(0.01)


async def insert(number: int) -> None:
    await Application.pool.execute("INSERT INTO entries VALUES ($1)", number)
    Application.finished += 1


@job(name="host.insert")
async def insert_job(number: int) -> None:
    await insert(number)


class Device(Actor, name="host.Device"):
    async def note(self) -> None:
        Application.finished += 1


class Order(DurableActor[int], name="host.Order"):
    async def note(self) -> None:
        self.state += 1
        Application.finished += 1

    async def note_at(self, when: float) -> None:
        await self.context.remind("due", At(when), self.note)

    async def book(self) -> None:
        session = await self.context.transaction(Application.sessions)
        await session.execute(text("INSERT INTO entries VALUES (:key)"), {"key": self.context.key})
        await self.note()

    @handler(resumable=True, from_sql=True)
    async def place(self) -> None:
        await self.context.step("book", self.book)


async def idle(node: Node, count: int) -> AsyncIterator[None]:
    yield


async def jobs(node: Node, count: int) -> AsyncIterator[None]:
    async with Application.pool.acquire() as connection, connection.transaction():
        for number in range(count):
            await node.send(connection, insert_job, number)
        yield


async def tells(node: Node, count: int) -> AsyncIterator[None]:
    yield
    for key in range(count):
        await tell(node.ref(Device, key).note)


async def durable_tells(node: Node, count: int) -> AsyncIterator[None]:
    yield
    for key in range(count):
        await tell(node.ref(Order, key).note)


async def reminders(node: Node, count: int) -> AsyncIterator[None]:
    await node.ref(Order, 0).note_at(time.time() + 2)
    # Copying a row is quicker than calling each actor, and leaves them out of memory.
    await Application.pool.execute(
        """INSERT INTO ringcast_state SELECT copy.* FROM ringcast_state AS model, unnest($2::text[]) AS name,
        jsonb_populate_record(model, jsonb_build_object('id', name)) AS copy WHERE model.id = $1""",
        row_id("host.Order", 0),
        [row_id("host.Order", key) for key in range(1, count)],
    )
    await wait_until_finished(2, 60)  # A poll has then found the copies.
    yield


async def workflows(node: Node, count: int) -> AsyncIterator[None]:
    url = Application.database.replace("postgresql:", "postgresql+psycopg:")
    engine = create_async_engine(url, pool_size=5, max_overflow=0, pool_pre_ping=True)
    Application.sessions = async_sessionmaker(engine)
    await node.ref(Order, 0).place()  # imports the driver
    statement = "SELECT ringcast_send('host.Order', n, 'place') FROM generate_series(1, $1) AS n"
    await Application.pool.execute(statement, count)
    yield


async def pgqueuer(node: Node, count: int) -> AsyncIterator[None]:
    """Run PgQueuer's worker in the service's event loop, with batches as large as the default limit of a `@job`."""
    library = importlib.import_module("pgqueuer")
    connection = await cast("Any", asyncpg).connect(Application.database)
    queries = library.Queries(library.AsyncpgDriver(connection))
    await queries.install()
    await queries.enqueue(["work"] * count, [b"%d" % number for number in range(count)], [0] * count)
    await Application.pool.execute("ANALYZE pgqueuer")

    async def work(entry: Any) -> None:
        await insert(int(entry.payload))

    manager = library.QueueManager(queries)
    manager.entrypoint("work")(work)
    working = asyncio.create_task(manager.run(batch_size=10, max_concurrent_tasks=20))
    await wait_until_finished(1, 60)  # Its start is not counted, and nor is the node's.
    yield
    await working


LOADS: dict[str, Callable[[Node, int], AsyncIterator[None]]] = {
    load.__name__: load for load in (idle, jobs, tells, durable_tells, reminders, workflows, pgqueuer)
}
