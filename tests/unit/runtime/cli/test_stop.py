"""`ringcast stop`, against running nodes."""

import asyncio
import itertools
import json
import sys
from pathlib import Path
from typing import Any

import pytest

from ringcast import TEMPORARY, Actor, ActorStopped, CallError, ChildSpec, Labels, Node, Supervisor, props, submit
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import Place, gates, new_cluster, raised


class Cook(Actor, name="stop.Cook"):
    def __init__(self, name: str = "keyed") -> None:
        self._name = name

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(0.05)
        gates.seen.append(self._name)

    async def name(self) -> str:
        return self._name

    async def hang(self) -> None:
        await gates.passing("hang")


class Kitchen(Supervisor, name="stop.Kitchen"):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Cook, name), name=name) for name in ("ann", "bob")]


async def command(place: Place, *words: str) -> tuple[object, dict[str, Any]]:
    options = f"--node={place.node.address}", f"--cluster={place.node.cluster}", "--timeout=30", "--json"
    result = await invoke("stop", *words, *options)
    return result.exit_code, json.loads(result.stdout or json.dumps({"error": result.error}))


async def test_a_spawned_actor_ends_permanently(place: Place, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_AUDIT_LOG", str(log := tmp_path / "audit"))
    cook = await place.node.spawn(props(Cook, "ann"), name="ann")
    await cook.name()
    found = {"actor": "stop.Cook(/ann)", "node": place.owner.id, "stopped": True, "state": "absent"}
    assert await command(place, "Cook", "ann") == (0, found)
    assert gates.seen == ["ann"]
    assert isinstance(await raised(cook.name()), ActorStopped)
    assert await place.node.lookup(Cook, "ann") is None
    assert await command(place, "Cook(/ann)") == (1, found | {"node": None, "stopped": False})
    [entry] = [one for one in map(json.loads, log.read_text().splitlines()) if one["event"] == "actor stopped"]
    assert (entry["actor"], entry["node"], "@" in entry["by"]) == ("stop.Cook(/ann)", place.owner.id, True)


async def test_an_actor_without_a_row_is_shown_and_stopped(place: Place) -> None:
    cook = await place.node.spawn(props(Cook, "ann"), restart=TEMPORARY)
    await cook.name()
    tree = await invoke("tree", f"--node={place.node.address}", f"--cluster={place.node.cluster}", "--json")
    [row] = json.loads(tree.stdout)["tree"]
    found = {"actor": row["actor"], "node": place.owner.id, "stopped": True, "state": "absent"}
    assert await command(place, row["actor"]) == (0, found)
    assert isinstance(await raised(cook.name()), ActorStopped)


async def test_an_actor_that_waits_for_a_node_ends(place: Place) -> None:
    await place.node.spawn(props(Cook, "ann"), name="ann", on=Labels(stove="gas"))
    assert (await command(place, "Cook(/ann)"))[0] == 0
    assert await place.node.lookup(Cook, "ann") is None


class Oven(Actor, name="stop.Oven", placement=Labels(stove="gas")):
    """No member hosts it."""


@pytest.mark.slow
async def test_a_worker_without_the_class_stops_an_actor_that_waits_for_a_node(tmp_path: Path) -> None:
    cluster = new_cluster()
    async with Node(cluster=cluster, discovery=[]) as node:
        up = "-m", "ringcast", "up", f"--cluster={cluster}", f"--seed={node.address}"
        worker = await asyncio.create_subprocess_exec(sys.executable, *up, cwd=tmp_path)
        try:
            await node.wait_for_members(2, 60)
            [address] = [member.address for member in node.members if member.id != node.id]
            # With several names, each node leads the row of some.
            for name, cls in itertools.product("abcd", [Cook, Oven]):
                await node.spawn(props(cls), name=name, on=Labels(stove="gas"))
                result = await invoke("stop", cls.__name__, name, f"--node={address}", f"--cluster={cluster}")
                assert result == (0, f"stop.{cls.__name__}(/{name}) has stopped\n", "")
                assert await node.lookup(cls, name) is None
        finally:
            worker.terminate()
            await worker.wait()


async def test_a_child_stops_alone_and_a_supervisor_with_its_children(place: Place) -> None:
    kitchen = await place.node.supervise(Kitchen, "kitchen")
    bob = await place.node.lookup(Cook, "bob", parent=kitchen)
    assert bob is not None
    assert (await command(place, "Cook(/kitchen/ann)"))[0] == 0
    assert await bob.name() == "bob"
    assert await place.node.lookup(Cook, "ann", parent=kitchen) is None
    assert (await command(place, "Kitchen(/kitchen)"))[0] == 0
    assert gates.seen == ["ann", "bob"]


async def test_a_keyed_actor_is_only_deactivated(place: Place) -> None:
    found = {"actor": "stop.Cook[7]", "node": place.owner.id, "state": "inactive"}
    assert await command(place, "Cook[7]") == (0, found | {"stopped": False})
    await place.node.ref(Cook, 7).name()
    assert await command(place, "Cook[7]") == (0, found | {"stopped": True})
    assert gates.seen == ["keyed"]
    assert await place.node.ref(Cook, 7).name() == "keyed"


@pytest.mark.parametrize("is_spawned", [True, False])
async def test_force_cancels_a_stuck_turn_but_not_on_stop(here: Place, is_spawned: bool) -> None:
    here.node._parts.supervision.stop_timeout = 600
    cook = await here.node.spawn(props(Cook), name="a") if is_spawned else here.node.ref(Cook, "a")
    stuck = submit(cook.hang)
    await gates.entered("hang")
    code, found = await command(here, "Cook", "a", "--wait=0")
    assert (code, found["state"], stuck.done()) == (1, "stopping", False)
    assert (await command(here, "Cook", "a", "--force"))[0] == 0
    assert isinstance(await raised(stuck), CallError)
    assert gates.seen == ["keyed"]


async def test_wrong_names(here: Place) -> None:
    assert (await command(here, "Cook"))[0] == 2
    assert "no member hosts" in (await command(here, "Nobody", "1"))[1]["error"]
