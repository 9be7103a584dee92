"""Turns that share a commit give the same answers and leave the same data as turns that do not."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field
from typing import Any

import pytest

from ringcast import (
    NOT_SENT,
    Actor,
    After,
    DurableActor,
    Node,
    StoreError,
    handler,
    index,
    stored_dict,
    stored_list,
    submit,
    tell,
    using,
)
from ringcast.testing import Cluster, cluster, simulated

Action = tuple[str, int]
ran: list[tuple[str, int]] = []


@pytest.fixture(autouse=True)
def forget() -> None:
    ran.clear()


@dataclass
class State:
    total: int = 0
    last: list[int] = field(default_factory=list[int])


class Inbox(DurableActor[list[int]], name="shared.Inbox"):
    async def add(self, number: int) -> None:
        self.state.append(number)

    @handler(read_only=True)
    async def all(self) -> list[int]:
        return self.state


class Single(DurableActor[State], name="shared.Single"):
    log, table = stored_list(int), stored_dict(int, int)
    by_total = index(lambda state: 1 // (state.total % 37 != 36) and state.total)

    async def act(self, number: int, actions: list[Action]) -> Any:
        ran.append((self.context.key, number))
        seen = [await self._do(*action) for action in actions]
        return self.state.last, seen

    async def _do(self, what: str, value: int) -> Any:
        context, key = self.context, self.context.key
        match what:
            case "add":
                self.state.total += value
                self.state.last[:] = [*self.state.last[-2:], value]
            case "move":
                self.state.total += value
            case "raise":
                raise ValueError(self.state.total if value % 4 else self.state.last)
            case "append":
                await self.log.append(value)
            case "set":
                await self.table.set(value % 3, await self.table.get(value % 3, 0) + value)
            case "clear":
                await (self.log.clear() if value % 4 else context.delete_state())
            case "send":
                await context.send(context.ref(Inbox, f"sent {key}").add, value)
            case "tell":
                await tell(context.ref(Inbox, f"told {key}").add, value)
            case "remind":
                await context.remind(f"r{value % 3}", After(1000 + value * 10), self.ring, value)
            case "forget":
                return await context.forget(f"r{value % 3}")
            case "ask":
                inbox = context.ref(Inbox, f"told {key}")
                return await (inbox.all() if value % 2 else submit(inbox.all))
            case "save":
                await context.save()
            case _:
                await asyncio.sleep(value / 500)
        return self.state.total

    async def ring(self, value: int) -> None:
        await self.log.append(-value)

    @handler(read_only=True)
    async def content(self) -> Any:
        return self.state, [one async for one in self.log.items()], [one async for one in self.table.items()]


class Sharing(Single, name="shared.Sharing", shares_commit=True):
    pass


KINDS = {"add": 8, "raise": 2, "append": 3, "set": 2, "clear": 0.3, "send": 3, "tell": 2, "remind": 2, "forget": 1}
WAITS = {"ask": 0.5, "sleep": 0.5, "save": 0.3}


def drawn(rng: random.Random, weights: dict[str, float]) -> list[Action]:
    return [(what, rng.randrange(20)) for what in rng.choices([*weights], [*weights.values()], k=rng.randint(1, 4))]


async def outcomes(c: Cluster, cls: type[Single], calls: list[tuple[int, list[Action]]], size: int) -> list[Any]:
    """Make the calls in bursts of a size, from the actor's own node. A third have an idempotency key."""

    async def call(node: Node) -> list[Any]:
        ref, found = node.ref(cls, cls.__name__), list[Any]()
        await ref.content()
        for start in range(0, len(calls), size):
            burst = [
                (ref if n % 3 else using(ref, idempotency_key=str(n))).act(n, actions)
                for n, actions in calls[start : start + size]
            ]
            found += await asyncio.gather(*burst, return_exceptions=True)
        return found

    return await c.node(0).run(call)


async def data(c: Cluster, cls: type[Single]) -> list[Any]:
    """Return all that the calls have left, after a restart and the reminders."""
    await asyncio.sleep(30)
    await c.kill(0)
    await c.start(0)
    await c.skip(2000)
    entries = [found.value async for found in c.find(cls.by_total)]
    inboxes = [await c.ref(Inbox, f"{way} {cls.__name__}").all() for way in ("sent", "told")]
    state, log, table = await c.ref(cls, cls.__name__).content()
    return [state, [one for one in log if one > 0], sorted(log), table, entries, inboxes]


def comparable(outcome: Any) -> Any:
    if isinstance(outcome, StoreError):
        return "no value for the index" in str(outcome) or str(outcome)
    return outcome.args if isinstance(outcome, Exception) else outcome


async def compare(seed: int, *, refuses: float) -> None:
    rng = random.Random(seed)
    weights = KINDS | WAITS | ({"save": 0} if refuses else {})  # a call that fails after its save has had an effect
    calls = [(number, drawn(rng, weights)) for number in range(150)]
    async with cluster(1, hosts=[__name__]) as c:
        await c.ref(Sharing, "Sharing").content()
        await c.degrade_store(delay=0.002)
        saves = c.node(0).stats()["state_saves"]
        async with refusing(c, rng, refuses):
            shared = await outcomes(c, Sharing, calls, 30)
        saves = c.node(0).stats()["state_saves"] - saves
        assert [number for _, number in ran] == sorted({number for _, number in ran}), "in order, and none twice"
        answered = [(call, one) for call, one in zip(calls, shared, strict=True) if "refused" not in str(one)]
        assert (len(answered) < len(calls)) == bool(refuses)
        before = c.node(0).stats()["state_saves"]
        single = await outcomes(c, Single, [call for call, _ in answered], 1)
        assert [comparable(one) for _, one in answered] == list(map(comparable, single))
        assert saves < c.node(0).stats()["state_saves"] - before
        assert await data(c, Sharing) == await data(c, Single)


class refusing:
    """Lets the store refuse a share of the writes of the sharing actor, and nothing else."""

    def __init__(self, c: Cluster, rng: random.Random, share: float) -> None:
        self._store: Any = c.node(0).node._parts.store._made
        self._rng, self._share = rng, share

    async def __aenter__(self) -> None:
        write = self._store.write

        async def sometimes(one: Any) -> Any:
            if one.id.startswith('["shared.Sharing"') and self._rng.random() < self._share:
                await asyncio.sleep(0.002)
                raise StoreError("refused", certainty=NOT_SENT)
            return await write(one)

        self._store.write = sometimes

    async def __aexit__(self, *_: object) -> None:
        del self._store.write


@pytest.mark.parametrize("refuses", [0, 0.3])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 30))])
@simulated()
async def test_they_equal_the_same_calls_one_at_a_time(seed: int, refuses: float) -> None:
    await compare(seed, refuses=refuses)


class Account(DurableActor[list[int]], name="shared.Account"):
    @handler(shares_commit=True)
    async def add(self, number: int) -> None:
        ran.append(("add", number))
        if number == 13 and ran.count(("add", 13)) < 3:
            raise ValueError("unlucky")
        self.state.append(number)

    @handler(shares_commit=True)
    async def stall(self) -> None:
        await asyncio.sleep(10)

    @handler(read_only=True)
    async def all(self) -> list[int]:
        return self.state


class Sender(DurableActor[int], name="shared.Sender"):
    async def send(self, numbers: list[int]) -> None:
        for number in numbers:
            await self.context.send(self.context.ref(Account, 1).add, number)


@pytest.mark.parametrize("is_killed", [False, True])
@simulated()
async def test_sent_messages_go_in_batches_and_keep_their_order(is_killed: bool) -> None:
    async with cluster(3, hosts=[__name__]) as c:
        await c.degrade_store(delay=0.05)
        await asyncio.gather(*(c.ref(Sender, n).send(list(range(n * 100, n * 100 + 100))) for n in range(3)))
        if is_killed:
            await asyncio.sleep(0.3)
            await c.kill(c.owner(c.ref(Account, 1)))
        await asyncio.sleep(30)
        assert sorted(await c.ref(Account, 1).all(), key=lambda number: number // 100) == list(range(300))
        assert sum(node.stats()["state_saves"] for node in c.running) < 60


@simulated()
async def test_a_slow_turn_does_not_hold_up_the_answers_before_it() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        account = c.ref(Account, 1)
        calls = [asyncio.ensure_future(call) for call in (account.add(1), account.add(2), account.stall())]
        await asyncio.sleep(1)
        assert [call.done() for call in calls] == [True, True, False]
        await calls[2]


@simulated()
async def test_turns_that_cancel_each_other_out_leave_a_saved_state() -> None:
    async def both(node: Node) -> State | None:
        ref = node.ref(Sharing, "new")
        await asyncio.gather(ref.act(0, [("move", 1)]), ref.act(1, [("move", -1)]))
        return await node.read(ref)

    async with cluster(1, hosts=[__name__]) as c:
        assert await c.node(0).run(both) == State()


def test_the_option_is_refused_where_nothing_is_saved() -> None:
    with pytest.raises(TypeError, match="only a DurableActor"):

        class Plain(Actor):  # pyright: ignore[reportUnusedClass]
            @handler(shares_commit=True)
            async def add(self) -> None: ...

    with pytest.raises(TypeError, match="for a turn that saves"):
        handler(shares_commit=True, read_only=True)
