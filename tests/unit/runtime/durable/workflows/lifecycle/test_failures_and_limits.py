"""No failure of a run goes unseen, and a run that is too large harms no other."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import (
    Fatal,
    MailboxFull,
    NodeConfig,
    current_run,
    tell,
    using,
)
from ringcast.runtime.durable.workflows.handles import starter
from ringcast.runtime.durable.workflows.history.format import encode_record
from ringcast.runtime.durable.workflows.lifecycle import run_table
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs_with_accounts import (
    MODULE,
    CarrierError,
    Job,
    calls,
    deposit,
    forget,
    logged,
    operate,
    seen,
    story,
    total,
)

forgotten = pytest.fixture(autouse=True)(forget)


@story
async def long_step(job: Job) -> None:
    await job._do("long", 10_000)


@simulated(limit=2000)
async def test_crashes_that_are_minutes_apart_do_not_add_up() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, long_step)
        for _ in range(7):
            await asyncio.sleep(130)
            await c.kill(0)
            await c.start(0)
        await asyncio.sleep(10)
        assert (calls["long"], logged(c)) == (8, [])


class Broken(Fatal):
    pass


@story
async def odd_failures(job: Job) -> list[Any]:
    def fail(error: Exception) -> None:
        run = current_run()
        assert run is not None
        seen.append((run.step_id == job.context.message_id != run.id, run.try_number))
        raise error

    found: list[Any] = [(run := current_run()) and (run.id == job.context.message_id, run.step_id)]
    for error in (CarrierError("x" * 20_000_000), Broken()):
        try:
            await job.context.step(type(error).__name__, fail, error, tries=2)
        except (CarrierError, Broken) as raised:
            found.append(len(str(raised)) < 2000)
    return found


@simulated()
async def test_a_huge_exception_is_cut_off_and_a_fatal_one_is_not_tried_again() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        assert await c.ref(Job, "one").run(odd_failures) == [(True, None), True, True]
        assert (seen, current_run()) == ([(True, 1), (True, 2), (True, 1)], None)


@story
async def late_failure(job: Job) -> None:
    await job._do("ship", 5, failures=9)


@pytest.mark.parametrize("key", [None, "k"])
@pytest.mark.parametrize("after", [0.005, 1])
@simulated()
async def test_a_failure_is_kept_if_its_caller_has_stopped_waiting(after: float, key: str | None) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await c.degrade_store(delay=0.2)

        async def give_up(node: Any) -> None:
            ask = asyncio.ensure_future(using(node.ref(Job, "one"), idempotency_key=key).run(late_failure))
            while after < 1 and not calls["activations"]:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
            await asyncio.sleep(after)
            ask.cancel()

        await c.node(0).run(give_up)
        await asyncio.sleep(10)
        assert (total(c, "messages_put_aside"), logged(c)) == (1, ["a run is put aside"])


@story
async def careless(job: Job) -> None:
    seen.append(asyncio.ensure_future(job._do("mail", 5)))
    await job._do("close", 1)


@simulated()
async def test_an_answered_failure_and_a_step_that_nobody_awaits_are_logged() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        with pytest.raises(CarrierError):
            await c.ref(Job, "one").run(late_failure)
        await c.ref(Job, "one").run(careless)
        assert [event[:15] for event in logged(c, "warning")] == ["a run has faile", "a run has ended"]


@simulated()
async def test_what_cannot_be_written_stops_its_own_run_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_to_encode_shipping(record: Any) -> object:
        encoded: Any = object() if record[0] == "ship" else record
        return encode_record(encoded)

    monkeypatch.setattr(run_table, "encode_live_record", fail_to_encode_shipping)
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, late_failure)
        await asyncio.sleep(6)
        await c.ref(Job, "one").run(deposit)
        [listed] = (await operate(c, "unsent"))["messages"]
        assert "cannot be stored" in listed["error"]
        assert (await operate(c, "drop sent", [listed["id"]]))["ids"] == [listed["id"]]


@simulated(tls=True)
async def test_the_arguments_of_an_actors_runs_have_a_limit_for_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(starter, "BYTES_MAX", 1)
    async with cluster(1, hosts=[MODULE], config=NodeConfig(max_state_bytes=1024)) as c:
        job, of_client = c.ref(Job, "one"), (await c.client()).ref(Job, "one")
        for _ in range(10):
            await tell(job.run, long_step, bytes(950))
        with pytest.raises(MailboxFull, match="no more room"):
            await of_client.run(long_step, bytes(800))
        assert await job.abort() == 10
        assert logged(c, "warning") == ["the arguments of an actor's runs take much memory"]
        await asyncio.sleep(1)
        await of_client.run(deposit, bytes(800))
