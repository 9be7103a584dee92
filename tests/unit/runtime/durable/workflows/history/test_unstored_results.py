"""A run whose handler has returned is done. If its result cannot be stored, whoever needs that learns why."""

from __future__ import annotations

import asyncio
import threading
from contextlib import AbstractContextManager
from typing import Any

import pytest

from ringcast import CodecError, DurableActor, NodeConfig, RunHandle, handler, start, tell, using
from ringcast.testing import Cluster, cluster, simulated

MOST = 1 << 16
SMALL = NodeConfig(max_state_bytes=MOST)
WHY = {"lock": r"it cannot be encoded: result\['lock'\]", "large": f"it is too large: .*max_state_bytes={MOST}"}


class Report(DurableActor[list[str]], name="unstored.Report"):
    @handler(resumable=True)
    async def make(self, kind: str) -> Any:
        await self.context.sleep(5, name="nap")
        await self.context.step("note", self._note, kind)
        return {"lock": threading.Lock()} if kind == "lock" else "x" * MOST

    @handler(resumable=True, keep=30 * 86400)
    async def kept(self, kind: str) -> Any:
        await self.context.step("note", self._note, kind)
        return {"lock": threading.Lock()} if kind == "lock" else "x" * MOST

    @handler(resumable=True)
    async def parent(self) -> Any:
        return await self.context.step("child", self.context.ref(Report, "child").make, "lock")

    def _note(self, kind: str) -> None:
        self.state.append(kind)


def refusal(kind: str) -> AbstractContextManager[object]:
    return pytest.raises(CodecError, match=f"has completed, but its result cannot be stored, because {WHY[kind]}")


def complaints(c: Cluster) -> list[str]:
    return [one.event for one in c.sim.log if one.level in ("warning", "error") and one.event.startswith("a run")]


@pytest.mark.parametrize("is_awaited", [False, True])
@pytest.mark.parametrize("key", [None, "k"])
@pytest.mark.parametrize("kind", WHY)
@simulated
async def test_a_started_run_is_done_also_after_a_crash(kind: str, key: str | None, is_awaited: bool) -> None:
    async with cluster(3, config=SMALL, hosts=[__name__]) as c:
        report = next(ref for n in range(99) if c.owner(ref := c.ref(Report, n)) is not c.node(0))
        run = await start((using(report, idempotency_key=key) if key else report).make, kind)
        if is_awaited:
            with refusal(kind):
                await run.result()
        await asyncio.sleep(10)
        assert [(one.status, one.error) async for one in c.runs(Report)] == [("done", None)]
        await c.kill(c.owner(report))
        await asyncio.sleep(60)
        with refusal(kind):
            await run.result()
        assert (await run.status(), await c.read(report)) == ("done", [kind])
        assert complaints(c) == ["a run has completed, but its result cannot be stored"]


@pytest.mark.parametrize("method", ["make", "kept"])
@simulated
async def test_an_ask_with_a_key_and_its_retry_raise_alike(method: str) -> None:
    async with cluster(1, config=SMALL, hosts=[__name__]) as c:
        call = getattr(using(report := c.ref(Report, 1), idempotency_key="k"), method)
        for _ in range(2):
            with refusal("lock"):
                await call("lock")
        assert await RunHandle[Any](getattr(report, method), "k").status() == "done"
        assert await c.read(report) == ["lock"]


@simulated
async def test_an_ask_gets_a_large_result_and_a_key_stores_that_of_a_run_that_is_not_kept() -> None:
    async with cluster(1, config=SMALL, hosts=[__name__]) as c:
        report = c.ref(Report, 1)
        assert await report.kept("large") == "x" * MOST
        assert [await using(report, idempotency_key="k").make("large") for _ in range(2)] == ["x" * MOST] * 2
        assert await c.read(report) == ["large"] * 2


@simulated
async def test_the_result_of_a_run_that_is_not_kept_is_not_looked_at() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Report, 1).make, "lock")
        await asyncio.sleep(10)
        assert (await c.read(c.ref(Report, 1)), complaints(c)) == (["lock"], [])


@simulated
async def test_a_parent_fails_for_want_of_its_childs_result() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        run = await start(c.ref(Report, 1).parent)
        with refusal("lock"):
            await run.result()
        assert (await run.status(), await c.read(c.ref(Report, "child"))) == ("failed", ["lock"])
