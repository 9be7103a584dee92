"""An approval takes exactly one decision, from somebody who may give it, and is listed for as long as it waits."""

from __future__ import annotations

import asyncio
import logging.handlers
from datetime import timedelta
from typing import Any

import pytest

from ringcast import (
    ActorName,
    ApprovalClosed,
    CodecError,
    Decision,
    DurableActor,
    Identity,
    NotAllowed,
    RunCancelled,
    RunHandle,
    WrongArguments,
    current_run,
    handler,
    start,
    tell,
    using,
)
from ringcast.runtime.durable.workflows.handles.approvals import request_text
from ringcast.runtime.durable.workflows.history import approvals as rules
from ringcast.runtime.durable.workflows.history.records import StepRecord
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.chats import credential

DAYS = timedelta(days=3)


class Order(DurableActor[int], name="approvals.Order", expose=True, idle_after=10):
    @handler(resumable=True)
    async def refund(self, request: Any = 950, expose: bool = False) -> Decision:
        return await self.context.approval("refund", request, timeout=DAYS, expose=expose)

    @handler(resumable=True)
    async def both(self) -> list[bool]:
        run = current_run()
        assert run is not None
        return [bool(decision) for decision in await asyncio.gather(run.approval("a"), run.approval("b"))]

    @handler(resumable=True)
    async def undo(self) -> Decision:
        try:
            return await self.context.approval("refund")
        except RunCancelled:
            return await self.context.approval("undo")

    @handler(resumable=True)
    async def monthly(self, month: int) -> int:
        if await self.context.approval("pay", month):
            await self.context.continue_as_new(month + 1)
        return month


async def listed(c: Any, **options: Any) -> list[Any]:
    return [pending async for pending in c.approvals(Order, **options)]


@simulated
async def test_an_approval_waits_out_of_memory_and_the_first_answer_wins() -> None:
    async with cluster(2) as c:
        await tell(c.ref(Order, 7).refund, {"cents": 950})
        await asyncio.sleep(30)
        [pending] = await listed(c)
        assert sum(node.stats()["actors"] for node in c.running) == 0
        assert (pending.key, pending.method, pending.name, pending.request) == (7, "refund", "refund", {"cents": 950})
        assert pending.deadline - pending.asked == pytest.approx(DAYS.total_seconds(), abs=1)
        run = pending.run
        assert (await run.status(), [one.request for one in await run.approvals()]) == ("waiting", [{"cents": 950}])
        with pytest.raises(ApprovalClosed, match="has not asked"):
            await run.approve("other")

        await run.approve("refund", value={"a": 1, "b": 2}, by="ann")
        await c.kill(c.owner(c.ref(Order, 7)))
        await c.settled()
        run = RunHandle(c.ref(Order, 7).refund, run.id)
        assert await run.result() == Decision(True, {"a": 1, "b": 2}, "ann")
        await run.approve("refund", value={"b": 2, "a": 1}, by="ann")
        for conflicting in (run.deny("refund", {"a": 1, "b": 2}), run.approve("refund", value=3)):
            with pytest.raises(ApprovalClosed, match="approved already, by 'ann'"):
                await conflicting
        assert (await listed(c), await run.approvals()) == ([], [])


@pytest.mark.parametrize("end", ["timeout", "cancel", "force", "erase"])
@simulated
async def test_an_approval_that_has_ended_takes_no_answer_and_leaves_no_entry(end: str) -> None:
    async with cluster(1) as c:
        run = await start(c.ref(Order, 1).refund)
        await asyncio.sleep(5)
        [pending] = await listed(c)
        if end == "timeout":
            await c.skip(DAYS)
            assert await run.result() == Decision(False, timed_out=True)
        elif end == "erase":
            await c.erase(c.ref(Order, 1))
        else:
            await run.cancel(force=end == "force")
        with pytest.raises(ApprovalClosed):
            await pending.run.approve("refund")
        await asyncio.sleep(5)
        assert await c.node(0).run(entries) == []


async def entries(node: Any) -> list[str]:
    """Return the index entries of approvals. A listing would hide those that were left behind, and remove them."""
    from ringcast.runtime.durable.indexes.entries import index_id

    items = await node._parts.durable.store.items(index_id("approvals.Order"), "", 1000)
    return [key for key, _ in items if key.startswith(rules.ENTRIES)]


@simulated
async def test_several_are_answered_in_any_order_and_a_compensation_may_ask() -> None:
    async with cluster(1, replay=True) as c:
        both = await start(c.ref(Order, 1).both)
        undo = await start(c.ref(Order, 2).undo)
        await asyncio.sleep(5)
        assert len(await c.node(0).run(entries)) == 3
        await both.deny("b")
        assert [one.name for one in await both.approvals()] == ["a"]
        await both.approve("a")
        await undo.cancel()
        await asyncio.sleep(30)
        await undo.approve("undo", by="bob")
        assert (await both.result(), (await undo.result()).by) == ([True, False], "bob")


@simulated
async def test_an_answer_that_is_sent_again_does_not_approve_the_next_round() -> None:
    async with cluster(1) as c:
        run = await start(c.ref(Order, 1).monthly, 1)
        for _ in range(2):
            await asyncio.sleep(5)
            await run._ask("approve", "pay", None, None, "one token", None)
        assert [one.request for one in await listed(c)] == [2]
        await run.deny("pay")
        assert await run.result() == 2


@pytest.mark.parametrize("source", ["node", "run", "time"])
@simulated
async def test_a_second_click_does_not_answer_the_next_round(source: str) -> None:
    async with cluster(1) as c:
        run = await start(c.ref(Order, 1).monthly, 1)
        await asyncio.sleep(5)
        [shown] = await listed(c) if source == "node" else await run.approvals()
        handle, asked = (run, shown.asked) if source == "time" else (shown.run, None)
        for _ in range(2):
            await handle.approve("pay", asked=asked)
            await asyncio.sleep(5)
        with pytest.raises(ApprovalClosed, match="another of the same name"):
            await handle.deny("pay", asked=asked)
        assert [one.request for one in await listed(c)] == [2]
        await run.deny("pay")
        assert await run.result() == 2


@simulated
async def test_pages_go_from_the_oldest_to_the_newest() -> None:
    async with cluster(1) as c:
        for key in (3, 1, 4, 2, 5):
            await start(c.ref(Order, key).refund)
            await asyncio.sleep(1)
        first = await listed(c, limit=2)
        await first[1].run.deny("refund")
        assert [one.key for one in first + await listed(c, after=first[1].cursor)] == [3, 1, 4, 2, 5]
        [found, *_] = [one async for one in c.runs(Order)]
        for wrong in ({"after": found.cursor}, {"limit": -1}):
            with pytest.raises(ValueError, match=r"approvals\(Order"):
                await listed(c, **wrong)


@simulated
async def test_what_is_too_large_is_refused() -> None:
    async with cluster(1) as c:
        with pytest.raises(CodecError, match="65,536 are the most"):
            await c.ref(Order, 1).refund("x" * 70_000)
        run = await start(c.ref(Order, 2).refund)
        await asyncio.sleep(1)
        for wrong in ({"value": "x" * 70_000}, {"by": "x" * 300}, {"by": 7}):
            options: Any = wrong
            with pytest.raises(WrongArguments):
                await run.approve("refund", **options)
        assert len(await run.approvals()) == 1


@simulated(tls=True)
async def test_the_steps_of_a_client_leave_out_what_is_not_exposed() -> None:
    async with cluster(2) as c:
        client = await c.client(credential=credential("ann"))
        for key, expose in enumerate((False, True)):
            run = await start(using(c.ref(Order, key), idempotency_key="r").refund, 1, expose)
            of_client = RunHandle(client.ref(Order, key).refund, "r")
            for _ in ("waiting", "ended"):
                await asyncio.sleep(5)
                assert [step.name for step in await run.steps()] == ["refund"]
                assert [step.name for step in await of_client.steps()] == ["refund"] * expose
                await run.approve("refund")


@simulated(tls=True)
async def test_a_client_reaches_only_what_is_exposed_and_answers_under_its_own_name() -> None:
    def authorize(caller: Identity, actor: ActorName, method: str) -> bool:
        return not (caller.name == "bob" and actor.run_verb == "approve")

    audited = logging.handlers.BufferingHandler(1000)
    logging.getLogger("ringcast.audit").addHandler(audited)
    try:
        async with cluster(2, authorize=authorize) as c:
            ann, bob = [(await c.client(credential=credential(name))).ref(Order, 1) for name in ("ann", "bob")]
            own = await start(ann.refund)
            shared = await start(using(c.ref(Order, 1), idempotency_key="s").refund, 1, True)
            await asyncio.sleep(5)
            assert await own.approvals() == []
            with pytest.raises(ApprovalClosed, match="expose=True"):
                await own.approve("refund")
            with pytest.raises(NotAllowed):
                await RunHandle(bob.refund, "s").approve("refund")
            [pending] = await RunHandle(ann.refund, "s").approvals()
            await pending.run.approve(pending.name, by="the boss")
            assert ((await shared.result()).by, await own.status()) == ("ann", "waiting")
    finally:
        logging.getLogger("ringcast.audit").removeHandler(audited)
    [entry] = [vars(one)["audit"] for one in audited.buffer if "approval granted" in one.getMessage()]
    assert (entry["by"], entry["step"]) == ("ann", "refund")


def test_a_request_is_one_line_of_printable_text() -> None:
    assert request_text({"a": "<b>\n\x1b[2J\u202eé"}) == r'{"a": "<b>\n\u001b[2J\u202eé"}'
    assert request_text({(1, 2): b"x"}) == "{(1, 2): b'x'}"


@pytest.mark.parametrize("state", rules.ApprovalState)
def test_only_a_pending_approval_in_time_takes_a_decision(state: rules.ApprovalState) -> None:
    approval = rules.Approval("a", b"", 1.0, 10.0, False, "", state.value)
    is_pending = state is rules.ApprovalState.PENDING
    assert (rules.why_closed(approval, 9, has_step_ended=False) is None) == is_pending
    assert rules.why_closed(approval, 10, has_step_ended=False) is not None
    assert rules.why_closed(approval, 9, has_step_ended=True) is not None
    assert (approval.closed(rules.ApprovalState.DENIED, b"v") == approval) != is_pending
    assert rules.approval_in(rules.note_of(approval)) == approval
    assert rules.approval_in(StepRecord("a", "b", outcome=b"\x01")) is None
