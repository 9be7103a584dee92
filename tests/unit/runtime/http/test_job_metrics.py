"""The metrics of jobs, on a real port of the loopback."""

import pytest

from ringcast import Node, NodeConfig, job
from tests.unit.runtime.http.web_client import scrape
from tests.unit.runtime.places import new_cluster


@job(name="scraped.nightly")
async def nightly() -> None: ...


async def test_the_counters_of_a_hosted_job_exist_before_its_first_run() -> None:
    async with Node(
        cluster=new_cluster(),
        discovery=[],
        hosts=[__name__],
        store="memory:",
        http="127.0.0.1:0",
        config=NodeConfig(task_slots=0),
    ) as node:
        found = await scrape(node.http_address)
        assert found.by_node("run_queue_ended_total", queue="scraped.nightly.run", status="failed") == {node.id: 0}
        queues = {one.labels["queue"] for one in found.samples() if one.name == "ringcast_run_queue_ended_total"}
        assert queues == {"scraped.nightly.run"}


@pytest.mark.parametrize("has_had_job", [False, True])
async def test_an_idle_queue_has_its_gauges_at_zero(has_had_job: bool) -> None:
    async with Node(
        cluster=new_cluster(),
        discovery=[],
        hosts=[__name__],
        store="memory:",
        http="127.0.0.1:0",
        config=NodeConfig(task_slots=0),
    ) as node:
        if has_had_job:
            await (await node.enqueue(nightly)).result()
        found = await scrape(node.http_address)
        for gauge in ("running", "queued", "oldest_wait_seconds", "paused", "blocked", "retrying"):
            assert found.by_node(f"run_queue_{gauge}", queue="scraped.nightly.run") == {node.id: 0}, gauge
