"""Busy pools leave a server's last connections to the application, and fail or block no caller for that."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import random
from collections.abc import Iterator

import asyncpg
import pytest

from ringcast import DurableActor, Node, NodeConfig
from ringcast.runtime.stores.connections import BLOCKED_AFTER, ConnectionPool
from ringcast.runtime.stores.postgresql.server import TIMEOUT
from ringcast.runtime.stores.postgresql.store import CONNECTIONS
from ringcast.runtime.stores.spare_connections import ConnectionCount, ConnectionLimit
from ringcast.testing import run, simulated
from tests.servers import Server, postgresql_server
from tests.unit.runtime.http.web_client import scrape
from tests.unit.runtime.places import new_cluster


class ModelServer:
    """A server with a limit on connections. Each node has one beside those of its pool, for the cluster's row."""

    def __init__(self, limit: int, nodes: int, round_trip: float = 0.002) -> None:
        self.limit = limit
        self.of_nodes = nodes
        self.of_application = 0
        self.most_used = 0
        self.round_trip = round_trip
        self.loses_counts = False

    @property
    def used(self) -> int:
        return self.of_nodes + self.of_application

    def pool(self, *, counts: bool = True) -> ConnectionPool:
        return ConnectionPool(self.connect, CONNECTIONS, TIMEOUT, self.count if counts else None)

    async def connect(self) -> ModelConnection:
        await asyncio.sleep(4 * self.round_trip)
        if self.used >= self.limit:
            raise ConnectionError("too many connections")
        self.of_nodes += 1
        self.most_used = max(self.most_used, self.used)
        return ModelConnection(self)

    async def count(self, _connection: ModelConnection) -> ConnectionCount:
        await asyncio.sleep(self.round_trip)
        if self.loses_counts:
            self.loses_counts = False
            raise ConnectionError("the connection is lost")
        return ConnectionCount([ConnectionLimit(self.limit, self.used)], self.of_nodes)


class ModelConnection:
    idle = 120.0
    lifetime = math.inf
    is_direct = True

    def __init__(self, server: ModelServer) -> None:
        self._server = server
        self._is_closed = False

    def is_closed(self) -> bool:
        return self._is_closed

    def terminate(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._server.of_nodes -= 1

    async def close(self) -> None:
        self.terminate()


async def statement(pool: ConnectionPool, seconds: float) -> None:
    connection = await pool.acquire()
    try:
        await asyncio.sleep(seconds)
    finally:
        pool.release(connection)


async def keep_busy(pool: ConnectionPool, seconds: float, each: float) -> int:
    """Run statements from 16 callers for so many seconds, and return their number."""
    clock = asyncio.get_running_loop().time
    end = clock() + seconds

    async def caller() -> int:
        count = 0
        while clock() < end:
            await statement(pool, each)
            count += 1
        return count

    return sum(await asyncio.gather(*(caller() for _ in range(16))))


@pytest.mark.parametrize("seed", range(20))
def test_generated_bursts_take_no_reserved_connection_for_long(seed: int) -> None:
    rng = random.Random(seed)
    limit = rng.choice([20, 25, 50, 100, 400])
    nodes = rng.randint(1, min(12, limit // 2 - 2))
    server = ModelServer(limit, nodes, round_trip=rng.choice([0.002, 0.02]))
    reserved = max(10, limit // 4)

    async def story() -> None:
        pools = [server.pool() for _ in range(nodes)]
        for pool in pools:
            await statement(pool, 0)
        for _ in range(3):
            await asyncio.sleep(rng.choice([8, 30]))  # The extra connections are closed by then.
            server.of_application = rng.randint(0, limit - 2 * nodes)
            server.loses_counts = rng.random() < 0.3
            busy = rng.sample(pools, rng.randint(1, nodes))
            await asyncio.gather(*(keep_busy(pool, 2.5, 0.05) for pool in busy))
            await asyncio.sleep(0.5)
            assert server.of_nodes <= max(2 * nodes, limit - reserved - server.of_application)
        for pool in pools:
            await pool.close()
        assert server.of_nodes == nodes

    run(story, seed=seed)


@simulated
async def test_nodes_that_already_hold_reserved_connections_never_open_another() -> None:
    server = ModelServer(limit=20, nodes=8)
    pools = [server.pool() for _ in range(8)]
    for pool in pools:
        await statement(pool, 0)
    await asyncio.sleep(5)
    await asyncio.gather(*(keep_busy(pool, 3, 0.01) for pool in pools))
    assert server.most_used == 16
    assert all(pool.times_held_back for pool in pools)


@pytest.mark.parametrize("limit", [20, 100])
@simulated
async def test_a_lone_node_with_a_distant_server_keeps_its_rate(limit: int) -> None:
    rates: list[int] = []
    for counts in (False, True):
        pool = ModelServer(limit, nodes=1, round_trip=0.03).pool(counts=counts)
        await statement(pool, 0)
        await asyncio.sleep(10)
        rates.append(await keep_busy(pool, 2, 0.03))
        assert pool.times_held_back == 0
    assert rates[1] >= 0.9 * rates[0]


@pytest.mark.parametrize(("of_application", "longest_wait"), [(0, 0.5), (12, BLOCKED_AFTER + 0.5)])
@simulated
async def test_a_blocked_statement_does_not_stop_the_others(of_application: int, longest_wait: float) -> None:
    server = ModelServer(limit=20, nodes=1)
    pool = server.pool()
    await pool.acquire()
    server.of_application = of_application
    await asyncio.sleep(5)
    await asyncio.wait_for(statement(pool, 0), longest_wait)
    await pool.close()


@simulated
async def test_the_waits_behind_several_blocked_statements_do_not_add_up() -> None:
    server = ModelServer(limit=20, nodes=1)
    server.of_application = 10
    pool = server.pool()
    await pool.acquire()
    async with asyncio.timeout(2 * BLOCKED_AFTER):
        await asyncio.gather(*(pool.acquire() for _ in range(5)), statement(pool, 0))
    await pool.close()


@simulated
async def test_nor_do_they_if_other_statements_end_between_them() -> None:
    server = ModelServer(limit=20, nodes=1)
    server.of_application = 10
    pool = server.pool()
    await pool.acquire()
    async with asyncio.timeout(2 * BLOCKED_AFTER):
        await asyncio.gather(*(call for _ in range(5) for call in (pool.acquire(), statement(pool, 0))))
    await pool.close()


@pytest.mark.parametrize(("statements", "connections"), [(60, 1), (1000, CONNECTIONS)])
@simulated
async def test_a_burst_takes_reserved_connections_only_if_it_waits_long(statements: int, connections: int) -> None:
    server = ModelServer(limit=20, nodes=1, round_trip=0.02)
    server.of_application = 10
    pool = server.pool()
    await statement(pool, 0)
    async with asyncio.timeout(TIMEOUT):
        await asyncio.gather(*(statement(pool, 0.02) for _ in range(statements)))
    assert server.most_used == 11 + connections
    await pool.close()


async def count_timeouts(pool: ConnectionPool, rate: int, each: float, deadline: float) -> int:
    """Start `rate` statements a second for five seconds, and return how many have missed their deadline."""

    async def request(number: int) -> None:
        await asyncio.sleep(number / rate)
        await asyncio.wait_for(statement(pool, each), deadline)

    outcomes = await asyncio.gather(*map(request, range(5 * rate)), return_exceptions=True)
    return sum(outcome is not None for outcome in outcomes)


@pytest.mark.parametrize(("rate", "each"), [(150, 0.011), (100, 0.04), (15, 0.1)])
@simulated
async def test_callers_with_a_deadline_of_a_second_get_reserved_connections(rate: int, each: float) -> None:
    server = ModelServer(limit=10, nodes=1, round_trip=0.01)
    pool = server.pool()
    await statement(pool, 0)
    assert await count_timeouts(pool, rate, each, deadline=1) <= rate // 2
    assert server.most_used > 2
    await pool.close()


@simulated
async def test_a_load_that_one_connection_manages_takes_no_reserved_one() -> None:
    server = ModelServer(limit=10, nodes=1, round_trip=0.01)
    pool = server.pool()
    await statement(pool, 0)
    assert await count_timeouts(pool, rate=80, each=0.011, deadline=1) == 0
    assert server.most_used == 2
    await pool.close()


@simulated
async def test_a_queue_that_stands_still_gets_one_reserved_connection_at_a_time() -> None:
    server = ModelServer(limit=10, nodes=1)
    pool = server.pool()
    await pool.acquire()
    async with asyncio.timeout(0.5):
        await asyncio.gather(*(statement(pool, 0.001) for _ in range(20)))
    assert server.most_used == 3
    await pool.close()


@simulated
async def test_eight_nodes_with_long_but_steady_queues_leave_the_last_connections_free() -> None:
    server = ModelServer(limit=20, nodes=8, round_trip=0.02)
    pools = [server.pool() for _ in range(8)]
    for pool in pools:
        await statement(pool, 0)
    await asyncio.sleep(5)
    await asyncio.gather(*(keep_busy(pool, 5, 0.05) for pool in pools))
    assert server.most_used == 16


# ---- on PostgreSQL ----


class Account(DurableActor[int], name="spare.Account"):
    async def add(self) -> int:
        self.state += 1
        return self.state


@pytest.fixture
def server() -> Iterator[Server]:
    with postgresql_server() as running:
        yield running


LIMITS = {
    "role": "ALTER ROLE shop CONNECTION LIMIT 11",
    "database": "ALTER DATABASE postgres CONNECTION LIMIT 11",
    "hidden": "REVOKE SELECT ON pg_stat_database FROM PUBLIC",
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limit", "parameters", "is_held_back"),
    [
        pytest.param("role", "", True, marks=pytest.mark.thorough),
        ("database", "", True),
        ("role", "?max_connections=5", False),
        ("hidden", "", False),
    ],
)
async def test_busy_nodes_count_the_connections_of_a_real_server(
    server: Server, limit: str, parameters: str, is_held_back: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    # If a busy machine stalls the queue, the pool rightly takes a reserved connection. Those rules are tested above.
    monkeypatch.setattr("ringcast.runtime.stores.connections.QUEUE_WATCHED_FOR", 60.0)
    monkeypatch.setattr("ringcast.runtime.stores.connections.BLOCKED_AFTER", 60.0)
    async with contextlib.AsyncExitStack() as stack:
        admin = await asyncpg.connect(server.address)
        stack.push_async_callback(admin.close)
        await admin.execute(f"CREATE ROLE shop LOGIN; ALTER DATABASE postgres OWNER TO shop; {LIMITS[limit]}")
        cluster = new_cluster()
        secret = os.urandom(32)
        nodes: list[Node] = []
        for _ in range(2):
            node = Node(
                cluster=cluster,
                secret=secret,
                listen="127.0.0.1:0",
                http="127.0.0.1:0",
                discovery=[],
                store=server.address.replace("ringcast@", "shop@") + parameters,
                split_brain="store",
                config=NodeConfig(profile="wan"),
            )
            nodes.append(await stack.enter_async_context(node))

        await asyncio.gather(*(nodes[key % 2].ref(Account, key).add() for key in range(400)))
        taken = await admin.fetchval("SELECT count(*) FROM pg_stat_activity WHERE usename = 'shop'")
        assert (taken == 4) == is_held_back

        async def times_held_back() -> float:
            metrics = await scrape(nodes[0].http_address)
            return sum(metrics.by_node("store_connections_held_back_total").values())

        if is_held_back:
            async with asyncio.timeout(30):
                while not await times_held_back():
                    await asyncio.gather(*(nodes[0].ref(Account, key).add() for key in range(100)))
        else:
            assert await times_held_back() == 0
