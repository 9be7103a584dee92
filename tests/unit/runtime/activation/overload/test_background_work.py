"""Background work takes short slices of the event loop, lets callers go first, and is all done, once and in order."""

from __future__ import annotations

import asyncio
import random
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from typing import Any

import pytest

from ringcast import Actor, After, DurableActor, Node, NodeConfig, broadcast, handler, props, tell, using
from ringcast.runtime.activation import told
from ringcast.runtime.durable.access import claim_line
from ringcast.testing import Cluster, cluster, simulated, wait_for_sent_work

PACED = NodeConfig(pace_tells=True)
SENDING = 0.0002
"""The virtual seconds that a sender spends on each tell."""

tenant: ContextVar[str] = ContextVar("tenant")
handled: defaultdict[object, list[int]] = defaultdict(list)


@pytest.fixture(autouse=True)
def small_bursts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(told, "TASKS_MAX", 128)
    handled.clear()


def compute(seconds: float) -> None:
    time.sleep(seconds)


class Inbox(Actor, name="background.Inbox"):
    async def note(self, number: int = 0, seconds: float = 0.0) -> object:
        compute(seconds)
        handled[self.context.key].append(number)
        return self.context.key

    async def seen(self) -> list[int]:
        return handled[self.context.key]

    @handler(cancellable=True)
    async def meet(self, count: int) -> object:
        """Wait until so many actors have begun, and then fail if the key is odd."""
        await self.note(0, SENDING)
        await wait_until_handled(count, every=1)
        if int(str(self.context.key)) % 2:
            raise ValueError(self.context.key)
        return self.context.key

    async def notify(self, way: str, count: int) -> None:
        await notify(partial(self.context.ref, Inbox), way, count)


class Account(DurableActor[int], name="background.Account", idle_after=5):
    async def note(self, number: int = 0, seconds: float = 0.0) -> None:
        compute(seconds)
        self.state += 1
        handled[self.context.key].append(number)

    async def seen(self) -> list[int]:
        return handled[self.context.key]

    async def note_later(self) -> None:
        await self.context.remind("note", After(60), self.note)

    async def send_to(self, count: int) -> None:
        for key in range(count):
            await self.context.send(self.context.ref(Account, key).note)


async def notify(ref: Callable[[int], Inbox], way: str, count: int) -> None:
    for number in range(count):
        compute(SENDING)
        if way == "keywords":
            await tell(ref(number).note, number=number)
        elif way == "timeout":
            await tell(using(ref(number), timeout=60).note, number)
        else:
            await tell(ref(number % 3 if way == "busy actors" else number).note, number)


def count_handled() -> int:
    return sum(map(len, handled.values()))


async def wait_until_handled(count: int, every: float = 0.01) -> None:
    async with asyncio.timeout(200):
        while count_handled() < count:  # noqa: ASYNC110 - the handlers run on other loops, in virtual time
            await asyncio.sleep(every)


async def delays_beside(work: Awaitable[object], count: int) -> list[float]:
    """Run work until so many messages are handled. Return the seconds that each short sleep has taken meanwhile."""
    working = asyncio.ensure_future(work)
    delays: list[float] = []
    async with asyncio.timeout(60):
        while count_handled() < count:
            began = time.monotonic()
            await asyncio.sleep(0.001)
            delays.append(time.monotonic() - began)
    await working
    return delays


def warnings_of(c: Cluster) -> list[str]:
    return [str(entry) for entry in c.sim.log if "pace_tells" in str(entry)]


# ---- loops of tells --------------------------------------------------------------------------------


@pytest.mark.parametrize("is_in_turn", [False, True])
@pytest.mark.parametrize("way", ["plain", "keywords", "timeout", "busy actors", "carried"])
@simulated
async def test_a_paced_loop_of_tells_lets_other_tasks_run(way: str, is_in_turn: bool) -> None:
    async def send(node: Node) -> list[float]:
        tenant.set("ann")
        sender = node.ref(Inbox, "sender").notify if is_in_turn else partial(notify, partial(node.ref, Inbox))
        return await delays_beside(sender(way, 500), 500)

    async with cluster(1, config=PACED, carry=[tenant] if way == "carried" else []) as c:
        assert max(await c.node(0).run(send)) < 0.04
        assert not warnings_of(c)


@pytest.mark.parametrize("way", ["plain", "keywords"])
@simulated
async def test_a_loop_of_remote_tells_is_paced_too(way: str) -> None:
    async def send(node: Node) -> list[float]:
        await node.ref(Inbox, 0).seen()  # opens the connection
        return await delays_beside(notify(partial(node.ref, Inbox), way, 500), 500)

    async with cluster(1, config=PACED) as c:
        sender = await c.add(hosts=[])
        await c.settled()
        assert max(await sender.run(send)) < 0.04


@pytest.mark.parametrize("is_paced", [False, True])
@simulated
async def test_a_loop_of_few_slow_tells_is_paced_or_logged(is_paced: bool) -> None:
    async def notify_slowly(node: Node) -> None:
        for key in range(30):
            compute(0.01)
            await tell(node.ref(Inbox, key).note)

    async with cluster(1, config=NodeConfig(pace_tells=is_paced)) as c:
        delays = await c.node(0).run(lambda node: delays_beside(notify_slowly(node), 30))
        assert (max(delays) < 0.15) == is_paced
        assert bool(warnings_of(c)) != is_paced


@simulated
async def test_without_the_option_a_loop_never_yields_and_is_logged_once() -> None:
    async def send(node: Node) -> None:
        users = set(range(1500))
        asyncio.get_running_loop().call_soon(users.add, -1)  # The loop would raise if it yielded.
        for user in users:
            compute(SENDING)
            await tell(node.ref(Inbox, user).note)

    async with cluster(1) as c:
        await c.node(0).run(send)
        await c.node(0).run(send)
        (warning,) = warnings_of(c)
        assert "background.Inbox.note" in warning


@simulated
async def test_many_short_loops_are_not_taken_for_a_long_one() -> None:
    async def send(node: Node) -> None:
        await asyncio.gather(*(notify(partial(node.ref, Inbox), "plain", 100) for _ in range(15)))
        for _ in range(15):
            await notify(partial(node.ref, Inbox), "plain", 100)
            await asyncio.sleep(0)

    async with cluster(1) as c:
        await c.node(0).run(send)
        assert not warnings_of(c)


@simulated
async def test_a_paced_broadcast_is_sliced_but_concurrent_and_keeps_its_order() -> None:
    async def send(node: Node) -> None:
        replies = asyncio.create_task(broadcast([node.ref(Inbox, key) for key in range(200)], Inbox.meet, 200))
        assert max(await delays_beside(replies, 200)) < 0.01
        assert replies.result()[::2] == list(range(0, 200, 2))
        assert all(isinstance(reply, ValueError) for reply in replies.result()[1::2])

    async with cluster(1, config=PACED) as c:
        await c.node(0).run(send)


@pytest.mark.parametrize("seconds", [0.01, 5])
@simulated
async def test_cancelling_a_paced_broadcast_cancels_its_calls(seconds: float) -> None:
    async def send(node: Node) -> None:
        inboxes = [node.ref(Inbox, key) for key in range(100)]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(broadcast(inboxes, Inbox.meet, 1000), seconds)
        await asyncio.wait_for(asyncio.gather(*(inbox.seen() for inbox in inboxes)), 1)

    async with cluster(1, config=PACED) as c:
        await c.node(0).run(send)


# ---- the turns after a burst -----------------------------------------------------------------------


@pytest.mark.parametrize("is_active", [False, True])
@pytest.mark.parametrize("cls", [Inbox, Account])
@simulated
async def test_the_turns_after_a_burst_are_sliced_without_the_option(cls: Any, is_active: bool) -> None:
    async def send(node: Node) -> list[float]:
        refs = [node.ref(cls, key) for key in range(600)]
        if is_active:
            await broadcast(refs, cls.seen)
        for ref in refs:
            await tell(ref.note, 0, 0.0001)
        return await delays_beside(asyncio.sleep(0), 600)

    async with cluster(1) as c:
        assert max(await c.node(0).run(send)) < 0.025


@simulated
async def test_slices_do_not_fall_behind_one_burst_after_another() -> None:
    async def send(node: Node) -> None:
        for key in range(3000):
            await tell(node.ref(Inbox, key).note, 0, 0.00002)
            if key % 300 == 299:
                await asyncio.sleep(0)
        assert count_handled() >= 2700

    async with cluster(1) as c:
        await c.node(0).run(send)


class Relay(Inbox, name="background.Relay"):
    async def step(self, number: int, action: str) -> None:
        await self.note(number)
        if action == "await":
            await asyncio.sleep(0.001)
        elif action == "tell itself":
            await tell(self.context.me.note, -1)
        elif action == "raise":
            raise ValueError(number)


@pytest.mark.parametrize("seed", range(3))
@simulated
async def test_bursts_that_overtake_inline_turns_keep_each_actors_order(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(told, "INLINE_TURNS_MAX", 10)
    monkeypatch.setattr(told, "TASKS_MAX", 10)
    rng = random.Random(seed)

    async def send(node: Node) -> None:
        relays = [node.ref(Relay, key) for key in range(150)]
        await broadcast(relays, Relay.seen)
        count = 0
        for number in range(5):
            for relay in relays:
                (action,) = rng.choices(["return", "await", "tell itself", "raise"], [40, 4, 4, 1])
                count += 2 if action == "tell itself" else 1
                await tell(relay.step, number, action)
            for _ in range(rng.randint(0, 2) if number else 1):
                await asyncio.sleep(0)
        await wait_until_handled(count)

    async with cluster(1) as c:
        await c.node(0).run(send)
    assert all([number for number in numbers if number >= 0] == [0, 1, 2, 3, 4] for numbers in handled.values())


class Gauge(Inbox, name="background.Gauge", mailbox=1):
    pass


@pytest.mark.parametrize("cls", [Inbox, Gauge])
@simulated
async def test_an_ask_moves_its_actor_ahead_of_a_burst(cls: type[Inbox]) -> None:
    async def send(node: Node) -> None:
        for key in range(600):
            await tell(node.ref(cls, key).note, 7, 0.005)
        await asyncio.sleep(0.2)
        assert await using(node.ref(cls, 599), timeout=1).seen() == [7]

    async with cluster(1) as c:
        await c.node(0).run(send)


@simulated
async def test_a_burst_keeps_a_share_of_a_busy_loop() -> None:
    async def send(node: Node) -> None:
        for key in range(1000):
            await tell(node.ref(Inbox, key).note, 0, 0.0005)
        async with asyncio.timeout(6 * 1000 * 0.0005):
            while count_handled() < 1000:
                compute(0.02)
                await asyncio.sleep(0)

    async with cluster(1) as c:
        await c.node(0).run(send)


@pytest.mark.parametrize("is_active", [False, True])
@simulated
async def test_the_only_host_handles_a_burst_before_it_leaves(is_active: bool) -> None:
    async def send_and_leave(node: Node) -> None:
        refs = [node.ref(Inbox, key) for key in range(1200)]
        if is_active:
            await broadcast(refs, Inbox.seen)
        for ref in refs:
            await tell(ref.note, 0, 0.00004)
        await asyncio.sleep(0)
        await node.leave()

    async with cluster(1) as c:
        await c.add(hosts=[])
        await c.settled()
        await c.node(0).run(send_and_leave)
        assert count_handled() == 1200


@simulated
async def test_waiting_for_sent_work_leaves_no_tell_in_a_burst(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(told, "TASKS_MAX", 2)

    async def send(node: Node) -> None:
        for key in range(300):
            await tell(node.ref(Inbox, key).note, 0, 0.0003)
        await wait_for_sent_work(node)
        assert count_handled() == 300

    async with cluster(1) as c:
        await c.node(0).run(send)


# ---- work that bypasses the mailbox ----------------------------------------------------------------


class Diary(Account, name="background.Diary"):
    async def count(self) -> int:
        return self.state

    @handler(background=True)
    async def count_after(self, seconds: float) -> int:
        await asyncio.sleep(seconds)
        async with self.context.turn():
            return self.state


async def tell_diaries(node: Node) -> None:
    """Tell 100 actors, and return while the last of them, with the key 99, waits in the burst."""
    for key in range(100):
        await tell(node.ref(Diary, key).note, 0, 0.002)
    await asyncio.sleep(0.01)
    assert not handled[99]


@pytest.mark.parametrize("is_active", [False, True])
@simulated
async def test_a_deletion_does_not_overtake_a_tell_in_a_burst(is_active: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(told, "TASKS_MAX", 2)

    async def delete(node: Node) -> None:
        if is_active:
            await broadcast([node.ref(Diary, key) for key in range(100)], Diary.count)
        await tell_diaries(node)
        await node._parts.durable.stored_actor(node._host.classes.named("background.Diary"), 99).delete()
        assert await node.ref(Diary, 99).count() == 0

    async with cluster(1) as c:
        await c.node(0).run(delete)


@pytest.mark.parametrize(("command", "count"), [("delete", 1), ("erase", 0)])
@simulated
async def test_only_an_erasure_waits_for_a_tell_on_an_overloaded_node(command: str, count: int) -> None:
    async def remove(node: Node) -> None:
        diary = node.ref(Diary, "last")
        await diary.note(1)
        for key in range(100):
            await tell(node.ref(Inbox, key).note, 0, 0.02)
        await asyncio.sleep(0.5)
        await tell(diary.note, 2)
        assert node._host.turn_queue.active_lanes is not None

        actor_class = node._host.classes.named("background.Diary")
        if command == "delete":
            await node._parts.durable.stored_actor(actor_class, "last").delete()
        else:
            await node._parts.durable.erasure_of(actor_class, "last").run()
        assert await diary.count() == count
        assert handled["last"] == [1, 2]

    async with cluster(1) as c:
        await c.node(0).run(remove)


@simulated
async def test_a_turn_block_does_not_overtake_a_tell_in_a_burst(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(told, "TASKS_MAX", 2)

    async def count(node: Node) -> int:
        await broadcast([node.ref(Diary, key) for key in range(100)], Diary.count)
        counting = asyncio.ensure_future(node.ref(Diary, 99).count_after(1.08))
        await asyncio.sleep(1)
        await tell_diaries(node)
        return await counting

    async with cluster(1) as c:
        assert await c.node(0).run(count) == 1


class Buffer(Inbox, name="background.Buffer"):
    async def on_stop(self, reason: str) -> None:
        await self.note(-1)

    @handler(background=True)
    async def stop_after(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        await self.context.stop(self.context.me)


@pytest.mark.parametrize("seconds", [0, 0.002], ids=["inline", "in tasks"])
@pytest.mark.parametrize("is_spawned", [False, True])
@simulated
async def test_a_stop_does_not_overtake_a_tell_in_a_burst(
    is_spawned: bool, seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(told, "TASKS_MAX", 2)
    monkeypatch.setattr(told, "INLINE_TURNS_MAX", 2)
    monkeypatch.setattr(told, "FOLLOWERS", 0)

    async def stop(node: Node) -> None:
        last = await node.spawn(props(Buffer)) if is_spawned else node.ref(Buffer, "last")
        last_key = await last.note(1)
        others = [node.ref(Inbox, key) for key in range(100)]
        await broadcast(others, Inbox.seen)
        for ref in [*others, last]:
            await tell(ref.note, 2, seconds)
        for _ in range(3):
            await asyncio.sleep(0)
        await node.stop(last)
        assert handled[last_key] == [1, 2, -1]

    async with cluster(1) as c:
        await c.node(0).run(stop)


@simulated
async def test_an_actors_own_stop_does_not_overtake_a_tell_in_a_burst(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(told, "TASKS_MAX", 2)

    async def send(node: Node) -> None:
        buffers = [node.ref(Buffer, key) for key in range(100)]
        await broadcast(buffers, Buffer.seen)
        await tell(buffers[99].stop_after, 1.08)
        await asyncio.sleep(1)
        for buffer in buffers:
            await tell(buffer.note, 1, 0.002)
        await wait_until_handled(101)
        assert handled[99] == [1, -1]

    async with cluster(1) as c:
        await c.node(0).run(send)


# ---- loads -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("target", ["new", "waiting", "with a key"])
@pytest.mark.parametrize("source", ["tell", "send", "reminder"])
@simulated
async def test_a_callers_actor_is_loaded_before_a_backlog(
    source: str, target: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(claim_line, "AT_ONCE", 2)

    async def fill(node: Node) -> None:
        if source == "reminder":
            await broadcast([node.ref(Account, key) for key in range(80)], Account.note_later)
        await c.degrade_store(delay=0.05)
        if source == "send":
            await node.ref(Account, "sender").send_to(80)
        if source == "tell":
            for key in range(80):
                await tell(node.ref(Account, key).note)

    async def visit(node: Node) -> None:
        account = node.ref(Account, "ann" if target == "new" else 79)
        await using(account, idempotency_key="once" if target == "with a key" else None).note(1)

    async with cluster(1) as c:
        await c.node(0).run(fill)
        await wait_until_handled(5)
        await c.node(0).run(visit)
        assert count_handled() < 30
        await wait_until_handled(81)


@simulated
async def test_a_flood_of_callers_does_not_starve_told_actors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(claim_line, "AT_ONCE", 2)

    async def flood(node: Node) -> None:
        await c.degrade_store(delay=0.05)
        callers = asyncio.gather(*(node.ref(Account, key).seen() for key in range(100)))
        await asyncio.sleep(0.1)
        for key in "abcde":
            await tell(node.ref(Account, key).note)
        await wait_until_handled(5)
        assert not callers.done()
        await callers

    async with cluster(1) as c:
        await c.node(0).run(flood)


# ---- generated programs ----------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
@simulated
async def test_each_actor_handles_the_messages_of_generated_bursts_once_and_in_order(seed: int) -> None:
    rng = random.Random(seed)
    sent: defaultdict[object, list[int]] = defaultdict(list)

    async def send_burst(node: Node) -> None:
        cls: Any = rng.choice([Inbox, Account])
        keys = [f"{cls.__name__} {number}" for number in range(rng.choice([5, 300, 1200]))]
        seconds = rng.choice([0, 0.00003, 0.002])
        for key in rng.choices(keys, k=rng.choice([200, 1500])):
            compute(SENDING / 10)
            sent[key].append(len(sent[key]))
            await tell(node.ref(cls, key).note, sent[key][-1], seconds)
        await asyncio.sleep(rng.choice([0, 0.01, 0.2]))
        for key in rng.sample(keys, 5):
            action = rng.choice(["ask", "give up", "stop"])
            if action == "ask":
                assert await node.ref(cls, key).seen() == sent[key]
            elif action == "give up":
                await asyncio.gather(using(node.ref(cls, key), timeout=0.001).seen(), return_exceptions=True)
            else:
                await node.stop(node.ref(cls, key))

    async with cluster(1, config=NodeConfig(pace_tells=rng.random() < 0.5)) as c:
        await c.degrade_store(delay=rng.choice([0, 0.02]))
        for _ in range(3):
            await c.node(0).run(send_burst)
        # The waiting actors move, to a node that may have another setting.
        await c.add(config=NodeConfig(pace_tells=rng.random() < 0.5))
        if rng.random() < 0.5:
            await c.leave(c.node(0))
        await wait_until_handled(sum(map(len, sent.values())))
        await asyncio.sleep(10)
    assert all(handled[key] == numbers for key, numbers in sent.items())
