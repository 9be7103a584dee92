"""A command reaches a job at each stage of its move to a free worker."""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from ringcast import Node, NodeConfig, RunHandle, Seeds, StoreError, job
from ringcast.runtime.durable.workflows.bulk_change import BulkChange
from ringcast.runtime.jobs.short import job as short_job
from ringcast.runtime.node.actor_requests import ActorRequests
from tests.unit.runtime.cli.beside_nodes import Result, invoke
from tests.unit.runtime.places import Gates, eventually, new_cluster

pytestmark = pytest.mark.slow

REQUESTS = ("jobs_wait", "yield_job", "start_moved_job")
"""The requests at which a move can be held, in their order."""

HOLD_SECONDS = 0.3

began: list[str] = []
may_end = threading.Event()


@job(name="moving.work")
def work(name: str) -> None:
    began.append(name)
    may_end.wait()


@job(name="moving.other")
async def other() -> None:
    pass


class HeldMove:
    """A job that waits for the only process of `giver`, and moves only as far as the test allows."""

    handle: RunHandle[None]

    def __init__(self, giver: Node, taker: Node) -> None:
        self.giver = giver
        self.taker = taker
        self._gates = Gates()
        self._keys = map(str, itertools.count())
        for node, request in itertools.product((giver, taker), REQUESTS):
            handlers = node._parts.node_calls.rpc_handlers
            handlers[request] = partial(self._serve, request, handlers[request])

    async def _serve(self, request: str, handler: Callable[..., Awaitable[Any]], *args: Any) -> Any:
        await self._gates.passing(request)
        return await handler(*args)

    async def enqueue_at_giver(self, name: str) -> RunHandle[None]:
        while True:
            keyed = work.using(idempotency_key=next(self._keys))
            owner = await self.giver.locate(self.giver.ref(work.actor_class, keyed._new_id()))
            if owner.id == self.giver.id:
                return await self.giver.enqueue(keyed, name)

    async def hold_at(self, request: str) -> None:
        """Let the move reach one of `REQUESTS`, and keep it there."""
        self._gates.let_go(*REQUESTS[: REQUESTS.index(request)])
        await self._gates.entered(request)

    async def advance_to(self, stage: str) -> None:
        """Let the move reach one of `REQUESTS`, where it stays briefly, or else its end."""
        if stage in REQUESTS:
            await self.hold_at(stage)
            asyncio.get_running_loop().call_later(HOLD_SECONDS, self._gates.let_go, *REQUESTS)
        else:
            self._gates.let_go(*REQUESTS)
            await eventually(lambda: "moving" in began)

    def delayed_until(self, stage: str, method: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        """Wrap a method, so that the move advances just before it is called."""

        async def delayed(*args: Any) -> Any:
            await self.advance_to(stage)
            return await method(*args)

        return delayed

    def record_listing_answers(self) -> list[bool]:
        """Return a list that gets the giver's answer to each later request for its jobs' statuses."""
        answers: list[bool] = []
        handlers = self.giver._parts.node_calls.rpc_handlers
        save_statuses = handlers["save_job_statuses"]

        async def record(*args: Any) -> bool:
            answers.append(await save_statuses(*args))
            return answers[-1]

        handlers["save_job_statuses"] = record
        return answers

    async def command(self, line: str) -> Result:
        cluster = f"--node={self.giver.address}", f"--cluster={self.giver.cluster}"
        return await invoke(*line.split(), self.handle.id, "--timeout=30", *cluster)


@pytest.fixture
async def short_move(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[HeldMove]:
    """The move of a job that has no actor yet, and so is still stored as queued."""
    monkeypatch.setattr(short_job, "WAKE_AFTER", 600)
    began.clear()
    may_end.clear()
    config = NodeConfig(task_slots=0, drain_timeout=0.01, job_workers=1, inline_jobs=True)
    store = f"sqlite:///{tmp_path / 'jobs.db'}"
    new_node = partial(Node, cluster=new_cluster(), hosts=[__name__], store=store, config=config)
    async with new_node(discovery=[]) as giver, new_node(discovery=[Seeds([giver.address])]) as taker:
        try:
            await giver.wait_for_members(2, 30)
            held = HeldMove(giver, taker)
            await held.enqueue_at_giver("first")
            await eventually(lambda: "first" in began)
            held.handle = await held.enqueue_at_giver("moving")
            yield held
        finally:
            may_end.set()


@pytest.fixture
async def move(short_move: HeldMove) -> HeldMove:
    """The move of a job that has got its actor, because it was asked for its status."""
    while await short_move.handle.status() != "running":  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    return short_move


async def listed_as_running(node: Node) -> list[str]:
    return [run.id async for run in node.runs(work, status="running")]


@pytest.mark.parametrize("stage", [*REQUESTS, "end"])
async def test_a_moving_job_is_listed_as_running(short_move: HeldMove, stage: str) -> None:
    await short_move.advance_to(stage)
    assert short_move.handle.id in await listed_as_running(short_move.giver)


async def test_a_job_is_listed_that_moves_between_the_answers_of_its_hosts(short_move: HeldMove) -> None:
    handlers = short_move.giver._parts.node_calls.rpc_handlers
    handlers["save_job_statuses"] = short_move.delayed_until("end", handlers["save_job_statuses"])
    assert short_move.handle.id in await listed_as_running(short_move.giver)


async def test_a_listing_that_has_used_up_its_time_asks_no_host_again(short_move: HeldMove) -> None:
    """Otherwise it could outlast the default timeout of `ringcast runs list`."""
    await short_move.advance_to("end")
    gates = Gates()
    short_move.taker._parts.node_calls.rpc_handlers["save_job_statuses"] = lambda names: gates.passing("listing")
    short_move.giver._parts.node_calls.rpc_handlers["save_job_statuses"] = has_given_job = AsyncMock(return_value=True)
    await listed_as_running(short_move.giver)
    gates.let_go("listing")
    assert has_given_job.await_count == 1


async def test_a_listing_does_not_wait_for_the_move_of_another_function(short_move: HeldMove) -> None:
    await short_move.hold_at("start_moved_job")
    answers = short_move.record_listing_answers()
    assert [run async for run in short_move.giver.runs(other, status="running")] == []
    assert answers == [False]
    await short_move.advance_to("end")


@pytest.mark.parametrize(
    ("stage", "is_after_lookup"),
    [("yield_job", False), ("yield_job", True), ("start_moved_job", False), ("end", True)],
)
@pytest.mark.parametrize(
    ("line", "status"),
    [
        ("state show moving.work", "running"),
        ("state delete --yes moving.work", "running"),
        ("state erase --yes moving.work", None),
        ("runs cancel", "cancelled"),
        ("runs drop --yes --status=running", None),
    ],
)
async def test_a_command_follows_the_job(
    move: HeldMove, line: str, status: str | None, stage: str, is_after_lookup: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_after_lookup:
        monkeypatch.setattr(ActorRequests, "answer", move.delayed_until(stage, ActorRequests.answer))
        monkeypatch.setattr(BulkChange, "apply", move.delayed_until(stage, BulkChange.apply))
    else:
        await move.advance_to(stage)
    result = await move.command(line)
    if line.startswith("state delete"):  # Only the node that has the job knows of its open run.
        assert result.exit_code == 1, result
        assert "1 open run(s), and nothing was deleted" in result.error
    else:
        assert result.exit_code == 0, result
    async with asyncio.timeout(30):
        while await move.handle.status() != status:  # noqa: ASYNC110
            await asyncio.sleep(0.01)


async def test_a_job_stays_while_it_is_being_dropped(move: HeldMove, monkeypatch: pytest.MonkeyPatch) -> None:
    stage_drop = BulkChange._stage_drop

    async def stage_and_delay_commit(*args: Any) -> bool:
        is_staged = await stage_drop(*args)
        await asyncio.sleep(2 * HOLD_SECONDS)  # The taker's request for the job is served meanwhile.
        return is_staged

    monkeypatch.setattr(BulkChange, "_stage_drop", move.delayed_until("yield_job", stage_and_delay_commit))
    result = await move.command("runs drop --yes --status=running")
    assert result.exit_code == 0, result
    assert await move.handle.status() is None


async def test_a_lasting_refusal_is_still_reported(move: HeldMove, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: Any) -> None:
        raise StoreError("the disk is full")

    monkeypatch.setattr(ActorRequests, "answer", refuse)
    await move.advance_to("end")
    result = await move.command("state erase --yes moving.work")
    assert result.exit_code == 1
    assert "the disk is full" in result.error
