"""A class and a name mean one actor: `ref` refuses a spawned actor's name, and a renamed class finds its tree."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from typing import Any

import httpx
import pytest

from ringcast import (
    TEMPORARY,
    Actor,
    ChildSpec,
    DurableActor,
    Labels,
    Node,
    Supervisor,
    WrongArguments,
    handler,
    props,
    stored_list,
    tell,
    watching,
)
from ringcast.http import gateway
from ringcast.runtime.simulation.simulation import SECRET
from ringcast.runtime.supervision.names import exchange
from ringcast.security.credential import issue
from ringcast.security.private import write_private
from ringcast.security.secret import Secret
from ringcast.testing import Cluster, Quality, cluster, simulated

NAMES = [f"heater {number}" for number in range(8)]
keyed_starts: list[str] = []


@pytest.fixture(autouse=True)
def _begin() -> None:  # pyright: ignore[reportUnusedFunction]
    keyed_starts.clear()
    Home.__name__ = "Home"


class Heater(Actor, name="names.Heater"):
    def __init__(self, kind: str = "keyed") -> None:
        self._kind = kind
        if kind == "keyed":
            keyed_starts.append(self.context.key)

    @handler(expose=True)
    async def kind(self) -> str:
        return self._kind

    async def kind_of(self, name: str) -> str:
        return await self.context.ref(Heater, name).kind()

    async def stay(self) -> None:
        await self.context.keep_running()

    async def save(self) -> None:
        await self.context.checkpoint(1)


class Fan(Actor): ...


class Home(Supervisor, name="names.Home"):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Heater, "child"), name=name) for name in NAMES]


class Account(DurableActor[int], name="names.Account"):
    notes = stored_list(str)

    async def add(self, amount: int) -> int:
        self.state += amount
        return self.state

    async def note(self, text: str) -> None:
        await self.notes.append(text)


async def require_refusals(c: Cluster, names: list[str] = NAMES) -> None:
    for number, name in enumerate(names):
        with pytest.raises(WrongArguments, match=rf"await node\.lookup\(Heater, '{name}'"):
            await c.running[number % len(c.running)].ref(Heater, name).kind()


@simulated
async def test_a_spawned_name_is_refused_at_once_on_every_node_until_its_actor_is_stopped() -> None:
    async with cluster(5) as c:
        for name in NAMES:
            heater = await c.node(0).spawn(props(Heater, "spawned"), name)
            await require_refusals(c, [name])
            await c.node(1).stop(heater)
            assert await c.ref(Heater, name).kind() == "keyed"
        await asyncio.sleep(2)
        assert [list(node.node._parts.supervision.names.index) for node in c.nodes] == [[]] * 5


@simulated
async def test_a_name_is_forgotten_although_its_end_overtakes_the_news_of_its_spawn() -> None:
    async with cluster(5) as c:
        await c.degrade(0, 1, Quality(delay=0.3))
        for name in NAMES:
            await c.node(2).stop(await c.node(0).spawn(props(Heater, "spawned"), name))
        await asyncio.sleep(5)
        assert [list(node.node._parts.supervision.names.index) for node in c.nodes] == [[]] * 5


@simulated
async def test_a_childs_name_is_refused_by_nodes_that_have_just_joined(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exchange, "BATCH", 4)
    async with cluster(4) as c:
        home = await c.node(0).supervise(Home)
        with pytest.raises(WrongArguments, match="parent='/Home'"):
            await (await home.child(NAMES[0])).kind_of(NAMES[1])
        for old in list(c.nodes):
            await c.add()
            await require_refusals(c)
            await c.leave(old)
            await require_refusals(c)
        assert keyed_starts == []


@simulated
async def test_other_keys_and_the_numbers_of_a_pool_are_not_refused() -> None:
    async with cluster(2) as c:
        await c.ref(Heater, "0").kind()
        await c.node(0).pool(props(Heater, "pooled"), size=2, name="pool")
        await c.node(0).spawn(props(Heater, "spawned"), "7")
        await c.node(0).spawn(props(Fan), "fan")
        for key in ("0", "1", "pool", "fan", 7):
            assert await c.ref(Heater, key).kind() == "keyed"


@simulated
async def test_a_name_is_taken_while_its_actor_waits_for_a_node_and_free_once_it_is_lost() -> None:
    async with cluster(3) as c:
        cellar = await c.add(labels={"room": "cellar"})
        await c.node(0).spawn(props(Heater, "spawned"), "waits", on=Labels(room="cellar"))
        await c.node(0).spawn(props(Heater, "spawned"), "lost", TEMPORARY, Labels(room="cellar"))
        await c.kill(cellar)
        await c.settled()
        await require_refusals(c, ["waits"])
        assert await c.ref(Heater, "lost").kind() == "keyed"


@simulated
async def test_a_tell_a_stop_and_a_watch_are_refused_too() -> None:
    async def use(node: Node) -> None:
        await node.spawn(props(Heater, "spawned"), "hall")
        await tell(node.ref(Heater, "hall").kind)
        with pytest.raises(WrongArguments, match="lookup"):
            await node.stop(node.ref(Heater, "hall"))
        with pytest.raises(WrongArguments, match="lookup"):
            async with watching(node.ref(Heater, "hall")):
                pass

    async with cluster(2) as c:
        await c.node(0).run(use)
        await asyncio.sleep(1)
        assert any("dead letter" in str(line) and "lookup" in str(line) for line in c.sim.log)
        assert keyed_starts == []


@simulated
async def test_a_spawn_raises_while_a_keyed_actor_of_its_name_runs() -> None:
    async with cluster(2) as c:
        await c.ref(Heater, "hall").kind()
        with pytest.raises(WrongArguments, match=r"node\.stop\(node\.ref\(Heater, 'hall'\)\)"):
            await c.node(0).spawn(props(Heater, "spawned"), "hall")
        assert await c.node(0).lookup(Heater, "hall") is None
        await c.node(0).stop(c.ref(Heater, "hall"))
        assert await (await c.node(0).spawn(props(Heater, "spawned"), "hall")).kind() == "spawned"


@simulated
async def test_a_declared_child_takes_its_name_from_a_keyed_actor() -> None:
    async with cluster(2) as c:
        await c.ref(Heater, NAMES[0]).kind()
        await c.ref(Heater, NAMES[1]).stay()
        home = await c.node(0).supervise(Home)
        assert await (await home.child(NAMES[0])).kind() == "child"
        await asyncio.sleep(5)
        await require_refusals(c)
        assert keyed_starts == NAMES[:2]


@simulated
async def test_a_durable_actor_stays_reachable_for_as_long_as_it_has_a_row() -> None:
    async with cluster(2) as c:
        await c.ref(Account, "state").add(5)
        await c.ref(Account, "list").note("only a collection")
        await c.ref(Account, "read").add(0)
        for name in ("state", "list", "read", "new"):
            assert await (await c.node(0).spawn(props(Account), name)).add(100) == 100
        for name in ("state", "list"):
            await c.node(0).stop(c.ref(Account, name))
        assert await c.ref(Account, "state").add(1) == 6
        await c.ref(Account, "list").note("more")
        assert await c.erase(c.ref(Account, "state"))
        await c.node(0).stop(c.ref(Account, "state"))
        for name in ("state", "read", "new", "new"):
            with pytest.raises(WrongArguments, match="lookup"):
                await c.ref(Account, name).add(1)


@simulated(tls=True)
async def test_a_client_is_refused_and_learns_no_parent() -> None:
    async with cluster(2) as c:
        await (await c.node(0).supervise(Home)).child(NAMES[0])
        client = await c.client()
        with pytest.raises(WrongArguments, match=r"lookup\(Heater, 'heater 0', parent=…\)"):
            await client.ref(Heater, NAMES[0]).kind()
        assert await client.ref(Heater, "other").kind() == "keyed"


async def test_the_gateway_is_refused() -> None:
    async with Node(discovery=[], hosts=[__name__], store="memory:") as node:
        await node.spawn(props(Heater, "spawned"), "hall")
        app = gateway(node, [Heater], authenticate=lambda request: "ann", authorize=lambda *_: True)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://home") as web:
            refused = await web.post("/Heater/hall/kind")
            assert (refused.status_code, "lookup" in refused.text) == (422, True)
            assert (await web.post("/Heater/other/kind")).json() == "keyed"


@simulated(tls=True)
async def test_a_limited_node_refuses_the_names_among_its_keys(tmp_path: Path) -> None:
    credential = issue(
        Secret.parse(SECRET, "secret"), "simulated", "node", "edge", now=time.time(), ttl=600, allow=["names.*"]
    )
    write_private(tmp_path / "edge", credential.render())
    async with cluster(1) as c:
        names = [f"heater {number}" for number in range(20)]
        heaters = [await c.node(0).spawn(props(Heater, "spawned"), name) for name in names[:10]]
        edge = await c.add(secret=tmp_path / "edge")
        await c.settled()
        heaters += [await c.node(0).spawn(props(Heater, "spawned"), name) for name in names[10:]]
        for half in (names[:10], names[10:]):
            assert edge in [c.owner(c.ref(Heater, name)) for name in half]
        await require_refusals(c, names)
        for name, heater in zip(names, heaters, strict=True):
            await c.node(0).stop(heater)
            assert await c.node(0).ref(Heater, name).kind() == "keyed"


# ---- trees ----


@simulated
async def test_a_renamed_supervisor_finds_its_tree() -> None:
    async with cluster(4) as c:
        home = await c.node(0).supervise(Home)
        Home.__name__ = "House"
        for node in (await c.add(), c.node(0)):
            assert await node.lookup(Home) == home
            assert await node.supervise(Home) == home
            assert await node.supervise(Home) == home
        assert await c.node(0).lookup(Home, "House") is None


@simulated
async def test_trees_with_names_of_their_own_stay_apart() -> None:
    async with cluster(2) as c:
        trees = [await c.node(0).supervise(Home, name) for name in ("north", "south")]
        with pytest.raises(ValueError, match="north, south"):
            await c.node(1).supervise(Home)
        default = await c.node(0).supervise(Home)
        assert default not in trees
        assert await c.node(1).supervise(Home) == default


@simulated
async def test_add_child_refuses_the_name_of_a_child_of_another_class() -> None:
    async with cluster(2) as c:
        home = await c.node(0).supervise(Home)
        heater = await home.child(NAMES[0])
        with pytest.raises(ValueError, match=r"remove_child\('heater 0'\)"):
            await home.add_child(ChildSpec(props(Fan), NAMES[0]))
        assert await home.add_child(ChildSpec(props(Heater, "again"), NAMES[0])) == heater
        assert await heater.kind() == "child"
        await home.remove_child(NAMES[0])
        assert await home.add_child(ChildSpec(props(Fan), NAMES[0])) == await home.child(NAMES[0])


@pytest.mark.parametrize("size", [{"per_node": 1}, {"size": 2}])
@simulated
async def test_only_a_pool_whose_names_change_machines_has_no_checkpoints(size: dict[str, Any]) -> None:
    async with cluster(2) as c:
        pool = await c.node(0).pool(props(Heater, "pooled"), name="pool", **size)
        if "size" in size:
            await pool.save()
        else:
            with pytest.raises(TypeError, match="per_node pool"):
                await pool.save()
