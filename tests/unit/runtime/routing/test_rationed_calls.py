"""The node that decodes a credential's calls gives them at most its share of the time, and serves others meanwhile."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import ClassVar

import pytest

from ringcast import Actor, DurableActor, Node, NodeConfig, Seeds, handler, submit, tell, using
from ringcast.errors import NOT_SENT, CallTimeout
from ringcast.http import gateway
from ringcast.runtime.flow.time_quota import BURST, TimeQuota, TimeQuotas
from ringcast.runtime.transport.frames import WINDOW
from ringcast.security.identity import CLIENT, Identity
from tests.unit.runtime.http.gateway.shop import browser, user_of
from tests.unit.runtime.outside import Cart, Outside, outside
from tests.unit.runtime.places import eventually, gates


@dataclass
class Costly:
    """A record of a few bytes whose constructor takes long, so that no estimate by size could charge it."""

    seconds: float
    built_at: ClassVar[list[float]] = []

    def __post_init__(self) -> None:
        Costly.built_at.append(time.monotonic())
        until = time.thread_time() + self.seconds
        while time.thread_time() < until:
            pass


class Taker(Actor, expose=True):
    async def take(self, value: Costly) -> None:
        pass


def quota_at_owner(out: Outside) -> TimeQuota:
    return out.owner._parts.seals.quota_of(Identity(CLIENT, out.cluster, "web", b"", None, None))


def held(node: Node) -> int:
    return sum(map(len, node._parts.incoming.rationed._lines.values()))


class Exhausted:
    """Keeps a quota exhausted until `end`."""

    def __init__(self, quota: TimeQuota, monkeypatch: pytest.MonkeyPatch) -> None:
        self._wait = 0.01
        monkeypatch.setattr(quota, "wait", lambda now: self._wait)

    def end(self) -> None:
        self._wait = 0.0


def assert_at_most_half(seconds: float, count: int) -> None:
    assert len(Costly.built_at) == count
    assert all(later - earlier >= 2 * seconds for earlier, later in pairwise(Costly.built_at))


async def test_a_credential_has_one_share_through_all_members(tmp_path: Path) -> None:
    value = Costly(3 * BURST)
    async with (
        outside(tmp_path, remote=True) as out,
        out.client() as relayed,
        out.client(nodes=[out.owner.address]) as direct,
    ):
        Costly.built_at.clear()
        await asyncio.gather(*(client.ref(Taker, 1).take(value) for client in (relayed, direct) * 2))
    assert_at_most_half(value.seconds, 4)


async def test_an_http_user_has_a_share_too(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=False) as out:
        app = gateway(out.gateway, [Taker], authenticate=user_of, authorize=None)
        async with browser(app=app) as web:
            Costly.built_at.clear()
            body = {"value": {"seconds": 3 * BURST}}
            responses = await asyncio.gather(*(web.post("/Taker/1/take", json=body) for _ in range(4)))
    assert {response.status_code for response in responses} == {204}
    assert_at_most_half(3 * BURST, 4)


async def test_held_calls_keep_their_order_and_let_others_pass(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    count = WINDOW + 20  # more than the gateway's credit for the actor
    async with (
        outside(tmp_path, remote=True) as out,
        out.client() as heavy,
        out.client(credential=out.credential("other")) as other,
    ):
        exhausted = Exhausted(quota_at_owner(out), monkeypatch)
        for number in range(count):
            await tell(heavy.ref(Cart, "ann").add, number)
        await eventually(lambda: held(out.owner) == count)
        for caller in (other, out.gateway, out.owner):
            assert await caller.ref(Cart, "ann").lines() == []
        exhausted.end()
        assert await heavy.ref(Cart, "ann").lines() == list(range(count))
        assert not out.owner._parts.incoming.rationed._lines
        assert {link.account.bytes for link in out.owner._parts.peers.links.values()} == {0}


async def test_a_held_call_can_be_cancelled_or_time_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with outside(tmp_path, remote=True) as out, out.client() as client:
        cart = client.ref(Cart, "ann")
        exhausted = Exhausted(quota_at_owner(out), monkeypatch)
        cancelled = submit(cart.add, "cancelled")
        await eventually(lambda: held(out.owner) == 1)
        cancelled.cancel()
        await eventually(lambda: held(out.owner) == 0)
        with pytest.raises(CallTimeout, match="client_share") as caught:
            await using(cart, timeout=0.2).add("late")
        assert caught.value.certainty is NOT_SENT
        exhausted.end()
        assert await cart.lines() == []


class Order(DurableActor[int], expose=True):
    def initial_state(self) -> int:
        return 0

    @handler(resumable=True)
    async def place(self) -> None:
        await self.context.step("mark", self._mark)

    def _mark(self) -> None:
        gates.mark("placed")


async def test_a_held_request_for_a_workflow_outlives_its_caller(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with outside(tmp_path, remote=True) as out, out.client() as client:
        order = client.ref(Order, 1)
        exhausted = Exhausted(quota_at_owner(out), monkeypatch)
        call = submit(using(order, idempotency_key="once").place)
        await eventually(lambda: held(out.owner) == 1)
        call.cancel()
        await eventually(lambda: bool(out.owner._parts.incoming.rationed._abandoned))
        exhausted.end()
        await eventually(lambda: gates.has_entered("placed"))


async def test_held_calls_follow_their_actors_when_the_node_leaves(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with outside(tmp_path, remote=True) as out, out.client() as client:
        Exhausted(quota_at_owner(out), monkeypatch)
        calls = [submit(client.ref(Cart, key).add, "tea") for key in range(20)]
        await eventually(lambda: held(out.owner) == 20)
        seeds = [Seeds([out.gateway.address])]
        config = NodeConfig(drain_timeout=0.5)
        async with Node(cluster=out.cluster, secret=tmp_path / "secret", discovery=seeds, config=config):
            await out.gateway.wait_for_members(3, 10)
            await out.owner.leave()
            assert await asyncio.gather(*calls) == [1] * 20


def test_a_quota_is_kept_while_it_is_in_use_or_in_debt() -> None:
    quotas = TimeQuotas(0.5)
    in_use = quotas.of("in use")
    quotas.of("in debt").spend(1000.0, time.monotonic())
    for user in range(1000):
        quotas.of(user)
    assert len(quotas._all) < 200
    assert quotas.of("in use") is in_use
    assert quotas.of("in debt").used == 1000.0
