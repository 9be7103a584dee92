"""The overview of a simulated cluster, and each rule of "needs attention"."""

import asyncio
import contextlib
import json
import math
from typing import Any

import pytest

from ringcast import Labels, Node, StoreError, props, tell, using
from ringcast.errors import NOT_SENT
from ringcast.runtime.reports.overview import Overview, build_overview
from ringcast.runtime.reports.rates import Load
from ringcast.runtime.stores import Claim, Claimed, MemoryStore
from ringcast.testing import cluster, simulated
from tests.unit.runtime.reports.office import HOSTS, Clerk, Ledger, overview, report


def rules(found: Overview) -> list[str]:
    return [one["rule"] for one in found["attention"]]


@simulated
async def test_actors_in_trouble_need_attention() -> None:
    async def trouble(node: Node) -> None:
        await node.spawn(props(Clerk), name="trainer", on=Labels(gpu="1"))
        mailer, retired = await node.spawn(props(Clerk), name="mailer"), await node.spawn(props(Clerk), name="old")
        await node.stop(retired)
        await tell(using(node.ref(Clerk, "slow"), timeout=3).work, 2.9)
        for _ in range(7):
            await tell(mailer.fail)
            await tell(retired.ping)
        for key in range(6):
            for _ in range(97 if key else 100):  # apart by more than the nodes' clocks drift
                await tell(node.ref(Clerk, key).work, 0.1)

    async with cluster(3, hosts=HOSTS) as c:
        assert (await overview(c.node(0)))["summary"] == "3 nodes, all agree; all is well"
        await c.node(0).run(trouble)
        await asyncio.sleep(2)
        found = await overview(c.node(0))
        assert found["summary"] == "3 nodes, all agree; 10 things need attention"
        assert sorted(rules(found)) == ["dead_letters", "failing", "no_node", "queue", "slow_turn"]
        assert found["attention"][0]["what"].startswith("office:Clerk(/mailer) keeps failing: ConnectionError")
        assert found["queues"][0]["actor"] == "office:Clerk[0]"
        assert found["queues"][0]["wait_s"] == pytest.approx(8, rel=0.3)
        assert found["rate"] == pytest.approx([60], rel=0.2)
        assert sum(node["share"] for node in found["nodes"]) == pytest.approx(1, abs=0.001)
        assert sum(letter["times"] for letter in found["dead_letters"]) == found["dead_total"] == 7
        assert [row["state"] for row in found["tree"]] == ["restarting", "waiting"]
        for node in c.nodes:
            await c.kill(node)


@pytest.mark.slow
@simulated
async def test_nodes_in_trouble_need_attention() -> None:
    async with cluster(3, hosts=HOSTS) as c:
        await c.block(1, 2)
        assert rules(await overview(c.node(0))) == ["blocked"]
        await asyncio.sleep(2)
        assert rules(await overview(c.node(0))) == ["stall"]
        await c.kill(1)
        await asyncio.sleep(10)
        assert rules(await overview(c.node(0))) == ["gone"]
        await c.power_off(2)
        await asyncio.sleep(10)
        assert {"not_ready", "silent"} <= set(rules(await overview(c.node(0))))
        await c.kill(0)


@pytest.mark.slow
@simulated
async def test_a_store_needs_attention_until_it_works_again_and_a_stall_for_a_minute() -> None:
    class Flaky(MemoryStore):
        is_down = True

        async def claim(self, claim: Claim) -> Claimed | None:
            if self.is_down:
                raise StoreError("the disk is full", certainty=NOT_SENT)
            return await super().claim(claim)

    async with cluster(1, hosts=HOSTS, store=(store := Flaky())) as c:
        await c.block(0, 2)
        for key, expected in enumerate((["store", "stall"], ["stall"], [])):
            with contextlib.suppress(StoreError):
                await c.ref(Ledger, key).add()
            assert rules(await overview(c.node(0))) == expected
            store.is_down = False
            await asyncio.sleep(35)
        assert (await report(c.node(0)))["store"]["errors"] > 0


@simulated
async def test_refusing_and_faulty_members_do_not_spoil_the_overview() -> None:
    async with cluster(3, hosts=HOSTS) as c:
        good = await report(c.node(2))
        faults: list[object] = [None, {}, {**good, "share": math.nan}, {**good, "classes": [{"name": 1}]}]

        async def faulty(*_: object) -> object:
            return faults.pop()

        del c.node(1).node._parts.node_calls.rpc_handlers["observe"]
        c.node(2).node._parts.node_calls.rpc_handlers["observe"] = faulty
        while faults:
            found = await overview(c.node(0))
            assert found["summary"] == "3 nodes, 2 without a report; all is well"
            assert sum("malformed" in str(node["reason"]) for node in found["nodes"]) == 1
            await asyncio.sleep(1)


@pytest.mark.slow
@simulated
async def test_the_overview_of_a_large_cluster_with_long_keys_is_bounded() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        for number in range(120):
            await tell(c.ref(Clerk, f"{number // 2}{'🙂' * 240}").work, 1)
        found, [member] = await report(c.node(0)), c.node(0).node._instance.reports.member_rows()
    answers: list[Any] = [({**member, "id": str(number)}, Load(found, found)) for number in range(120)]
    answers[0] = member, Load(found, {**found, "view": {"lineage": "other", "number": 1}})
    large = build_overview(answers, found["at"])
    assert len(json.dumps(large)) <= 256_000
    assert (large["omitted"]["nodes"], large["totals"]["waiting"], rules(large)) == (20, 7200, ["disagree"])


@simulated
async def test_queues_locks_and_topics_are_summed_over_the_nodes() -> None:
    async def use(node: Node) -> None:
        await node.queue("jobs", int).put(1)
        await node.topic("prices", int).publish(1)
        async with node.lock("door"):
            await asyncio.sleep(2)

    async with cluster(2, hosts=HOSTS) as c:
        using_them = asyncio.gather(*(node.run(use) for node in c.nodes))
        await asyncio.sleep(1)
        found = await overview(c.node(0))
        await using_them
    assert found["work_queues"] == [{"name": "jobs", "waiting": 2, "taken": 0, "failed": 0}]
    assert found["locks"] == [{"name": "door", "waiting": 1, "held": 1}]
    assert [(row["name"], row["published"]) for row in found["topics"]] == [("prices", 2)]


@simulated
async def test_an_item_without_tries_left_needs_attention() -> None:
    async def use(node: Node) -> None:
        jobs = node.queue("jobs", int, tries=1)
        await jobs.put(0)
        with pytest.raises(ZeroDivisionError):
            async with jobs.take() as number:
                divmod(1, number)

    async with cluster(1, hosts=HOSTS) as c:
        await c.node(0).run(use)
        assert rules(await overview(c.node(0))) == ["failed_items"]
