"""Locks, semaphores and limiters on simulated nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from ringcast import Actor, ConfigError, LockLost, Node, NodeStopped, NotAllowed
from ringcast.runtime.shared.locks.limiters import LimiterOwner
from ringcast.runtime.shared.locks.locks import LockOwner
from ringcast.runtime.shared.owner import shard_of
from ringcast.testing import Cluster, ClusterNode, ProcessGone, cluster, simulated


def roles(c: Cluster, cls: type[Any] = LockOwner) -> list[ClusterNode]:
    """Return the running nodes, with the owner of the name "x" first."""
    owner = c.owner(c.ref(cls, shard_of("x")))
    return sorted(c.running, key=lambda node: node is not owner)


class Holder:
    """A task on a node that holds the lock "x" until it is cancelled."""

    def __init__(self, c: Cluster, on: ClusterNode, places: int | None = None) -> None:
        self.fence = 0
        self.began = self.ended = 0.0

        async def hold(node: Node) -> None:
            async with node.lock("x") if places is None else node.semaphore("x", places) as self.fence:
                self.began = c.sim.now
                try:
                    await asyncio.Event().wait()
                finally:
                    self.ended = c.sim.now

        self.task = asyncio.ensure_future(on.run(hold))


async def holders(c: Cluster, *nodes: ClusterNode, places: int | None = None) -> list[Holder]:
    made: list[Holder] = []
    for node in nodes:
        made.append(Holder(c, node, places))
        await asyncio.sleep(0.2)
    return made


async def take(node: Node, **options: Any) -> int:
    async with node.lock("x", **options) as fence:
        return fence


class Reporter(Actor):
    async def report(self) -> int:
        async with self.context.limiter("x", 5, 1.0), self.context.lock("x") as fence:
            return fence


@simulated
async def test_holders_and_waiters_outlive_the_owner_and_a_killed_holder_frees_its_lock() -> None:
    async with cluster(3) as c:
        owner, one, two = roles(c)
        queue = await holders(c, one, two, one, two)
        assert two.node._shared.snapshot()["locks"] == [
            {"name": "x", "kind": "lock", "places": 1, "owner": owner.id, "held": 0, "waiting": 2}
        ]
        await c.kill(owner)
        for first in range(3):
            await asyncio.sleep(1)
            assert [holder for holder in queue if holder.fence and not holder.ended] == [queue[first]]
            if first < 2:
                queue[first].task.cancel()
        await c.kill(one)
        await c.until(lambda: queue[3].fence > 0, 0.5, "the next holder")
        assert [holder.fence for holder in queue] == sorted({holder.fence for holder in queue})
        [waiter] = await holders(c, two)
        await c.leave(two)
        errors = [type(holder.task.exception()) for holder in (*queue[2:], waiter)]
        assert errors == [ProcessGone, LockLost, NodeStopped]
        await c.start(one)  # a new cluster with the old store
        assert await c.ref(Reporter, 1).report() > queue[3].fence


@simulated
async def test_a_holder_that_is_cut_off_is_cancelled_before_the_next_enters() -> None:
    async with cluster(3) as c:
        owner, one, two = roles(c)
        first, second, third = await holders(c, one, two, one)
        await c.partition([one], [owner, two])
        with pytest.raises(LockLost, match=r"lock 'x' was lost.*lease"):
            await first.task
        await c.until(lambda: second.fence > first.fence, 30, "the next holder")
        assert first.ended < second.began
        await c.heal()
        await c.settled()
        assert not third.fence
        second.task.cancel()
        await c.until(lambda: third.fence > second.fence, 5, "the waiter of the node that has rejoined")
        third.task.cancel()


@simulated
async def test_timeouts_reentry_and_places() -> None:
    async def misuse(node: Node) -> None:
        async with node.lock("x", timeout=0.5):
            await asyncio.sleep(1)  # the timeout does not bound the block
            with pytest.raises(RuntimeError, match="already holds lock 'x'"):
                await take(node)
            for timeout in (0, 0.3):
                with pytest.raises(TimeoutError, match="not free"):
                    await asyncio.create_task(take(node, timeout=timeout))
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1), node.lock("x"):
                await asyncio.sleep(1)
        await asyncio.ensure_future(node.lock("x").__aenter__())  # a task that ends without releasing
        await take(node, timeout=1)

    async with cluster(2) as c:
        owner, other = roles(c)
        await other.run(misuse)
        await owner.run(lambda node: take(node, timeout=0))
        queue = await holders(c, owner, other, other, places=2)
        assert [holder.fence > 0 for holder in queue] == [True, True, False]
        queue += await holders(c, owner, places=3)
        assert [holder.fence > 0 for holder in queue] == [True, True, True, False]
        for holder in queue:
            holder.task.cancel()


@simulated
async def test_a_task_that_ends_while_its_ask_is_under_way_leaves_the_lock_free() -> None:
    async def cancel_at_each_ask(node: Node) -> None:
        async def enter(is_early: bool) -> None:
            if is_early:
                task.cancel()
            async with node.lock("x"):
                task.cancel()

        for is_early in (True, False):
            await take(node, timeout=0)
            await asyncio.wait([task := asyncio.create_task(enter(is_early))])
            assert task.cancelled()

    async with cluster(3) as c:
        owner, one, two = roles(c)
        await one.run(cancel_at_each_ask)
        await two.run(lambda node: take(node, timeout=0.05))
        await c.partition([one], [owner, two])
        began = c.sim.now
        with pytest.raises(TimeoutError, match="not free"):
            await one.run(lambda node: take(node, timeout=0.05))
        assert c.sim.now - began < 0.1
        await c.heal()
        for node in (one, two):
            await node.run(lambda node: take(node, timeout=30))


@simulated
async def test_permanent_errors_are_raised_instead_of_retried() -> None:
    def no_store() -> Any:
        raise ConfigError("there is none")

    def nothing(*call: object) -> bool:
        return False

    async with cluster(2, store=no_store, authorize=nothing) as c:
        with pytest.raises(NotAllowed):
            await roles(c)[1].run(take)
        with pytest.raises(NotAllowed):
            await roles(c, LimiterOwner)[1].run(lambda node: node.limiter("x", 1, 1).__aenter__())
        await c.leave(0)
        with pytest.raises(ConfigError, match="needs a store"):
            await c.node(1).run(lambda node: take(node, durable=True))


async def test_a_lock_opens_no_store_by_default_and_serves_each_run_of_its_node() -> None:
    node = Node(discovery=[], hosts=[])
    lock = node.lock("x")
    for _ in range(2):
        with pytest.raises(NodeStopped, match="lock 'x'"):
            await lock.__aenter__()
        async with node.lifespan(None), lock as fence:
            assert 0 < fence < 1 << 63
            assert node._parts.store.store_id is None
    invalid: list[Callable[[], object]] = [
        lambda: node.lock(""),
        lambda: node.lock("x", timeout=-1),
        lambda: node.semaphore("x", 0),
        lambda: node.limiter("x", 1, 0),
    ]
    for make in invalid:
        with pytest.raises(ValueError, match=r"takes|must have"):
            make()


@simulated
async def test_three_nodes_use_a_whole_limit_with_few_messages() -> None:
    entries: list[float] = []

    async def enter(node: Node) -> int:
        limiter, before = node.limiter("x", 1000, 1.0), node._router.number
        while c.sim.now < end:
            async with limiter:
                entries.append(c.sim.now)
        return 2 * (node._router.number - before)  # each call has a reply

    async with cluster(3) as c:
        end = c.sim.now + 10
        messages = sum(await asyncio.gather(*(node.run(enter) for node in c.nodes)))
    assert 9500 <= sum(when < end for when in entries) <= 10_000
    assert min(later - when for when, later in zip(entries, entries[1000:], strict=False)) >= 1.0
    assert messages < 0.1 * len(entries)


@simulated
async def test_permits_granted_by_a_lost_owner_still_count() -> None:
    async def use(node: Node, most: int) -> int:
        for count in range(most):
            try:
                await node.limiter("x", 100, 3600.0, timeout=0).__aenter__()
            except TimeoutError:
                assert node._shared.snapshot()["limiters"][0]["limit"] == 100
                return count
        return most

    async with cluster(2) as c:
        owner, other = roles(c, LimiterOwner)
        assert await owner.run(lambda node: use(node, 40)) == 40
        await c.kill(owner)
        assert 50 <= await other.run(lambda node: use(node, 100)) <= 60
        await other.run(lambda node: node.limiter("x", 200, 3600.0, timeout=0).__aenter__())  # the latest rate counts
