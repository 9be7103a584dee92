"""When a declared child gets another class, the old one's whole subtree stops before the new one starts.

The two have the same path. So where they declare the same children, those have the same names in the whole cluster.
"""

from __future__ import annotations

import asyncio

import pytest

from ringcast import Actor, ChildSpec, Labels, Supervisor, Unreachable, props, tell
from ringcast.runtime.registry.rows import partition_of_root
from ringcast.testing import Cluster, Quality, cluster, simulated

HOME = Labels(at="home")
AWAY = Labels(at="away")
WORKERS = ["a", "b", "c"]

events: list[str] = []
declared: list[ChildSpec] = []
"""The children that the supervisor `Top` declares at its next start. A test changes them to imitate a deployment."""


class Worker(Actor, placement=AWAY):
    async def on_start(self) -> None:
        events.append(f"start {self.context.key}")

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(0.5)  # a slow stop, so that a successor that did not wait would still find this worker
        events.append(f"stop {self.context.key}")

    async def ping(self) -> str:
        return "pong"


class OldTeam(Supervisor):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Worker), name) for name in WORKERS]


class NewTeam(OldTeam):
    pass


class OldDepartment(Supervisor):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(OldTeam), "team", on=AWAY)]


class NewDepartment(Supervisor):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(NewTeam), "team", on=AWAY)]


class Top(Supervisor, placement=HOME):
    def children(self) -> list[ChildSpec]:
        return list(declared)

    async def fail(self) -> None:
        raise LookupError("told to")


class AddingTop(Top):
    """Adds the new team as it starts, once it no longer declares the old one."""

    async def on_start(self) -> None:
        if not declared:
            await self.remove_child("team")
            await self.add_child(ChildSpec(props(NewTeam), "team", on=HOME))


class Watcher(Actor, placement=AWAY):
    def __init__(self) -> None:
        self._reasons: list[str] = []

    async def watch(self, ref: OldTeam) -> None:
        await self.context.watch(ref)

    async def on_terminated(self, ref: object, reason: str) -> None:
        self._reasons.append(reason)

    async def reasons(self) -> list[str]:
        return self._reasons


async def add_nodes(c: Cluster) -> None:
    await c.add(labels={"at": "away"})
    await c.add(labels={"at": "gone"})
    await c.settled()


async def start_tree(
    c: Cluster, team_at: str, team: type[Supervisor] = OldTeam, cls: type[Top] = Top, name: str = "Top"
) -> Top:
    """Start `Top` on the first node, its workers on the second, and the team between them on the node `team_at`."""
    events.clear()
    declared[:] = [ChildSpec(props(team), "team", on=Labels(at=team_at))]
    top = await c.node(1).supervise(cls, name)
    await c.until(lambda: len(events) == len(WORKERS), 5, "the first starts")
    await c.leave(2)  # a team that ran there now waits for a node
    events.clear()
    return top


async def replace_team(c: Cluster, top: Top, how: str, team: type[Supervisor] | None = NewTeam) -> None:
    """Declare the team with another class, or not at all, and make `Top` evaluate its declarations again."""
    declared[:] = [] if team is None else [ChildSpec(props(team), "team", on=HOME)]
    if how == "restart":
        await tell(top.fail)
    else:
        await c.add(labels={"at": "home"})
        await c.settled()
        end = c.leave if how == "leave" else c.kill
        await end(c.node(0))
    await asyncio.sleep(10)  # in virtual time; long enough to see a late stop or a second notice as well


async def check_new_team(team: NewTeam) -> None:
    """Check that all old workers have stopped before a new one started, and that the team has all new ones."""
    assert sorted(events[:3]) == ["stop a", "stop b", "stop c"]
    assert events[3:] == ["start a", "start b", "start c"]
    for name in WORKERS:
        worker = await team.child(name)
        assert await worker.ping() == "pong"


@pytest.mark.parametrize("team_at", ["home", "away", "gone"])
@pytest.mark.parametrize("how", ["restart", "leave", "kill"])
@simulated
async def test_the_new_supervisor_has_all_its_children(how: str, team_at: str) -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        await add_nodes(c)
        top = await start_tree(c, team_at)
        await replace_team(c, top, how)

        await check_new_team(await top.child("team"))


@simulated
async def test_the_children_of_a_supervisor_without_a_node_stop_first_over_a_slow_link() -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        await add_nodes(c)
        leader = await c.add()
        follower = await c.add()
        await c.settled()
        # The leader of the tree's rows orders the workers to stop. If their node had a replica, its writes would wait
        # for the slow link too.
        holders = c.node(0).node._parts.registry.holders
        wanted = (leader.id, follower.id, c.node(0).id)
        name = next(name for name in map(str, range(2000)) if holders(partition_of_root(name)) == wanted)
        top = await start_tree(c, "gone", name=name)
        await c.degrade(leader, c.node(1), Quality(delay=0.3))
        await replace_team(c, top, "restart")

        await check_new_team(await top.child("team"))


@simulated
async def test_the_grandchildren_of_a_supervisor_without_a_node_stop_first() -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        await add_nodes(c)
        top = await start_tree(c, "gone", OldDepartment)
        await replace_team(c, top, "restart", NewDepartment)

        department = await top.child("team")
        await check_new_team(await department.child("team"))


@simulated
async def test_the_stop_of_a_supervisor_without_a_node_waits_for_its_tree() -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        await add_nodes(c)
        top = await start_tree(c, "gone", OldDepartment)
        await c.node(0).stop(await top.child("team"))

        assert events == ["stop c", "stop b", "stop a"]


@simulated
async def test_a_call_to_a_stopped_supervisor_without_a_node_does_not_wait_for_its_tree() -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        await add_nodes(c)
        top = await start_tree(c, "gone")
        team = await top.child("team")
        stopping = asyncio.create_task(c.node(0).stop(team))
        await asyncio.sleep(0.1)

        # An `on_stop` of its children may make such a call.
        with pytest.raises(Unreachable):
            await team.child("a")
        assert events == []
        await stopping


@pytest.mark.parametrize("team_at", ["home", "away", "gone"])
@pytest.mark.parametrize("how", ["restart", "leave", "kill"])
@simulated
async def test_on_start_can_remove_a_supervisor_and_add_its_successor(how: str, team_at: str) -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        await add_nodes(c)
        top = await start_tree(c, team_at, cls=AddingTop)
        await replace_team(c, top, how, None)

        await check_new_team(await top.child("team"))


@pytest.mark.parametrize(
    ("how", "team_at", "reason"),
    [("restart", "home", "failed"), ("restart", "away", "failed"), ("leave", "home", "stopped")],
)
@simulated
async def test_a_watcher_hears_once_why_the_old_supervisor_went_down(how: str, team_at: str, reason: str) -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        await add_nodes(c)
        top = await start_tree(c, team_at)
        watcher = await c.node(1).spawn(props(Watcher), "watcher")
        await watcher.watch(await top.child("team"))
        await replace_team(c, top, how)

        assert await watcher.reasons() == [reason]
