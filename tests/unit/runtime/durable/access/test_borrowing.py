"""Real nodes share one member's SQLite file: who may lend and borrow, large values, and what ``status`` says."""

from __future__ import annotations

import asyncio
import json
import os
import time
from pathlib import Path
from typing import Any

import pytest

from ringcast import ConfigError, DurableActor, Node, NodeConfig, NotAllowed, Seeds, StoreError
from ringcast.errors import NOT_SENT
from ringcast.runtime.durable.access.borrowing.lending import can_lend
from ringcast.runtime.durable.access.store_user import StoreUser
from ringcast.runtime.node.options import Options
from ringcast.runtime.stores import Claim, Outcome, Write, store_at
from ringcast.runtime.stores.interfaces import loss_behind
from ringcast.runtime.transport import rpc
from ringcast.security.credential import issue
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from tests.borrowing import borrowed_store, borrowing_on_loopback, hub_and_worker
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import WAIT_LIMIT, eventually, new_cluster

SECRET = Secret((new_key(1_700_000_000),))


class Shelf(DurableActor[list[str]], name="borrowing.Shelf", sql_view="shelves"):
    async def put(self, book: str) -> list[str]:
        self.state.append(book)
        return self.state


def joining(seed: Node, **options: Any) -> Node:
    return Node(cluster=seed.cluster, discovery=[Seeds([seed.address])], bootstrap="join", **options)


def limited_credential(seed: Node, folder: Path) -> Path:
    credential = issue(SECRET, seed.cluster, "node", "edge", now=time.time(), ttl=600, allow=["*"])
    write_private(folder / "edge", credential.render())
    return folder / "edge"


async def status(node: Node, *words: str) -> Any:
    return await invoke("status", *words, f"--node={node.address}", f"--cluster={node.cluster}", "--timeout=30")


async def test_status_names_the_machine_that_has_the_file_and_is_waited_for(tmp_path: Path) -> None:
    async with hub_and_worker(tmp_path, hosts=[__name__]) as (hub, worker):
        assert await worker.ref(Shelf, "a").put("Emma") == ["Emma"]
        name = json.loads((await status(worker, "--json")).stdout)["lender"]["name"]
        assert hub.id in name
        assert hub.address in name
        shown = await status(worker)
        assert (shown.exit_code, f"store: the SQLite file of {name}" in shown.stdout) == (0, True)

        await hub.leave()
        await eventually(lambda: len(worker.members) == 1)
        await asyncio.sleep(1.1)  # A report may be a second old.
        shown = await status(worker)
        assert (shown.exit_code, f"wait for {name}" in shown.stdout) == (1, True)


async def test_answers_that_are_larger_than_a_message_arrive_whole(tmp_path: Path) -> None:
    async with borrowed_store(tmp_path, config=NodeConfig(max_message_bytes=1 << 16)) as store:
        payloads = {f"row {number}": os.urandom(40_000) for number in range(20)}
        await asyncio.gather(*(store.claim(Claim(id, "one", 1, "node")) for id in payloads))
        writes = [Write(id, 1, os.urandom(16), 1, payload) for id, payload in payloads.items()]
        assert {written.outcome for written in await asyncio.gather(*map(store.write, writes))} == {Outcome.COMMITTED}
        assert {row.id: row.payload for row in await store.read_rows(list(payloads), "")} == payloads

        with pytest.raises(StoreError, match="max_message_bytes") as refused:
            await store.write(Write("row 0", 2, os.urandom(16), 1, bytes(1 << 17)))
        assert refused.value.certainty is NOT_SENT


@pytest.mark.parametrize("has_met_lender", [False, True])
async def test_a_borrower_is_refused_by_another_store_than_it_has_opened(tmp_path: Path, has_met_lender: bool) -> None:
    async with borrowed_store(tmp_path) as store:
        store.line.store_id = "another"
        if not has_met_lender:
            store.line._met = None
        with pytest.raises(StoreError, match="is not the store that was opened") as refused:
            await store.claim(Claim("a", "one", 1, "node"))
        assert (loss_behind(refused.value), refused.value.certainty) == ("replaced", NOT_SENT)


async def test_another_cluster_is_refused_the_rows_that_only_a_borrower_uses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_of_same_cluster(user: StoreUser, other: StoreUser) -> bool:
        return user.cluster == other.cluster

    monkeypatch.setattr(StoreUser, "may_join", is_of_same_cluster)  # Nodes of one process may always share a store.
    async with hub_and_worker(tmp_path, hosts=[__name__]) as (_, worker):
        await worker.ref(Shelf, "a").put("Emma")
        config = NodeConfig(store_start_timeout=0.1)
        stranger = Node(cluster=new_cluster(), discovery=[], store=f"sqlite:///{tmp_path / 'lab.db'}", config=config)
        with pytest.raises(StoreError, match=r"has rows of borrowing\.Shelf"):
            async with stranger.lifespan(None):
                pass


def test_only_a_file_is_lent(tmp_path: Path) -> None:
    assert can_lend(store_at(f"sqlite:///{tmp_path / 'lab.db'}"))
    assert not any(can_lend(store_at(address)) for address in ("memory:", "postgresql://127.0.0.1/lab"))


async def test_a_store_that_is_not_lent_is_named_in_the_error() -> None:
    with borrowing_on_loopback():
        async with Node(cluster=new_cluster(), discovery=[], store="memory:", hosts=[]) as hub, joining(hub) as worker:
            with pytest.raises(ConfigError, match=f"node {worker.id} .* has none.* node {hub.id} .* does not lend"):
                await worker.ref(Shelf, "a").put("Emma")


async def test_a_hub_that_returns_with_a_store_that_is_not_lent_is_named(tmp_path: Path) -> None:
    config = NodeConfig(ask_timeout=0.1, store_timeout=0.1)
    async with hub_and_worker(tmp_path, hosts=[], config=config) as (hub, worker):
        await hub.leave()
        async with joining(worker, store="memory:", hosts=[]) as successor:
            await eventually(lambda: {member.id for member in worker.members} == {worker.id, successor.id})
            with pytest.raises(StoreError, match=f"waiting for node {hub.id} .* node {successor.id} .* does not lend"):
                await anext(worker.keys(Shelf))


@pytest.mark.parametrize("first", ["hub", "worker", "worker without classes"])
async def test_nodes_on_the_loopback_are_told_to_share_the_file(tmp_path: Path, first: str) -> None:
    hub: dict[str, Any] = {"store": f"sqlite:///{tmp_path / 'lab.db'}", "hosts": []}
    worker: dict[str, Any] = {"hosts": [] if first == "worker without classes" else [__name__]}
    earlier, later = (hub, worker) if first == "hub" else (worker, hub)

    async def use_store(one: Node) -> None:
        async with joining(one, **later):
            await one.wait_for_members(2, WAIT_LIMIT)
            await anext(one.keys(Shelf))

    async with Node(cluster=new_cluster(), discovery=[], **earlier) as one:
        with pytest.raises((ConfigError, StoreError), match=r"loopback borrows no store.*RINGCAST_STORE=sqlite:"):
            await use_store(one)


async def test_a_limited_node_does_not_borrow(tmp_path: Path) -> None:
    store = f"sqlite:///{tmp_path / 'lab.db'}"
    async with (
        Node(cluster=new_cluster(), discovery=[], secret=SECRET.render().encode(), store=store, hosts=[]) as hub,
        joining(hub, secret=limited_credential(hub, tmp_path), hosts=[]) as edge,
    ):
        with borrowing_on_loopback():
            assert not edge._options.borrows_store
        await edge.wait_for_members(2, WAIT_LIMIT)
        with pytest.raises(NotAllowed):
            await edge._parts.node_calls.call(hub.id, rpc.USE_STORE("", [], 1000))


@pytest.mark.parametrize("claims_to_lend", [False, True])
async def test_a_limited_node_does_not_lend(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, claims_to_lend: bool
) -> None:
    if claims_to_lend:
        monkeypatch.setattr(Options, "lends_store", property(lambda options: options.has_store))
    store = f"sqlite:///{tmp_path / 'lab.db'}"
    with borrowing_on_loopback():
        async with (
            Node(cluster=new_cluster(), discovery=[], secret=SECRET.render().encode()) as worker,
            joining(worker, secret=limited_credential(worker, tmp_path), store=store, hosts=[]),
        ):
            await worker.wait_for_members(2, WAIT_LIMIT)
            with pytest.raises(ConfigError, match="needs a store"):
                await worker.ref(Shelf, "a").put("Emma")
