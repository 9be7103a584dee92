"""What comes back when a node rejoins, with and without ``split_brain="continue"``. `tests.lan` draws more cases."""

from __future__ import annotations

import asyncio
from collections import Counter
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from ringcast import TEMPORARY, TRANSIENT, Actor, ChildSpec, ConfigError, Local, Node, NodeConfig, Supervisor, props
from ringcast.errors import CallError
from ringcast.runtime.registry.registry import Registry
from ringcast.runtime.supervision.rejoining import stop_log
from ringcast.testing import Cluster, cluster, simulated
from tests.lan.addresses import give_new_address

HERE: dict[str, Any] = {"hosts": [__name__]}
CONTINUE: dict[str, Any] = {"split_brain": "continue", **HERE}


class Device(Actor):
    async def keep(self) -> None:
        await self.context.keep_running()

    async def finish(self) -> None:
        await self.context.stop(self.context.me)


class Bench(Supervisor):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Device), name=name) for name in ("kept", "removed")]


class Jobs(Supervisor):
    def __init__(self, depth: int = 2) -> None:
        self.depth = depth

    def children(self) -> list[ChildSpec]:
        inner = [ChildSpec(props(Jobs, self.depth - 1), name="inner")] if self.depth else []
        job = ChildSpec(props(Device), name="job", restart=TRANSIENT)
        return [job, ChildSpec(props(Device), name="removed"), *inner]


class Spare(Device):
    pass


async def levels(top: Any) -> list[Any]:
    """Return the three supervisors of a tree of `Jobs`."""
    middle = await top.child("inner")
    return [top, middle, await middle.child("inner")]


def running(c: Cluster) -> Counter[str]:
    """Count the activations of `Device` by path or key."""
    cells = [cell for node in c.running for cell in node.node._host.cells() if isinstance(cell.actor, Device)]
    return Counter(cell.key if isinstance(cell.key, str) else cell.key[1] for cell in cells)


async def split(c: Cluster) -> None:
    await c.partition([0], range(1, len(c)))
    await asyncio.sleep(10)


async def heal(c: Cluster) -> None:
    await c.heal()
    await c.settled()
    await asyncio.sleep(3)


@simulated
async def test_both_sides_serve_and_what_either_has_stopped_stays_stopped() -> None:
    async with cluster(2, **CONTINUE) as c:
        one, other = c.nodes
        refs = {name: await one.spawn(props(Device), name=name) for name in ("stays", "here", "there", "again")}
        for key in ("always", "not here", "not there"):
            await one.ref(Device, key).keep()
        bench = await other.supervise(Bench)
        await split(c)
        assert set(running(c).values()) == {2}
        for node, where in ((one, "here"), (other, "there")):
            await node.stop(refs[where])
            await node.stop(node.ref(Device, f"not {where}"))
        await other.stop(refs["again"])
        await other.spawn(props(Device), name="again")
        await bench.remove_child("removed")
        await bench.add_child(ChildSpec(props(Device), name="added"))
        await heal(c)
        assert running(c) == Counter(["/stays", "/again", "always", "/Bench/kept", "/Bench/added"])


@simulated
async def test_what_ends_for_good_is_named_in_the_log() -> None:
    async with cluster(2, **CONTINUE) as c:
        await c.node(0).spawn(props(Device), name="temporary", restart=TEMPORARY)
        await c.node(0).spawn(props(Device), name="local", on=Local())
        unnamed: Any = await c.node(0).spawn(props(Device))
        await (await c.node(0).spawn(props(Device), name="finished", restart=TRANSIENT)).finish()
        await split(c)
        await heal(c)
        await asyncio.sleep(10)
        assert not running(c)
        ended = [entry.values["actor"] for entry in c.sim.log if "ended for good" in entry.event]
        assert sorted(name.partition("(")[2][:-1] for name in ended) == sorted(
            ["/temporary", "/local", unnamed._key[1]]
        )


@pytest.mark.parametrize("lost", [0, 1])
@simulated
async def test_the_survivor_names_what_has_ended_with_a_machine_that_lost_power(lost: int) -> None:
    async with cluster(2, **CONTINUE) as c:
        for number, node in enumerate(c.nodes):
            await node.spawn(props(Device), name=f"temporary {number}", restart=TEMPORARY)
            await node.spawn(props(Device), name=f"local {number}", on=Local())
            await node.spawn(props(Device))
        paths = list(running(c))
        await c.node(0).spawn(props(Device), name="returns")
        await c.power_off(lost)
        await asyncio.sleep(25)
        ended = [
            entry.values["actor"]
            for entry in c.sim.log
            if "ended for good" in entry.event or "does not start again" in entry.event
        ]
        assert sorted(name.partition("(")[2][:-1] for name in ended) == sorted(paths)


@simulated
async def test_finished_and_removed_children_do_not_start_again_at_any_depth(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(2, **CONTINUE) as c:
        for level in await levels(await c.node(0).supervise(Jobs)):
            await (await level.child("job")).finish()
            await level.remove_child("removed")
        await asyncio.sleep(1)
        constructed: list[Device] = []

        def construct(device: Device) -> None:
            constructed.append(device)

        monkeypatch.setattr(Device, "__init__", construct)
        await split(c)
        await heal(c)
        assert not constructed
        assert len(await levels(await c.node(0).supervise(Jobs))) == 3


@pytest.mark.parametrize("side", [0, 1])
@simulated
async def test_a_child_that_has_finished_or_was_replaced_on_one_side_ends_on_the_other(side: int) -> None:
    async with cluster(2, **CONTINUE) as c:
        top = await c.node(side).supervise(Jobs)
        await levels(top)
        await split(c)
        for level in await levels(top):
            await (await level.child("job")).finish()
            await level.remove_child("removed")
            await level.add_child(ChildSpec(props(Spare), name="removed"))
        for _ in range(2):  # the second time shows that the supervisor which has won remembers it
            await heal(c)
            assert running(c) == Counter(["/Jobs/removed", "/Jobs/inner/removed", "/Jobs/inner/inner/removed"])
            assert all(["Spare" in repr(await level.child("removed")) for level in await levels(top)])
            await split(c)


@simulated
async def test_a_side_that_has_no_record_of_a_kept_actor_can_stop_it() -> None:
    async with cluster(4, **CONTINUE) as c:
        keys = "abcdefghijklmnop"  # so many that node 0 is neither the owner nor a backup of some
        for key in [*keys, "stays"]:
            await c.node(1).ref(Device, key).keep()
        await split(c)
        for key in keys:
            await c.node(0).stop(c.node(0).ref(Device, key))
        await heal(c)
        assert running(c) == {"stays": 1}
        await c.node(1).ref(Device, "a").keep()
        await split(c)
        await heal(c)
        assert running(c) == {"stays": 1, "a": 1}


@simulated
async def test_a_loose_cable_ends_nothing_and_the_log_claims_no_end() -> None:
    async with cluster(2, **CONTINUE) as c:
        bench = await c.node(0).supervise(Bench)
        await bench.add_child(ChildSpec(props(Device), name="added"))
        await c.node(0).pool(props(Device), size=2, name="pool")
        before = running(c)
        for seconds in (7.5, 8, 6, 9):
            await c.partition([0], [1])
            await asyncio.sleep(seconds)
            await c.heal()
            await asyncio.sleep(1.7)
        await heal(c)
        await asyncio.sleep(20)
        assert running(c) == before
        assert not [entry for entry in c.sim.log if "for good" in entry.event or "does not start" in entry.event]


@simulated
async def test_an_actor_that_is_not_back_yet_survives_a_second_fence(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(3, **CONTINUE) as c:
        await c.node(2).spawn(props(Device), name="device")
        await c.leave(2)  # the spawner would remember the actor in another way
        await c.ref(Device, "kept").keep()  # so that each fence has something new to save
        with monkeypatch.context() as patch:
            patch.setattr(Registry, "claim", AsyncMock(side_effect=CallError("the registry does not answer")))
            await split(c)
            await heal(c)
            await split(c)
            assert "/device" not in running(c)
        await heal(c)
        assert running(c) == Counter(["/device", "kept"])


@pytest.mark.parametrize("hindrance", ["none", "too many stops"])
@simulated
async def test_a_node_that_was_cut_off_does_not_bring_back_what_the_majority_has_stopped(
    hindrance: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(2, **HERE) as c:
        await c.add()
        monkeypatch.setattr(stop_log, "STOPS_MAX", 1 if hindrance == "too many stops" else 100)
        refs = [await c.node(0).spawn(props(Device), name=str(number)) for number in range(6)]
        await split(c)
        for ref in refs[1:]:
            await c.node(2).stop(ref)
        await heal(c)
        assert running(c) == {"/0": 1}


@pytest.mark.parametrize(("count", "moved"), [(2, 1), (2, 2), (3, 2)])
@simulated
async def test_all_is_back_soon_after_machines_get_new_addresses(count: int, moved: int) -> None:
    async with cluster(0, config=NodeConfig(profile="lan"), **HERE) as c:
        c.sim.machine("router")  # takes 127.0.0.1, an address that no machine can lose
        for _ in range(count):
            await c.add()
        await c.node(0).spawn(props(Device), name="device")
        await c.node(0).ref(Device, "always").keep()
        await c.settled()
        for node in c.nodes[:moved]:
            give_new_address(c, node)
        await asyncio.sleep(12)
        await c.settled(0.1)
        assert running(c) == {"/device": 1, "always": 1}
        if moved == 1:
            assert c.node(1).stats()["membership_fences"] == 0


@simulated
async def test_a_stop_outlives_the_nodes_that_saw_it() -> None:
    async with cluster(3, **HERE) as c:
        device = await c.node(0).spawn(props(Device), name="device")
        await split(c)
        await c.node(1).stop(device)
        for number in (1, 2):
            await c.add()
            await asyncio.sleep(1)
            await c.leave(number)
        await heal(c)
        assert not running(c)


@pytest.mark.parametrize("behind", [0, 1])
@simulated
async def test_a_clock_that_is_days_behind_reorders_no_stop_and_spawn(behind: int) -> None:
    async with cluster(2, **CONTINUE) as c:
        await c.step_date(-3 * 86_400, behind)
        await c.node(0).stop(await c.node(0).spawn(props(Device), name="again"))
        stopped = await c.node(0).spawn(props(Device), name="stopped")
        await split(c)
        await c.node(1).spawn(props(Device), name="again")
        await c.node(1).stop(stopped)
        await heal(c)
        assert running(c) == {"/again": 1}


@simulated
async def test_the_setting_counts_only_while_every_node_has_it() -> None:
    async with cluster(1, **CONTINUE) as c:
        await c.add(split_brain="majority")
        await split(c)
        assert not any(node.has_lease for node in c.nodes)


@simulated
async def test_a_node_waits_for_takeover_after_and_not_for_the_expected_nodes() -> None:
    async with cluster(0, config=NodeConfig(takeover_after=12), **CONTINUE) as c:
        await asyncio.gather(c.add(expect=2), c.add(expect=2))
        await c.settled()
        await c.power_off(1)
        await asyncio.sleep(12)
        assert not c.node(0).has_lease
        await c.settled(4)


@simulated
async def test_a_brief_sleep_of_both_machines_ends_no_actor() -> None:
    async with cluster(2, **CONTINUE) as c:
        generation = c.node(0).view.lineage
        for step in (c.suspend, c.resume):
            for node in c.nodes:
                await step(node)
            await asyncio.sleep(8)
        assert [node.view.lineage for node in c.nodes] == [generation, generation]


@simulated
async def test_an_idle_node_without_a_majority_leaves_promptly() -> None:
    async with cluster(2, **HERE) as c:
        await c.node(0).supervise(Bench)
        await c.node(0).pool(props(Device), size=2, name="pool")
        for key in "abcd":
            await c.node(0).ref(Device, key).keep()
        await c.power_off(1)
        await asyncio.sleep(20)
        began = c.now
        await c.leave(0)
        assert c.now - began < 8


@pytest.mark.parametrize("store", ["postgresql://lab@127.0.0.1:1/lab", "redis://127.0.0.1:1/0"])
def test_the_setting_is_refused_with_a_store_that_machines_share(store: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match='split_brain="store"'):
        Node(store=store, split_brain="continue")
    Node(store=f"sqlite:///{tmp_path}/lab.db", split_brain="continue")
