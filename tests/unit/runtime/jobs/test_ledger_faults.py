"""One odd job, or one failed write, neither stops a ledger nor makes it repeat work for ever."""

from __future__ import annotations

import asyncio
import math
from typing import Any

import pytest

from ringcast import Backoff, StoreError, current_job, job, start, using
from ringcast.errors import NOT_SENT
from ringcast.runtime.durable.access.node_store import NodeStore
from ringcast.runtime.jobs.ledger.holders import LOSSES_MAX
from ringcast.runtime.jobs.ledger.outgoing import FUNCTION, outgoing_prefix
from ringcast.runtime.jobs.service import JobService
from ringcast.testing import cluster, simulated, wait_for_sent_work
from tests.fake_tables import FakeTables
from tests.unit.runtime.durable.workflows.chats import credential

from .functions import attempts, begin, plain
from .functions import forget_attempts as forget_attempts


@job(name="faults.forwarding")
async def forwarding(label: str, key: str | None = None) -> None:
    this = current_job()
    assert this is not None
    this.enqueue(plain.using(idempotency_key=key), label)


@job(name="faults.patient", tries=2, backoff=Backoff(math.inf, limit=math.inf, jitter=0))
async def patient(*, fails: bool) -> None:
    if fails:
        raise LookupError


@job(name="faults.silent")
async def silent() -> None:
    """Emit nothing, since that would save the job's record."""
    await asyncio.Event().wait()


@job(name="faults.exiting")
async def exiting() -> None:
    begin("exiting")
    await asyncio.sleep(1)
    raise GeneratorExit


@simulated
async def test_a_ledger_that_has_failed_delivers_no_more_follow_ups(monkeypatch: pytest.MonkeyPatch) -> None:
    prefix = outgoing_prefix(FUNCTION + plain.name)
    original = NodeStore.write
    enqueue_by_name = JobService.enqueue_by_name
    refused: list[object] = []
    deliveries: list[object] = []

    async def refuse_first_deletion(self: NodeStore, write: Any) -> Any:
        if not refused and any(key.startswith(prefix) and value is None for key, value in write.items):
            refused.append(write)
            raise StoreError("the store is away", certainty=NOT_SENT)
        return await original(self, write)

    def record_delivery(self: JobService, *args: Any) -> Any:
        deliveries.append(args)
        return enqueue_by_name(self, *args)

    monkeypatch.setattr(JobService, "enqueue_by_name", record_delivery)
    monkeypatch.setattr(NodeStore, "write", refuse_first_deletion)
    async with cluster(1) as c:
        await c.enqueue(forwarding, "once")
        await asyncio.sleep(60)
        assert refused
        assert attempts == [("once", 1)]
        deliveries.clear()
        await asyncio.sleep(60)
        assert not deliveries


@simulated
async def test_an_endless_backoff_stops_no_other_job() -> None:
    async with cluster(1) as c:
        waiting = await c.enqueue(patient, fails=True)
        await asyncio.sleep(1)
        assert await waiting.status() == "waiting"
        await (await c.enqueue(patient, fails=False)).result()


@simulated
async def test_an_async_job_that_raises_generator_exit_fails() -> None:
    async with cluster(1) as c:
        run = await c.enqueue(exiting)
        await asyncio.sleep(10)
        assert attempts == [("exiting", 1)]
        with pytest.raises(RuntimeError, match="GeneratorExit"):
            await run.result()


@pytest.mark.parametrize("way", ["send", "follow-up"])
@simulated(tls=True)
async def test_a_client_that_uses_the_id_of_a_members_key_suppresses_no_job(way: str) -> None:
    async with cluster(1) as c:
        keyed = plain.using(idempotency_key="invoice")
        id = keyed._new_id()
        client = await c.client(credential=credential("ann"))
        await (await start(using(client.ref(plain.actor_class, id), idempotency_key=id).run, "client")).result()

        for _ in range(2):
            if way == "send":
                session = FakeTables[int]()()
                await c.send(session, keyed, "member")
                await session.commit()
            else:
                await c.enqueue(forwarding, "member", "invoice")
            await wait_for_sent_work(c)
        assert attempts == [("client", 1), ("member", 1)]
        result = await (await c.enqueue(keyed, "member")).result()
        assert len(attempts) == 2
        assert await c.job_handle(plain, id).result() == result


@simulated
async def test_the_losses_of_a_job_are_remembered_when_its_ledger_is_lost_with_it() -> None:
    async with cluster(1) as c:
        id = (await c.enqueue(silent)).id
        for _ in range(LOSSES_MAX):
            await asyncio.sleep(5)
            await c.kill(0)
            await c.start(0)
        await asyncio.sleep(5)
        assert await c.job_handle(silent, id).status() == "failed"
