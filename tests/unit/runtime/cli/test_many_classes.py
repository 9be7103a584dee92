"""`ringcast runs` and the dashboard, with more classes than a node accepts connections."""

from __future__ import annotations

import asyncio
import json
import types
from collections.abc import AsyncIterator
from datetime import timedelta
from typing import Any

import pytest

from ringcast import DurableActor, Node, NodeConfig, RingcastError, handler, start, using
from ringcast.runtime.cli.inquiry import Inquiry
from ringcast.runtime.durable.access.node_store import NodeStore
from ringcast.runtime.node.control import framed, opened
from ringcast.runtime.node.host_lists import with_own_hosts, with_shared_hosts
from ringcast.runtime.reports import class_batches, run_search
from ringcast.runtime.reports.names import full_name
from ringcast.runtime.reports.observer import ClusterObserver
from ringcast.security.trust import Trust
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import new_cluster

CLASSES = NodeConfig().control_connections + 4
RUNS = 3 * CLASSES


def define_class(number: int) -> Any:
    @handler(resumable=True, keep=timedelta(days=1))
    async def work(self: Any, fails: bool) -> None:
        if fails:
            raise ConnectionError("the provider is down")

    return types.new_class(
        f"Task{number}",
        (DurableActor[int],),
        {"name": f"classes.Task{number}"},
        lambda namespace: namespace.update(work=work, __module__=__name__),
    )


TASKS = [define_class(number) for number in range(CLASSES)]
globals().update({cls.__name__: cls for cls in TASKS})


@pytest.fixture(params=["batches", "short batches"])
async def node(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    """A node whose runs are named by their order, and spread over all classes. Each fifth one has failed."""
    if request.param == "short batches":
        monkeypatch.setattr(run_search, "CLASSES_PER_REQUEST", 5)
        monkeypatch.setattr(class_batches, "SEARCH_SECONDS", 0.0)

    # Other tests may have imported further classes with workflows, whose indexes a listing would read too.
    options: dict[str, Any] = {"discovery": [], "listen": "127.0.0.1:0", "hosts": [__name__]}
    async with Node(cluster=new_cluster(), store="memory:", **options) as node:
        for number in range(RUNS):
            actor = node.ref(TASKS[number % CLASSES], number)
            run = await start(using(actor, idempotency_key=f"run-{number}").work, number % 5 == 0)
            await asyncio.gather(run.result(), return_exceptions=True)
        yield node


async def runs(node: Node, *words: object) -> Any:
    result = await invoke("runs", *words, "--json", "--node", node.address, "--cluster", node.cluster, "--timeout", 60)
    assert result.exit_code == 0, result.error
    return json.loads(result.stdout)


def numbers_in(listing: Any) -> list[int]:
    return [int(run["id"].removeprefix("run-")) for run in listing["runs"]]


async def test_runs_of_all_classes_are_listed_in_order_and_found(node: Node) -> None:
    newest_first = list(range(RUNS))[::-1]
    assert numbers_in(await runs(node, "list", "--status", "failed")) == newest_first[::5]
    for selection in ([], ["--handler", "work"]):
        first = await runs(node, "list", *selection, "--limit", 7)
        rest = await runs(node, "list", *selection, "--after", first["after"])
        assert (numbers_in(first), numbers_in(rest)) == (newest_first[:7], newest_first[7:])
    assert (await runs(node, "show", f"run-{RUNS - 1}"))["class"] == f"classes.Task{CLASSES - 1}"


@pytest.mark.parametrize("node", ["batches"], indirect=True)
async def test_many_readers_of_a_dashboard_do_not_exceed_the_limit_of_a_node(node: Node) -> None:
    observer = ClusterObserver(Inquiry(Trust.found(None, node.cluster), node.address, 60))
    for listing in await asyncio.gather(*(observer.runs({"status": "failed"}) for _ in range(CLASSES))):
        assert numbers_in(listing) == list(range(RUNS))[::-5]


@pytest.mark.parametrize("node", ["batches"], indirect=True)
async def test_a_listing_reads_each_index_once_and_only_the_runs_that_it_shows(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads: list[str] = []

    def count(name: str) -> None:
        read = getattr(NodeStore, name)

        def counted_read(*arguments: Any) -> Any:
            reads.append(name)
            return read(*arguments)

        monkeypatch.setattr(NodeStore, name, counted_read)

    count("items")
    count("find_items")
    counts: list[tuple[int, int]] = []
    for _ in range(5):  # The node's own polls can add reads to one listing.
        reads.clear()
        await runs(node, "list", "--limit", 9)
        counts.append((reads.count("items"), reads.count("find_items")))
    assert min(counts) == (CLASSES + 1, 10)  # One read finds the ledgers of jobs.


def test_an_error_suggests_a_few_of_many_classes() -> None:
    names = {f"shop.billing.send_invoice_{number:03}" for number in range(200)}
    with pytest.raises(RingcastError, match=r"hosted are: shop.billing.send_invoice_117, [^ ].* and 190 more$"):
        full_name("send_invoce_117", names)


def test_a_status_lists_the_classes_of_equal_members_once() -> None:
    classes = [f"shop.billing.send_invoice_{number:03}" for number in range(200)]
    status = {"members": [{"id": str(number), "hosts": classes if number % 10 else []} for number in range(100)]}
    sent = framed(with_shared_hosts(status))
    assert len(sent) < 2 * len(framed({"hosts": classes}))
    assert with_own_hosts(opened(sent[4:])) == with_own_hosts(status) == status
    with pytest.raises(ValueError, match="malformed"):
        with_own_hosts(with_shared_hosts(status) | {"members": [{"hosts": 2}]})
