"""Reports tell the truth about tasks: their age, what no node can run, what a map has left, and who waits for them."""

import asyncio
import itertools
import sys
from collections.abc import Iterable
from functools import partial
from typing import Any

import pytest

from ringcast import Actor, Labels, Node, NodeConfig, tell
from ringcast.runtime.http.series import node_series, usage_series
from ringcast.runtime.reports.planning import make_plan
from ringcast.runtime.tasks.snapshots import ITEMS_MAX, TaskRow
from ringcast.testing import ClusterNode, cluster, simulated
from tests.unit.runtime.reports.office import HOSTS, Clerk, overview, report, why
from tests.unit.runtime.tasks import work

virtual = simulated(modules=[work.__name__])
ONE_SLOT = NodeConfig(task_slots=1, pickle=True, drain_timeout=1)
NAP = f"{work.__name__}:nap"
NODES: list[Node] = []


class Foreman(Actor, name="office:Foreman"):
    async def order(self, how: str) -> None:
        if how == "map":
            await NODES[0].map(partial(work.nap, None), [5, 5])
        else:
            await asyncio.gather(NODES[0].submit(work.nap, None, 5))


class Stream:
    """Like a data loader over a stream, which has a `__len__` and no length."""

    def __iter__(self) -> Any:
        return itertools.count()

    def __len__(self) -> int:
        raise TypeError("a stream has no length")


async def waiting_rows(node: ClusterNode) -> list[TaskRow]:
    async def snapshot(running: Node) -> list[TaskRow]:
        return running._parts.tasks.snapshot()

    return [row for row in await node.run(snapshot) if row["state"] == "waiting"]


@virtual
async def test_a_task_without_a_node_shows_its_age_while_others_come_and_go() -> None:
    async def submit(node: Node) -> None:
        stuck = node.tasks(on=Labels(gpu="1")).submit(work.nap, "stuck")
        for _ in range(29):
            cancelled = node.tasks(on=Labels(gpu="1")).submit(work.nap, "cancelled")
            await node.submit(work.nap, "short", 1)
            cancelled.cancel()
        await stuck

    async with cluster(1, config=ONE_SLOT) as c:
        submitting = asyncio.create_task(c.node(0).run(submit))
        await asyncio.sleep(5)
        assert (await overview(c.node(0)))["attention"] == []
        await asyncio.sleep(25)
        [row] = await waiting_rows(c.node(0))
        assert row["count"] == 1
        assert row["age"] == pytest.approx(30.0, abs=0.5)
        assert row["waits_for"] == "no member has slots=1 with the label gpu=1"
        [found] = (await overview(c.node(0)))["attention"]
        assert (found["rule"], found["grave"]) == ("no_node", False)
        assert found["what"] == f"No node can run 1 task of {NAP}; the oldest has waited 30 s"
        metrics = {one["name"]: one["values"] for one in node_series(await report(c.node(0)))}
        assert metrics["ringcast_tasks_without_node_oldest_seconds"] == pytest.approx([30], abs=0.5)

        await c.add(labels={"gpu": "1"})
        await submitting
        await asyncio.sleep(2)
        assert (await overview(c.node(0)))["attention"] == []


@pytest.mark.parametrize(
    ("items", "left"),
    [(list(range(5000)), 4990), (range(sys.maxsize), ITEMS_MAX), (itertools.count(), None), (Stream(), None)],
)
@virtual
async def test_a_map_shows_how_many_items_it_has_left(items: Iterable[int], left: int | None) -> None:
    async def take_ten(node: Node) -> Any:
        results = node.map(partial(work.nap, seconds=1), items)
        for _ in range(10):
            await anext(results)
        return results

    async with cluster(1, config=ONE_SLOT) as c:
        results = await c.node(0).run(take_ten)
        assert [row["items_left"] for row in await waiting_rows(c.node(0))] == [left]
        assert [row["items_left"] for row in (await overview(c.node(0)))["tasks"]] == [left or 0]
        series = list(usage_series(await report(c.node(0))))
        assert [one["values"] for one in series if one["name"] == "ringcast_map_items_left"] == [[left or 0]]
        assert sum(one["values"][0] for one in series if one["name"] == "ringcast_tasks") < 10

        await c.node(0).run(lambda _: results.aclose())
        await asyncio.sleep(3)
        assert await waiting_rows(c.node(0)) == []


@virtual
async def test_a_plan_counts_the_tasks_that_it_leaves_out() -> None:
    async def submit(node: Node) -> None:
        await asyncio.gather(*(node.submit(work.nap, None, 4) for _ in range(10)))

    async with cluster(2, config=ONE_SLOT) as c:
        submitting = asyncio.create_task(c.node(0).run(submit))
        await asyncio.sleep(1)
        members = {member["id"]: member for member in c.node(0).node._instance.reports.member_rows()}
        observed = [(members[node.id], [await report(node)]) for node in c.nodes]
        await submitting
        plan = make_plan(observed, 0, [c.node(1).id], None, 0.7)
    assert plan["tasks"] == {"running": 2, "waiting": 8, "items_left": 0, "slots": 2, "slots_used": 2, "slots_after": 1}
    assert plan["caveats"] == [
        "The plan is for actors and leaves tasks out: 2 tasks run, 8 wait. Of 2 slots, 2 are in use. "
        "The change leaves about 1 slot."
    ]


@pytest.mark.parametrize("how", ["submit", "map"])
@virtual
async def test_why_names_the_function_that_an_actor_waits_for(how: str) -> None:
    async with cluster(1, config=ONE_SLOT) as c:
        NODES[:] = [c.node(0).node]
        await tell(c.ref(Foreman, 1).order, how)
        await asyncio.sleep(1)
        found = await why(c.node(0), "Foreman 1")
        assert found.get("waits_for_tasks") == [NAP]
        assert ["waits for", f"tasks of {NAP}; `ringcast tasks` shows whether they run"] in found["lines"]
        await asyncio.sleep(15)
        assert "waits_for_tasks" not in await why(c.node(0), "Foreman 1")
    NODES.clear()


@simulated
async def test_a_node_that_hosts_no_class_has_no_share_of_the_keys() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await c.add(hosts=[])
        await c.settled()
        await c.ref(Clerk, 1).ping()
        assert [(await report(node))["share"] for node in c.nodes] == [1.0, 0.0]
