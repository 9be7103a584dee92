"""With each library, each planned tool call takes effect once, and only if it needs no approval or has got one.

That holds for generated plans and answers, through overloads, kills and deployments. A deployment that an agent cannot
follow blocks its run and names the tool, and a rollback finishes it. A stopped or erased chat acts no more.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from typing import Any

import pytest
from ag_ui.core import Event
from pydantic import TypeAdapter

from ringcast import ApprovalClosed, RunHandle, ag_ui, start, using
from ringcast.testing import cluster, simulated
from tests.integration.agents.chats import LIBRARIES
from tests.integration.agents.desks import APPROVAL_TIMEOUT, Desk, deploy, world
from tests.unit.runtime.durable.workflows.chats import credential

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")]

CHANGES = "", "rename order", "rename refund", "parameter", "move approval", "no approvals"

DESKS = *LIBRARIES, "tool_node", "called_tool_node", "pydantic_ai without steps", "openai_agents without steps"


@pytest.fixture(params=DESKS)
def library(request: pytest.FixtureRequest) -> str:
    world.acts.clear()
    world.overloads = 0
    name, _, variant = str(request.param).partition(" ")
    world.are_steps = not variant
    return name


def handle(c: Any, key: str) -> RunHandle[str]:
    return RunHandle(c.ref(Desk, key).answer, "run")


async def begin(c: Any, key: str, prompt: str) -> RunHandle[str]:
    return await start(using(c.ref(Desk, key), idempotency_key="run").answer, prompt)


async def restart(c: Any, library: str, change: str) -> None:
    await c.leave(0)
    deploy(library, change)
    await c.start(0)
    await c.settled()


@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.thorough), *range(1, 6)])
@simulated
async def test_each_call_acts_once_and_only_if_approved(library: str, seed: int) -> None:
    rng = random.Random(seed)
    items = iter("abcdefghi")
    rounds = [[(rng.choice(["order", "refund"]), next(items)) for _ in range(rng.randint(1, 3))] for _ in range(3)]
    prompt = " ".join("+".join(map(":".join, calls)) for calls in rounds)
    calls = [call for calls in rounds for call in calls]
    granted = {item for tool, item in calls if tool == "order" or rng.random() < 0.6}
    deploy(library, events="ag-ui" if seed % 2 == 0 else "text")

    async with cluster(1, replay=seed % 3 == 1) as c:
        await begin(c, "kept", prompt)
        await begin(c, "erased", "order:x+refund:y order:z")
        await asyncio.sleep(30)
        [lost] = await handle(c, "erased").approvals()
        await c.erase(c.ref(Desk, "erased"))
        with pytest.raises(ApprovalClosed):
            await lost.run.approve(lost.name)

        while waiting := [pending async for pending in c.approvals(Desk)]:
            chosen = rng.choice(waiting)
            if rng.random() < 0.3:
                await c.kill(0)
                await c.start(0)
                await c.settled()
            change = rng.choice(["", "", "rename order", "rename refund", "no approvals"])
            is_last = len(waiting) == 1
            if change and not is_last:  # the run will not ask its model before the rollback
                await restart(c, library, change)
            world.overloads = rng.randint(0, 2)
            run = handle(c, "kept")
            await (run.approve if chosen.request["arguments"]["item"] in granted else run.deny)(chosen.name)
            await asyncio.sleep(30)
            if change and not is_last:
                await restart(c, library, "")
                await handle(c, "kept").status()
                await asyncio.sleep(30)

        run = handle(c, "kept")
        assert await run.result(60) == " ".join(
            f"{item}:{'done' if item in granted else 'denied'}" for _, item in calls
        )
        expected = [("kept", tool, item) for tool, item in calls if item in granted]
        assert Counter(world.acts) == Counter([*expected, ("erased", "order", "x")])
        if seed % 2 == 0:
            events = [event async for event in ag_ui.follow(run)]
            for event in events:
                TypeAdapter[Any](Event).validate_python(event)
            for kind in ("TOOL_CALL_START", "TOOL_CALL_RESULT"):
                assert {one["toolCallId"][0] for one in events if one["type"] == kind} == {item for _, item in calls}
            interrupts = [interrupt for one in events if "outcome" in one for interrupt in one["outcome"]["interrupts"]]
            assert len(interrupts) == sum(tool == "refund" for tool, _ in calls)


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("is_approved", [True, False])
@simulated
async def test_a_deployment_makes_no_agent_forget(library: str, change: str, is_approved: bool) -> None:
    deploy(library, events="text")
    async with cluster(1) as c:
        await begin(c, "ann", "order:a refund:b")
        await asyncio.sleep(30)
        await restart(c, library, change)
        [pending] = [one async for one in c.approvals(Desk)]
        await (pending.run.approve if is_approved else pending.run.deny)(pending.name)
        await asyncio.sleep(60)

        blocking = {
            "pydantic_ai": {"rename order": "order", "parameter": "order", "rename refund": "refund"},
            "openai_agents": {"rename order": "order", "rename refund": "refund"},
        }.get(library, {"rename refund": "refund"})
        if not world.are_steps:  # Such a tool runs again in each replay, and so checks its arguments again.
            blocking["parameter"] = "order"
        blocking["no approvals"] = "desk" if library in ("pydantic_ai", "openai_agents") else "LangGraph"
        assert await handle(c, "ann").status() == ("blocked" if change in blocking else "done")
        if change in blocking:
            assert repr(blocking[change]) in await c.node(0).run(why_blocked)
            await restart(c, library, "")
        assert await handle(c, "ann").result(60) == f"a:done b:{'done' if is_approved else 'denied'}"
        assert world.acts == [("ann", "order", "a"), ("ann", "refund", "b")][: 1 + is_approved]


async def why_blocked(node: Any) -> str:
    [(actor_class, key)] = node._parts.durable.runs.failed
    [run] = node._parts.durable.runs.find(actor_class.cells[key]).table
    return str(run.blocked_reason)


@simulated
async def test_the_calls_of_one_round_wait_side_by_side(library: str) -> None:
    deploy(library, events="ag-ui", stream=library != "tool_node")
    async with cluster(1) as c:
        run = await begin(c, "ann", "refund:a+order:b+refund:c")
        await asyncio.sleep(30)
        waiting = {pending.request["arguments"]["item"]: pending.name for pending in await run.approvals()}
        assert (set(waiting), world.acts) == ({"a", "c"}, [("ann", "order", "b")])
        await run.approve(waiting["c"])
        await run.deny(waiting["a"])
        assert (await run.result(), world.acts[1:]) == ("a:denied b:done c:done", [("ann", "refund", "c")])
        results = [one["toolCallId"][0] async for one in ag_ui.follow(run) if one["type"] == "TOOL_CALL_RESULT"]
        assert sorted(results) == ["a", "b", "c"]


@simulated
async def test_a_call_that_is_too_large_to_show_is_denied(library: str) -> None:
    deploy(library, events="ag-ui")
    async with cluster(1) as c:
        run = await begin(c, "ann", "refund:L+refund:b")
        await asyncio.sleep(30)
        [pending] = await run.approvals()
        await run.approve(pending.name)
        assert (await run.result(), world.acts) == ("L:denied b:done", [("ann", "refund", "b")])


@pytest.mark.parametrize("is_exposed", [False, True])
@simulated(tls=True)
async def test_a_client_that_follows_learns_only_of_exposed_requests(library: str, is_exposed: bool) -> None:
    deploy(library, events="ag-ui", expose_approvals=is_exposed)
    async with cluster(1) as c:
        run = await begin(c, "ann", "refund:a")
        await asyncio.sleep(30)
        [pending] = await run.approvals()
        await run.approve(pending.name)
        of_client = handle(await c.client(credential=credential("ann")), "ann")
        for follower, may_see in ((run, True), (of_client, is_exposed)):
            shown = str([[event async for event in follower.follow()], await follower.steps()])
            assert (pending.name in shown, '"item"' in shown) == (may_see, may_see)
            events = [event async for event in ag_ui.follow(follower)]
            for event in events:
                TypeAdapter[Any](Event).validate_python(event)
            assert sum("outcome" in event for event in events) == 1


@simulated
async def test_a_call_that_nobody_approves_is_denied(library: str) -> None:
    deploy(library, events="text")
    async with cluster(1) as c:
        run = await begin(c, "ann", "refund:a+refund:b")
        await asyncio.sleep(900)
        assert c.node(0).stats()["actors"] == 0
        await c.skip(APPROVAL_TIMEOUT)
        assert (await run.result(), world.acts) == ("a:denied b:denied", [])


@pytest.mark.parametrize("force", [False, True])
@simulated
async def test_a_chat_works_after_a_stop(library: str, force: bool) -> None:
    deploy(library, events="text")
    async with cluster(1) as c:
        run = await begin(c, "ann", "order:a+refund:b")
        await asyncio.sleep(30)
        await run.cancel(children=True, force=force)
        answer = await c.ref(Desk, "ann").answer("order:c")
        remembered = {"langgraph": "a:done ", "tool_node": "a:done "}.get(library, "")
        assert answer == f"{remembered}c:done"
        assert (await run.status(), [item for _, _, item in world.acts]) == ("cancelled", ["a", "c"])
        assert [pending async for pending in c.approvals(Desk)] == []
