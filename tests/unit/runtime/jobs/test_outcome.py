"""`RunHandle.outcome` shows how a run stands, and leaves its failure to the operators."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from random import Random
from typing import Any

import pytest

import ringcast
from ringcast import (
    CallTimeout,
    CodecError,
    DurableActor,
    Fatal,
    Node,
    NotAllowed,
    RunCancelled,
    UnknownRun,
    Unreachable,
    handler,
    job,
    start,
    using,
)
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT
from ringcast.testing import cluster, simulated
from tests.simulation.jobs.operating import queue_node

# A handle takes most of these as a reason to ask again, unless they are the job's own.
ERRORS: dict[str, Any] = {
    "ValueError": lambda: ValueError("no such column"),
    "Fatal": lambda: Fatal("give up"),
    "CallTimeout": lambda: CallTimeout("too slow", certainty=MAYBE_EXECUTED),
    "Unreachable": lambda: Unreachable("gone", certainty=NOT_SENT),
    "UnknownRun": lambda: UnknownRun("another run", certainty=NOT_SENT),
}
ENDED = ("done", "failed", "cancelled")


@job(name="outcome.export", expose=True, keep=60, concurrency=3)
async def export(ending: str, seconds: float = 0) -> str:
    await asyncio.sleep(seconds)
    if ending in ERRORS:
        raise ERRORS[ending]()
    return ending


class Unstorable(DurableActor[None], name="outcome.Unstorable"):
    @handler(resumable=True)
    async def make(self) -> object:
        return threading.Lock()


class Impatient(DurableActor[None], name="outcome.Impatient"):
    @handler(resumable=True)
    async def wait(self, seconds: float) -> None:
        with contextlib.suppress(TimeoutError, ValueError):
            async with asyncio.timeout(seconds):
                await self.context.step("export", export, "ValueError", 40)


async def poll(run: Any, pause: float = 0.3) -> tuple[str, Any]:
    while True:
        status, value = await run.outcome()
        if status in ENDED:
            return status, value
        assert status is not None
        assert value is None
        await asyncio.sleep(pause)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
@simulated
async def test_polled_jobs_end_as_planned_across_a_crash(seed: int) -> None:
    rng = Random(seed)
    endings = [*ERRORS, "fine", "fine"]
    rng.shuffle(endings)
    async with cluster(3, hosts=[__name__]) as c:
        runs = [await c.enqueue(export, ending, rng.choice([0, 0.5, 3])) for ending in endings]
        polls = asyncio.gather(*(poll(run, rng.uniform(0.2, 1)) for run in runs))
        await asyncio.sleep(rng.uniform(0, 3))
        await c.kill(c.nodes[-1])
        for ending, (status, value) in zip(endings, await polls, strict=True):
            seen = value if status == "done" else type(value).__name__
            assert (status, seen) == ("failed" if ending in ERRORS else "done", ending)


@simulated
async def test_only_result_handles_a_failure() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        run = await c.enqueue(export, "UnknownRun", 2)
        await poll(run)
        await asyncio.sleep(70)
        assert (await run.outcome())[0] == "failed"
        assert [entry.event for entry in c.sim.log if entry.level == "error"] == ["a run is put aside"]

        with pytest.raises(UnknownRun, match="another run"):
            await run.result()
        status, error = await run.outcome()
        assert (status, type(error)) == ("failed", UnknownRun)
        await asyncio.sleep(70)
        assert await run.outcome() == (None, None)


@pytest.mark.parametrize(
    ("way", "end"),
    [("ask", "killed"), ("ask", "cancelled"), ("ask", "cancelled during the save"), ("result", "killed")],
)
@simulated
async def test_a_failure_waits_for_an_operator_if_its_caller_is_gone(way: str, end: str) -> None:
    async with cluster(3, hosts=[__name__]) as c:
        ref = c.ref(export.actor_class, "0123456789abcdef" * 2)
        caller = next(node for node in c.running if node not in (c.owner(ref), queue_node(c, export)))

        async def wait(node: Node) -> None:
            run = using(node.ref(export.actor_class, "0123456789abcdef" * 2), timeout=600).run
            await (run("ValueError", 20) if way == "ask" else (await start(run, "ValueError", 20)).result())

        if end == "cancelled during the save":
            await c.degrade_store(delay=2)
        waiting = asyncio.ensure_future(caller.run(wait))
        await asyncio.sleep(1 if end != "cancelled during the save" else 0.1)
        if end == "killed":
            await c.kill(caller)
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
        await asyncio.sleep(45)
        await c.degrade_store()
        await c.skip(200)
        found = await c.running[0].run(lambda node: node.job_handle(export, "0123456789abcdef" * 2).status())
        assert found == "failed"
        assert [entry.event for entry in c.sim.log if entry.level == "error"] == ["a run is put aside"]


@pytest.mark.parametrize(("patience", "errors"), [(5, ["a run is put aside"]), (500, [])])
@simulated
async def test_a_failure_is_an_error_unless_a_step_still_waits_for_it(patience: float, errors: list[str]) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await (await start(c.ref(Impatient, 0).wait, patience)).result()
        await asyncio.sleep(60)
        assert [entry.event for entry in c.sim.log if entry.level == "error"] == errors


@simulated
async def test_cancelled_unstorable_and_unknown_runs() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        for force in (False, True):
            run = await c.enqueue(export, "fine", 100)
            await run.cancel(force=force)
            status, error = await poll(run)
            assert (status, type(error)) == ("cancelled", RunCancelled)
        status, error = await poll(await start(c.ref(Unstorable, 1).make))
        assert (status, type(error)) == ("done", CodecError)
        assert await c.job_handle(export, "0" * 32).outcome() == (None, None)


async def test_a_blocking_client_needs_the_verb_result_and_gets_no_traceback() -> None:
    allowed = {"start", "result"}

    def authorize(caller: object, actor: Any, method: str) -> bool:
        return actor.run_verb in allowed

    async with Node(discovery=[], listen="127.0.0.1:0", store="memory:", authorize=authorize) as node:
        run = await node.enqueue(export, "ValueError")
        _, of_member = await poll(run, 0.01)
        assert __file__ in of_member.remote_traceback

        def page() -> None:
            with ringcast.connect(node.address) as client:
                handle = client.job_handle(export, run.id)
                status, error = client.call(handle.outcome)
                assert (status, repr(error)) == ("failed", "ValueError('no such column')")
                assert __file__ not in repr(vars(error))
                allowed.remove("result")
                with pytest.raises(NotAllowed):
                    client.call(handle.outcome)

        await asyncio.to_thread(page)
