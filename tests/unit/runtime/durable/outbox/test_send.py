"""`context.send`: messages that are saved with the turn, and take effect once and in order."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ringcast import (
    Actor,
    Call,
    CallError,
    CodecError,
    DurableActor,
    Labels,
    MailboxFull,
    Node,
    NodeConfig,
    Proceed,
    StoreError,
    handler,
    props,
    stored_list,
    testing,
    using,
)
from ringcast.runtime.durable.outbox.channel import TRIES

runs: list[tuple[object, str | None]] = []
"""Each start of a handler: its argument and the message's id."""
refused: set[object] = set()
"""The arguments for which handlers raise."""


@pytest.fixture(autouse=True)
def _no_runs_yet() -> None:
    runs.clear()
    refused.clear()


class Inbox(DurableActor[list[Any]], name="test.SendInbox"):
    async def take(self, item: object, *, seconds: float = 0.0) -> object:
        runs.append((item, self.context.message_id))
        self.state.append(item)
        if seconds:
            await asyncio.sleep(seconds)
        if item in refused:
            raise ValueError(f"{item} is refused")
        return object()  # a reply that cannot travel, and need not

    async def reset(self) -> None:
        await self.context.delete_state()

    @handler(read_only=True)
    async def taken(self) -> list[Any]:
        return self.state

    @handler(read_only=True)
    async def feed(self) -> AsyncIterator[int]:
        yield 1


class Bell(Actor, name="test.SendBell"):
    async def take(self, item: object, *, seconds: float = 0.0) -> None:
        runs.append((item, self.context.message_id))
        await asyncio.sleep(seconds)
        if item in refused:
            raise ValueError(f"{item} is refused")


class FarBell(Bell, name="test.FarBell", placement=Labels(bells="yes")):
    pass


class Worker(DurableActor[int], name="test.SendWorker"):
    log = stored_list(str)

    @handler(background=True)
    async def take(self, item: str, *, seconds: float = 0.0) -> None:
        with contextlib.suppress(LookupError):
            async with self.context.turn():
                self.state += 1
                await self._note("undone")
                raise LookupError
        try:
            await asyncio.sleep(seconds)
        finally:
            async with self.context.turn():
                runs.append((item, self.context.message_id))
                await self._note(item)

    async def _note(self, item: str) -> None:
        await self.log.append(item)
        await self.context.send(self.context.ref(Inbox, 0).take, item)

    async def on_stop(self, reason: str) -> None:
        await self.context.send(self.context.ref(Inbox, 1).take, reason)

    @handler(read_only=True)
    async def logged(self) -> list[str]:
        return await self.log.last(9)


class Sender(DurableActor[int], name="test.Sender", idle_after=2.0):
    async def post(self, to: Any, *items: object, then: str = "", seconds: float = 0.0) -> None:
        for item in items:
            await self.context.send(to.take, item, seconds=seconds)
        if then == "raise":
            raise LookupError
        if then == "delete":
            await self.context.delete_state()
        if then == "stop":
            await self.context.stop(self.context.me)

    async def post_next(self, targets: list[Inbox]) -> int:
        self.state += 1
        for target in targets:
            await self.context.send(target.take, (self.context.key, self.state))
        return self.state

    async def step(self, left: int) -> None:
        self.state += 1
        if left:
            await self.context.send(self.step, left - 1)

    async def post_wrongly(self, how: str) -> None:
        self.state += 1
        inbox: Any = self.context.ref(Inbox, 0)
        await self.context.send(inbox.take, "first")
        calls: dict[str, tuple[Any, ...]] = {
            "large": (inbox.take, "x" * 6000),
            "unstorable": (inbox.take, object()),
            "arguments": (inbox.take, 1, 2),
            "stream": (inbox.feed,),
            "function": (print,),
            "key": (using(inbox, idempotency_key="k").take, 1),
        }
        await self.context.send(*calls[how])

    async def publish(self, *items: int) -> None:
        for item in items:
            await self.context.send(self.context.queue("sent", int, max_waiting=3).put, item)
            await self.context.send(self.context.topic("sent", int, keep=3600.0).publish, item)

    @handler(read_only=True)
    async def count(self) -> int:
        return self.state

    @handler(read_only=True)
    async def post_while_reading(self) -> None:
        await self.context.send(self.context.me.step, 0)


def total(cluster: testing.Cluster, name: str) -> float:
    return sum(node.stats()[name] for node in cluster.running)


async def operate(cluster: testing.Cluster, what: str, ids: list[str] | None = None) -> list[Any]:
    """Make a request of `ringcast state` at every node, and return the messages or ids that they name."""
    answers = [await one.run(lambda node: node._parts.durable.unsent.answer(what, ids)) for one in cluster.running]
    return [found for answer in answers for found in answer["messages" if what == "unsent" else "ids"]]


@testing.simulated
async def test_messages_are_sent_with_the_turn_or_not_at_all() -> None:
    async with testing.cluster(3) as cluster:
        sender, inbox = cluster.ref(Sender, 0), cluster.ref(Inbox, 0)
        with pytest.raises(LookupError):
            await sender.post(inbox, "undone", then="raise")
        await sender.post(inbox, *range(200))
        await sender.post(inbox, "last", then="delete")
        await asyncio.sleep(1)
        await sender.post(inbox, "after the deletion")
        await sender.step(9)
        await asyncio.sleep(1)
        assert await inbox.taken() == [*range(200), "last", "after the deletion"]
        assert len({id for _, id in runs}) == 202
        assert await sender.count() == 10
        assert (total(cluster, "messages_sent"), total(cluster, "messages_unsent")) == (211, 0)
        assert await cluster.sim.store.due(1e12, None, 1) == []


@testing.simulated
async def test_delivery_goes_on_within_two_seconds_of_the_senders_death() -> None:
    async with testing.cluster(3) as cluster:
        inbox = cluster.ref(Inbox, 0)
        key = next(key for key in range(99) if cluster.owner(cluster.ref(Sender, key)) is not cluster.owner(inbox))
        await cluster.ref(Sender, key).post(inbox, *range(500), seconds=0.001)
        await cluster.kill(cluster.owner(cluster.ref(Sender, key)))
        await cluster.until(lambda: len(runs) > 100, 2.0, "delivery beyond the first batch")
        await asyncio.sleep(5)
        assert [item for item, _ in runs] == list(range(500))


@testing.simulated(limit=1e6)
async def test_a_message_outlasts_days_without_nodes_and_the_deletion_of_its_effect() -> None:
    async with testing.cluster(1) as cluster:
        inbox = cluster.ref(Inbox, 0)
        await cluster.ref(Sender, 0).post(inbox, "once")
        await asyncio.sleep(0.02)  # it has taken effect, and the sender has not yet saved that
        await inbox.reset()
        await cluster.kill(0)
        assert await cluster.sim.store.due(1e12, None, 1)
        await asyncio.sleep(3 * 86_400)
        await cluster.start(0)
        await asyncio.sleep(3)
        assert (len(runs), total(cluster, "messages_sent")) == (1, 1)


@pytest.mark.slow
@testing.simulated
async def test_nothing_is_lost_doubled_or_reordered_under_faults() -> None:
    async def post(key: int) -> None:
        for _ in range(40):
            with contextlib.suppress(CallError, StoreError, testing.ProcessGone):
                await cluster.ref(Sender, key).post_next([cluster.ref(Inbox, 0), cluster.ref(Inbox, 1)])
            await asyncio.sleep(0.3)

    async with testing.cluster(4) as cluster:
        await cluster.degrade_store(delay=0.02, refuses=0.05, unanswered=0.05)
        posting = asyncio.gather(*map(post, range(5)))
        for fault, end in (
            (cluster.kill, cluster.start),
            (cluster.pause, cluster.resume),
            (cluster.leave, cluster.start),
        ):
            await asyncio.sleep(1.5)
            await fault(victim := cluster.owner(cluster.ref(Inbox, 0)))
            await asyncio.sleep(12 if fault == cluster.pause else 1)
            await end(victim)
            await cluster.settled()
        await posting
        await cluster.heal_store()
        await asyncio.sleep(30)
        for key in range(5):
            count = await cluster.ref(Sender, key).count()
            assert count > 5
            for target in range(2):
                taken = await cluster.ref(Inbox, target).taken()
                assert [number for sender, number in taken if sender == key] == list(range(1, count + 1))


@pytest.mark.slow
@pytest.mark.parametrize("cls", [Inbox, Bell])
@testing.simulated
async def test_a_message_that_keeps_failing_is_put_aside_until_an_operator_decides(cls: Any) -> None:
    refused.update(["bad", "worse"])
    async with testing.cluster(3) as cluster:
        await cluster.ref(Sender, 0).post(cluster.ref(cls, 0), "bad", "good", "worse")
        await asyncio.sleep(2)
        [held] = await operate(cluster, "unsent")
        assert (held["is_put_aside"], held["waiting"], held["error"]) == (False, 3, "ValueError: bad is refused")
        await asyncio.sleep(40)
        assert [item for item, _ in runs] == ["bad"] * TRIES + ["good"] + ["worse"] * TRIES
        await cluster.kill(cluster.owner(cluster.ref(Sender, 0)))
        await asyncio.sleep(10)
        bad, worse = await operate(cluster, "unsent")
        assert (bad["id"], bad["is_put_aside"], total(cluster, "messages_put_aside")) == (runs[0][1], True, 2)
        refused.clear()
        runs.clear()
        assert await operate(cluster, "drop sent", [worse["id"]]) == [worse["id"]]
        assert await operate(cluster, "retry sent") == [bad["id"]]
        await asyncio.sleep(5)
        assert runs == [("bad", bad["id"])]
        assert await cluster.sim.store.due(1e12, None, 1) == []


@testing.simulated
async def test_a_crash_between_giving_up_and_putting_aside_loses_nothing() -> None:
    refused.add("bad")
    async with testing.cluster(3) as cluster:
        inbox = cluster.ref(Inbox, 0)
        key = next(key for key in range(99) if cluster.owner(cluster.ref(Sender, key)) is not cluster.owner(inbox))
        sender = cluster.ref(Sender, key)
        await sender.post(inbox, "bad", "good", seconds=0.5)
        await cluster.until(lambda: len(runs) == TRIES, 60, "the last try")
        await cluster.kill(cluster.owner(sender))
        await asyncio.sleep(0.6)
        refused.clear()
        await asyncio.sleep(10)
        assert await cluster.ref(Inbox, 0).taken() == ["good"]
        await operate(cluster, "retry sent")
        await asyncio.sleep(2)
        assert await cluster.ref(Inbox, 0).taken() == ["good", "bad"]


@testing.simulated
async def test_an_unreachable_target_delays_no_other_and_bounds_its_channel(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.durable.outbox.outbox.CHANNEL_MAX", 3)
    async with testing.cluster(1) as cluster:
        sender, bell, inbox = cluster.ref(Sender, 0), cluster.ref(FarBell, 0), cluster.ref(Inbox, 0)
        await sender.post(bell, 1, 2, 3)
        with pytest.raises(MailboxFull, match=r"cannot send test.FarBell\[0\].take: its outbox is full"):
            await sender.post(bell, 4)
        await sender.post(inbox, "other")
        await asyncio.sleep(100)
        assert await inbox.taken() == ["other"]
        [held] = await operate(cluster, "unsent")
        assert "no member of the cluster hosts" in held["error"]
        assert await operate(cluster, "drop sent", [held["id"]]) == [held["id"]]
        await cluster.add(labels={"bells": "yes"})
        await asyncio.sleep(2)
        assert [item for item, _ in runs] == ["other", 2, 3]


@pytest.mark.parametrize("obstacle", ["an earlier release", "authorize"])
@testing.simulated
async def test_a_message_waits_while_its_targets_node_refuses_it(obstacle: str) -> None:
    def authorize(caller: object, actor: object, method: str) -> bool:
        return not (obstacle == "authorize" and method == "take")

    async with testing.cluster(2, authorize=authorize) as cluster:
        inbox = cluster.ref(Inbox, 0)
        key = next(key for key in range(99) if cluster.owner(cluster.ref(Sender, key)) is not cluster.owner(inbox))
        handlers = cluster.owner(inbox).node._parts.node_calls.rpc_handlers
        known = dict(handlers)
        if obstacle == "an earlier release":
            del handlers["deliver"]
        await cluster.ref(Sender, key).post(inbox, 1)
        await asyncio.sleep(30)
        assert (runs, total(cluster, "messages_unsent")) == ([], 1)
        obstacle = ""
        handlers |= known
        await asyncio.sleep(8)
        assert await inbox.taken() == [1]


@testing.simulated
async def test_a_handler_that_outlasts_the_call_runs_once() -> None:
    async with testing.cluster(3, config=NodeConfig(ask_timeout=5.0)) as cluster:
        for key in range(4):
            await cluster.ref(Sender, 0).post(cluster.ref(Bell, key), key, seconds=20)
        await asyncio.sleep(25)
        assert (len(runs), total(cluster, "messages_unsent")) == (4, 0)


@testing.simulated
async def test_a_background_handler_is_a_target_and_sends_from_its_turns() -> None:
    seen: list[str] = []

    async def middleware(call: Call, proceed: Proceed) -> object:
        seen.append(f"{call.actor.__name__}.{call.method}")
        return await proceed()

    async with testing.cluster(2, middleware=[middleware]) as cluster:
        worker = cluster.ref(Worker, 0)
        await cluster.ref(Sender, 0).post(worker, "first", "second", seconds=2)
        await asyncio.sleep(3)
        assert await worker.logged() == ["first"]
        await asyncio.sleep(2)
        assert await cluster.ref(Inbox, 0).taken() == ["first", "second"]
        assert None not in [id for _, id in runs]
        assert sorted(seen) == [
            *["Inbox.take"] * 2,
            "Inbox.taken",
            "Sender.post",
            "Worker.logged",
            *["Worker.take"] * 2,
        ]
        assert not [entry for entry in cluster.sim.log if entry.level != "info"]
        await cluster.node(0).stop(worker)
        await asyncio.sleep(1)
        assert await cluster.ref(Inbox, 1).taken() == ["stopped"]
        assert total(cluster, "messages_unsent") == 0


@testing.simulated
async def test_spawned_actors_send_and_receive_up_to_their_end() -> None:
    async with testing.cluster(2) as cluster:
        sender, inbox = await cluster.node(0).spawn(props(Sender)), await cluster.node(1).spawn(props(Inbox))
        await sender.post(inbox, 1, 2, then="stop")
        await asyncio.sleep(1)
        assert await inbox.taken() == [1, 2]


@pytest.mark.slow
@pytest.mark.thorough
@testing.simulated
async def test_a_queue_and_a_kept_topic_get_each_item_once() -> None:
    async def drain(node: Node) -> tuple[list[int], list[int]]:
        queued, published = list[int](), list[int]()
        with contextlib.suppress(TimeoutError):
            while True:
                async with asyncio.timeout(20), node.queue("sent", int, max_waiting=3).take() as item:
                    queued.append(item)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(10), node.topic("sent", int, keep=3600.0).subscribe(cursor="c") as inbox:
                async for item in inbox:
                    published.append(item)
        return queued, published

    async with testing.cluster(3) as cluster:
        await cluster.ref(Sender, 0).publish(*range(8))
        await asyncio.sleep(0.03)  # some have taken effect, and the sender has not yet saved that
        await cluster.kill(cluster.owner(cluster.ref(Sender, 0)))
        await asyncio.sleep(60)  # the queue is full, which is no failure
        assert await cluster.running[0].run(drain) == (list(range(8)), list(range(8)))


@pytest.mark.parametrize(
    ("how", "error", "text"),
    [
        ("large", StoreError, r"Sender\[0\] cannot send test.SendInbox\[0\].take.*max_state_bytes=5000"),
        ("unstorable", CodecError, r"Sender\[0\] cannot send test.SendInbox\[0\].take: .*args\[0\]"),
        ("arguments", TypeError, "too many positional arguments"),
        ("stream", TypeError, "streams its reply"),
        ("function", TypeError, "context.send takes a message of a ref"),
        ("key", TypeError, "needs no idempotency key"),
    ],
)
async def test_a_message_that_cannot_be_sent_fails_its_turn(how: str, error: type[Exception], text: str) -> None:
    async with Node(discovery=[], hosts=[__name__], store="memory:", config=NodeConfig(max_state_bytes=5000)) as node:
        sender = node.ref(Sender, 0)
        with pytest.raises(error, match=text):
            await sender.post_wrongly(how)
        with pytest.raises(RuntimeError, match="not read_only"):
            await sender.post_while_reading()
        assert (await sender.count(), node.stats()["state_saves"]) == (0, 0)
