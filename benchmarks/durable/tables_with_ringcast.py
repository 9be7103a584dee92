"""ringcast beside the application's table: ``tables_with_ringcast DATABASE``."""

import sys
from collections.abc import Callable
from functools import partial

from sqlalchemy import func, select
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_sessionmaker, create_async_engine

from benchmarks.calls.worker import serve
from ringcast import DurableActor, Node, NodeConfig, handler, provided, run
from tests.integration.tables.packet_proxy import packet_proxy

from .loads import STEPS
from .orders import POOL, Base, Delays, Entry, Inserts, arrived, sent_and_arrived

PATIENT = NodeConfig(ask_timeout=300)
"""On a busy machine, 64 runs at once may take longer than the default."""

TRANSACTIONS = 20
"""In one round of `RoundTrips`."""


class Order(DurableActor[int], name="benchmarks.Order"):
    sessions = provided(async_sessionmaker[AsyncSession])

    async def book(self) -> None:
        session = await self.context.transaction(self.sessions)
        session.add(Entry(name=self.context.key))

    async def begin(self) -> None:
        arrived(str(self.context.key))

    @handler(resumable=True)
    async def one_step(self) -> None:
        await self.context.step("book", self.book)
        arrived(str(self.context.key))

    @handler(resumable=True)
    async def ten_steps(self) -> None:
        for number in range(STEPS):
            await self.context.step(f"book {number}", self.book)


def _engine(database: str) -> AsyncEngine:
    return create_async_engine(database.replace("postgresql:", "postgresql+asyncpg:"), pool_size=POOL, max_overflow=0)


async def _order(engine: AsyncEngine, node: Node, method: str | None, name: str) -> None:
    """Insert a row, and in the same transaction send a message if `method` names one."""
    async with AsyncSession(engine) as session, session.begin():
        session.add(Entry(name=name))
        if method is not None:
            await node.send(session, getattr(node.ref(Order, name), method))


class RoundTrips:
    """Counts the requests that `send` adds to a transaction. The stage takes the count for microseconds."""

    def __init__(self, engine: AsyncEngine, node: Node, requests: Callable[[], int]) -> None:
        self._order = partial(_order, engine, node)
        self._requests = requests

    async def warm_up(self) -> None:
        await self._order("begin", "first")

    async def round(self, seconds: float) -> tuple[int, float]:
        return TRANSACTIONS, (await self._count("begin") - await self._count(None)) / 1e6

    async def _count(self, method: str | None) -> int:
        before = self._requests()
        for _ in range(TRANSACTIONS):
            await self._order(method, "counted")
        return self._requests() - before


async def main(database: str) -> None:
    of_views, of_actors = _engine(database), _engine(database)
    async with of_views.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)

    async def count_rows() -> int:
        async with of_views.connect() as connection:
            return int(await connection.scalar(select(func.count(Entry.id))) or 0)

    provide = {async_sessionmaker[AsyncSession]: lambda: async_sessionmaker(of_actors)}
    async with (
        Node(discovery=[], store=database, provide=provide, config=PATIENT) as node,
        packet_proxy(database) as proxy,
    ):
        send = partial(_order, of_views, node)
        await serve(
            {
                "trips": RoundTrips(_engine(proxy.address), node, lambda: proxy.requests),
                "delay": Delays(partial(send, "begin")),
                "send": Inserts(partial(sent_and_arrived, partial(send, "one_step")), 2, count_rows),
                "steps": Inserts(lambda name: node.ref(Order, name).ten_steps(), STEPS, count_rows),
            }
        )


if __name__ == "__main__":
    run(main(sys.argv[1]))
