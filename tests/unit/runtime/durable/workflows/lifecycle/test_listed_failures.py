"""What a node reports, and an operator drops, as dead-lettered runs."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import DurableActor, RunHandle, handler, start, tell
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs import operate


class Shop(DurableActor[None], name="listed.Shop"):
    first_step = "charge"

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(1)

    @handler(resumable=True, concurrency=20)
    async def mail(self) -> None:
        await self.context.step("deliver", int, "no number")

    @handler(resumable=True, strict=True)
    async def order(self) -> str:
        await self.context.step(self.first_step, str, 950)
        await self.context.sleep(5, name="packing")
        return "shipped"


@simulated
async def test_dropping_all_spares_a_blocked_run_until_the_rollback(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1) as c:

        async def deploy(first_step: str) -> None:
            await c.leave(0)
            monkeypatch.setattr(Shop, "first_step", first_step)
            await c.start(0)

        order = await start(c.ref(Shop, 1).order)
        await asyncio.sleep(1)
        await deploy("pay")
        mail = await start(c.ref(Shop, 1).mail)
        for dropped in ([mail.id], []):
            await asyncio.sleep(200)  # the actor goes idle
            answer = await operate(c, "drop sent")
            assert (answer["ids"], answer["blocked"]) == (dropped, 1)
        await deploy("charge")
        assert await RunHandle(c.ref(Shop, 1).order, order.id).result() == "shipped"


@simulated
async def test_a_node_does_not_report_the_runs_of_an_actor_that_moved_while_it_stopped() -> None:
    async with cluster(1) as c:

        async def send_mails() -> None:
            for key in range(50):
                await tell(c.ref(Shop, key).mail)
                await asyncio.sleep(0.1)

        sending = asyncio.ensure_future(send_mails())
        await asyncio.sleep(2.5)
        await c.add()
        await sending
        await asyncio.sleep(40)
        assert sum(node.stats()["messages_put_aside"] for node in c.running) == 50
        for run in [run async for run in c.runs(Shop, "failed")]:
            await RunHandle(c.ref(Shop, run.key).mail, run.id).cancel(force=True)
        await asyncio.sleep(5)
        assert [node.stats()["messages_put_aside"] for node in c.running] == [0, 0]
