"""`ringcast restart`, against running nodes."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from ringcast import (
    Actor,
    Backoff,
    CallError,
    ChildSpec,
    DurableActor,
    OneForAll,
    OneForOne,
    Supervisor,
    handler,
    props,
    submit,
)
from ringcast.runtime.node import long_requests
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import Place, eventually, gates, raised


class Tab(DurableActor[list[str]], name="restart.Tab"):
    async def on_start(self) -> None:
        gates.seen.append("start")

    async def add(self, item: str) -> list[str]:
        self.state.append(item)
        if item == "stuck":
            await gates.passing("stuck")
        return self.state

    @handler(background=True)
    async def think(self) -> None:
        await gates.passing("think")


class Waiter(Actor, name="restart.Waiter"):
    def __init__(self, name: str) -> None:
        self._name = name

    async def on_start(self) -> None:
        gates.seen.append(self._name)

    async def name(self) -> str:
        return self._name


class Staff(Supervisor, name="restart.Staff", supervision=OneForAll(max_restarts=1)):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Waiter, name), name=name) for name in ("ann", "bob")]


class Oven(Actor, name="restart.Oven", supervision=OneForOne(backoff=Backoff(first=600, limit=600))):
    async def on_start(self) -> None:
        if not gates.has_entered("mended"):
            raise ConnectionError("no gas")

    async def bake(self) -> None: ...


async def command(place: Place, *words: str) -> tuple[object, dict[str, Any]]:
    options = f"--node={place.node.address}", f"--cluster={place.node.cluster}", "--timeout=30", "--json"
    result = await invoke("restart", *words, *options)
    return result.exit_code, json.loads(result.stdout or json.dumps({"error": result.error}))


async def test_a_keyed_actor_keeps_its_state(place: Place, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_AUDIT_LOG", str(log := tmp_path / "audit"))
    found = {"actor": "restart.Tab[7]", "node": place.owner.id, "failure": None}
    assert await command(place, "Tab[7]") == (0, found | {"restarted": False, "state": "inactive"})
    await place.node.ref(Tab, 7).add("tea")
    assert await command(place, "Tab", "7") == (0, found | {"restarted": True, "state": "active"})
    assert gates.seen == ["start", "start"]
    assert await place.node.ref(Tab, 7).add("rice") == ["tea", "rice"]
    [entry] = [one for one in map(json.loads, log.read_text().splitlines()) if one["event"] == "actor restarted"]
    assert (entry["actor"], entry["node"], "@" in entry["by"]) == ("restart.Tab[7]", place.owner.id, True)


class Kept(DurableActor[int], name="restart.Kept"):
    async def keep(self) -> None:
        await self.context.keep_running()


async def test_an_actor_that_keeps_running_goes_on_doing_so(here: Place) -> None:
    await here.node.ref(Kept, 1).keep()
    assert (await command(here, "Kept[1]"))[0] == 0
    assert [cell.is_always_on for cell in here.node._parts.host.cells() if cell.actor_class.name == "restart.Kept"] == [
        True
    ]


async def test_a_stuck_turn_is_cancelled_only_by_force(here: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_requests, "ANSWER_WITHIN", 0.05)
    here.node._parts.supervision.stop_timeout = 600
    tab = here.node.ref(Tab, "a")
    stuck, behind = submit(tab.add, "stuck"), submit(tab.add, "tea")
    await gates.entered("stuck", 30)
    code, found = await command(here, "Tab", "a", "--wait=0")
    assert (code, found["state"], stuck.done()) == (1, "restarting", False)
    assert (await command(here, "Tab", "a", "--force"))[0] == 0
    assert isinstance(await raised(asyncio.ensure_future(stuck)), CallError)
    assert await behind == ["tea"]


async def test_force_also_cancels_background_work(here: Place) -> None:
    here.node._parts.supervision.stop_timeout = 600
    thinking = submit(here.node.ref(Tab, "a").think)
    await gates.entered("think", 30)
    assert (await command(here, "Tab", "a", "--force"))[0] == 0
    assert isinstance(await raised(thinking), CallError)


async def test_a_child_restarts_alone_and_stays_supervised(place: Place) -> None:
    await place.node.supervise(Staff, "staff")
    await eventually(lambda: gates.seen == ["ann", "bob"], 30)
    for _ in range(3):  # more than the supervisor allows failures
        assert (await command(place, "Waiter(/staff/ann)"))[0] == 0
    assert gates.seen == ["ann", "bob", "ann", "ann", "ann"]
    gates.seen.clear()
    assert (await command(place, "Staff(/staff)"))[0] == 0
    await eventually(lambda: gates.seen == ["ann", "bob"], 30)


@pytest.mark.parametrize("name", ["Oven a", "Oven(/oven)"])
async def test_an_actor_that_waits_after_a_failure_is_tried_at_once(here: Place, name: str) -> None:
    oven = here.node.ref(Oven, "a") if name == "Oven a" else await here.node.spawn(props(Oven), name="oven")
    await raised(asyncio.wait_for(oven.bake(), 0.3))
    code, found = await command(here, name)
    assert (code, found["failure"]) == (1, "ConnectionError: no gas")
    gates.mark("mended")
    assert (await command(here, name))[0] == 0
    await oven.bake()


async def test_wrong_names(here: Place) -> None:
    assert (await command(here, "Tab"))[0] == 2
    assert "no member hosts" in (await command(here, "Nobody", "1"))[1]["error"]
    code, found = await command(here, "Waiter(/nobody)")
    assert (code, found["state"]) == (1, "absent")
