"""Real nodes with addresses that are shared, balanced or unreachable, and workers that discovery does not show."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import sys
import uuid
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from typing import Any

import pytest
from structlog.testing import capture_logs
from structlog.typing import EventDict

from ringcast import ConfigError, Dns, Node, Seeds
from ringcast.discovery.reachability import unreached_ids
from ringcast.discovery.transport.address import split_address
from tests.integration.memberships import LIMIT, free_addresses
from tests.servers import free_port

pytestmark = pytest.mark.slow
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has abstract sockets")

Make = Callable[..., Node]


@pytest.fixture
def make() -> Make:
    """Provide a function that makes nodes of one new cluster."""
    cluster = f"addresses-{uuid.uuid4().hex}"

    def node(**options: Any) -> Node:
        return Node(cluster=cluster, **options)

    return node


@pytest.fixture
def logs() -> Iterator[Sequence[EventDict]]:
    with capture_logs() as entries:
        yield entries


@contextlib.asynccontextmanager
async def running(*nodes: Node) -> AsyncGenerator[None]:
    try:
        async with asyncio.timeout(3 * LIMIT):
            await asyncio.gather(*(node.start() for node in nodes))
            yield
    finally:
        for node in nodes:
            await node.leave()


async def warned(logs: Sequence[EventDict], words: str) -> EventDict:
    """Wait for a log entry. The membership's thread writes it, and signals nothing."""
    while (found := next((entry for entry in logs if words in entry["event"]), None)) is None:  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    return found


@contextlib.asynccontextmanager
async def balancer(targets: Sequence[str]) -> AsyncGenerator[str]:
    """Run a proxy that passes its connections to the targets in turn, and give its address."""
    turns = itertools.cycle(targets)

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            back, forth = await asyncio.open_connection(*split_address(next(turns)))
            await asyncio.gather(copy(reader, forth), copy(back, writer))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


@on_linux
async def test_workers_with_the_same_settings_meet_and_a_node_with_others_stays_apart(make: Make) -> None:
    port = free_port()
    workers = [make(listen="127.0.0.1:0", discovery=[Dns("127.0.0.1", port)]) for _ in range(3)]
    apart = make(listen="127.0.0.1:0", discovery=[Seeds(free_addresses(1))])
    async with running(apart, *workers):
        for worker in workers:
            await worker.wait_for_members(3)
            assert {member.id for member in worker.members} == {one.id for one in workers}
        assert len(apart.members) == 1


@on_linux
async def test_a_second_worker_that_advertises_the_port_of_the_first_is_refused(make: Make) -> None:
    port = free_port()
    first, second = (
        make(listen=f"127.0.0.1:{port}-{port + 19}", advertise=f"127.0.0.1:{port}", discovery=[Dns("127.0.0.1", port)])
        for _ in range(2)
    )
    async with running(first):
        with pytest.raises(ConfigError, match=f"{first.id} advertises the same address.*RINGCAST_ADVERTISE"):
            await second.start()
        assert first.ready


async def test_a_node_that_may_take_an_address_over_starts_and_warns(make: Make, logs: Sequence[EventDict]) -> None:
    at, elsewhere = free_addresses(2)
    async with (
        running(make(listen=at, discovery=[])),
        running(make(listen=elsewhere, advertise=at, discovery=[Seeds([at])])),
    ):
        assert (await warned(logs, "advertises the same address"))["address"] == at


async def test_a_node_whose_first_connection_comes_back_to_it_meets_the_other(
    make: Make, logs: Sequence[EventDict]
) -> None:
    one, other = free_addresses(2)
    async with balancer([one, other]) as shared, running(make(listen=other, discovery=[])):
        node = make(listen=one, discovery=[Seeds([shared])])
        async with running(node):
            await node.wait_for_members(2)
            assert (await warned(logs, "leads to several nodes"))["address"] == shared


async def test_a_member_that_only_dials_out_is_admitted_and_named(make: Make, logs: Sequence[EventDict]) -> None:
    seed, hidden, wrong = free_addresses(3)
    node = make(listen=hidden, advertise=wrong, discovery=[Seeds([seed])])
    async with running(make(listen=seed, discovery=[])), running(node):
        entry = await warned(logs, "cannot be reached at the address that it advertises")
        assert (entry["address"], node.id in entry["event"]) == (wrong, True)
        assert unreached_ids(node.view) == {node.id}, "it hosts only the classes that no other member has"


@pytest.mark.slow
async def test_a_newcomer_stands_by_if_the_two_meet_only_at_an_address_that_neither_advertises(make: Make) -> None:
    seed, first_wrong, second_wrong = free_addresses(3)
    first = make(listen=seed, advertise=first_wrong, discovery=[])
    second = make(listen="127.0.0.1:0", advertise=second_wrong, discovery=[Seeds([seed])])
    async with running(first), running(second):
        assert (first.ready, len(first.members), second.ready) == (True, 1, False)


async def test_a_seed_of_the_other_family_is_named(make: Make, logs: Sequence[EventDict]) -> None:
    port = free_port()
    async with running(make(listen=f"127.0.0.1:{port}", discovery=[Seeds([f"[::1]:{port}"])])):
        assert "RINGCAST_LISTEN" in (await warned(logs, "the addresses are IPv6"))["event"]


async def test_a_worker_without_a_port_is_told_to_use_a_range(make: Make) -> None:
    port = free_port()
    async with running(make(listen=f"127.0.0.1:{port}", discovery=[])):
        with pytest.raises(ConfigError, match=f"RINGCAST_LISTEN.*'127.0.0.1:{port}-{port + 19}'"):
            await make(listen=f"127.0.0.1:{port}", discovery=[]).start()
