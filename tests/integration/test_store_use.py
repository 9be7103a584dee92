"""Nodes of another cluster are refused unless they say that they share the store. A killed node blocks nobody."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from ringcast import DurableActor, Node, Seeds, StoreError
from tests.integration.auction import Auction
from tests.servers import postgresql_server, redis_server
from tests.unit.runtime.cli.beside_nodes import invoke

pytestmark = pytest.mark.slow

SERVICE = Path(__file__).with_name("auction.py")
NOWHERE = "127.0.0.1:1"
"""A seed where nothing listens, for a node that has discovery but finds no peer."""


class Note(DurableActor[dict[str, str]], name="test.Note"):
    """An actor of an unrelated service."""

    async def take(self, text: str) -> str:
        return self.state.setdefault("text", text)


@asynccontextmanager
async def service(store: str, cluster: str, discovery: str = "") -> AsyncIterator[asyncio.subprocess.Process]:
    """Run the service as its users do, outside of any test; the address of its node is in `address`."""
    environment = {name: value for name, value in os.environ.items() if name != "RINGCAST_GROUP"}
    environment |= {"RINGCAST_LOG": "critical", "PYTHONPATH": str(SERVICE.parents[2])}
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        str(SERVICE),
        store,
        cluster,
        discovery,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        env=environment,
    )
    try:
        assert process.stdout is not None
        async with asyncio.timeout(30):
            assert (await process.stdout.readline()).startswith(b"ready")
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


@pytest.fixture(params=["sqlite", "postgresql", "redis"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path}/state.db"
        return
    with (postgresql_server if request.param == "postgresql" else redis_server)() as server:
        yield server.address


async def test_a_named_store_is_refused_to_another_cluster_until_the_service_is_killed(
    store: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with service(store, "auctions", NOWHERE) as running:
        with pytest.raises(StoreError, match=r"cluster 'auctions'.*test\.Auction.*RINGCAST_STORE_SHARED=yes"):
            async with Node(cluster="others", discovery=[Seeds([NOWHERE])], store=store) as other:
                await other.ref(Auction, "vase").bid(5)
        with monkeypatch.context() as patch:
            patch.setenv("RINGCAST_STORE_SHARED", "yes")
            async with Node(cluster="others", discovery=[Seeds([NOWHERE])], store=store) as other:
                await other.ref(Auction, "vase").bid(5)
        async with (
            Node(cluster="notes", hosts=[__name__], discovery=[], store=store) as one,
            Node(cluster="other notes", hosts=[__name__], discovery=[], store=store) as two,
        ):
            assert await one.ref(Note, "home").take("tea") == "tea", "the two services have no class in common"
            assert await two.ref(Note, "home").take("milk") == "tea", "one program has given both the same store"
        running.send_signal(signal.SIGKILL)
        await running.wait()
    async with Node(cluster="auctions", discovery=[], store=store) as node:
        assert await node.ref(Auction, "lamp").highest() == 120


async def test_a_report_without_discovery_reads_beside_the_service_and_cannot_write(store: str) -> None:
    async with service(store, "auctions", NOWHERE), Node(cluster="auctions", discovery=[], store=store) as report:
        with pytest.raises(StoreError, match="looks for no others"):
            await report.ref(Auction, "lamp").bid(500)
        assert [key async for key in report.keys(Auction)] == ["lamp"]
        assert await report.read(report.ref(Auction, "lamp")) is not None


def checked_node() -> Node:
    return Node(discovery=[Seeds([NOWHERE])], hosts=[Auction.__module__])


@pytest.mark.parametrize("discovery", [NOWHERE, ""])
async def test_the_check_finds_another_cluster_only_while_it_runs(store: str, discovery: str) -> None:
    async def findings(cluster: str) -> list[tuple[str, str]]:
        words = "check", f"--node={__name__}:checked_node", "--json"
        done = await invoke(*words, RINGCAST_STORE=store, RINGCAST_CLUSTER=cluster)
        return [(finding["class"], finding["kind"]) for finding in json.loads(done.stdout)["findings"]]

    async with service(store, "auctions", discovery):
        assert await findings("others") == [("test.Auction", "store")]
        assert await findings("auctions") == []
    assert await findings("others") == []
