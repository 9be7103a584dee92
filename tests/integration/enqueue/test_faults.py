"""The orders in the table and the delivered messages agree, wherever a connection is cut or a process is killed."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Iterator

import pytest

import ringcast
from ringcast import Client, Node
from tests.integration.enqueue.libraries import LIBRARIES, Order, place
from tests.integration.enqueue.processes import place_order, process, run_node
from tests.integration.enqueue.shop import NOWHERE, TIMEOUT, Database, Ledger, recorded
from tests.integration.tables.packet_proxy import Fault, packet_proxy
from tests.postgresql_pair import pgbouncer
from tests.servers import Server

pytestmark = pytest.mark.slow

LAST = 1_000_000
FIRST_STATEMENT = b"INSERT INTO orders"
SENDING = b".ringcast_item (id, key, value)"


@pytest.fixture(params=["direct", "pgbouncer"])
def address(request: pytest.FixtureRequest, server: Server, database: Database) -> Iterator[str]:
    """The address at which the application and the nodes reach the database."""
    if request.param == "direct":
        yield database.address
    else:
        with pgbouncer(server, "transaction") as pooler:
            yield database.address.replace(f":{server.port}/", f":{pooler.port}/")


def each_packet(counts_from: bytes) -> Iterator[Fault]:
    for packet in itertools.count():
        yield Fault(packet, is_passed_on=False, counts_from=counts_from)
        yield Fault(packet, is_passed_on=True, counts_from=counts_from)


async def require_agreement(database: Database, node: Node) -> list[int]:
    """Check that exactly the committed orders were delivered, and return them."""
    open_transactions = (
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND backend_xid::text <> ''"
    )
    async with asyncio.timeout(TIMEOUT):
        while await database.admin.fetchval(open_transactions):  # noqa: ASYNC110 - a cut COMMIT may still be running
            await asyncio.sleep(0.02)
    orders = await database.orders()
    await node.send(database.admin, node.ref(Ledger, "a").record, LAST)  # it arrives after all the others
    assert sorted(await recorded(node, "a", len(orders) + 1)) == [*orders, LAST]
    return orders


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")  # drivers'
async def test_a_cut_at_each_packet_of_the_transaction(database: Database, address: str, library: str) -> None:
    confirmed: set[int] = set()
    number = 0
    async with database.node(store=address) as node, packet_proxy(address) as proxy:
        with ringcast.connect(NOWHERE) as shop:
            for number, fault in enumerate(each_packet(FIRST_STATEMENT)):
                proxy.arm(fault)
                with contextlib.suppress(Exception):
                    await place(library, node, shop, Order(proxy.address, "a", number))
                    confirmed.add(number)
                if fault.struck_at is None:
                    break
        orders = set(await require_agreement(database, node))
    assert number in confirmed
    assert confirmed < orders < set(range(number + 1)), "some commits lose their answer, and some never happen"


@pytest.mark.parametrize("library", LIBRARIES)
async def test_a_kill_of_the_sender_at_each_packet(database: Database, address: str, library: str) -> None:
    number = 0
    async with database.node(store=address) as node, packet_proxy(address) as proxy:
        for number, fault in enumerate(each_packet(SENDING)):
            proxy.arm(fault)
            with process(place_order, library, Order(proxy.address, "a", number)) as sender:
                fault.action = sender.kill
                await asyncio.to_thread(sender.join, TIMEOUT)
            if fault.struck_at is None:
                break
        orders = await require_agreement(database, node)
    assert number in orders
    assert 1 < len(orders) < number


async def test_a_silent_sender_holds_up_no_other(database: Database, address: str) -> None:
    async with database.node(store=address) as node, packet_proxy(address) as proxy:
        proxy.arm(Fault(0, is_passed_on=False, counts_from=b"COMMIT", goes_silent=True))
        with process(place_order, "asyncpg", Order(proxy.address, "a", 1)):
            await asyncio.wait_for(proxy.struck.wait(), TIMEOUT)
            await node.send(database.admin, node.ref(Ledger, "a").record, 2)
            assert await recorded(node, "a", 1) == [2]


async def test_a_cut_at_each_packet_of_the_node_that_takes_the_message(database: Database, address: str) -> None:
    async with packet_proxy(address) as proxy, database.node(store=proxy.address) as node:
        for number, fault in enumerate(itertools.islice(each_packet(b"record"), 40)):
            proxy.arm(fault)
            await node.send(database.admin, node.ref(Ledger, "a").record, number)
            await asyncio.wait_for(proxy.struck.wait(), TIMEOUT)
        assert await recorded(node, "a", 40) == list(range(40))


async def test_a_kill_of_the_node_that_takes_the_messages(database: Database, address: str) -> None:
    async with database.node():
        pass
    client, sent = Client(NOWHERE), 0
    async with packet_proxy(address) as proxy:
        for packet in range(0, 40, 4):
            for _ in range(10):
                await client.send(database.admin, client.ref(Ledger, "a").record, sent)
                sent += 1
            proxy.arm(fault := Fault(packet, is_passed_on=True, counts_from=b"record"))
            with process(run_node, proxy.address) as node_process:
                fault.action = node_process.kill
                await asyncio.wait_for(proxy.struck.wait(), TIMEOUT)
    async with database.node() as node:
        assert await recorded(node, "a", sent) == list(range(sent))
