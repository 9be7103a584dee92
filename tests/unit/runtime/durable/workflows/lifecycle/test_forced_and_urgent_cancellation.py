"""`force=True` ends a run in any status, for those who may ask for it. And no cancellation waits behind a mailbox."""

from __future__ import annotations

import asyncio
import contextlib
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from ringcast import CallTimeout, NotAllowed, RunCancelled, RunHandle, start, tell, using
from ringcast.runtime.simulation.simulation import SECRET
from ringcast.security.credential import issue
from ringcast.security.private import write_private
from ringcast.security.secret import Secret
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.durable.workflows import orders
from tests.unit.runtime.durable.workflows.orders import Order, done, forget, registered, started, status_after, warned

forgotten = pytest.fixture(autouse=True)(forget)


@dataclass
class Quote:
    cents: int


def allow_all(*_: object) -> bool:
    return True


async def quoted(order: Order) -> None:
    await order.context.step("quote", Quote, 5)
    await order._book("hotel")


async def block(c: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Deploy code in which the result of the step of `quoted` no longer loads."""
    await c.leave(0)
    monkeypatch.delitem(globals(), "Quote")
    monkeypatch.setitem(globals(), "Quote", int)
    await c.start(0)


@pytest.mark.parametrize("state", ["running", "waiting", "compensating", "blocked", "queued", "failed"])
@simulated
async def test_force_ends_a_run_at_once_and_starts_the_next(state: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def workflow(order: Order) -> None:
        if state == "failed":
            raise ConnectionError
        if state == "running":
            try:
                await order._do("ship", 100)
            finally:
                await order._do("undo")
        await (quoted(order) if state == "blocked" else order._book("hotel", 100))

    async with cluster(1) as c:
        queued = c.ref(Order, "a").queued
        if state == "queued":
            await start(queued, registered(lambda order: order.context.sleep(25, name="ahead")))
        await start(using(c.ref(Order, "a"), idempotency_key="k").queued, registered(workflow))
        await start(queued, registered(lambda order: order._do("next")))
        await asyncio.sleep(20)
        if state == "blocked":
            await block(c, monkeypatch)
        run = RunHandle(c.ref(Order, "a").queued, "k")
        if state == "compensating":
            await run.cancel()
            await asyncio.sleep(1)
        assert await run.status() == state.replace("compensating", "running")

        assert await run.cancel(force=True)
        assert await run.status() == "cancelled"
        with pytest.raises(RunCancelled, match="before it began" if state == "queued" else "by force"):
            await run.result(1)
        await asyncio.sleep(110)
        assert (done, await run.cancel(force=True)) == (["next"], False)
        assert [found.status async for found in c.runs(Order) if found.id == "k"] == ["cancelled"]
        assert c.running[0].stats()["messages_put_aside"] == 0


@pytest.mark.parametrize("children", [True, False])
@simulated
async def test_the_children_of_a_forced_run_compensate_if_asked(children: bool) -> None:
    child = registered(lambda order: order._book("hotel"))
    async with cluster(1) as c:
        run = await started(c, lambda order: order.context.step("child", order.context.ref(Order, "b").run, child), 30)
        assert c.running[0].stats()["actors"] == 0
        await run.cancel(children, force=True)
        assert (await status_after(5, run), done) == ("cancelled", ["undo hotel", "confirm hotel"] * children)


@simulated
async def test_a_forced_end_outlasts_a_crash_behind_its_request() -> None:
    async with cluster(1) as c:
        await start(using(c.ref(Order, "a"), idempotency_key="k").queued, registered(lambda order: order._book("a")))
        await asyncio.sleep(2)
        await c.degrade_store(delay=0.5)
        await RunHandle(c.ref(Order, "a").queued, "k").cancel(force=True)
        await c.kill(0)
        await c.heal_store()
        await c.start(0)
        await asyncio.sleep(30)
        assert ([found.status async for found in c.runs(Order)], done) == (["cancelled"], [])
        assert sum("ended by force" in entry.event for entry in c.sim.log) == 2


@pytest.mark.parametrize("is_busy", [False, True])
@simulated(tls=True)
async def test_a_client_and_a_limited_node_may_cancel_but_not_by_force(is_busy: bool, tmp_path: Path) -> None:
    secret = Secret.parse(SECRET, "secret")
    limited = issue(secret, "simulated", "node", "edge", now=time.time(), ttl=600, allow=["cancelled.Order.*"])
    write_private(tmp_path / "edge", limited.render())
    async with cluster(2, authorize=allow_all, hosts=[orders.__name__]) as c:
        await c.leave(1)
        await c.start(1, secret=tmp_path / "edge", hosts=[])
        await c.settled()
        edge = c.node(1)
        run = await started(c, lambda order: order._book("hotel"))
        client = await c.client()
        handles: list[RunHandle[Any]] = [RunHandle(one.ref(Order, "a").run, run.id) for one in (client, edge)]
        for handle in handles:
            await tell(c.ref(Order, "a").be_busy, is_busy)
            with pytest.raises(NotAllowed, match="full member or an operator"):
                await handle.cancel(force=True)
        # A tell does not show who has made it, and must not pass for one of the actor's own node.
        await tell(getattr(edge.ref(Order, "a"), "run#cancel"), run.id, False, "token", "force")
        await handles[1].status()  # it comes behind the tell
        assert await handles[0].cancel()
        assert (await status_after(5, run), done) == ("cancelled", ["undo hotel", "confirm hotel"])


@simulated
async def test_a_blocked_run_shows_as_blocked_and_compensates_after_a_rollback(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1) as c:
        await start(using(c.ref(Order, "a"), idempotency_key="k").run, registered(quoted))
        await asyncio.sleep(3)
        await block(c, monkeypatch)
        run = RunHandle(c.ref(Order, "a").run, "k")
        assert [await run.status(), await run.cancel(), await status_after(30, run)] == ["blocked", True, "blocked"]
        assert warned(c, "a blocked run is cancelled") == 1
        await c.leave(0)
        monkeypatch.undo()
        await c.start(0)
        run = RunHandle(c.ref(Order, "a").run, "k")
        assert (await status_after(10, run), done) == ("cancelled", ["undo hotel", "confirm hotel"])


@pytest.mark.parametrize("by_client", [False, True])
@simulated(tls=True)
async def test_a_cancellation_overtakes_a_full_mailbox(by_client: bool) -> None:
    async with cluster(1, hosts=[orders.__name__]) as c:
        run = await started(c, lambda order: order._book("hotel"))
        handle = RunHandle((await c.client()).ref(Order, "a").run, run.id) if by_client else run
        for _ in range(100):
            await tell(c.ref(Order, "a").be_busy, 1)
        async with asyncio.timeout(2):
            assert await handle.cancel()
        await asyncio.sleep(10)
        assert done == ["undo hotel", "confirm hotel"]


@pytest.mark.parametrize(("count", "seconds"), [(0, 0), (3, 1), (50, 0.05)])
@simulated
async def test_a_signal_that_was_told_before_a_cancellation_comes_first(count: int, seconds: float) -> None:
    async def workflow(order: Order) -> None:
        await order.context.until(lambda: order.state, name="paid")
        await order._book("hotel")

    async with cluster(1) as c:
        run = await started(c, workflow)
        for _ in range(count):
            await tell(c.ref(Order, "a").be_busy, seconds)
        await tell(c.ref(Order, "a").pay)
        assert await run.cancel()
        assert (await status_after(5, run), done) == ("cancelled", ["undo hotel", "confirm hotel"])


@pytest.mark.parametrize("waits", [True, False])
@simulated
async def test_a_cancellation_during_a_long_method_comes_before_the_next_step(waits: bool) -> None:
    async def workflow(order: Order) -> None:
        await order.context.step("pack", order._hold_turn, 45)
        await order.context.step("ship", done.append, "shipped")

    async with cluster(1) as c:
        run = await started(c, workflow)
        if waits:
            assert await run.cancel()
        else:
            with pytest.raises(CallTimeout, match="not saved yet"):
                await RunHandle(using(c.ref(Order, "a"), timeout=4).run, run.id).cancel()
        assert (await status_after(50, run), done) == ("cancelled", [])


@pytest.mark.parametrize("begun", [1, 2, 3])
@simulated
async def test_a_cancellation_comes_before_the_methods_that_wait_for_their_turns(begun: int) -> None:
    names = ["pack", "label", "charge", "ship"]

    async def workflow(order: Order) -> None:
        await asyncio.gather(*(order.context.step(name, order._hold_turn, 10) for name in names))

    async with cluster(1) as c:
        run = await started(c, workflow)
        await asyncio.sleep(10 * begun - 5)
        assert await run.cancel()
        assert await status_after(50, run) == "cancelled"
        assert [step.name for step in await run.steps() if step.status == "done"] == names[:begun]


@simulated
async def test_a_cancellation_does_not_overtake_the_start_of_its_run() -> None:
    async with cluster(1) as c:
        await started(c, lambda order: order.context.sleep(3600, name="other"))
        await tell(c.ref(Order, "a").be_busy, 5)
        keyed = using(c.ref(Order, "a"), idempotency_key="k").run
        starting = asyncio.ensure_future(start(keyed, registered(lambda order: order._book("hotel"))))
        await asyncio.sleep(1)
        assert await RunHandle(keyed, "k").cancel()
        assert await status_after(5, await starting) == "cancelled"


@simulated
async def test_a_result_with_a_timeout_of_zero_tells_whether_the_run_has_ended() -> None:
    async with cluster(1) as c:
        run = await started(c, lambda order: order.context.step("think", asyncio.sleep, 5, 42))
        async with asyncio.timeout(0.1):
            with pytest.raises(CallTimeout, match="has not ended"):
                await run.result(timeout=0)
        await asyncio.sleep(30)
        assert await run.result(timeout=0) == 42


@pytest.mark.parametrize("is_compensating", [False, True])
@simulated
async def test_force_cuts_off_a_method_that_hangs_in_its_turn(is_compensating: bool) -> None:
    async def workflow(order: Order) -> None:
        try:
            await order.context.sleep(100 if is_compensating else 0, name="wait")
        finally:
            try:
                await order.context.step("hang", order._hold_turn, 100_000)
            finally:
                await order._do("undo")

    async with cluster(1) as c:
        run = await started(c, workflow)
        if is_compensating:
            await run.cancel()
            await asyncio.sleep(1)
        async with asyncio.timeout(1):
            assert await run.cancel(force=True)
        assert (await status_after(1, run), done) == ("cancelled", [])


@simulated
async def test_a_task_that_swallows_the_cancellation_and_asks_for_approval_holds_up_nothing() -> None:
    async def workflow(order: Order) -> None:
        async def ask() -> None:
            with contextlib.suppress(RunCancelled):
                await order.context.sleep(100, name="pause")
            await order.context.approval("go on", None, timeout=3600)

        await asyncio.gather(ask(), order._book("hotel"))

    async with cluster(1) as c:
        run = await started(c, workflow)
        await run.cancel()
        assert (await status_after(5, run), done) == ("cancelled", ["undo hotel", "confirm hotel"])
