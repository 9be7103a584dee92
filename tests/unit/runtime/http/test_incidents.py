"""What goes wrong on a node shows in its metrics."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from prometheus_client import REGISTRY, Counter

from ringcast import Actor, DurableActor, Node, Seeds, handler, tell
from ringcast.runtime.durable.outbox import channel, outbox
from ringcast.runtime.http import ports
from ringcast.runtime.reports import shared_result
from tests.servers import free_port
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.http.web_client import get, scrape
from tests.unit.runtime.places import eventually, gates, new_cluster, raised


class Till(Actor, name="incidents.Till"):
    async def charge(self, works: bool) -> None:
        if not works:
            raise KeyError("currency")

    @handler(read_only=True)
    async def read(self) -> None:
        raise KeyError("currency")

    async def wait(self) -> None:
        await gates.passing("till")


class Safe(DurableActor[list[int]], name="incidents.Safe"):
    async def open(self) -> None:
        raise KeyError("code")


@pytest.fixture(autouse=True)
def _fresh_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_result, "KEPT", 0.0)


async def test_errors_of_handlers_are_counted() -> None:
    async with Node(cluster=new_cluster(), discovery=[], store="memory:", http="127.0.0.1:0") as node:
        till = node.ref(Till, 1)
        for _ in range(3):
            await till.charge(True)
            for call in (till.charge(False), till.charge(works=False), till.read(), node.ref(Safe, 1).open()):
                await raised(call)
        metrics = await scrape(node.http_address)
        assert metrics.by_node("handler_errors_total", actor_class="incidents.Till") == {node.id: 9}
        assert metrics.by_node("handler_errors_total", actor_class="incidents.Safe") == {node.id: 3}


async def test_findings_and_shared_objects_are_series() -> None:
    async with Node(cluster=new_cluster(), discovery=[], store="memory:", http="127.0.0.1:0") as node:
        assert (await scrape(node.http_address)).by_node("findings", rule="queue") == {node.id: 0}
        for _ in range(60):
            await tell(node.ref(Till, 1).wait)
        mails = node.queue("mails", int, tries=1)
        await mails.put(1)
        with contextlib.suppress(ValueError):
            async with mails.take():
                raise ValueError
        async with node.lock("order of ann"):
            metrics = await scrape(node.http_address)
        gates.let_go("till")
        assert [metrics.by_node("findings", rule=rule) for rule in ("queue", "failed_items")] == [{node.id: 1}] * 2
        assert metrics.by_node("queue_items", queue="mails", state="failed") == {node.id: 1}
        assert metrics.by_node("locks_held") == {node.id: 1}
        assert "of ann" not in metrics.text


@pytest.fixture
def orders() -> Iterator[Counter]:
    yield (counter := Counter("shop_orders", "Orders.", ["node"]))
    REGISTRY.unregister(counter)


async def test_the_applications_metrics_of_all_workers(orders: Counter, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_GROUP", "workers")
    orders.labels("north").inc(2)
    cluster, address = new_cluster(), f"127.0.0.1:{free_port()}"
    async with (
        Node(cluster=cluster, discovery=[], http=address) as first,
        Node(cluster=cluster, discovery=[Seeds([first.address])], http=address) as second,
    ):
        for node in (first, second):
            await node.wait_for_members(2, 30)
        found: set[tuple[str, str, float]] = set()
        while len(found) < 2:  # a worker that answers late is left out
            samples = [one for one in (await scrape(address)).samples() if one.name == "shop_orders_total"]
            found = {(one.labels["node"], one.labels["exported_node"], one.value) for one in samples}
        assert found == {(first.id, "north", 2), (second.id, "north", 2)}


def test_all_interfaces_include_ipv6_if_the_node_advertises_it() -> None:
    cases = ("0.0.0.0", "[fd00::2]:0"), ("0.0.0.0", "10.0.0.2:0"), ("0.0.0.0", None), ("127.0.0.1", "[::1]:0")
    assert [ports.reachable_host(*case) for case in cases] == ["::", "0.0.0.0", "0.0.0.0", "127.0.0.1"]


class Sender(DurableActor[list[int]], name="incidents.Sender"):
    async def pay(self) -> None:
        await self.context.send(self.context.ref(Safe, 1).open)


async def test_a_message_that_is_put_aside_shows_everywhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outbox, "TRIES", 2)
    monkeypatch.setattr(channel, "TRIES", 2)
    monkeypatch.setenv("RINGCAST_AUDIT_LOG", str(log := tmp_path / "audit"))
    async with Node(cluster=new_cluster(), discovery=[], store="memory:", http="127.0.0.1:0") as node:
        options = f"--node={node.address}", f"--cluster={node.cluster}", "--timeout=30"
        await node.ref(Sender, 1).pay()
        await eventually(lambda: node.stats()["messages_put_aside"] == 1, 30)
        assert (await scrape(node.http_address)).by_node("sent_messages", state="put_aside") == {node.id: 1}
        assert "has put aside 1 sent message" in (await invoke("status", *options)).stdout
        [row] = (await get(node.http_address, "/api/overview")).json()["undelivered"]
        assert (row["target"], row["is_put_aside"]) == ("incidents.Safe[1]", True)
        assert (await invoke("state", "drop", row["id"], "--yes", *options)).exit_code == 0
        assert (await scrape(node.http_address)).by_node("findings", rule="put_aside") == {node.id: 0}
    entries = [json.loads(line) for line in log.read_text().splitlines()]
    assert [one["ids"] for one in entries if one["event"] == "messages dropped"] == [row["id"]]
