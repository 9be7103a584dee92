"""A named actor or pool changes once no running process asks for what it has, and one asks for something else."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

import pytest

from ringcast import TRANSIENT, Actor, ChildSpec, Device, Labels, Node, RoundRobin, Supervisor, props, tell
from ringcast.testing import Cluster, ClusterNode, cluster, simulated

starts: list[str] = []
handled: list[int] = []
release = ["old"]


@pytest.fixture(autouse=True)
def _begin() -> None:  # pyright: ignore[reportUnusedFunction]
    starts.clear()
    handled.clear()
    release[:] = ["old"]


class Mailer(Actor):
    def __init__(self, server: str) -> None:
        self._server = server
        starts.append(server)

    async def server(self) -> str:
        return self._server

    async def send(self, number: int, seconds: float = 0.2) -> None:
        await asyncio.sleep(seconds)
        handled.append(number)

    async def finish(self) -> None:
        await self.context.stop(self.context.me)


class Office(Actor, placement=Labels(at="office")):
    async def on_start(self) -> None:
        await self.mailer(release[0])

    async def mailer(self, server: str) -> Mailer:
        return await self.context.spawn(props(Mailer, server), "mail", on=Labels(at="post"))


class Post(Supervisor, placement=Labels(at="office")):
    def children(self) -> list[ChildSpec]:
        return []

    async def on_start(self) -> None:
        await self.mailer(release[0])

    async def mailer(self, server: str) -> Any:
        return await self.add_child(ChildSpec(props(Mailer, server), "mail", on=Labels(at="post")))


def running(c: Cluster) -> Counter[str]:
    actors = [cell.actor for node in c.running for cell in node.node._host.cells()]
    return Counter(actor._server for actor in actors if isinstance(actor, Mailer))


async def caller(c: Cluster) -> ClusterNode:
    """Start a process that hosts nothing, so that its end moves no actor."""
    return await c.add(hosts=[])


async def end(c: Cluster, node: ClusterNode, how: str = "leave") -> None:
    await getattr(c, how)(node)
    await c.settled()
    await asyncio.sleep(3)


@pytest.mark.parametrize("how", ["leave", "kill"])
@simulated
async def test_a_deployment_and_its_rollback_apply_when_the_last_old_process_has_gone(how: str) -> None:
    async with cluster(3) as c:
        for node in c.nodes:
            await node.spawn(props(Mailer, "old"), "mail")
        for before, after in [("old", "new"), ("new", "old")]:
            for old in c.running:
                mailer = await (await c.add()).spawn(props(Mailer, after), "mail")
                assert await mailer.server() == before
                await end(c, old, how)
            assert await mailer.server() == after


@simulated
async def test_neither_a_script_nor_a_second_call_restarts_an_actor() -> None:
    async with cluster(1) as c:
        mailer = await c.node(0).spawn(props(Mailer, "service"), "mail")
        assert await c.node(0).spawn(props(Mailer, "second"), "mail") == mailer
        script = await caller(c)
        for server in ("script", "again"):
            assert await script.spawn(props(Mailer, server), "mail") == mailer
        await end(c, await caller(c))
        await end(c, script)
        assert starts == ["service"]


@pytest.mark.parametrize(("is_declared", "is_script_older"), [(True, True), (True, False), (False, True)])
@pytest.mark.parametrize("how", ["leave", "kill"])
@simulated
async def test_a_waiting_script_does_not_take_an_actor_from_a_deployment(
    how: str, is_declared: bool, is_script_older: bool
) -> None:
    async with cluster(3, _is_script=not is_declared) as c:
        old = c.node(0)
        for number in range(4):
            await old.spawn(props(Mailer, "old"), f"mail {number}")
        for server in ("script", "new") if is_script_older else ("new", "script"):
            node = await c.add(_is_script=server == "script" or not is_declared)
            for number in range(4):
                await node.spawn(props(Mailer, server), f"mail {number}")
        await end(c, old, how)
        assert running(c) == {"new": 4}
        assert "script" not in starts


@simulated
async def test_an_actor_finishes_its_long_call_before_it_gets_new_arguments() -> None:
    async with cluster(1) as c:
        old, new = await caller(c), await caller(c)
        await old.spawn(props(Mailer, "old"), "mail")
        mailer = await new.spawn(props(Mailer, "new"), "mail")
        for number in range(3):
            await tell(mailer.send, number, 15)
        await end(c, old)
        await c.until(lambda: handled == [0, 1, 2], 60, "all tells have run")
        assert starts == ["old", "new"]


@simulated
async def test_an_actor_that_nobody_asks_for_changes_at_once_and_keeps_its_mailbox() -> None:
    async with cluster(1) as c:
        first = await caller(c)
        await first.spawn(props(Mailer, "s3cret"), "mail")
        await end(c, first)
        mailer: Any = await c.node(0).lookup(Mailer, "mail")
        second = await caller(c)
        for number in range(10):
            await tell(mailer.send, number)
        assert await (await second.spawn(props(Mailer, "new"), "mail", TRANSIENT)).server() == "new"
        assert (starts, handled) == (["s3cret", "new"], list(range(10)))
        assert not any("s3cret" in str(line) for line in c.sim.log)
        await mailer.finish()
        await asyncio.sleep(2)
        assert await c.node(0).lookup(Mailer, "mail") is None


@simulated
async def test_a_stop_ends_the_wishes_for_an_actor() -> None:
    async with cluster(1) as c:
        script = await caller(c)
        await script.stop(await c.node(0).spawn(props(Mailer, "old"), "mail"))
        await script.spawn(props(Mailer, "new"), "mail")
        await end(c, script)
        assert running(c) == {"new": 1}


@pytest.mark.parametrize("is_old_machine_up", [True, False])
@pytest.mark.parametrize("what", ["spawn", "pool"])
@simulated
async def test_new_labels_move_an_actor(what: str, is_old_machine_up: bool) -> None:
    async def start(node: ClusterNode, room: str) -> Mailer:
        options: Any = {"size": 1} if what == "pool" else {}
        mailer: Mailer = await getattr(node, what)(props(Mailer, "same"), name="mail", on=Labels(room=room), **options)
        return mailer

    async with cluster(1) as c:
        hall, attic = [await c.add(labels={"room": room}) for room in ("hall", "attic")]
        old = await caller(c)
        await (await start(old, "hall")).server()
        mailer = await start(await caller(c), "attic")
        if not is_old_machine_up:
            await end(c, hall)
        await end(c, old)
        assert await mailer.server() == "same"
        assert [cell.actor_class.actor.cls for cell in attic.node._host.cells()].count(Mailer) == 1
        assert running(c) == {"same": 1}


@pytest.mark.parametrize(
    ("before", "after", "count"),
    [
        ({"size": 3}, {"size": 1}, 1),
        ({"size": 1}, {"size": 3}, 3),
        ({"per_node": 2}, {"per_node": 1}, 2),
        ({"size": 3}, {"per_node": 1}, 2),
        ({"per_node": 2}, {"size": (3, 4)}, 4),
    ],
)
@simulated
async def test_a_pool_gets_its_new_arguments_and_size_and_loses_no_tell(before: Any, after: Any, count: int) -> None:
    async with cluster(2) as c:
        old, new = await caller(c), await caller(c)
        await old.pool(props(Mailer, "old"), name="mail", route=RoundRobin(), **before)
        pool = await new.pool(props(Mailer, "new"), name="mail", route=RoundRobin(), **after)
        assert await pool.server() == "old"
        leaving = asyncio.create_task(c.leave(old))
        for number in range(60):
            await tell(pool.send, number)
            await asyncio.sleep(0.03)
        await leaving
        await asyncio.sleep(15)
        assert sorted(handled) == list(range(60))
        assert running(c) == {"new": count}
        assert await pool.server() == "new"


@pytest.mark.parametrize("cls", [Office, Post])
@simulated
async def test_a_parent_that_has_moved_gives_its_child_the_arguments_of_its_code(cls: Any) -> None:
    async with cluster(1, labels={"at": "post"}) as c:
        old = await c.add(labels={"at": "office"})
        parent = await c.node(0).spawn(props(cls), "parent")
        assert await (await parent.mailer("second")).server() == "old"
        release[0] = "new"
        await c.add(labels={"at": "office"})
        await end(c, old)
        assert await (await parent.mailer("second")).server() == "new"
        assert starts == ["old", "new"]


# ---- classes that are sent by value ----

CELL = """
class Model(Actor, placement=Device("gpu")):
    async def version(self):
        return {}
"""


def model_class(version: int) -> Any:
    """Run a notebook's cell."""
    notebook: dict[str, Any] = {"__name__": "__main__", "Actor": Actor, "Device": Device}
    exec(CELL.format(version), notebook)
    return notebook["Model"]


@pytest.mark.parametrize("what", ["spawn", "pool", "add_child"])
async def test_an_edited_class_replaces_its_earlier_definition(what: str) -> None:
    class Tree(Supervisor):
        def children(self) -> list[ChildSpec]:
            return []

    async with Node(discovery=[], devices={"gpu:0": 24}, store="memory:") as node:
        for version in (1, 2, 3):
            described = props(model_class(version))
            if what == "add_child":
                model = await (await node.supervise(Tree)).add_child(ChildSpec(described, "model"))
            elif what == "pool":
                model = await node.pool(described, size=1, name="model")
            else:
                model = await node.spawn(described, "model")
            assert await model.version() == version


@simulated
async def test_an_earlier_definition_stays_while_another_process_asks_for_it() -> None:
    async with cluster(1, devices={"gpu:0": 24, "gpu:1": 24}) as c:
        other = await c.add(hosts=[], devices={})
        classes = model_class(1), model_class(2)
        await other.spawn(props(classes[0]), "model")
        await c.node(0).spawn(props(classes[1]), "model")
        assert await c.node(0).lookup(classes[0], "model") is not None
        await end(c, other)
        await c.node(0).spawn(props(classes[1]), "model")
        assert await c.node(0).lookup(classes[0], "model") is None


@simulated
async def test_the_classes_that_a_function_makes_are_no_edits_of_each_other() -> None:
    def make(factor: int) -> Any:
        class Scale(Actor):
            async def factor(self) -> int:
                return factor

        return Scale

    async with cluster(1) as c:
        scales = [await c.node(0).spawn(props(make(factor)), "scale") for factor in (1, 2)]
        assert [await scale.factor() for scale in scales] == [1, 2]
