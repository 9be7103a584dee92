"""Spawning and watching work in a cluster with limited nodes, which are given no role in the registry."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from ringcast import Actor, Labels, LeastLoaded, Near, Node, NodeConfig, Seeds, Unreachable, props
from ringcast.discovery.member import Member, View
from ringcast.runtime.registry.replicas import Replicas
from ringcast.runtime.registry.replication.effects import Committed
from ringcast.security.credential import issue
from ringcast.security.identity import NODE
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from tests.unit.runtime.places import eventually, gates, new_cluster, raised
from tests.unit.runtime.registry_model import World, a_row

SECRET = Secret((new_key(1_700_000_000),))
COUNT = 8
PAIRS = 72
"""Node ids are random, so one pair in four is divided as a test needs. One run in a billion finds none."""


class Job(Actor):
    def __init__(self, number: int) -> None:
        self.number = number

    async def say(self) -> int:
        return self.number


class Guest(Actor):
    """Watches other actors of its class and records why they ended."""

    async def come(self) -> None:
        """Activate the actor."""

    async def look(self, key: str) -> None:
        await self.context.watch(self.context.ref(Guest, key))

    async def on_terminated(self, ref: Any, reason: str) -> None:
        gates.mark(f"{ref._key} {reason}")


def limited(folder: Path, cluster: str, name: str = "edge") -> Path:
    """Return the credential of a limited node."""
    path = folder / name
    write_private(path, issue(SECRET, cluster, NODE, name, now=time.time(), ttl=600, allow=["Guest.*"]).render())
    return path


@asynccontextmanager
async def a_node(cluster: str, *seeds: Node, secret: Path | None = None, **options: Any) -> AsyncIterator[Node]:
    found = [Seeds([seed.address for seed in seeds])] if seeds else []
    config = NodeConfig(drain_timeout=5)
    given = secret or SECRET.render().encode()
    async with Node(cluster=cluster, secret=given, discovery=found, config=config, **options) as node:
        for one in (node, *seeds):
            await one.wait_for_members(len(seeds) + 1, 10)
        yield node


async def spawned(node: Node, name: str) -> list[int]:
    """Spawn actors from a node and return their replies."""

    async def one(number: int) -> int:
        return await (await node.spawn(props(Job, number), name=f"{name}{number}")).say()

    async with asyncio.timeout(10):
        return await asyncio.gather(*map(one, range(COUNT)))


async def test_members_spawn_beside_a_limited_node_that_was_there_first(tmp_path: Path) -> None:
    cluster = new_cluster()
    async with a_node(cluster, secret=limited(tmp_path, cluster)) as edge:
        own = await edge.spawn(props(Job, 5), name="own")
        async with a_node(cluster, edge) as member:
            assert await spawned(member, "a") == [*range(COUNT)]
            assert await own.say() == 5
            refused = await raised(edge.spawn(props(Job, 1), name="more"))
            assert "the credential of node edge is limited" in str(refused)
            assert not any(replica.rows for replica in edge._parts.registry._leader.replicas.partitions.values())
            began = time.monotonic()
        assert time.monotonic() - began < 3, "a member that leaves waits for no limited node"
        assert await spawned(edge, "b") == [*range(COUNT)], "alone, the node leads its own rows"


async def found(node: Node, owner: Node) -> Guest:
    """Return an actor that lives on a node."""
    for number in range(200):
        guest = node.ref(Guest, str(number))
        if (await node.locate(guest)).id == owner.id:
            return guest
    raise AssertionError(f"of 200 actors none is on node {owner.id}")


async def test_no_spawned_actor_is_placed_on_a_limited_node(tmp_path: Path) -> None:
    cluster = new_cluster()
    async with (
        a_node(cluster) as member,
        a_node(cluster, member, secret=limited(tmp_path, cluster), labels={"gpu": "1"}) as edge,
    ):
        there = await found(member, edge)
        for number, on in enumerate([None, LeastLoaded(), LeastLoaded(), Near(there)]):
            job = await member.spawn(props(Job, number), name=f"{number}", on=on)
            assert (await member.locate(job)).id == member.id
        refused = await raised(member.spawn(props(Job, 1), name="gpu", on=Labels(gpu="1")))
        assert isinstance(refused, Unreachable)
        assert "only limited nodes host" in str(refused)


async def test_watches_continue_where_a_limited_node_has_the_watcher_or_the_watched(tmp_path: Path) -> None:
    cluster = new_cluster()
    async with a_node(cluster) as member:
        for number in range(PAIRS):
            await member.ref(Guest, f"t{number}").come()
            await member.ref(Guest, f"w{number}").look(f"t{number}")
        async with a_node(cluster, member, secret=limited(tmp_path, cluster)) as edge:
            for watcher_at, target_at in ((edge, member), (member, edge)):
                number = await a_pair(member, watcher_at, target_at)
                target = member.ref(Guest, f"t{number}")
                await target.come()
                if target_at is edge:
                    await member.ref(Guest, f"w{number}").look(f"t{number}")
                await member.stop(target)
                await gates.entered(f"t{number} stopped")


async def a_pair(node: Node, watcher_at: Node, target_at: Node) -> int:
    """Return the keys of a watcher and its target, each owned by the given node."""
    for number in range(PAIRS):
        at = [(await node.locate(node.ref(Guest, f"{role}{number}"))).id for role in "wt"]
        if at == [watcher_at.id, target_at.id]:
            return number
    raise AssertionError(f"of {PAIRS} pairs none is divided like that")


async def test_members_with_the_secret_keep_all_rows(tmp_path: Path) -> None:
    cluster = new_cluster()
    edges = [limited(tmp_path, cluster, name) for name in ("edge", "rim")]
    async with (
        a_node(cluster) as member,
        a_node(cluster, member, secret=edges[0]) as one,
        a_node(cluster, member, one, secret=edges[1]),
    ):
        assert await spawned(member, "a") == [*range(COUNT)]
        registry = member._parts.registry
        assert {registry.holders(partition) for partition in range(1024)} == {(member.id,)}
        await eventually(lambda: not registry._sender._queues)


def test_a_replica_that_turns_out_to_be_limited_is_not_waited_for() -> None:
    """If no member is known to have the secret, certificates decide, and writes stop waiting for a limited node."""
    world = World(("a", "b"))
    row = next(row for row in map(a_row, (f"/{n}" for n in range(99))) if world.leader(row.id) == "a")
    replicas = Replicas("a")
    replicas.install(world.view, 0.0)
    assert replicas.lead(row.partition) == []
    replicas.exclude("b")
    assert replicas.is_acquired(row.partition)
    assert replicas.write(row) == [Committed(row.id, row.version)]
    assert replicas.exclude("b") == []


def test_a_write_commits_once_a_limited_replica_is_excluded() -> None:
    world = World(("a", "b"))
    row = next(row for row in map(a_row, (f"/{n}" for n in range(99))) if world.leader(row.id) == "a")
    replicas = world.members["a"].replicas
    world.calm()
    replicas.lead(row.partition)
    assert replicas.write(row) == []
    assert Committed(row.id, row.version) in replicas.exclude("b")


def test_a_node_id_reveals_a_credential_and_excludes_it_from_replicas() -> None:
    members = tuple(
        Member(node, f"{node}:1", hosts=frozenset({"t:A"})) for node in ("0123456789ab", "edge.0123456789ab")
    )
    assert [member.has_secret for member in members] == [True, False]
    replicas = Replicas("0123456789ab")
    replicas.install(View("l", 1, members), 0.0)
    assert all(replicas.holders(partition) == ("0123456789ab",) for partition in range(1024))
