"""What the overview says about jobs: those that have ended, retry or were refused, and the schedules."""

from __future__ import annotations

import asyncio
import json
import time
from typing import Any

import pytest

from ringcast import Backoff, Cron, DurableActor, Every, Node, handler, job, start
from ringcast.runtime.durable.workflows.run_queue.ended_jobs import EndedJobs
from ringcast.runtime.http.series import node_series
from ringcast.runtime.jobs import address
from ringcast.runtime.reports import attention
from ringcast.runtime.reports.overview import Overview, build_overview
from ringcast.runtime.reports.rates import Load
from ringcast.runtime.reports.run_queues import QueueActivity, queue_activity_in
from ringcast.testing import Cluster, cluster, simulated
from tests.simulation.jobs.operating import queue_node
from tests.unit.runtime.reports.office import overview, report

ERRORS = {"down": ConnectionError, "wrong": ValueError}


async def work(seconds: float, error: str) -> None:
    await asyncio.sleep(seconds)
    if error:
        raise ERRORS[error](error)


@job(name="shown.export", concurrency=2)
async def export(seconds: float = 0, error: str = "") -> None:
    await work(seconds, error)


@job(name="shown.mail", tries=2, backoff=Backoff(100, limit=100, jitter=0))
async def mail(seconds: float = 0, error: str = "") -> None:
    await work(seconds, error)


@job(name="shown.cleanup")
async def cleanup() -> None: ...


class Shop(DurableActor[None], name="shown.Shop"):
    @handler(resumable=True, concurrency=1)
    async def ship(self, error: str = "") -> None:
        await self.context.step("pack", work, 2, "")
        await self.context.step("post", work, 3, error)

    async def order(self) -> None:
        await self.context.send(export)


async def enqueue(c: Cluster, function: Any, *args: Any, times: int = 1) -> None:
    async def run(node: Node) -> None:
        for _ in range(times):
            await node.enqueue(function, *args)

    await c.running[0].run(run)


def queue(found: Overview, name: str) -> QueueActivity:
    [row] = [row for row in found["run_queues"] if row["name"] == name]
    return row


def findings(found: Overview) -> list[tuple[str, str]]:
    return [(one["rule"], one["what"]) for one in found["causes"]["attention"]]


@simulated
async def test_ended_jobs_are_counted_by_minute_until_they_are_old() -> None:
    async with cluster(2) as c:
        await c.skip(65 - time.time() % 60)
        await enqueue(c, export, 2, times=9)  # Most of them wait in the queue, which is no part of their duration.
        await start(c.ref(Shop, 1).ship)
        await asyncio.sleep(15)
        await c.skip(105)
        await enqueue(c, export, 2, "wrong")
        await asyncio.sleep(5)

        found = await overview(c.node(0))
        exports = queue(found, "shown.export.run")
        assert exports["ended_by_minute"] == [0] * 7 + [9, 0, 1]
        assert exports["failed_by_minute"] == [0] * 9 + [1]
        assert (exports["ended"], exports["limit"], exports["condition"]) == (10, 2, "in trouble")
        assert exports["median_seconds"] == pytest.approx(2, abs=0.1)
        assert queue(found, "shown.Shop.ship")["condition"] == "working"
        assert queue(found, "shown.Shop.ship")["median_seconds"] == pytest.approx(5, abs=0.2)

        await c.skip(600)
        await asyncio.sleep(1)  # A report is reused for that long.
        assert [(await report(node)).get("ended_jobs") for node in c.nodes] == [[], []]


@simulated
async def test_a_job_ends_once_whatever_happens_to_its_attempts_and_its_failure() -> None:
    async def fail_and_cancel(node: Node) -> None:
        failing = await node.enqueue(mail, 1, "down")
        cancelled = await node.enqueue(mail, 1000)
        await asyncio.sleep(200)
        await cancelled.cancel()
        with pytest.raises(ConnectionError):
            await failing.result()  # This takes it off the list of dead-lettered runs.
        await asyncio.sleep(5)

    async with cluster(1) as c:
        await c.node(0).run(fail_and_cancel)
        tally = c.node(0).node._parts.durable.runs.ended_jobs.tallies["shown.mail.run"]
        assert tally.by_status == {"done": 0, "failed": 1, "cancelled": 1}
        assert tally.seconds == pytest.approx(1, abs=0.1)


def test_a_clock_that_is_set_back_leaves_no_jobs_in_the_future() -> None:
    jobs = EndedJobs()
    jobs.count("mail.run", "done", 9.0, now=6000)
    assert list(jobs.recent(now=3000)) == []
    jobs.count("mail.run", "failed", None, now=3000)
    [recent] = jobs.recent(now=3000)
    assert (sum(recent.ended), sum(recent.failed), recent.median_seconds) == (1, 1, None)
    assert list(jobs.recent(now=6000)) == []


def test_the_median_is_that_of_the_nodes_with_most_jobs() -> None:
    def node(jobs: int, seconds: float | None) -> Any:
        ended = {"name": "a.run", "limit": 1, "ended": [jobs], "median_seconds": seconds}
        others = ("run_queues", "failed_jobs", "waiting_jobs", "device_waits", "refused_jobs")
        return {"at": 0, "ended_jobs": [ended]} | {name: [] for name in others}

    [row] = queue_activity_in([node(1, 0.1), node(2, 0.2), node(90, 7.0), node(500, None)])
    assert (row["ended"], row["median_seconds"]) == (593, 7.0)


@simulated
async def test_each_cause_has_one_finding_for_all_nodes_and_handlers() -> None:
    async with cluster(3) as c:
        await enqueue(c, export, 0, "down", times=12)
        await enqueue(c, export, 0, "wrong", times=3)
        key = next(key for key in range(100) if c.owner(c.ref(Shop, key)) is not queue_node(c, export))
        await start(c.ref(Shop, key).ship, "down")
        await asyncio.sleep(10)
        found = await overview(c.node(0))
        assert findings(found) == [
            (
                "failed_runs",
                "13 runs of shown.export.run and 1 other handler failed with builtins:ConnectionError: down",
            ),
            ("failed_runs", "3 runs of shown.export.run failed with builtins:ValueError: wrong"),
        ]
        assert "`ringcast runs retry --error '^builtins:ConnectionError:' --dead-lettered`" in str(found["causes"])

        # Scripts get a finding for each node.
        owners = {queue_node(c, export).id, c.owner(c.ref(Shop, key)).id}
        failed = [one for one in found["attention"] if one["rule"] == "failed_runs"]
        of_nodes = [one for one in found["attention"] if one not in failed]
        assert failed == found["causes"]["attention"]
        assert {(one["rule"], one["node"]) for one in of_nodes} == {("put_aside", node) for node in owners}

        # `ringcast status` keeps the total, as a single finding.
        members = c.node(0).node._instance.reports.member_rows()
        reports = {node.id: await report(node) for node in c.nodes}
        answers = [(member, Load(reports[member["id"]], reports[member["id"]])) for member in members]
        [total] = [one for one in attention.of_cluster(answers, True) if one["rule"] == "put_aside"]
        assert total["what"] == "2 nodes have put aside 16 runs (dead-lettered or blocked)"
        assert "ringcast state" not in total["detail"]


@simulated
async def test_retrying_jobs_are_a_finding_that_is_not_grave() -> None:
    async with cluster(2) as c:
        await enqueue(c, export, 500, times=5)
        await enqueue(c, mail, 0, "down", times=6)
        await enqueue(c, mail.using(delay=1000))
        await asyncio.sleep(10)
        found = await overview(c.node(0))
        assert findings(found) == [
            ("retrying", "6 jobs of shown.mail are retrying after builtins:ConnectionError: down")
        ]
        assert not found["attention"][0]["grave"]
        assert [(row["name"], row.get("retrying")) for row in found["run_queues"]] == [
            ("shown.mail.run", 6),
            ("shown.export.run", 0),
        ]
        assert (found["retrying_total"], found["failed_total"]) == (6, 0)


@simulated
async def test_blocked_jobs_a_stopped_queue_and_the_troubles_of_all_nodes_are_named_once() -> None:
    async with cluster(1) as c:
        healthy = await report(c.node(0))
        [member] = c.node(0).node._instance.reports.member_rows()
    owned = {"limit": 2, "running": 2, "queued": 9, "oldest_wait_seconds": 60.0}
    troubled: Any = {
        **healthy,
        "store": {**healthy["store"], "failing": "the disk is full"},
        "dead_letters": [{"at": healthy["at"], "actor": "Till[1]", "method": "ring", "reason": "stopped", "times": 1}],
        "outbox": {**healthy["outbox"], "put_aside": 4, "runs_put_aside": 4},
        "waiting_jobs": [{"name": "mail.run", "limit": 2, "retrying": 1, "blocked": 4}],
        "run_queues": [{"name": "mail.run", "blocked": 1, **owned}, {"name": "Shop.ship", "blocked": 2, **owned}],
    }
    answers: list[Any] = [({**member, "id": node}, Load(troubled, troubled)) for node in "abc"]
    found = build_overview(answers, healthy["at"])
    assert "The nodes are a, b, c," in found["causes"]["attention"][0]["detail"]
    assert findings(found) == [
        ("store", "The store fails on 3 nodes: the disk is full"),
        ("stopped", "The job queue Shop.ship has stopped, because blocked runs hold all of its slots"),
        ("blocked_jobs", "12 jobs of mail are blocked"),
        ("dead_letters", "3 nodes had dead letters in the last minute"),
    ]
    # Scripts get each node's findings, and the first of each rule before the second of any.
    assert [(one["rule"], one["node"]) for one in found["attention"]] == [
        ("store", "a"),
        ("stopped", None),
        ("blocked_jobs", None),
        ("dead_letters", "a"),
        ("put_aside", "a"),
    ]
    assert (found["omitted"]["attention"], found["causes"]["omitted"]) == (6, 0)
    blocked = [one for one in node_series(troubled) if one["name"] == "ringcast_run_queue_blocked"]
    assert [(one["labels"]["queue"], *one["values"]) for one in blocked] == [("mail.run", 5), ("Shop.ship", 2)]


@simulated
async def test_a_refused_job_is_a_finding_of_its_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    def is_delay(seconds: object) -> bool:
        return False

    monkeypatch.setattr(address, "is_delay", is_delay)  # The receiver now rejects the message's arguments.
    async with cluster(2) as c:
        for key in range(4):
            await c.ref(Shop, key).order()
        await c.until(lambda: sum(node.stats()["messages_put_aside"] for node in c.nodes) == 4, 600, "dead letters")
        found = await overview(c.node(0))
        [(rule, what)] = findings(found)
        assert rule == "refused_jobs"
        assert what.startswith("4 jobs could not join the queue shown.export.run: ")
        assert queue(found, "shown.export.run").get("refused") == 4


@pytest.mark.parametrize(("schedule", "text"), [(Every(5400), "every 90 min"), (Cron("@hourly"), "@hourly (UTC)")])
@simulated
async def test_a_schedule_has_its_next_time_after_a_move_and_a_tick(
    schedule: Every | Cron, text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def next_time() -> float:
        [row] = (await overview(c.running[0]))["schedules"]
        assert (row["name"], row["schedule"]) == ("shown.cleanup", text)
        return row["next_at"]

    monkeypatch.setattr(cleanup, "_schedule", schedule)
    async with cluster(2) as c:
        await asyncio.sleep(5)
        first = await next_time()
        await c.leave(queue_node(c, cleanup))
        await asyncio.sleep(5)
        assert await next_time() == first
        await c.skip(first - time.time() - 10)
        assert (await overview(c.running[0]))["run_queues"] == []
        await asyncio.sleep(15)
        assert queue(await overview(c.running[0]), "shown.cleanup.run")["ended"] == 1
        assert await next_time() == first + (5400 if isinstance(schedule, Every) else 3600)


@simulated
async def test_two_hundred_functions_fit_into_a_report_and_into_the_overview() -> None:
    async with cluster(1) as c:
        node = c.node(0).node
        for number in range(200):
            for age in range(540, 0, -9):
                ended_jobs = node._parts.durable.runs.ended_jobs
                ended_jobs.count(f"shop.tasks:job_{number}.run", "done", age / 7, time.time() - age)
        found = await report(c.node(0))
        [member] = node._instance.reports.member_rows()
    assert len(json.dumps(found.get("ended_jobs"))) < 200 * 140
    answers: list[Any] = [({**member, "id": str(number)}, Load(found, found)) for number in range(30)]
    large = build_overview(answers, found["at"])
    assert (len(large["run_queues"]), large["omitted"]["run_queues"]) == (200, 0)
