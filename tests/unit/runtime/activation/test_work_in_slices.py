"""Work on many activations runs in slices, and stays correct whatever happens between them."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections import Counter

import pytest

from ringcast import Actor, ActorStopped, CallError, MailboxFull, Node, Seeds, handler, props, submit, tell, using
from ringcast.runtime.activation.eviction.fencing import fence_activations
from ringcast.runtime.activation.host import Host
from ringcast.runtime.activation.messages import idempotency, mailbox
from ringcast.runtime.activation.messages.envelope import Envelope
from ringcast.runtime.activation.messages.keyed_queue import KeyedQueue
from ringcast.runtime.activation.turns import side_runner
from ringcast.runtime.flow.slices import BUDGET, SlicedWork, run_to_end
from ringcast.runtime.routing import early_messages
from tests.unit.runtime.places import Place, eventually, gates

MANY = 300


class Item(Actor):
    async def ping(self) -> int:
        return self.context.epoch

    async def note(self, number: int) -> None:
        gates.seen.append(number)

    async def block(self) -> None:
        await gates.passing("gate")

    @handler(read_only=True, cancellable=True)
    async def read(self) -> None:
        await gates.passing("gate")


class Polite(Item):
    async def on_stop(self, reason: str) -> None:
        gates.seen.append(self.context.key)


class Wide(Item, mailbox=10_000):
    pass


class Narrow(Item, mailbox=50):
    pass


async def steps_of(calls: list[asyncio.Task[None]]) -> int:
    """Wait for the calls, and return the number of loop iterations in which some of them ended."""
    counts = set[int]()
    await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
    while len(calls) not in counts:
        counts.add(sum(call.done() for call in calls))
        await asyncio.sleep(0)
    return len(counts)


def hold_jobs(host: Host, monkeypatch: pytest.MonkeyPatch) -> list[SlicedWork]:
    """Keep a host's jobs from running, as if their slices had not come yet."""
    jobs: list[SlicedWork] = []
    monkeypatch.setattr(host, "run_in_slices", jobs.append)
    return jobs


async def test_a_leaving_node_stops_its_actors_a_few_at_a_time(here: Place) -> None:
    for key in range(MANY):
        await here.node.ref(Polite, key).ping()
    leaving, counts = asyncio.create_task(here.node.leave()), set[int]()
    while len(gates.seen) < MANY and not leaving.done():
        counts.add(len(gates.seen))
        await asyncio.sleep(0)
    await leaving
    assert sorted(gates.seen) == list(range(MANY))
    assert len(counts) > 5


@pytest.mark.parametrize("order", [1, -1], ids=["recount first", "release first"])
async def test_the_next_owner_waits_for_the_slices(here: Place, monkeypatch: pytest.MonkeyPatch, order: int) -> None:
    one = here.node
    before = [await one.ref(Item, key).ping() for key in range(MANY)]
    actor_class = one._host.cells()[0].actor_class
    share, jobs = actor_class.share, hold_jobs(one._host, monkeypatch)
    assert share is not None
    async with Node(cluster=one.cluster, discovery=[Seeds([one.address])]) as two:
        await two.wait_for_members(2, 30)  # if the seed answers late, it starts alone
        calls = [submit(two.ref(Item, key).ping) for key in range(MANY)]
        await eventually(lambda: bool(jobs) and sum(call.done() for call in calls) + two._host.count() == MANY)
        assert min(share.running) > 0
        assert {cell.actor for cell in two._host.cells()} == {None}
        monkeypatch.undo()
        for job in jobs[::order]:
            await run_to_end(job)
        after = await asyncio.gather(*calls)
        assert {key for key in range(MANY) if after[key] == before[key]} == set(actor_class.cells)
        assert +Counter(dict(enumerate(share.running))) == Counter(
            cell.partition for cell in actor_class.cells.values()
        )


async def test_a_fence_during_a_recount_releases_each_count_once(here: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    one = here.node
    for key in range(MANY):
        await one.ref(Polite, key).ping()
    share, jobs = one._host.cells()[0].actor_class.share, hold_jobs(one._host, monkeypatch)
    assert share is not None
    async with Node(cluster=one.cluster, discovery=[Seeds([one.address])]):
        await one.wait_for_members(2, 20)
        monkeypatch.undo()
        while max(share.running) == 1:
            assert any(next(job, 0) for job in jobs)
        await run_to_end(fence_activations(one._host))
        for job in jobs:
            await run_to_end(job)
        await eventually(lambda: len(gates.seen) == MANY)
        assert set(share.running) == {0}


async def test_an_error_in_a_later_slice_is_a_failure_of_the_node(here: Place) -> None:
    def job() -> SlicedWork:
        yield BUDGET
        raise LookupError

    assert here.node._host.on_failure is not None
    here.node._host.on_failure = gates.seen.append
    here.node._host.run_in_slices(job())
    await eventually(lambda: [type(error) for error in gates.seen] == [LookupError])


async def test_calls_that_expire_together_all_fail(place: Place) -> None:
    ref = place.node.ref(Item, 0)
    blocked = submit(ref.block)
    await gates.entered("gate")
    errors = await asyncio.gather(*(using(ref, timeout=0.02).ping() for _ in range(MANY)), return_exceptions=True)
    assert all(isinstance(error, CallError) for error in errors)
    gates.let_go("gate")
    await blocked


async def test_a_reader_cancelled_before_its_first_step_does_not_block_the_actor(here: Place) -> None:
    ref, router = here.node.ref(Item, 0), here.node._router
    await ref.ping()
    (cell,) = here.node._host.cells()
    message = cell.actor_class.actor.messages["read"]
    side_runner.start(cell, Envelope(message, reply_to=router.reply_to, number=-1))
    assert here.node._host.cancel(cell.actor_class, cell.key, router.reply_to, -1, expired=False)
    await eventually(lambda: cell.side is None)
    assert await ref.ping()


async def test_an_idle_actor_is_freed_without_the_garbage_collector(here: Place) -> None:
    await here.node.ref(Item, 0).ping()
    (cell,) = here.node._host.cells()
    await eventually(lambda: cell.is_idle)
    assert cell.actor is not None
    actor = weakref.ref(cell.actor)
    gc.disable()
    try:
        here.node._host.retire_now(cell, "idle")
        assert actor() is None
    finally:
        gc.enable()


async def test_actors_that_are_stopped_at_once_end_a_few_at_a_time(here: Place) -> None:
    refs = [here.node.ref(Polite, key) for key in range(100)]
    for ref in refs:
        await ref.ping()
    stopping, counts = asyncio.gather(*map(here.node.stop, refs)), set[int]()
    while not stopping.done():
        counts.add(len(gates.seen))
        await asyncio.sleep(0)
    await stopping
    assert gates.seen == list(range(100))
    assert len(counts) > 5


async def test_calls_to_local_actors_leave_no_routes(here: Place) -> None:
    before = len(here.node._router.routes)
    for key in range(10):
        await here.node.ref(Item, key).ping()
    assert len(here.node._router.routes) == before


async def test_a_long_mailbox_keeps_its_order_after_cancellation(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mailbox, "SCANNED", 8)
    ref = place.node.ref(Item, 0)
    blocked = submit(ref.block)
    await gates.entered("gate")
    (cell,) = place.owner._host.cells()
    calls = [submit(ref.note, number) for number in range(40)]
    await eventually(lambda: len(cell.queue or ()) == 40)
    for call in calls[::-2]:
        call.cancel()
    await eventually(lambda: len(cell.queue or ()) == 20)
    assert isinstance(cell.queue, KeyedQueue)
    last = submit(ref.note, 40)
    gates.let_go("gate")
    await asyncio.gather(blocked, *calls[::2], last)
    assert gates.seen == list(range(0, 41, 2))
    await eventually(lambda: cell.queue is None)


async def test_the_calls_of_a_stopped_actor_fail_a_few_at_a_time(here: Place) -> None:
    ref = await here.node.spawn(props(Narrow))
    blocked = submit(ref.block)
    await gates.entered("gate")
    calls = [submit(ref.note, number) for number in range(MANY)]
    stopping = asyncio.create_task(here.node.stop(ref))
    await eventually(lambda: here.node._host.cells()[0].life.is_ending_permanently)
    gates.let_go("gate")
    assert await steps_of(calls) > 3
    assert {type(call.exception()) for call in calls} == {ActorStopped}
    await asyncio.gather(blocked, stopping)


@pytest.mark.parametrize("is_spawned", [False, True], ids=["keyed", "spawned"])
async def test_a_long_mailbox_moves_in_order(here: Place, is_spawned: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(early_messages, "HOLD", 60.0)  # the new owner's view may be late on a busy machine
    one, count = here.node, 5000
    refs = [await one.spawn(props(Wide), "w")] if is_spawned else [one.ref(Wide, key) for key in range(50)]
    async with Node(cluster=one.cluster, discovery=[Seeds([one.address])]) as two:
        await one.wait_for_members(2, 20)
        ref, *_ = [ref for ref in refs if (await one.locate(ref)).id == one.id]
        blocked = submit(ref.block)
        await gates.entered("gate")
        for number in range(count):
            await tell(ref.note, number)
        (cell,), leaving = one._host.cells(), asyncio.create_task(one.leave())
        await eventually(lambda: cell.life.is_ending_permanently)
        gates.let_go("gate")
        await blocked
        assert cell.waiting in (0, count), "later messages would overtake a mailbox that has moved in part"
        await leaving
        await eventually(lambda: len(gates.seen) == count)
        assert gates.seen == list(range(count))
        assert two._host.count() == 1


async def test_tells_that_expire_together_fail_a_few_at_a_time(here: Place) -> None:
    ref = here.node.ref(Narrow, 0)
    blocked = submit(ref.block)
    await gates.entered("gate")
    for number in range(50):
        await tell(ref.note, number)
    tells = [asyncio.create_task(tell(using(ref, timeout=0.01).note, 0)) for _ in range(3 * MANY)]
    assert await steps_of(tells) > 3
    assert {type(told.exception()) for told in tells} == {MailboxFull}
    gates.let_go("gate")
    await blocked


async def test_the_oldest_replies_are_forgotten_after_a_crowd_of_idempotency_keys(
    here: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    def note(number: int) -> asyncio.Task[None]:
        return submit(using(here.node.ref(Item, 0), idempotency_key=str(number)).note, number)

    monkeypatch.setattr(idempotency, "REMEMBERED_MAX", 100)
    blocked = submit(here.node.ref(Item, 0).block)
    await gates.entered("gate")
    calls = [note(number) for number in range(150)]
    gates.let_go("gate")
    await asyncio.gather(blocked, *calls)
    for number in [*range(150, 160), *range(60, 160), 59]:
        await note(number)
    assert gates.seen == [*range(160), 59]
