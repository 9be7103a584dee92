"""Waits, losses, times, names and counts that the dashboard and the commands state, in a simulated cluster."""

import asyncio
import time
from typing import Any

import pytest

from ringcast import Backoff, Concurrency, DurableActor, handler, job, start, tell, using
from ringcast.runtime.durable.workflows.handles import listing
from ringcast.runtime.reports import attention, observer
from ringcast.runtime.reports.rates import Load
from ringcast.testing import cluster, simulated
from tests.unit.runtime.reports import office
from tests.unit.runtime.reports.office import Clerk, Ledger, overview, report, runs, why

HOSTS = [__name__, office.__name__]


@job(name="true.mail", tries=1, keep=600, concurrency=Concurrency(5, group_by="tenant"))
async def mail(tenant: str) -> None:
    raise ConnectionError("The Mail Server is down")


@job(name="true.export")
async def export() -> None:
    await asyncio.sleep(60)


def book() -> None:
    raise OSError("No Carrier")


class Parcel(DurableActor[int], name="true.Parcel"):
    @handler(resumable=True)
    async def ship(self) -> None:
        await self.context.step("book", book, tries=5, backoff=Backoff(first=3600, limit=3600))

    @handler(resumable=True)
    async def rest(self) -> None:
        await self.context.sleep(36_000, name="rest")


@pytest.mark.parametrize("is_same_handler", [False, True])
@simulated
async def test_fast_calls_of_other_keys_do_not_hide_a_slow_mailbox(is_same_handler: bool) -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await overview(c.node(0))
        for _ in range(11):
            await tell(c.ref(Clerk, "slow").work, 60)
        for key in range(100):
            await (c.ref(Clerk, key).work(0.001) if is_same_handler else c.ref(Clerk, key).ping())
            await asyncio.sleep(0.05)
        found = await overview(c.node(0))
        assert [(queue["waiting"], queue["wait_s"]) for queue in found["queues"]] == [(10, None)]
        [finding] = found["attention"]
        assert finding["what"] == "10 messages wait for office:Clerk['slow']"
        assert "has been running work for 5" in finding["detail"]
        assert (await why(c.node(0), "Clerk slow"))["wait_seconds"] is None
        await c.kill(0)


@simulated
async def test_a_wait_is_the_sum_of_the_handlers_that_are_called() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await overview(c.node(0))
        for _ in range(11):
            await tell(c.ref(Clerk, "slow").work, 10)
            await tell(c.ref(Clerk, "slow").ping)
        for key in range(15):
            await asyncio.gather(*(c.ref(Clerk, key).ping() for _ in range(10)), asyncio.sleep(1))
        [queue] = (await overview(c.node(0)))["queues"]
        assert queue["wait_s"] == pytest.approx(95, abs=1)
        assert (await why(c.node(0), "Clerk slow"))["wait_seconds"] == pytest.approx(95, abs=1)
        await c.kill(0)


@simulated
async def test_a_loss_is_reported_for_a_minute_although_nobody_has_watched() -> None:
    async with cluster(4, hosts=HOSTS) as c:
        lost = c.node(2).id
        await c.leave(3)
        await c.kill(2)
        await c.settled()
        [finding] = (await overview(c.node(0)))["causes"]["attention"]
        assert (finding["rule"], finding["node"]) == ("gone", lost)
        await asyncio.sleep(61)
        assert (await overview(c.node(0)))["summary"] == "2 nodes, all agree; all is well"


@pytest.mark.parametrize("host", ["gpu-1", None])
@simulated
async def test_a_finding_names_the_host_of_its_node_if_that_is_known(host: str | None) -> None:
    async with cluster(1, hosts=HOSTS) as c:
        found = await report(c.node(0))
    found["disk_fault"] = "no space"
    node = found["id"]
    member: Any = {"id": node, "address": "10.0.0.5:7400", "leaving": False, "host": host}
    [finding] = attention.of_cluster([(member, Load(found, found))], agreed=True)
    name = f"{node} on gpu-1" if host else node
    assert finding["what"] == f"The disk of node {name} (10.0.0.5:7400) fails: no space"
    assert f"`ringcast drain {node}`" in finding["detail"]


@simulated
async def test_a_durable_actor_and_a_job_are_active_since_their_start() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(Clerk, "early").ping()
        await asyncio.sleep(600)
        began = await c.node(0).run(lambda _: asyncio.sleep(0, time.time()))
        await c.ref(Ledger, "new").add()
        running = await c.enqueue(export)
        await asyncio.sleep(20)
        for name in ("Ledger new", f"true.export[{running.id!r}]"):
            assert (await why(c.node(0), name))["since"] == pytest.approx(began, abs=1)
        await running.result()


@pytest.mark.parametrize("key", ["k" * 300, "two  spaces", b"\xff" * 1000], ids=["long", "spaces", "longest"])
@simulated
async def test_each_name_in_the_overview_can_be_looked_up(key: str | bytes) -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await tell(c.ref(Clerk, key).fail)
        for _ in range(60):
            await tell(c.ref(Clerk, key).work, 1)
        await asyncio.sleep(3)
        found = await overview(c.node(0))
        names = {one["actor"] for one in (*found["queues"], *found["attention"], *found["warnings"])}
        assert names == {f"office:Clerk[{key!r}]"}
        assert (await why(c.node(0), str(names.pop())))["state"] == "active"
        await c.kill(0)


@simulated
async def test_the_findings_behind_the_first_five_are_sent_too() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        for number in range(7 * 60):
            await tell(c.ref(Clerk, number % 7).work, 1)
        found = await overview(c.node(0))
        assert (len(found["causes"]["attention"]), found["causes"]["omitted"]) == (5, 2)
        assert len({one["actor"] for one in (*found["causes"]["attention"], *found["other_causes"])}) == 7
        await c.kill(0)


@simulated
async def test_failed_jobs_are_counted_and_their_filters_combine() -> None:
    async def ids(**query: str) -> set[str]:
        return {run["id"] for run in (await runs(c.node(0), **query))["runs"]}

    async with cluster(2, hosts=HOSTS) as c:
        heard, first, second = [await c.enqueue(mail, tenant) for tenant in ("acme", "acme", "globex")]
        await asyncio.sleep(5)
        with pytest.raises(ConnectionError):
            await heard.result()
        await asyncio.sleep(5)
        found = await overview(c.node(0))
        assert [one["failures"] for one in found["classes"] if one["name"] == "true.mail"] == [3]
        assert found["failed_total"] == 2
        assert await ids(status="failed", handler="run", dead_lettered="1") == {first.id, second.id}
        assert await ids(error="mail SERVER") == {heard.id, first.id, second.id}
        assert await ids(error="^BUILTINS:connectionerror:", group="globex") == {second.id}
        assert await ids(error="^mail") == set()
        assert await ids(id=first.id, error="mail", group="acme") == {first.id}
        assert await ids(id=first.id, error="disk") == await ids(id=first.id, group="globex") == set()
        assert await ids(id="none", error="mail") == set()


@simulated
async def test_a_waiting_workflow_is_found_by_its_error_and_by_its_inactive_actor() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await start(using(c.ref(Parcel, "a"), idempotency_key="shipment").ship)
        await start(c.ref(Parcel, "b").rest)
        await asyncio.sleep(900)
        [run] = (await runs(c.node(0), error="no carrier"))["runs"]
        assert (run["id"], run["step_error"]) == ("shipment", "builtins:OSError: No Carrier")
        found = await why(c.node(0), "Parcel a")
        assert (found["state"], [one["id"] for one in found.get("runs", ())]) == ("inactive", [run["unique_id"]])
        assert [label for label, _ in found["lines"]] == ["why there", "run", "step"]


@pytest.mark.parametrize("seconds", [0, 0.3, 60])
@simulated
async def test_a_long_search_is_continued_and_misses_nothing(seconds: float, monkeypatch: pytest.MonkeyPatch) -> None:
    read_history = listing.live_runs

    async def read_slowly(*arguments: Any) -> Any:
        await asyncio.sleep(0.3)
        return await read_history(*arguments)

    monkeypatch.setattr(listing, "live_runs", read_slowly)
    monkeypatch.setattr(observer, "SEARCH_SECONDS", seconds)
    async with cluster(2, hosts=HOSTS) as c:
        expected = []
        for number in range(90):
            if number % 3:
                await start(c.ref(Parcel, number).rest)
            elif number % 2:
                expected.append((await c.enqueue(mail, "acme")).id)
            else:
                expected.append(f"shipment {number}")
                await start(using(c.ref(Parcel, number), idempotency_key=expected[-1]).ship)
            await asyncio.sleep(0.1)
        for node in c.nodes:
            pages = [await runs(node, error="error:")]
            while pages[-1]["after"]:
                pages.append(await runs(node, error="error:", after=pages[-1]["after"]))
            found = [run for page in pages for run in page["runs"]]
            # The nodes' clocks differ, so the newest run need not be the last one that was started.
            assert sorted(run["id"] for run in found) == sorted(expected)
            assert found == sorted(found, key=lambda run: run["began"], reverse=True)
            assert pages[0]["is_unfinished"] == (seconds < 1)
