"""`ringcast runs` selects and changes many runs, and pauses their queues."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import shlex
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any
from uuid import UUID

import click
import pytest

from ringcast import Concurrency, DurableActor, Node, NodeConfig, RunCancelled, Seeds, handler, job, start
from ringcast.runtime.cli.inquiry import Inquiry
from ringcast.runtime.cli.run_changes import RunChange
from ringcast.runtime.durable.inspection import unsent
from ringcast.runtime.durable.workflows import operator_requests
from ringcast.runtime.durable.workflows.handles import listing
from ringcast.runtime.durable.workflows.operator_requests import OperatorRequests
from ringcast.runtime.jobs import listing as job_listing
from ringcast.runtime.node import control, long_requests
from ringcast.runtime.reports import shared_result
from tests.unit.runtime.cli.beside_nodes import Result, invoke
from tests.unit.runtime.places import eventually, new_cluster

TIMEOUT = 60
QUEUE = "many.Mail.send"

errors: dict[int, Exception] = {}
attempts: list[int] = []
events: list[str] = []
start_gates: list[asyncio.Event] = []


async def deliver(number: int) -> None:
    attempts.append(number)
    if number in errors:
        raise errors[number]


class Mail(DurableActor[bool], name="many.Mail"):
    async def on_start(self) -> None:
        events.append(f"start {self.context.key}")
        for gate in start_gates:
            await gate.wait()

    @handler(resumable=True, concurrency=Concurrency(1, group_by="tenant"), keep=timedelta(days=1))
    async def send(self, number: int, tenant: str | int | UUID = "acme", waits: bool = False) -> None:
        if waits:
            await self.context.until(lambda: self.state, name="allowed")
        await self.context.step("deliver", deliver, number)

    @handler(resumable=True)
    async def book(self) -> None:
        try:
            await self.context.sleep(3600, name="wait")
        except RunCancelled:
            await self.context.until(lambda: self.state, name="allowed")
            await self.context.step("undo", events.append, "undone")
            raise

    @handler(resumable=True)
    async def order(self, number: int) -> None:
        await self.context.step("mail", self.context.ref(Mail, number).send, number)

    @handler(resumable=True, keep=timedelta(days=1))
    async def nest(self, depth: int) -> None:
        try:
            if depth:
                await self.context.step("child", self.context.ref(Mail, depth - 1).nest, depth - 1)
            await self.context.sleep(3600, name="wait")
        except RunCancelled:
            await self.context.until(lambda: self.state, name="allowed")
            await self.context.step("undo", events.append, "undone")
            raise

    @handler(resumable=True, strict=True)
    async def evolve(self, is_affected: bool) -> None:
        if is_affected and "deployed" in events:
            await self.context.sleep(1, name="first")
        else:
            await self.context.step("first", deliver, 0)
        await self.context.sleep(3600, name="wait")

    async def allow(self) -> None:
        self.state = True


@job(name="many.notify", concurrency=Concurrency(2, group_by="tenant"), tries=1, keep=timedelta(days=1))
async def notify(number: int, tenant: str | int | UUID = "acme") -> None:
    await deliver(number)


def new_node(store: str, **options: Any) -> Node:
    usual: dict[str, Any] = {"cluster": new_cluster(), "discovery": [], "hosts": [__name__]}
    return Node(store=store, config=NodeConfig(task_slots=0), **(usual | options))


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_result, "KEPT", 0.0)
    assert vars(operator_requests)["PAGE"] > 4, "it must be imported first, or it would keep the patched value"
    monkeypatch.setattr(listing, "PAGE", 4)
    monkeypatch.setattr(job_listing, "PAGE", 4)
    for record in (errors, attempts, events, start_gates):
        record.clear()


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    async with new_node("memory:") as node:
        yield node


async def command(node: Node, line: str) -> Result:
    return await invoke(*shlex.split(line), f"--node={node.address}", f"--cluster={node.cluster}", "--timeout=30")


async def answer(node: Node, line: str) -> Any:
    result = await command(node, f"{line} --json")
    assert result.exit_code == 0, result
    return json.loads(result.stdout)


async def reach(node: Node, **wanted: int) -> None:
    """Wait until the runs have these statuses."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        found = Counter[str]([run.status for cls in (Mail, notify.actor_class) async for run in node.runs(cls)])
        if found == Counter(wanted):
            return
        assert time.monotonic() < deadline, found
        await asyncio.sleep(0.02)


async def fail(node: Node, count: int) -> None:
    for number in range(count):
        errors[number] = ConnectionError("the provider is down")
        await start(node.ref(Mail, number).send, number)
    await reach(node, failed=count)
    attempts.clear()


def before_confirming(monkeypatch: pytest.MonkeyPatch, happen: Callable[[], Awaitable[object]]) -> None:
    """Be an operator at a terminal, who says yes after something has happened."""
    loop = asyncio.get_running_loop()

    async def wait() -> None:
        await happen()

    def confirm(*args: object, **options: object) -> None:
        asyncio.run_coroutine_threadsafe(wait(), loop).result()

    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(click, "confirm", confirm)


async def test_generated_selectors_find_the_same_runs_as_a_model(node: Node) -> None:
    rng = Random(1)
    ids: list[str] = []
    model: dict[str, set[int]] = {}
    """The numbers of the runs that each option selects."""
    kinds = [None, ConnectionError("down"), ValueError("after ConnectionError: down")]
    tenants: list[str | int | UUID] = ["acme", 7, UUID(int=7)]
    cases = list(itertools.product([True, False], kinds, tenants))
    rng.shuffle(cases)
    for number, (is_job, error, tenant) in enumerate(cases):
        if number == 8:
            middle = datetime.now(UTC).isoformat()
            model[f"--until={middle}"] = set(range(number))
            model[f"--since={middle}"] = set(range(number, len(cases)))
        options = [f"--group={tenant}", "--status=done" if error is None else "--status=failed", "--since=1h"]
        if error is not None:
            errors[number] = error
            options += ["--error=ConnectionError", f"--error=^builtins:{type(error).__name__}", "--dead-lettered"]
        if is_job:
            ids.append((await node.enqueue(notify, number, tenant=tenant)).id)
            options += ["--class=notify", "--handler=run"]
        else:
            ids.append((await start(node.ref(Mail, number).send, number, tenant)).id)
            options += ["--class=many.Mail", "--handler=send"]
        for option in options:
            model.setdefault(option, set()).add(number)
    await reach(node, done=6, failed=12)

    for sample in [*([option] for option in model), *(rng.sample(list(model), 3) for _ in range(8))]:
        chosen = {option.partition("=")[0]: option for option in sample}.values()
        expected = [id for number, id in enumerate(ids) if all(number in model[option] for option in chosen)]
        line = f"runs list {' '.join(chosen)} --limit=10"
        page = await answer(node, line)
        rest: Any = [] if page["after"] is None else (await answer(node, f"{line} --after={page['after']}"))["runs"]
        listed = page["runs"] + rest
        assert sorted(run["id"] for run in listed) == sorted(expected), line
        assert [run["cursor"] for run in listed] == sorted(run["cursor"] for run in listed), line
        # A job is placed by its end, and the run of a workflow by its beginning.
        of_workflow = [run["id"] for run in listed if run["class"] == "many.Mail"]
        assert of_workflow == [id for id in reversed(expected) if id in of_workflow], line


async def test_runs_that_fail_again_are_retried_once_and_in_their_order(node: Node) -> None:
    for number in range(9):
        errors[number] = ConnectionError()
        await start(node.ref(Mail, "one").send, number)
    await reach(node, failed=9)
    refused = await command(node, "runs retry --class Mail")
    assert (refused.exit_code, refused.stdout.splitlines()[0]) == (2, "9 runs match")
    assert (await command(node, "runs retry --class Mail --yes")).stdout.endswith("9 runs are resumed\n")
    await reach(node, failed=9)
    assert attempts == [*range(9), *range(9)]


async def test_an_interrupted_retry_is_completed_by_repeating_it(node: Node) -> None:
    await fail(node, 10)
    errors.clear()
    change_page = RunChange._change_page

    async def interrupted(change: RunChange, page: Any) -> None:
        await change_page(change, page)
        raise KeyboardInterrupt

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RunChange, "_change_page", interrupted)
        with pytest.raises(click.Abort):
            await command(node, "runs retry --error provider --yes")
    assert (await answer(node, "runs retry --error provider --yes"))["changed"] == 8
    await reach(node, done=10)
    assert sorted(attempts) == list(range(10))


async def test_a_retry_waits_for_an_actor_that_is_going_idle(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    is_requested = asyncio.Event()
    key_and_id = OperatorRequests._key_and_id

    async def go_idle_first(self: Any, request: Any) -> Any:
        found = await key_and_id(self, request)
        self._node.relay.cell_of(self._actor_class, 0).retire("idle")
        is_requested.set()
        return found

    await fail(node, 1)
    errors.clear()
    [id] = [run.id async for run in node.runs(Mail)]
    monkeypatch.setattr(OperatorRequests, "_key_and_id", go_idle_first)
    await answer(node, f"runs retry {id}")
    assert is_requested.is_set()
    await reach(node, done=1)


async def test_only_runs_that_were_counted_and_still_match_are_changed(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fail(node, 3)

    async def meanwhile() -> None:
        await node.erase(node.ref(Mail, 0))
        await start(node.ref(Mail, "later").send, 0)
        del errors[1]
        [id] = [run.id async for run in node.runs(Mail) if run.key == 1]
        await answer(node, f"runs retry {id}")
        await reach(node, done=1, failed=2)

    before_confirming(monkeypatch, meanwhile)
    result = await answer(node, "runs drop --class Mail")
    assert (result["matched"], result["changed"], result["skipped"]) == (3, 1, 2)
    assert {run.key async for run in node.runs(Mail)} == {1, "later"}
    assert events.count("start 0") == 1, "the erased actor was activated again"


@pytest.mark.slow
@pytest.mark.parametrize("change", ["join", "leave"])
async def test_a_change_follows_actors_that_move(change: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = f"sqlite:///{tmp_path}/jobs.db"
    async with new_node(store) as node, contextlib.AsyncExitStack() as stack:
        other = new_node(store, cluster=node.cluster, discovery=[Seeds([node.address])], bootstrap="join")
        if change == "join":
            before_confirming(monkeypatch, lambda: stack.enter_async_context(other))
        else:
            await stack.enter_async_context(other)
            before_confirming(monkeypatch, other.leave)
        await fail(node, 20)
        errors.clear()
        assert (await answer(node, "runs retry --class Mail"))["changed"] == 20
        await reach(node, done=20)
        assert sorted(attempts) == list(range(20))


async def test_a_repeated_cancellation_spares_the_compensation(node: Node) -> None:
    await start(node.ref(Mail, 0).book)
    assert (await answer(node, "runs cancel --handler book --yes"))["changed"] == 1
    assert (await answer(node, "runs cancel --handler book --yes"))["skipped"] == 1
    await node.ref(Mail, 0).allow()
    await reach(node, cancelled=1)
    assert "undone" in events


@pytest.mark.parametrize("option", ["", "--children"])
async def test_parents_and_children_that_are_cancelled_together_all_compensate(
    node: Node, option: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing, "PAGE", 1)  # Each run has time to react before the next is cancelled.
    await start(node.ref(Mail, 2).nest, 2)
    await reach(node, waiting=3)
    result = await answer(node, f"runs cancel --handler nest {option} --yes")
    for depth in range(3):
        await node.ref(Mail, depth).allow()
    await reach(node, cancelled=3)
    assert events.count("undone") == 3
    assert result["changed"] == (1 if option else 3)


async def test_a_failed_child_is_repeated_only_by_its_parent(node: Node) -> None:
    errors[1] = ConnectionError()
    await start(node.ref(Mail, "parent").order, 1)
    await reach(node, failed=2)
    errors.clear()
    result = await command(node, "runs retry --error ConnectionError --yes")
    assert "1 failed child workflow is left out" in result.stdout
    await reach(node, done=2, failed=1)
    assert attempts == [1, 1]
    assert (await answer(node, "runs drop --error ConnectionError --yes"))["changed"] == 1


@pytest.mark.parametrize(("change", "left"), [("drop", {}), ("cancel --force", {"cancelled": 1})])
async def test_blocked_runs_are_selected_by_their_status(tmp_path: Path, change: str, left: dict[str, int]) -> None:
    store = f"sqlite:///{tmp_path}/jobs.db"
    async with new_node(store) as node:
        affected = await start(node.ref(Mail, 0).evolve, True)
        await start(node.ref(Mail, 0).evolve, False)
        await reach(node, waiting=2)
    events.append("deployed")
    async with new_node(store) as node:
        await node.ref(Mail, 0).allow()
        await reach(node, blocked=1, waiting=1)
    async with new_node(store) as node:  # So far, only the index knows that the run is blocked.
        listed = await answer(node, "runs list --status blocked --handler evolve")
        assert [run["id"] for run in listed["runs"]] == [affected.id]
        assert (await answer(node, "runs drop --class Mail --yes"))["matched"] == 0
        assert (await answer(node, f"runs {change} --status blocked --yes"))["changed"] == 1
        await reach(node, waiting=1, **left)


async def test_a_selection_names_the_hosts_that_it_could_not_search(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with new_node("memory:") as stopped:
        silent = {"id": stopped.id, "address": stopped.address, "hosts": ["many.Invoice"]}
    roster = Inquiry.roster

    async def with_silent_member(inquiry: Inquiry) -> list[Any]:
        return [*await roster(inquiry), silent]

    assert (await command(node, "runs cancel --group acme --yes")).stdout == "0 runs match\n"
    monkeypatch.setattr(Inquiry, "roster", with_silent_member)
    assert f"No answer from {silent['id']}" in (await command(node, "runs cancel --group acme --yes")).stdout


async def test_drop_takes_only_failed_runs_unless_told(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RINGCAST_AUDIT_LOG", str(tmp_path / "audit"))
    await fail(node, 2)
    done = await node.enqueue(notify, 2)
    await done.result()
    await node.enqueue(notify.using(delay=3600), 3)
    await answer(node, f"runs pause {QUEUE}")
    await start(node.ref(Mail, 4).send, 4)

    await answer(node, "runs drop --group acme --yes")
    await reach(node, done=1, waiting=1, queued=1)
    assert "add --status done" in (await command(node, f"runs drop {done.id}")).error
    await answer(node, f"runs drop {done.id} --status done")
    await answer(node, "runs drop --status waiting --status queued --yes")
    await reach(node)
    assert attempts == [2]
    audited = Counter(json.loads(line)["event"] for line in (tmp_path / "audit").read_text().splitlines())
    assert (audited["run dropped"], audited["queue paused"]) == (5, 1)


@pytest.mark.parametrize(
    "line",
    [
        "drop",
        "retry --error ''",
        "drop --error ^",
        "drop --error ' '",
        "drop --error address --error ValueError",
        "drop --until 30d --until 1d",
        "cancel --group acme --group globex",
        "retry ID --group acme",
        "retry --status done",
        "cancel --status failed",
        "cancel --since yesterday",
        "cancel --since 22:00:00",
        "cancel --since 1h --until 2h",
    ],
)
async def test_an_unclear_choice_is_refused(node: Node, line: str) -> None:
    assert (await command(node, f"runs {line} --yes")).exit_code == 2


async def test_a_pause_lets_running_jobs_finish_and_survives_a_restart(tmp_path: Path) -> None:
    store = f"sqlite:///{tmp_path}/jobs.db"
    async with new_node(store) as node:
        assert f"there are: {QUEUE}, many.notify.run" in (await command(node, "runs pause many.Mail.book")).error
        await start(node.ref(Mail, 0).send, 0, waits=True)
        await eventually(
            lambda: any(one.summary.running for one in node._parts.durable.runs.run_queues.keepers()), TIMEOUT
        )
        await answer(node, f"runs pause {QUEUE}")
        await answer(node, "runs pause many.notify.run")  # It has never had a job.
        await start(node.ref(Mail, 1).send, 1)
        await node.ref(Mail, 0).allow()
        await reach(node, done=1, queued=1)
    async with new_node(store) as node:
        await eventually(lambda: bool(node._parts.jobs.oversight.heads()), TIMEOUT)
        assert "many.notify.run 2 0 0 0 paused" in " ".join((await command(node, "status")).stdout.split())
        await node.enqueue(notify, 2)
        await answer(node, "runs resume many.notify.run")
        await reach(node, done=2, queued=1)
        await answer(node, f"runs resume {QUEUE}")
        await reach(node, done=3)
    assert attempts == [0, 2, 1]


async def test_the_command_of_a_group_retries_exactly_that_group(node: Node) -> None:
    name = "It's $(odd); Error"
    odd = type(name, (Exception,), {})
    errors.update({0: odd("first"), 1: odd("second"), 2: ValueError(f"{name}: wrapped"), 3: odd("received")})
    for number in range(3):
        await start(node.ref(Mail, number).send, number)
    with pytest.raises(Exception, match="received"):
        await node.ref(Mail, 3).send(3)
    await reach(node, failed=4)
    group, other = (await answer(node, "status"))["failures"]
    assert (group["count"], other["count"]) == (2, 1)
    assert group["first_at"] <= group["last_at"] <= time.time()
    errors.clear()
    await answer(node, group["command"].removeprefix("ringcast") + " --yes")
    await reach(node, done=2, failed=2)
    assert sorted(attempts[4:]) == [0, 1]


async def test_lists_that_are_cut_count_all_that_they_leave_out(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unsent, "LISTED", 10)
    await fail(node, 25)
    assert "15 more are not listed" in (await command(node, "state unsent")).stdout
    overview = await node._instance.reports.observer.overview()
    assert (len(overview["undelivered"]), overview["omitted"]["undelivered"]) == (20, 5)
    assert [queue.get("failed") for queue in overview["run_queues"]] == [25]
    assert [row["event"] for row in overview["warnings"]].count("a run is put aside") == 1


@pytest.mark.slow
async def test_retrying_all_may_take_longer_than_one_request(node: Node) -> None:
    await fail(node, 3)
    errors.clear()
    await eventually(lambda: not node._parts.host.classes.named("many.Mail").cells, TIMEOUT)
    start_gates.append(asyncio.Event())
    asyncio.get_running_loop().call_later(control.LIMIT + 2 * long_requests.ANSWER_WITHIN, start_gates[0].set)
    assert await command(node, "state retry --all") == Result(0, "3 runs are resumed\n")
    await reach(node, done=3)
