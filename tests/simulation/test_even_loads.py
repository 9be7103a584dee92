"""Whole nodes with ``even_loads``: each key has one owner while the setting is rolled out and back."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator

import pytest

from ringcast import Actor, ConfigError, Labels, Node, NodeConfig, props
from ringcast.actors.ref import require_ref
from ringcast.discovery.partitions.ring import HashRing, key_hash, partition_of
from ringcast.runtime.reports.planning import predict
from ringcast.runtime.reports.rates import Load
from ringcast.testing import Cluster, ClusterNode, cluster, simulated
from tests.swarm.probes import even_loads_for_few_hosts
from tests.unit.runtime.reports.office import report

EVEN, PLAIN = NodeConfig(even_loads=True), NodeConfig()
NAME = "even.Seat"
HOSTS, WAVE = 8, 4

active: dict[object, str] = {}
"""The node on which each key is active."""

second_owners: list[tuple[object, str, str]] = []


class Seat(Actor, name=NAME, idle_after=None):
    async def on_start(self) -> None:
        key, node = self.context.key, self.context.node_id
        if key in active:
            second_owners.append((key, active[key], node))
        active[key] = node

    async def where(self) -> str:
        await asyncio.sleep(0.05)
        return self.context.node_id

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(0.2)  # a new owner that does not wait for the hand-off starts meanwhile
        active.pop(self.context.key, None)


class ZonedSeat(Actor, name="even.ZonedSeat", placement=Labels(zone="a")):
    async def where(self) -> str:
        return self.context.node_id


@pytest.fixture(autouse=True)
def _nothing_is_active() -> None:
    active.clear()
    second_owners.clear()


@pytest.fixture
def _few_hosts() -> Iterator[None]:
    with even_loads_for_few_hosts():
        yield


def ring_of(c: Cluster) -> HashRing:
    return HashRing([member.id for member in c.running[-1].members if NAME in member.hosts])


def partition(key: int) -> int:
    return partition_of(key_hash(NAME, key))


def disputed_keys(ring: HashRing) -> list[int]:
    """Return keys whose owner depends on the setting."""
    keys = [key for key in range(3000) if ring.owners[partition(key)] != ring.bounded_owners[partition(key)]]
    assert keys, "these node ids happen to give an even ring"
    return keys[:12]


async def expect_owners(c: Cluster, owners: tuple[str, ...], keys: list[int]) -> None:
    """Check that every node locates the keys at these owners, and that calls arrive there."""

    async def locate(node: Node) -> list[str]:
        return [(await node.locate(node.ref(Seat, key))).id for key in keys]

    expected = [owners[partition(key)] for key in keys]
    for node in c.running:
        assert await node.run(locate) == expected
    assert await asyncio.gather(*(c.ref(Seat, key).where() for key in keys)) == expected


def test_the_setting_takes_a_bool() -> None:
    with pytest.raises(ConfigError, match=r"NodeConfig\(even_loads='yes'\): it takes True or False"):
        NodeConfig(even_loads="yes")  # type: ignore[arg-type]


@pytest.mark.usefixtures("_few_hosts")
@simulated
async def test_a_member_without_the_setting_switches_it_off_while_it_is_there() -> None:
    async with cluster(3, config=EVEN) as c:
        ring = ring_of(c)
        keys = disputed_keys(ring)
        await expect_owners(c, ring.bounded_owners, keys)
        caller = await c.add(config=PLAIN, hosts=[])
        await c.settled()
        await expect_owners(c, ring.owners, keys)
        await c.leave(caller)
        await c.settled()
        await expect_owners(c, ring.bounded_owners, keys)
    assert second_owners == []


@pytest.mark.usefixtures("_few_hosts")
@simulated
async def test_a_plan_follows_the_setting_of_the_members_that_remain() -> None:
    async with cluster(3, config=EVEN) as c:
        plain = await c.add(config=PLAIN)
        for leaving in (plain, c.node(2)):
            await c.settled()
            await c.ref(Seat, 0).where()
            await asyncio.sleep(1.01)  # for a fresh report
            loads = {node.id: Load(*[await report(node)] * 2) for node in c.running}
            classes = c.node(0).node._host.classes
            before = classes.owners(classes.named(NAME))
            planned = predict(c.node(0).node._instance.reports.member_rows(), loads, [], [leaving.id])
            await c.leave(leaving)
            await c.settled()
            after = classes.owners(classes.named(NAME))
            assert after == ring_of(c).bounded_owners
            assert planned.keys == sum(old != new for old, new in zip(before, after, strict=True)) / len(after)
            assert planned.share == {node: count / len(after) for node, count in Counter(after).items()}


@pytest.mark.usefixtures("_few_hosts")
@simulated
async def test_spawned_actors_with_a_placement_follow_the_setting() -> None:
    async def spawn(node: Node) -> dict[int, str]:
        refs = [await node.spawn(props(ZonedSeat), name=f"seat-{n}") for n in range(60)]
        found = await asyncio.gather(*(ref.where() for ref in refs))
        partitions = [partition_of(key_hash("even.ZonedSeat", require_ref(ref, "test")._key)) for ref in refs]
        return dict(zip(partitions, found, strict=True))

    async with cluster(4, config=EVEN, labels={"zone": "a"}) as c:
        ring, placed = ring_of(c), await c.node(0).run(spawn)
    assert placed == {at: ring.bounded_owners[at] for at in placed} != {at: ring.owners[at] for at in placed}


@pytest.mark.slow
@pytest.mark.usefixtures("_few_hosts")  # integration/test_even_loads_beside_release.py has the real threshold
@simulated
async def test_no_key_has_two_owners_while_the_setting_is_rolled_out_and_back() -> None:
    keys = list(range(20))
    calls = 0

    async def keep_calling(node: Node) -> None:
        nonlocal calls
        while is_calling:
            calls += len(await asyncio.gather(*(node.ref(Seat, key).where() for key in keys)))
            await asyncio.sleep(0.2)

    async def roll(nodes: list[ClusterNode], config: NodeConfig) -> None:
        for first in range(0, len(nodes), WAVE):
            await asyncio.gather(*(c.add(config=config) for _ in range(WAVE)))
            # The last wave switches the setting, so call the keys whose owners depend on it.
            staying = {node.id for node in c.running} - {node.id for node in (caller, *nodes[first : first + WAVE])}
            keys.extend(disputed_keys(HashRing(list(staying))))
            await asyncio.sleep(0.3)
            await asyncio.gather(*(c.leave(node) for node in nodes[first : first + WAVE]))
            await c.settled()

    async with cluster(1, config=PLAIN) as c:
        await asyncio.gather(*(c.add() for _ in range(HOSTS - 1)))
        caller = await c.add(config=EVEN, hosts=[])
        is_calling = True
        calling = asyncio.ensure_future(caller.run(keep_calling))

        await roll(c.running[:HOSTS], EVEN)
        ring = ring_of(c)
        await expect_owners(c, ring.bounded_owners, disputed_keys(ring))

        # A member without the setting comes and is killed. The same hosts switch to the plain ring, and back.
        other = await c.add(config=PLAIN, hosts=[])
        await c.settled()
        await expect_owners(c, ring.owners, disputed_keys(ring))
        await c.kill(other)
        await c.settled()
        await expect_owners(c, ring.bounded_owners, disputed_keys(ring))

        await roll([node for node in c.running if node is not caller], PLAIN)
        ring = ring_of(c)
        await expect_owners(c, ring.owners, disputed_keys(ring))
        is_calling = False
        await calling
    assert calls > 500
    assert second_owners == []
