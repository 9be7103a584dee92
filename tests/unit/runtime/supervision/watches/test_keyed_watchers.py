"""A keyed actor's watches survive the loss of its node together with any other node. In virtual time."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import PERMANENT, TEMPORARY, Actor, Restart, props, tell
from ringcast.actors.placement import Labels, Near
from ringcast.testing import Cluster, ClusterNode, Quality, cluster, simulated

NOTICES: list[tuple[Any, str]] = []
"""The notices received by all watchers on all nodes."""


@pytest.fixture(autouse=True)
def _notices() -> None:
    NOTICES.clear()


class Anchor(Actor):
    async def ping(self) -> None:
        pass


class Quarry(Actor, idle_after=None):
    async def ping(self) -> str:
        return "pong"


class Hunter(Actor, idle_after=None):
    async def watch(self, ref: Any) -> None:
        await self.context.watch(ref)

    async def ping(self) -> str:
        return "pong"

    async def on_terminated(self, ref: Any, reason: str) -> None:
        NOTICES.append((self.context.key, reason))


class Faithful(Hunter):
    """Watches the actor that its key names at every start, as a stateless watcher would."""

    async def on_start(self) -> None:
        await self.context.watch(self.context.ref(Quarry, self.context.key))


def owned(c: Cluster, cls: type[Actor], node: ClusterNode) -> list[Any]:
    """Return refs of the given class that a node owns."""
    return [ref for ref in (c.ref(cls, key) for key in range(1000)) if c.owner(ref) is node]


async def spawned(c: Cluster, node: ClusterNode, restart: Restart) -> Any:
    return await c.node(0).spawn(props(Quarry), name="q", on=Near(owned(c, Anchor, node)[0]), restart=restart)


async def lose(c: Cluster, *nodes: ClusterNode) -> None:
    """Make the cluster lose several nodes at once."""
    await asyncio.gather(*(c.kill(node) for node in nodes))
    await c.settled()


async def notices(c: Cluster, *expected: str) -> None:
    await c.until(lambda: len(NOTICES) >= len(expected), 20, "the notices")
    await asyncio.sleep(10)
    assert sorted(reason for _, reason in NOTICES) == sorted(expected)


@pytest.mark.slow
@pytest.mark.parametrize("on", [1, 2], ids=["apart", "together"])
@pytest.mark.parametrize("other", [3, 4])
@simulated
async def test_watcher_and_watched_are_lost_at_once_and_the_watched_continues(on: int, other: int) -> None:
    async with cluster(6) as c:
        quarry = await spawned(c, c.node(on), PERMANENT)
        hunters = owned(c, Hunter, c.node(2))[:20]
        for hunter in hunters:
            await hunter.watch(quarry)
        await lose(c, c.node(2), c.node(on if on != 2 else other))
        assert await quarry.ping() == "pong"
        await asyncio.sleep(2)  # a later lookup would find the end, but not its reason
        assert NOTICES == []
        await c.node(0).run(lambda node: node.stop(quarry))
        await notices(c, *["stopped"] * len(hunters))


@pytest.mark.slow
@pytest.mark.parametrize("on", [1, 2], ids=["apart", "together"])
@simulated
async def test_watcher_and_watched_are_lost_at_once_and_the_watched_has_ended(on: int) -> None:
    async with cluster(5) as c:
        quarry = await spawned(c, c.node(on), TEMPORARY)
        hunters = owned(c, Hunter, c.node(2))[:20]
        for hunter in hunters:
            await hunter.watch(quarry)
        await lose(c, *{c.node(2), c.node(on)})
        await notices(c, *["lost"] * len(hunters))


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("on", [1, 2], ids=["apart", "together"])
@simulated
async def test_a_keyed_actor_and_its_watcher_are_lost_at_once(on: int) -> None:
    async with cluster(5) as c:
        quarry = owned(c, Quarry, c.node(on))[0]
        hunter = owned(c, Hunter, c.node(2))[0]
        assert await quarry.ping() == "pong"
        await hunter.watch(quarry)
        await lose(c, *{c.node(2), c.node(on)})
        await notices(c, "lost")


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("on", [1, 2], ids=["apart", "together"])
@simulated
async def test_a_watcher_that_watches_at_each_start_is_notified_once(on: int) -> None:
    async with cluster(5) as c:
        pairs = ((c.ref(Faithful, key), c.ref(Quarry, key)) for key in range(1000))
        hunter, quarry = next((h, q) for h, q in pairs if c.owner(h) is c.node(2) and c.owner(q) is c.node(on))
        assert await quarry.ping() == await hunter.ping() == "pong"
        await lose(c, *{c.node(2), c.node(on)})
        assert await hunter.ping() == "pong", "it is active again, and watches anew"
        await notices(c, "lost")
        await quarry.ping()
        await c.node(0).run(lambda node: node.stop(quarry))
        await asyncio.sleep(10)
        assert len(NOTICES) <= 2


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.01, 0.3, 0.7, 2.0])
@simulated
async def test_two_nodes_are_lost_one_after_the_other_while_watches_are_handed_on(seconds: float) -> None:
    async with cluster(7) as c:
        quarry = await spawned(c, c.node(2), TEMPORARY)
        hunters = [c.ref(Hunter, key) for key in range(60)]
        for hunter in hunters:
            await hunter.watch(quarry)
        await c.kill(c.node(1))
        await asyncio.sleep(seconds)
        await c.kill(c.node(3))
        await c.settled()
        await asyncio.sleep(2)
        await c.kill(c.node(2))
        await c.settled()
        await notices(c, *["lost"] * 60)


@pytest.mark.slow
@pytest.mark.thorough
@simulated
async def test_a_delivered_watch_is_not_handed_over() -> None:
    async with cluster(5) as c:
        quarry = await spawned(c, c.node(1), PERMANENT)
        for hunter in owned(c, Hunter, c.node(2))[:20]:
            await hunter.watch(quarry)
        await c.node(0).run(lambda node: node.stop(quarry))
        await notices(c, *["stopped"] * 20)
        await lose(c, c.node(2), c.node(1))
        await notices(c, *["stopped"] * 20)


@pytest.mark.slow
@pytest.mark.thorough
@simulated
async def test_a_watch_handed_over_twice_notifies_once() -> None:
    """The second handover arrives after the notice was delivered and all records of the watch are gone."""
    async with cluster(5) as c:
        quarry = await spawned(c, c.node(1), TEMPORARY)
        hunter = owned(c, Hunter, c.node(2))[0]
        await hunter.watch(quarry)
        records = [
            record for node in c.running for record in node.node._parts.supervision.watch_backups._stored.values()
        ]
        assert len(records) == 2
        assert records[0] == records[1]
        await lose(c, c.node(2), c.node(1))
        await notices(c, "lost")
        assert not any(
            node.node._parts.supervision.watch_backups._stored or node.node._parts.supervision.watch_backups._own
            for node in c.running
        )
        record = records[0]
        for node in c.running:
            node.node._parts.supervision.watch_backups._stored[record.id, record.made_by] = record
            node.node._parts.supervision.watch_backups.view_changed(node.node.view)
        await notices(c, "lost")
        assert not any(node.node._parts.supervision.watch_backups._stored for node in c.running)


class Fickle(Hunter, idle_after=None):
    async def unwatch(self, ref: Any) -> None:
        await self.context.unwatch(ref)

    async def unwatch_too_late(self, ref: Any) -> None:
        await self.context.stop(ref)
        await asyncio.sleep(1)  # the notice is in the mailbox now
        await self.context.unwatch(ref)


@simulated
async def test_unwatch_ends_a_watch_for_good_and_another_may_follow() -> None:
    async with cluster(3) as c:
        quarry = owned(c, Quarry, c.node(0))[0]
        gone, again, late = owned(c, Fickle, c.node(1))[:3]
        child = await c.node(0).spawn(props(Fickle), name="child", on=Near(owned(c, Anchor, c.node(1))[0]))
        for hunter in (gone, again, child):
            await hunter.unwatch(quarry)  # it has no watch yet
            await hunter.watch(quarry)
            await hunter.unwatch(quarry)
        await again.watch(quarry)
        await late.watch(other := owned(c, Quarry, c.node(0))[1])
        await other.ping()
        await late.unwatch_too_late(other)
        await lose(c, c.node(1))
        await asyncio.gather(quarry.ping(), child.ping(), asyncio.sleep(2))
        await c.node(0).stop(quarry)
        await asyncio.sleep(2)
        assert [(again._key, "stopped")] == NOTICES


class BusyHunter(Hunter, idle_after=None):
    async def work_forever(self) -> None:
        await asyncio.Event().wait()


@simulated
async def test_a_waiting_notice_survives_a_node_that_steps_aside_without_its_store() -> None:
    """Such a node is still a member when its mailboxes are emptied, so its backups do what it asks."""
    async with cluster(3, split_brain="store") as c:
        quarry = await spawned(c, c.node(0), TEMPORARY)
        hunter, *others = owned(c, BusyHunter, c.node(2))
        await hunter.watch(quarry)
        await tell(hunter.work_forever)
        # With these actors the fence takes several slices, between which the notice is backed up again.
        await asyncio.gather(*(other.ping() for other in others))
        await c.node(0).stop(quarry)
        await c.cut_store(c.node(2))
        await notices(c, "ended")


@pytest.mark.parametrize("seconds_after_join", [0.0, 0.001, 0.003, 1.0])
@simulated
async def test_only_a_watcher_that_is_moving_can_miss_the_exact_reason(seconds_after_join: float) -> None:
    async with cluster(2) as c:
        quarry = await c.node(0).spawn(props(Quarry), name="q")
        hunters = [c.ref(Hunter, key) for key in range(12)]
        for hunter in hunters:
            await hunter.watch(quarry)
        joining = asyncio.create_task(c.add())
        while len(c.node(0).members) < 3:  # noqa: ASYNC110
            await asyncio.sleep(0.0005)  # in virtual time; a watch moves within a few round trips
        await asyncio.sleep(seconds_after_join)
        await c.node(0).stop(quarry)
        newcomer = await joining
        await asyncio.sleep(2)  # long enough to see a second notice as well

        assert sorted(key for key, _ in NOTICES) == list(range(len(hunters)))
        for key, reason in NOTICES:
            was_moving = c.owner(hunters[key]) is newcomer and seconds_after_join < 1.0
            assert reason == "stopped" or (was_moving and reason == "ended")


@pytest.mark.slow
@simulated
async def test_a_late_record_from_a_watchers_former_node_leaves_it_two_backups() -> None:
    async with cluster(4) as c:
        quarry = await spawned(c, c.node(1), PERMANENT)
        hunters = owned(c, Hunter, c.node(3))[:100]
        for hunter in hunters:
            await hunter.watch(quarry)
        for backup in (0, 2):
            await c.degrade(3, backup, Quality(delay=0.6))  # so that its records arrive after those of the new node
        joined = await c.add()
        await asyncio.sleep(5)
        await c.heal()
        await lose(c, joined, c.node(3))
        await asyncio.sleep(2)
        await c.node(1).stop(quarry)
        await notices(c, *["stopped"] * len(hunters))


class Picky(Fickle, idle_after=None, placement=Labels(role="watcher")):
    """Runs on few nodes, so that its next owner is often no backup, and sends its record to both."""

    async def end(self) -> None:
        await self.context.stop(self.context.me)


@pytest.mark.slow
@simulated
async def test_the_record_of_a_lost_node_does_not_revive_a_watch_that_has_ended_on_the_next_one() -> None:
    labels = {"role": "watcher"}
    async with cluster(3) as c:
        quarry = await spawned(c, c.node(1), PERMANENT)
        first_host = await c.add(labels=labels)
        await c.add(labels=labels)
        await c.settled()
        hunters = owned(c, Picky, first_host)[:20]
        for hunter in hunters:
            await hunter.watch(quarry)
        await lose(c, first_host)
        await asyncio.sleep(2)
        for hunter in hunters:
            await hunter.unwatch(quarry)
        await asyncio.sleep(1)
        await c.add(labels=labels)  # a new view starts handovers, and a new owner knows of no ended watch
        await asyncio.sleep(2)
        await c.node(1).stop(quarry)
        await notices(c)


async def fail_after_handovers(c: Cluster, node: ClusterNode, next_host: ClusterNode) -> None:
    """Let a node leave, and cut its power once it has handed its watches over, but not yet withdrawn their records."""
    await c.degrade(next_host, node, Quality(delay=0.5))
    leaving = asyncio.create_task(c.leave(node))
    await asyncio.sleep(0.2)
    await c.power_off(node)
    leaving.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("watches_again", [False, True])
@simulated
async def test_a_node_that_fails_just_after_a_handover_does_not_revive_a_stopped_watcher(watches_again: bool) -> None:
    labels = {"role": "watcher"}
    async with cluster(3) as c:
        quarry = await spawned(c, c.node(1), PERMANENT)
        first_host = await c.add(labels=labels)
        next_host = await c.add(labels=labels)
        await c.settled()
        hunters = owned(c, Picky, first_host)[:20]
        for hunter in hunters:
            await hunter.watch(quarry)
        await fail_after_handovers(c, first_host, next_host)
        for hunter in hunters:
            await hunter.end()
            if watches_again:
                await hunter.watch(quarry)
        await c.settled()
        await asyncio.sleep(3)
        await c.node(1).stop(quarry)
        expected = ["stopped"] * len(hunters) if watches_again else []
        await notices(c, *expected)


@pytest.mark.slow
@simulated
async def test_a_node_that_fails_just_after_a_handover_does_not_report_a_target_that_has_moved_as_lost() -> None:
    labels = {"role": "watcher"}
    async with cluster(3) as c:
        first_host = await c.add(labels=labels)
        next_host = await c.add(labels=labels)
        await c.settled()
        quarry, *hunters = owned(c, Picky, first_host)[:21]
        await quarry.ping()
        for hunter in hunters:
            await hunter.watch(quarry)
        await fail_after_handovers(c, first_host, next_host)
        await quarry.ping()
        await c.settled()
        await notices(c)
        await c.node(0).stop(quarry)
        await notices(c, *["stopped"] * len(hunters))
