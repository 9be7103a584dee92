"""Listings, reports, erasure and checks of the jobs in a ledger, also while no node hosts their function."""

import asyncio
import random
import time
from collections import Counter
from typing import Any
from uuid import UUID

import pytest

from ringcast import Backoff, Concurrency, Device, Node, NodeConfig, current_job, job
from ringcast.runtime.durable.rows.row_owners import owner_of_row
from ringcast.runtime.jobs.ledger.keys import ledger_row
from ringcast.runtime.reports.errors import RefusedError
from ringcast.runtime.reports.run_search import RunSearch
from ringcast.runtime.stores import MemoryStore
from ringcast.testing import Cluster, ClusterNode, cluster, simulated, wait_for_sent_work
from tests.simulation.jobs.operating import deploy_parameters, queue_node
from tests.unit.runtime.check.in_memory import check, contents

from .office import overview, runs, why

HOUR = 3600


@job(name="ledgers.work", concurrency=Concurrency(5, group_by="group"), tries=2, backoff=Backoff(HOUR, limit=HOUR))
async def work(status: str, group: Any = 0, note: str = "") -> None:
    if status == "waiting":
        raise ConnectionError("down")
    if status in ("running", "queued"):
        await asyncio.sleep(10 * HOUR)


@job(name="ledgers.fail")
async def fail(exception: str, note: str = "") -> None:
    raise {"key": KeyError, "value": ValueError}[exception](note)


@job(name="ledgers.infer", placement=Device("gpu"), concurrency=None)
def infer(model: str = "") -> None:
    time.sleep(HOUR)


@job(name="ledgers.first")
async def first() -> None:
    running = current_job()
    assert running is not None
    running.enqueue(infer)


async def ask(node: ClusterNode, what: str, **details: Any) -> Any:
    return await node.run(lambda it: it._parts.durable.unsent.answer(what, details.get("ids")))


async def queue_of(c: Cluster, function: Any) -> Any:
    await asyncio.sleep(1.1)  # A report is reused for a second.
    [queue] = [one for one in (await overview(c.running[0]))["run_queues"] if one["name"] == f"{function.name}.run"]
    return queue


@pytest.mark.parametrize("seed", range(2))
@simulated
async def test_pages_of_any_size_have_each_job_once_under_its_status(seed: int) -> None:
    rng = random.Random(seed)
    async with cluster(2, hosts=[__name__], config=NodeConfig(drain_timeout=0.1)) as c:
        expected: dict[str, str] = {}

        async def enqueue(node: Node, statuses: list[str]) -> None:
            handles = await asyncio.gather(*(node.enqueue(work, one, rng.randrange(3)) for one in statuses))
            expected.update(zip((handle.id for handle in handles), statuses, strict=True))

        await c.node(0).run(lambda node: enqueue(node, rng.choices(["done", "waiting"], k=90)))
        await asyncio.sleep(5)
        await c.node(0).run(lambda node: enqueue(node, ["queued"] * 150))
        await asyncio.sleep(5)
        await c.leave(1)  # Its jobs return to their places, in the middle of their former blocks.
        for id in rng.sample([id for id in expected if expected[id] != "done"], 20):
            await c.job_handle(work, id).cancel()
            expected[id] = "cancelled"
        await asyncio.sleep(5)

        whole = [found async for found in c.runs(work)]
        assert Counter(found.status for found in whole)["running"] == 5
        assert len(whole) == len(expected)
        assert {one.id: "queued" if one.status == "running" else one.status for one in whole} == expected
        for status in (None, "queued", "running", "waiting", "done", "cancelled"):
            paged: list[Any] = []
            while page := [
                found
                async for found in c.runs(
                    work, status, after=paged[-1].cursor if paged else None, limit=rng.randint(1, 70)
                )
            ]:
                paged += page
            assert paged == [found for found in whole if status in (None, found.status)]


@simulated
async def test_a_group_is_selected_by_its_text_and_an_expired_job_is_left_out() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        ids = {str(group): (await c.enqueue(work, "done", group)).id for group in ("acme", 7, UUID(int=1))}
        await wait_for_sent_work(c)
        for text, id in ids.items():
            assert [run["id"] for run in (await runs(c.node(0), group=text))["runs"]] == [id]
        await c.skip(25 * HOUR)
        assert [found async for found in c.runs(work)] == []
        assert (await runs(c.node(0), id=ids["7"]))["runs"] == []


@simulated
async def test_jobs_are_counted_and_found_while_no_node_has_their_device() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        with_gpus = await c.add(devices={"gpu:0": 1, "gpu:1": 1})
        ids = [(await c.enqueue(infer)).id for _ in range(14)]
        await asyncio.sleep(10)
        queue = await queue_of(c, infer)
        assert (queue["running"], queue["queued"], queue["waiting_for_device"]) == (2, 12, 12)
        assert (await c.node(0).locate(c.ref(infer.actor_class, ids[0]))).id == with_gpus.id
        assert (await why(c.node(0), f"ledgers.infer[{ids[0]!r}]"))["state"] == "active"
        assert "gpu" in dict((await why(c.node(0), f"ledgers.infer[{ids[-1]!r}]"))["lines"])["waits for"]

        await c.kill(with_gpus)
        await asyncio.sleep(30)
        queue = await queue_of(c, infer)
        assert (queue["running"], queue["queued"], queue["waiting_for_device"]) == (0, 14, 14)
        for node in c.running:
            listed = (await runs(node, status="queued"))["runs"]
            assert sorted(run["id"] for run in listed) == sorted(ids)
            [found] = (await runs(node, id=ids[0]))["runs"]
            shown = await runs(node, **{name: found[name] for name in ("class", "row", "unique_id")})
            assert (shown["status"], "gpu" in shown["waits_for_device"]) == ("queued", True)
        with pytest.raises(Exception, match="start a node that can run them"):
            await c.node(0).run(lambda it: it._instance.reports.run_desk("ledgers.infer").act(found, is_retry=False))


@simulated
async def test_the_jobs_of_a_removed_function_are_counted_once_and_only_in_their_cluster() -> None:
    store = MemoryStore("shop")
    async with cluster(1, hosts=[__name__], store=store) as c:
        failed = await c.enqueue(fail, "key")
        await asyncio.sleep(2)
    async with cluster(3, hosts=[], store=store) as c:
        assert (await queue_of(c, fail))["failed"] == 1
        [group] = (await overview(c.node(1)))["failures"]
        assert (group["count"], group["unique_id"]) == (1, failed.id)
        assert [run["id"] for run in (await runs(c.node(2)))["runs"]] == [failed.id]
    async with cluster(1, hosts=[], store=store, cluster="another") as c:
        assert (await overview(c.node(0)))["run_queues"] == []
        with pytest.raises(RefusedError):
            await c.node(0).run(lambda it: RunSearch(it._instance.reports).with_id(failed.id, None))


@simulated
async def test_failed_jobs_keep_their_causes_through_a_move_and_state_commands_change_them() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        rare = await c.enqueue(fail.using(idempotency_key="rare"), "key", "to")
        await asyncio.sleep(1)
        frequent = [await c.enqueue(fail, "value", "wrong") for _ in range(30)]
        await asyncio.sleep(2)
        await c.leave(queue_node(c, fail))
        await asyncio.sleep(5)
        [node] = c.running

        async def causes() -> list[tuple[int, str]]:
            await asyncio.sleep(1.1)
            return [(group["count"], group["error"]) for group in (await overview(node))["failures"]]

        assert await causes() == [(30, "builtins:ValueError: wrong"), (1, "builtins:KeyError: 'to'")]
        unsent = await ask(node, "unsent")
        assert (len(unsent["messages"]), unsent["runs_put_aside"], node.stats()["messages_put_aside"]) == (31, 31, 31)
        assert (await ask(node, "drop sent", ids=[rare.id, frequent[0].id]))["runs"] == 2
        assert (await ask(node, "retry sent"))["runs"] == 29
        assert await causes() == [(29, "builtins:ValueError: wrong")]
        assert (await ask(node, "drop sent"))["runs"] == 29
        assert await causes() == []


@pytest.mark.parametrize("status", ["done", "waiting", "running"])
@simulated
async def test_an_erased_job_leaves_none_of_its_values(status: str) -> None:
    async with cluster(2, hosts=[__name__]) as c:
        handle = await c.enqueue(work, status, 0, "secret" * 500)
        await asyncio.sleep(2)
        ref = c.ref(work.actor_class, handle.id)
        assert (await c.erase(ref), await c.erase(ref)) == (True, False)
        await asyncio.sleep(2)
        assert [found async for found in c.runs(work)] == []
        assert not any(node.node._host.job_attempts for node in c.running)
        assert "secret" not in repr(await contents(c.sim.store))


@simulated
async def test_a_check_tries_the_arguments_of_waiting_and_failed_jobs_and_of_follow_ups() -> None:
    async def causes(**options: Any) -> set[tuple[str, str]]:
        report = await check(c.sim.store, hosts=[__name__], **options)
        return {(one.kind, one.cause.partition(":")[0]) for _, one in report.problems}

    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(first)
        await c.enqueue(fail, "key")
        await asyncio.sleep(2)
        await c.kill(0)
        assert await causes(devices={"gpu:0": 1}) == set()
        assert await causes() == {("unhosted", "this node does not host the class")}
        try:
            deploy_parameters(infer, required=["model"])
            deploy_parameters(fail, required=["note"])
            assert await causes(devices={"gpu:0": 1}) == {
                ("blocked", "a job would be blocked"),
                ("unchecked", "a job has already failed, and could not be retried"),
            }
        finally:
            deploy_parameters(infer)
            deploy_parameters(fail)


def test_a_ledger_is_the_data_of_its_function_for_the_claims_of_projects() -> None:
    row = ledger_row("shop:mail")
    assert owner_of_row(row) == ("shop:mail", row)
