"""Checkpoints through the public API. tests/lan/device_story.py checks their promise under generated faults."""

from __future__ import annotations

import asyncio
import errno
import re
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import Path
from typing import Annotated, Any

import pytest
from pydantic import BaseModel, Field

from ringcast import (
    TEMPORARY,
    Actor,
    CallError,
    ChildSpec,
    CodecError,
    DurableActor,
    Labels,
    Local,
    NodeConfig,
    NotAllowed,
    OneForAll,
    StoreError,
    Supervisor,
    props,
)
from ringcast.discovery.features import CHECKPOINTS, HOLDER
from ringcast.runtime.checkpoints import table
from ringcast.runtime.node.assembly import Parts
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.registry.test_beside_limited_nodes import a_node, limited
from tests.unit.runtime.reports.office import why


class Knob(Actor, name="checkpoints.Knob", idle_after=5):
    async def save(self, value: Any) -> None:
        await self.context.checkpoint(value)

    async def save_at_once(self, count: int) -> None:
        await asyncio.gather(*map(self.context.checkpoint, range(count)))

    async def save_a_function(self) -> None:
        await self.context.checkpoint(lambda: 0)

    async def load(self, default: Any = None) -> Any:
        return await self.context.last_checkpoint(default)

    async def clear(self) -> None:
        await self.context.clear_checkpoint()


class Amplifier(Knob, name="checkpoints.Amplifier", idle_after=None):
    async def on_start(self) -> None:
        self.at_start = await self.context.last_checkpoint(0)

    async def started_with(self) -> int:
        return self.at_start


class LastWords(Knob, name="checkpoints.LastWords"):
    async def on_stop(self, reason: str) -> None:
        await self.context.checkpoint(reason)


class SavedKnob(Knob, DurableActor[int], name="checkpoints.SavedKnob"):
    pass


@dataclass
class Sound:
    volume: int = 0


@dataclass
class SoundWithBass:
    volume: int = 0
    bass: int = 5


@dataclass
class RenamedSound:
    loudness: int = 0


@dataclass
class AliasedSound:
    loudness: Annotated[int, Field(validation_alias="volume")] = 0


class Preset(BaseModel):
    since: date
    sound: Sound


def sizes(c: Cluster) -> list[float]:
    return [node.stats()["checkpoints"] for node in c.running]


def files_of(c: Cluster, number: int) -> list[str]:
    return [name for name in c.sim.machine(c.node(number).name).disk.names() if "checkpoint" in name]


@simulated
async def test_values_outlast_idling_and_stops_until_they_are_cleared() -> None:
    async with cluster(2) as c:
        keyed = c.ref(Knob, ("hall", 1))
        for value in None, 0, {"a": (1, {2})}, Sound(3), Preset(since=date(2030, 1, 1), sound=Sound(1)), keyed:
            await keyed.save(value)
            await c.node(0).stop(keyed)
            assert await keyed.load("default") == value
        await c.node(0).stop(keyed)
        await keyed.save_at_once(20)
        await asyncio.sleep(12)
        found = await why(c.node(0), "checkpoints.Knob[('hall', 1)]")
        assert found["state"] == "inactive"
        assert ["checkpoint", "4 bytes, saved 12 s ago"] in found["lines"]
        assert await keyed.load() == 19
        await keyed.clear()
        assert (await keyed.load(7), sizes(c)) == (7, [0, 0])

        await c.node(0).stop(await c.node(0).spawn(props(LastWords), name="last"))
        assert await (await c.node(1).spawn(props(LastWords), name="last")).load() == "stopped"


@simulated
async def test_a_changed_class_follows_the_rules_of_durable_state() -> None:
    async with cluster(1) as c:
        knob = c.ref(Knob, 1)
        await knob.save(Sound(3))
        assert await knob.load(SoundWithBass()) == SoundWithBass(3, 5)
        await knob.save(SoundWithBass(3, 9))
        await knob.load(Sound())  # after a rollback, the old code keeps the field that it does not know
        await knob.save(Sound(4))
        assert await knob.load(SoundWithBass()) == SoundWithBass(4, 9)
        with pytest.raises(TypeError, match="is read with a SoundWithBass"):
            await knob.save(1)
        assert (await knob.load(AliasedSound())).loudness == 4
        with pytest.raises(StoreError, match=r"cannot be read.*loudness.*validation_alias") as refusal:
            await knob.load(RenamedSound())
        assert "`schema`" not in str(refusal.value)
        await knob.save(RenamedSound(2))


@simulated
async def test_a_refused_value_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table, "VALUES_MAX", 2)
    async with cluster(2) as c:
        first, second, third = (c.ref(Knob, key) for key in range(3))
        await first.save(1)
        await second.save(2)
        with pytest.raises(StoreError, match=r"64 KiB.*DurableActor"):
            await first.save(bytes(70_000))
        with pytest.raises(CodecError, match="a checkpoint cannot store"):
            await first.save_a_function()
        with pytest.raises(StoreError, match=r"has 2 checkpoints.*DurableActor"):
            await third.save(3)
        with pytest.raises(TypeError, match=r"self\.state"):
            await c.ref(SavedKnob, 1).save(1)
        assert [await knob.load() for knob in (first, second, third)] == [1, 2, None]
        await second.clear()
        await third.save(3)


@simulated
async def test_a_node_that_leaves_hands_over_and_a_caller_holds_nothing() -> None:
    async with cluster(1) as c:
        laptop = await c.add(hosts=[], config=NodeConfig(task_slots=0))
        await c.block(laptop, 3)
        began = c.now
        for key in range(120):
            await c.node(0).ref(Knob, key).save(bytes(60_000 if key < 10 else key))
        assert c.now - began < 1
        successor = await c.add()
        await c.leave(0)
        assert sizes(c) == [0, 120]
        assert await successor.ref(Knob, 119).load() == bytes(119)


@pytest.mark.parametrize("full", [0, 1])
@simulated
async def test_a_full_disk_fails_writes_but_not_reads_and_catches_up(full: int) -> None:
    def refuse() -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    async with cluster(2, data_dir="/data", split_brain="continue") as c:
        await c.ref(Knob, "other").save(1)
        disk = c.sim.machine(c.node(full).name).disk
        disk.on_sync = refuse
        with pytest.raises(CallError, match=f"node {c.node(full).id} cannot write to its data_dir .*No space left"):
            await c.ref(Knob, "new").save(2)
        await c.node(0).stop(c.ref(Knob, "new"))
        assert await c.ref(Knob, "new").load() == 2
        disk.on_sync = lambda: None
        await asyncio.sleep(11)
        for node in c.nodes:
            await c.power_off(node)
        await c.start(full)
        assert [await c.ref(Knob, key).load() for key in ("other", "new")] == [1, 2]


@pytest.mark.parametrize("kept_bytes", [0, 30])
@simulated
async def test_a_damaged_file_raises_until_another_node_repairs_it(kept_bytes: int) -> None:
    async with cluster(2, data_dir="/data", split_brain="continue") as c:
        await c.ref(Knob, "damaged").save(1)
        [file] = files_of(c, 0)
        await c.ref(Knob, "other").save(2)
        for node in c.nodes:
            await c.power_off(node)
        disk = c.sim.machine("node-0").disk
        whole = disk.read(file)
        disk.write(file, whole[:kept_bytes])
        await c.start(0)
        with pytest.raises(StoreError, match=f"{file} on node .* is damaged"):
            await c.ref(Knob, "damaged").load(0)
        assert await c.ref(Knob, "other").load() == 2
        await c.start(1)
        await c.settled()
        await asyncio.sleep(1)
        assert (await c.ref(Knob, "damaged").load(0), disk.read(file)) == (1, whole)


@pytest.mark.parametrize("mode", ["majority", "continue"])
@simulated
async def test_an_old_disk_does_not_win_by_reading_and_its_actors_restart(mode: str) -> None:
    async with cluster(2, data_dir="/data", split_brain=mode, expect=1) as c:

        async def actors_through(number: int) -> list[Amplifier]:
            node = c.node(number)
            return [await node.spawn(props(Amplifier), name="hall"), *(node.ref(Amplifier, key) for key in range(5))]

        for actor in await actors_through(1):
            await actor.save(1)
        await c.leave(0)
        *changed, cleared = await actors_through(1)
        for actor in changed:
            await actor.save(2)
        await cleared.clear()
        await c.leave(1)

        await c.start(0)
        await c.add()  # the larger side keeps its actors when the other node returns
        for _ in range(3):
            for actor in await actors_through(0):
                await c.node(0).stop(actor)
            assert [await actor.started_with() for actor in await actors_through(0)] == [1] * 6
        await c.start(1)
        await asyncio.sleep(2)
        assert [await actor.started_with() for actor in await actors_through(0)] == [2, 2, 2, 2, 2, 0]
        assert any("has saved a later checkpoint" in entry.event for entry in c.sim.log)
        assert c.node(0).stats()["restarts"] == 0

        await c.skip(timedelta(days=31))
        await c.ref(Amplifier, 0).save(3)
        assert [len(files_of(c, number)) for number in (0, 1)] == [5, 5]  # the deletion has expired


@simulated
async def test_the_checkpoint_of_an_unnamed_actor_moves_and_ends_with_it() -> None:
    async with cluster(2, config=NodeConfig(profile="lan")) as c:
        doomed, there = await c.add(labels={"bench": "oven"}), Labels(bench="oven")
        spawn = c.node(0).spawn
        stopped, local = await spawn(props(Knob)), await spawn(props(Knob), on=Local())
        waiting, lost = await spawn(props(Knob), on=there), await spawn(props(Knob), on=there, restart=TEMPORARY)
        for actor in stopped, local, waiting, lost:
            await actor.save(1)
        await c.node(0).stop(stopped)
        await asyncio.sleep(1)
        assert sizes(c) == [3, 3, 3]
        await c.kill(doomed)
        await asyncio.sleep(45)
        assert sizes(c) == [2, 2]
        await c.start(doomed)
        assert (await waiting.load(), await local.load()) == (1, 1)


async def test_a_limited_node_neither_receives_nor_supplies(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    features = Parts._features

    def claim_to_be_a_holder(parts: Parts) -> dict[str, str]:
        return features(parts) | {CHECKPOINTS: HOLDER}

    monkeypatch.setattr(Parts, "_features", claim_to_be_a_holder)
    name = new_cluster()
    async with a_node(name, data_dir=tmp_path / "data") as earlier:
        await (await earlier.spawn(props(Knob), name="planted")).save("from the limited node's disk")
    async with a_node(name) as member:
        own = await member.spawn(props(Knob), name="own")
        await own.save(1)
        async with a_node(name, member, secret=limited(tmp_path, name), data_dir=tmp_path / "data") as edge:
            await own.save(2)
            assert await (await member.spawn(props(Knob), name="planted")).load() is None
            with pytest.raises(NotAllowed, match="is limited"):
                await (await edge.spawn(props(Knob), on=Local())).load()
        assert (member.stats()["checkpoints"], edge.stats()["checkpoints"]) == (1, 1)


class Rack(Supervisor, name="checkpoints.Rack", supervision=OneForAll(max_restarts=0)):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Amplifier), name=name) for name in ("left", "right")]


@simulated
async def test_an_overtaken_child_restarts_without_its_sibling() -> None:
    async with cluster(3, split_brain="continue") as c:
        await c.partition([0, 1], [2])
        await asyncio.sleep(12)
        rack, other_rack = await c.node(0).supervise(Rack), await c.node(2).supervise(Rack)
        left, right = await rack.child("left"), await rack.child("right")
        await right.save(1)
        await (await other_rack.child("left")).save(2)
        await c.heal()
        await c.settled()
        await asyncio.sleep(1)
        assert (await left.started_with(), await right.started_with()) == (2, 0)


@simulated
async def test_nodes_that_leave_together_keep_what_on_stop_saves() -> None:
    async with cluster(3, data_dir="/data") as c:
        for key in range(9):
            await c.ref(LastWords, key).save("running")
        began = c.now
        await asyncio.gather(*map(c.leave, c.nodes))
        assert c.now - began < 15
        await asyncio.gather(*map(c.start, c.nodes))
        await c.settled()
        assert {await c.ref(LastWords, key).load() for key in range(9)} <= {"leaving", "moved"}


@pytest.mark.parametrize("mode", ["majority", "continue"])
@simulated
async def test_an_unfinished_write_from_a_fast_clock_loses_to_the_successors(mode: str) -> None:
    async with cluster(3, split_brain=mode) as c:
        first = c.owner(c.ref(Knob, 1))
        others = [node for node in c.nodes if node is not first]
        await c.step_date(1000, first)
        await first.ref(Knob, 1).save("old")
        await c.partition([first], others)
        unfinished = asyncio.create_task(first.ref(Knob, 1).save("unfinished"))
        await asyncio.sleep(12)
        await others[0].ref(Knob, 1).save("new")
        await c.heal()
        await c.settled()
        with pytest.raises(CallError):
            await unfinished
        assert await first.ref(Knob, 1).load() == "new"


@pytest.mark.parametrize(("outdated", "why"), [(0, "has saved a later one"), (1, "was declared lost|has had no lease")])
@simulated
async def test_on_stop_cannot_overwrite_what_another_side_has_saved(outdated: int, why: str) -> None:
    async with cluster(3, split_brain="continue") as c:
        await c.partition([0, 2], [1])
        await asyncio.sleep(12)
        for number, value in (outdated, "earlier"), (1 - outdated, "later"):
            actor = await c.node(number).spawn(props(LastWords), name="last")
            await actor.save(value)
            await asyncio.sleep(2)
        await c.heal()
        await c.settled()
        await asyncio.sleep(1)
        assert await actor.load() == "later"
        assert any(re.search(why, str(entry)) for entry in c.sim.log if entry.event == "on_stop failed")
