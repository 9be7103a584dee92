"""What a broken connection may have lost is never reported as safe."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import MAYBE_EXECUTED, Actor, CallError, Unreachable, handler, tell, using
from ringcast.runtime.clients.notices import KEPT_MAX, Notices
from ringcast.runtime.flow.dead_letters import DeadLetters
from ringcast.runtime.links.receipts import TellReceipts
from ringcast.testing import Quality, cluster, simulated

ran: list[int] = []


class Far(Actor, expose=True):
    async def note(self, *values: Any) -> None:
        ran.append(1)

    @handler(read_only=True)
    async def read(self) -> None:
        ran.append(1)
        await asyncio.sleep(1)


def far_key(c: Any) -> tuple[str, int]:
    return next(("far", n) for n in range(99) if c.owner(c.ref(Far, ("far", n))) is c.node(1))


@pytest.mark.slow
@pytest.mark.parametrize("values", [(), tuple(range(20)), (b"x" * 500_000,)], ids=["short", "long", "large"])
@pytest.mark.parametrize("is_client", [False, True])
@simulated(tls=True)
async def test_tells_in_a_broken_connection_are_dead_letters_and_confirmed_ones_are_not(
    values: tuple[Any, ...], is_client: bool
) -> None:
    async with cluster(3) as c:
        key = far_key(c)
        caller: Any = await c.client(0) if is_client else c.node(0)
        other = "node-0" if is_client else "node-1"
        c.sim.network.quality = Quality(delay=0.02, jitter=0)

        async def send(sender: Any) -> None:
            await tell(sender.ref(Far, key).note, *values)

        async def letters(sender: Any) -> list[Any]:
            return list(sender.dead_letters)

        await caller.run(send)
        await asyncio.sleep(2)
        ran.clear()
        await caller.run(send)
        await asyncio.sleep(0.005)
        c.sim.reset(caller.name, other)
        await asyncio.sleep(10)
        [letter] = await caller.run(letters)
        assert not ran
        assert (letter.actor.endswith(f"Far[{key!r}]"), letter.method) == (True, "note")
        assert "may have been lost" in letter.reason


async def test_a_receipt_confirms_the_tells_of_the_oldest_request() -> None:
    receipts = TellReceipts(asyncio.get_running_loop(), lambda: None)
    for frame in (b"first", b"second", b"third"):
        receipts.add(frame)
        receipts.request()
    receipts.confirmed()
    assert list(receipts.close(is_read=False)) == [b"second", b"third"]


@simulated
async def test_a_read_that_was_sent_once_never_fails_as_not_sent() -> None:
    async with cluster(3) as c:
        far = c.ref(Far, far_key(c))
        await far.note()
        c.sim.network.quality = Quality(delay=0.02, jitter=0)
        call = asyncio.ensure_future(far.read())
        await asyncio.sleep(0.3)
        await c.partition([0], [1, 2])
        c.sim.reset("node-0", "node-1")
        with pytest.raises(CallError) as caught:
            await call
        assert caught.value.certainty is MAYBE_EXECUTED
        await c.heal()
        await c.settled()


@pytest.mark.parametrize("is_client", [False, True])
@pytest.mark.parametrize(("delay", "outcome"), [(0.1, ([1], list[str]())), (0.4, (list[int](), ["note"]))])
@simulated(tls=True)
async def test_a_leaving_node_finishes_a_large_tell_in_seconds_or_makes_it_a_dead_letter(
    is_client: bool, delay: float, outcome: object
) -> None:
    async with cluster(3) as c:
        key, letters = far_key(c), c.node(0).dead_letters
        caller: Any = await c.client(0) if is_client else c.node(0)
        await caller.ref(Far, key).note()
        await c.degrade(0, 1, Quality(delay=delay, jitter=0))

        async def send(sender: Any) -> None:
            await tell(sender.ref(Far, key).note, bytes(15 << 20))

        ran.clear()
        await caller.run(send)
        await c.until(lambda: c.node(0).stats()["client_calls"] == 2 * is_client, 10, "the node has the tell")
        await c.leave(0)
        await asyncio.sleep(10)
        assert (ran, [letter.method for letter in letters]) == outcome


class Picky(Actor, expose=True):
    async def hang(self) -> None:
        await asyncio.sleep(3)

    async def note(self) -> None: ...


async def tell_what_expires(sender: Any) -> None:
    await tell(sender.ref(Picky, 1).hang)
    for _ in range(5):
        await tell(using(sender.ref(Picky, 1), timeout=1).note)


@pytest.mark.parametrize("is_lost", [False, True])
@simulated(tls=True)
async def test_a_clients_failed_tell_is_counted_on_its_node_unless_the_client_confirms(is_lost: bool) -> None:
    async with cluster(1) as c:
        web = await c.client()
        await web.run(tell_what_expires)
        await asyncio.sleep(0.9)
        if is_lost:
            await c.cut(0, web)
        await asyncio.sleep(2.5)
        await c.reset(0, web)
        await c.heal()
        await asyncio.sleep(1)
        assert (c.node(0).dead_letters.total, web.dead_letters.total) == ((5, 0) if is_lost else (0, 5))


@simulated(tls=True)
async def test_a_client_that_closes_confirms_the_last_reports() -> None:
    async def tell_and_close(client: Any) -> None:
        await tell(client.ref("no.such:Class", 1).note)
        await client.close()

    async with cluster(1) as c:
        web = await c.client()
        await web.run(tell_and_close)
        assert (c.node(0).dead_letters.total, web.dead_letters.total) == (0, 1)


def test_a_client_that_never_confirms_makes_its_node_keep_little() -> None:
    dead, requests = DeadLetters(1, "node"), list[None]()
    notices = Notices(dead, lambda: requests.append(None))
    for key in range(KEPT_MAX + 3):
        notices.sent("shop.Cart", "add", key, "full")
    assert (len(notices), dead.total, len(requests)) == (KEPT_MAX, 3, 1)
    notices.confirmed()  # this receipt covers only what has been recorded since
    assert len(notices) == KEPT_MAX
    notices.confirmed()
    assert (len(notices), dead.total, len(requests)) == (0, 3, 2)


@pytest.mark.parametrize("is_lost", [False, True])
@simulated
async def test_a_peers_refused_tell_is_counted_here_unless_the_peer_confirms(is_lost: bool) -> None:
    async with cluster(2) as c:
        far: Any = c.ref(Far, far_key(c))
        await far.note()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(c.node(1).node._host, "activate", refuse_activation)
            await c.node(0).stop(far)
            if is_lost:
                await c.cut(1, 0)
            await tell(far.note)
            await asyncio.sleep(0.1)
        await c.reset(0, 1)
        await c.heal()
        await asyncio.sleep(1)
        refusals = [sum("not today" in letter.reason for letter in node.dead_letters) for node in c.nodes]
        assert refusals == ([0, 1] if is_lost else [1, 0])


def refuse_activation(*_: object) -> None:
    raise Unreachable("not today")
