"""Plans, compared with what then happens in a simulated cluster."""

import asyncio
import copy

import pytest

from ringcast import Node, tell
from ringcast.runtime.reports.planning import Observed, make_plan, predict, saturated
from ringcast.runtime.reports.rates import Load
from ringcast.runtime.reports.shapes import NodeReport
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.reports.office import HOSTS, Clerk, report

KEYS, BUSY_PER_TURN = 1000, 0.0018
FRESH = 1.01
"""Seconds after which a node makes a new report, even if its clock is slow."""


async def observe(c: Cluster) -> Observed:
    """Call each key once. Virtual turns take no time, so the loop's CPU time is derived from their number."""

    async def call_all(node: Node) -> None:
        await asyncio.gather(*(node.ref(Clerk, key).ping() for key in range(KEYS)))

    members = {member["id"]: member for member in c.node(0).node._instance.reports.member_rows()}
    await asyncio.sleep(FRESH)
    reports = {node.id: [await report(node)] for node in c.running}
    await c.node(0).run(call_all)
    await asyncio.sleep(FRESH)
    for node in c.running:
        [before], after = reports[node.id], copy.copy(await report(node))
        after["loop_cpu_seconds"] = before["loop_cpu_seconds"] + Load(before, after).rate * BUSY_PER_TURN
        reports[node.id].append(after)
    return [(members[node], both) for node, both in reports.items()]


def owners(c: Cluster) -> tuple[str, ...]:
    classes = c.node(0).node._host.classes
    return classes.owners(classes.named("office:Clerk"))


@simulated
async def test_removing_and_adding_a_node_go_as_planned() -> None:
    async with cluster(4, hosts=HOSTS) as c:
        fourth, owners_of_four, four = c.node(3).id, owners(c), await observe(c)
        await c.leave(3)
        await c.settled()
        moved = sum(old != new for old, new in zip(owners_of_four, owners(c), strict=True)) / 1024
        three = await observe(c)

    fewer, more = make_plan(four, 0, [fourth], None, 0.7), make_plan(three, 1, [], 10_000, 0.7)
    assert fewer["moves"] == {
        "keys": moved,
        "keys_range": [moved] * 2,
        "actors": pytest.approx(moved, abs=0.05),
        "unhosted": [],
    }
    loads = {member["id"]: Load(*reports) for member, reports in three}
    assert predict([member for member, _ in three], loads, [fourth], []).keys == moved
    for planned, real in ((fewer, more), (more, fewer)):
        after = [node["busy_after"] for node in planned["nodes"]]
        assert after == pytest.approx([node["busy"] for node in real["nodes"]], abs=0.15)
    assert (more["enough"], more["nodes_needed"], more["saturated"]) == (True, 26, [])
    assert make_plan(three, 0, loads, None, 0.7)["moves"]["unhosted"] == ["office:Clerk"]  # type: ignore[index]


@simulated
async def test_a_plan_gives_a_script_no_keys() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        script = (await c.add(_is_script=True)).id
        observed = await observe(c)
        second, before = c.node(1).id, owners(c)
        await c.leave(1)
        await c.settled()
        moved = sum(old != new for old, new in zip(before, owners(c), strict=True)) / 1024

    assert [member["id"] for member, _ in observed if member.get("is_script")] == [script]
    members = [member for member, _ in observed]
    loads = {member["id"]: Load(*reports) for member, reports in observed}
    assert predict(members, loads, [], [script]).keys == 0
    without_second = predict(members, loads, [], [second])
    assert (without_second.keys, without_second.share[script]) == (moved, 0)


@simulated
async def test_actors_that_are_nearly_always_busy_are_named() -> None:
    async def feed(node: Node) -> None:
        for _ in range(10):
            await tell(node.ref(Clerk, "hot").work, 0.09)
            await tell(node.ref(Clerk, "warm").work, 0.05)
            await asyncio.sleep(0.1001)

    async with cluster(1, hosts=HOSTS) as c:
        for _ in range(2):
            await tell(c.ref(Clerk, "stuck").work, 6)
        reports: list[NodeReport] = []
        for _ in range(5):
            await c.node(0).run(feed)
            reports.append(await report(c.node(0)))
    found = {one["actor"]: one["busy"] for one in saturated("node", reports)}
    assert found == pytest.approx({"office:Clerk['hot']": 0.9, "office:Clerk['stuck']": 1.0}, abs=0.05)


@pytest.mark.parametrize("nodes", [1, 2])
@simulated
async def test_a_plan_allows_for_the_calls_that_become_remote(nodes: int) -> None:
    """A remote message costs five local ones here. The plan does not know that, and must not promise too much."""

    async def call_all(node: Node) -> None:
        await asyncio.gather(*(node.ref(Clerk, key).ping() for key in range(KEYS // len(c.running))))

    async def observe_replicas() -> Observed:
        members = {member["id"]: member for member in c.node(0).node._instance.reports.member_rows()}
        await asyncio.sleep(FRESH)
        reports = {node.id: [await report(node)] for node in c.running}
        await asyncio.gather(*(node.run(call_all) for node in c.running))
        await asyncio.sleep(FRESH)
        for node in c.running:
            [before], after = reports[node.id], copy.copy(await report(node))
            load = Load(before, after)
            cost = load.rate + 4 * load.remote_rate
            after["loop_cpu_seconds"] = before["loop_cpu_seconds"] + cost * 0.0002
            reports[node.id].append(after)
        return [(members[node], both) for node, both in reports.items()]

    async with cluster(nodes, hosts=HOSTS) as c:
        observed = await observe_replicas()
        await c.add()
        await c.settled()
        grown = await observe_replicas()
        real = make_plan(grown, 0, [], None, 0.7)
        [caveat] = make_plan(grown, 0, [c.node(0).id], None, 0.7)["caveats"]
        assert "far less busy than predicted" in caveat

    plan = make_plan(observed, 1, [], None, 0.7)
    assert plan["remote"] == pytest.approx(1 - 1 / nodes, abs=0.01)
    assert plan["remote_after"] == pytest.approx(real["remote"], abs=0.02)
    assert real["caveats"] == []
    [caveat] = plan["caveats"]
    busy = sum(node["busy"] or 0 for node in real["nodes"])
    assert sum(node["busy_after"] or 0 for node in plan["nodes"]) < busy
    if nodes == 1:
        assert [node["busy_after_high"] for node in plan["nodes"]] == [None, None]
        assert "as busy as now, or busier" in caveat
    else:
        assert busy < sum(node["busy_after_high"] or 0 for node in plan["nodes"]) < 1.2 * busy

    assert [make_plan(observed, 0, [], rate, 0.7)["rate_is_far"] for rate in (2000, 20_000)] == [False, True]
