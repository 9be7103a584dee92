"""When a declared child gets another class, the old one's whole subtree stops before the new one starts.

The two have the same path. So where they declare the same children, those have the same names in the whole cluster.
"""

from __future__ import annotations

import asyncio

import pytest

from ringcast import Actor, ChildSpec, Labels, Supervisor, props, tell
from ringcast.testing import Cluster, cluster, simulated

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


class Top(Supervisor, placement=HOME):
    def children(self) -> list[ChildSpec]:
        return list(declared)

    async def fail(self) -> None:
        raise LookupError("told to")


class Watcher(Actor, placement=AWAY):
    def __init__(self) -> None:
        self._reasons: list[str] = []

    async def watch(self, ref: OldTeam) -> None:
        await self.context.watch(ref)

    async def on_terminated(self, ref: object, reason: str) -> None:
        self._reasons.append(reason)

    async def reasons(self) -> list[str]:
        return self._reasons


async def start_old_tree(c: Cluster, team_at: str) -> Top:
    """Start `Top` on the first node, its workers on the second, and the team between them on the node `team_at`."""
    away = await c.add(labels={"at": "away"})
    gone = await c.add(labels={"at": "gone"})
    await c.settled()
    events.clear()
    declared[:] = [ChildSpec(props(OldTeam), "team", on=Labels(at=team_at))]
    top = await away.supervise(Top)
    await c.until(lambda: len(events) == len(WORKERS), 5, "the first starts")
    await c.leave(gone)  # a team that ran there now waits for a node
    events.clear()
    return top


async def replace_team(c: Cluster, top: Top, how: str) -> None:
    """Give the team another class, and make `Top` evaluate its declarations again."""
    declared[:] = [ChildSpec(props(NewTeam), "team", on=HOME)]
    if how == "restart":
        await tell(top.fail)
    else:
        await c.add(labels={"at": "home"})
        await c.settled()
        end = c.leave if how == "leave" else c.kill
        await end(c.node(0))
    await asyncio.sleep(10)  # in virtual time; long enough to see a late stop or a second notice as well


@pytest.mark.parametrize("team_at", ["home", "away", "gone"])
@pytest.mark.parametrize("how", ["restart", "leave", "kill"])
@simulated
async def test_the_new_supervisor_has_all_its_children(how: str, team_at: str) -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        top = await start_old_tree(c, team_at)
        await replace_team(c, top, how)

        assert sorted(events[:3]) == ["stop a", "stop b", "stop c"]
        assert events[3:] == ["start a", "start b", "start c"]
        team = await top.child("team")
        for name in WORKERS:
            worker = await team.child(name)
            assert await worker.ping() == "pong"


@pytest.mark.parametrize(
    ("how", "team_at", "reason"),
    [("restart", "home", "failed"), ("restart", "away", "failed"), ("leave", "home", "stopped")],
)
@simulated
async def test_a_watcher_hears_once_why_the_old_supervisor_went_down(how: str, team_at: str, reason: str) -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        top = await start_old_tree(c, team_at)
        watcher = await c.node(1).spawn(props(Watcher), "watcher")
        await watcher.watch(await top.child("team"))
        await replace_team(c, top, how)

        assert await watcher.reasons() == [reason]
