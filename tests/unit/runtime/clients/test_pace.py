"""Scheduling of client input: round-robin steps, time slices, and quotas for long steps."""

from __future__ import annotations

import asyncio
import gc
import math
import time
import weakref
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, cast
from unittest import mock

import msgpack
import pytest

from ringcast import Actor, CodecError, ConfigError, NodeConfig, submit
from ringcast.discovery.transport.address import split_address
from ringcast.discovery.transport.preamble import preamble
from ringcast.runtime.clients.pace import INLINE, SLICE, Pace
from ringcast.runtime.codec.decoded_size import EXTENSION_VALUES
from ringcast.runtime.flow.time_quota import BURST, LONG, ORDINARY_SHARE, TimeQuota
from ringcast.runtime.transport import frames as wire
from ringcast.runtime.transport.frames import framed
from ringcast.security.channels import CLIENTS
from tests.unit.runtime.outside import Cart, outside
from tests.unit.runtime.places import eventually, gates

_msgpack = cast(Any, msgpack)  # it has no types
CART = f"{Cart.__module__}:Cart"
EMPTY = b"\x92\x90\x80"


class Worker:
    """A `Stepper` with a given number of steps, each using a given CPU time."""

    spent = 0.0
    """The nominal seconds of all workers' steps."""

    def __init__(self, quota: TimeQuota, steps: int, seconds: float = 0.0) -> None:
        self.quota = quota
        self.left = steps
        self.seconds = seconds
        self.held = 0
        self.done = asyncio.Event()

    def step(self) -> bool:
        until = time.thread_time() + self.seconds
        while time.thread_time() < until:
            pass
        Worker.spent += self.seconds
        self.left -= 1
        if not self.left:
            self.done.set()
        return self.left > 0

    def hold(self) -> None:
        self.held += 1


@pytest.fixture
def exact_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Charge steps their nominal time. Real CPU time includes interrupts and young garbage collections."""
    monkeypatch.setattr("ringcast.runtime.clients.pace.thread_time", lambda: Worker.spent)


def test_a_quota_refills_over_time() -> None:
    quota = TimeQuota(0.1)
    assert quota.is_full(5.0)
    assert quota.wait(5.0) <= 0
    quota.spend(BURST, 5.0)
    assert quota.wait(5.0) == pytest.approx(0)
    assert not quota.is_full(5.0)
    quota.spend(0.02, 5.0)
    assert quota.wait(5.0) == pytest.approx(0.2)
    assert quota.wait(5.15) == pytest.approx(0.05)
    assert quota.is_full(5.0 + (BURST + 0.02) / 0.1 + 0.001)
    quota.spend(BURST, 100.0)  # what was not used does not add up
    assert quota.wait(100.0) == pytest.approx(0)


async def test_work_that_fits_a_slice_runs_at_once() -> None:
    pace, worker = Pace(), Worker(TimeQuota(1), 1)
    pace.enter(worker)
    assert not worker.left
    assert not worker.held


@pytest.mark.usefixtures("exact_steps")
async def test_others_are_served_between_slices_and_clients_take_turns() -> None:
    pace, order = Pace(), list[str]()
    one, two = (Worker(TimeQuota(1), 40, 0.0002) for _ in range(2))
    ticks = 0

    def tick() -> None:
        nonlocal ticks
        ticks += 1
        order.append(f"{one.left} {two.left}")
        if one.left or two.left:
            asyncio.get_running_loop().call_soon(tick)

    tick()
    pace.enter(one)
    pace.enter(two)
    await one.done.wait()
    await two.done.wait()
    assert ticks >= 15  # 80 steps of a fifth of a millisecond, in slices of a quarter of one
    assert one.held
    assert all(abs(int(left) - int(right)) <= 3 for left, right in map(str.split, order))


@pytest.mark.usefixtures("exact_steps")
async def test_new_input_does_not_wait_behind_the_backlog() -> None:
    pace, heavy, light = Pace(), Worker(TimeQuota(1), 10, SLICE), Worker(TimeQuota(1), 1)
    pace.enter(heavy)
    await asyncio.sleep(0)
    pace.enter(light)
    assert (light.left, light.held) == (0, 0)
    assert heavy.left
    await heavy.done.wait()


@pytest.mark.usefixtures("exact_steps")
async def test_a_queued_client_is_paused_once_per_wait() -> None:
    pace = Pace()
    crowd = [Worker(TimeQuota(1), 2, 0.00005) for _ in range(300)]
    for worker in crowd:
        pace.enter(worker)
    await asyncio.gather(*(worker.done.wait() for worker in crowd))
    assert 0 < sum(worker.held for worker in crowd) <= 600  # once for each time that one lines up


async def test_long_steps_use_only_their_own_clients_quota() -> None:
    pace, quota = Pace(), TimeQuota(0.2)
    heavy, beside, other = Worker(quota, 3, BURST + 0.1), Worker(quota, 1), Worker(TimeQuota(0.2), 1)
    began = time.monotonic()
    pace.enter(heavy)
    assert heavy.left == 2
    pace.enter(beside)
    pace.enter(other)
    await other.done.wait()
    assert not beside.done.is_set()
    assert heavy.held
    await heavy.done.wait()
    # Two waits: for 0.1 / 0.2 seconds, and for all of the second step.
    assert time.monotonic() - began >= 0.5 + (BURST + 0.1) / 0.2
    await beside.done.wait()


async def test_short_steps_get_half_of_the_time_whatever_the_share() -> None:
    pace, worker = Pace(), Worker(TimeQuota(0.001), 200, LONG / 4)
    worker.quota.spend(BURST, time.monotonic())  # the burst is used up
    began = time.monotonic()
    with mock.patch("ringcast.runtime.clients.pace.LONG", math.inf):  # on a busy machine, any step can be long
        pace.enter(worker)
        await asyncio.wait_for(worker.done.wait(), 40)  # at the share, it would take 50 s
    assert time.monotonic() - began >= 2 * 199 * LONG / 4


async def test_inline_turns_have_their_own_time_in_each_iteration(monkeypatch: pytest.MonkeyPatch) -> None:
    now, began = 0.0, list[bool]()

    class Calling(Worker):
        def step(self) -> bool:
            nonlocal now
            began.append(pace.has_time_for_turn)
            if pace.has_time_for_turn:
                now += 10 * INLINE
                pace.exempt(10 * INLINE)
            now += 0.4 * SLICE
            return super().step()

    for clock in ("monotonic", "thread_time"):
        monkeypatch.setattr(f"ringcast.runtime.clients.pace.{clock}", lambda: now)
    pace, worker = Pace(), Calling(TimeQuota(0.001), 6)
    pace.enter(worker)
    assert began == [True, False, False]
    await worker.done.wait()
    assert began == [True, False, False] * 2
    assert worker.quota.used == pytest.approx(6 * 0.4 * SLICE)


async def test_handshakes_are_free_and_garbage_collection_is_not_charged_as_a_stall() -> None:
    class Greeted(Worker):
        def step(self) -> bool:
            self.quota = known
            return super().step()

    class Collecting(Worker):
        def step(self) -> bool:
            gc.collect()  # as it happens by itself, now and then
            return super().step()

    known = TimeQuota(0.1)
    pace, stranger = Pace(), Greeted(unknown := TimeQuota(0.1), 1, 2 * LONG)
    now = time.monotonic()  # before the steps, so that no quota can recover on a busy machine
    gc.disable()
    try:
        pace.enter(stranger)
        while gc.get_count()[-1] == 0:  # collections of younger objects since the last full one
            gc.collect(1)
        pace.enter(collecting := Collecting(TimeQuota(0.1), 1, 2 * LONG))
    finally:
        gc.enable()
    assert known.is_full(now)
    assert not unknown.is_full(now)
    assert collecting.quota.is_full(time.monotonic() + collecting.quota.used / ORDINARY_SHARE)


def test_the_share_is_checked() -> None:
    for share in (0, -0.5, 1.5, True, "much"):
        with pytest.raises(ConfigError, match="client_share"):
            NodeConfig(client_share=share)  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    assert NodeConfig(client_share=1).client_share == 1


# ---- at a gateway ------------------------------------------------------------------------------------


async def test_a_client_whose_messages_hold_the_loop_waits_and_no_other(tmp_path: Path) -> None:
    config = NodeConfig(client_share=0.001, client_max_values=81_920)  # so that decoding takes several times `LONG`
    async with (
        outside(tmp_path, remote=False, config=config) as out,
        out.client() as heavy,
        out.client(credential=out.credential("other")) as other,
    ):
        waiting = [submit(heavy.ref(Cart, "ann").add, [()] * 7000) for _ in range(60)]
        [link] = [link for link in out.gateway._parts.client_listener.links if link.client.name == "web"]
        await eventually(lambda: link.quota.wait(time.monotonic()) > 1.0)
        async with out.client() as again:  # is let in, and waits, too
            behind = submit(again.ref(Cart, "bob").lines)
            for _ in range(20):
                assert await other.ref(Cart, "eve").lines() == []
            assert not behind.done()
            assert not all(call.done() for call in waiting)
            for call in (behind, *waiting):
                call.cancel()
        await asyncio.gather(behind, *waiting, return_exceptions=True)


@pytest.mark.slow
@pytest.mark.alone
async def test_many_small_clients_of_one_name_are_served_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    count, timeout = 150, 120.0  # more than `handshakes_pending`, so some have to dial again
    # All clients compute their handshakes on this thread, so each takes as long as all together.
    monkeypatch.setattr("ringcast.runtime.clients.uplink.HANDSHAKE", timeout)
    config = NodeConfig(client_connections=count, client_connections_each=count, handshake_timeout=timeout)
    async with outside(tmp_path, remote=False, config=config) as out, AsyncExitStack() as stack:
        clients = [out.client(connect_timeout=timeout) for _ in range(count)]
        await asyncio.gather(*map(stack.enter_async_context, clients))
        [budget] = out.gateway._parts.client_listener._budgets.values()
        assert len(budget.links) == count
        now = time.monotonic()
        assert budget.quota.wait(now) < 0  # their handshakes together took much longer than may be at once
        asks = [client.ref(Cart, number % 16).lines() for number, client in enumerate(clients)]
        async with asyncio.timeout(timeout):
            assert await asyncio.gather(*asks) == [[]] * count
        assert budget.bytes == budget.calls == 0


async def test_reconnecting_does_not_reset_the_quota(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=False, config=NodeConfig(client_share=0.0001)) as out:
        client_listener = out.gateway._parts.client_listener
        async with out.client():
            [link] = client_listener.links
            link.quota.spend(BURST / 2, time.monotonic())  # and a greeting may be a long step, too
        await eventually(lambda: not client_listener.links)
        async with out.client():
            [again] = client_listener.links
            assert again.quota is link.quota


async def test_decoding_on_other_members_is_charged_to_the_client(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=True) as out, out.client() as client:
        assert await client.ref(Cart, "ann").add([()] * 7000) == 1
        [link] = out.gateway._parts.client_listener.links
        assert out.owner._parts.seals.quota_of(link.client).used > LONG


async def test_extensions_count_as_several_values(tmp_path: Path) -> None:
    most = NodeConfig().client_max_values // EXTENSION_VALUES
    async with outside(tmp_path, remote=False) as out, out.client() as client:
        with pytest.raises(CodecError, match="client_max_values"):
            await client.ref(Cart, "ann").add([()] * (most + 200))
        assert await client.ref(Cart, "ann").add([()] * (most - 200)) == 1
        assert await client.ref(Cart, "ann").add([0] * (most + 200)) == 2


class Busy(Actor, expose=True):
    async def compute(self) -> None:
        until = time.thread_time() + 2 * BURST
        while time.thread_time() < until:
            pass


async def test_a_slow_handler_is_not_charged_to_the_client(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=False) as out, out.client() as client:
        [link] = out.gateway._parts.client_listener.links
        for _ in range(3):
            await client.ref(Busy, 0).compute()
            assert link.quota.wait(time.monotonic()) <= 0


async def test_a_call_to_an_idle_actor_leaves_no_garbage_and_skips_the_mailbox(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with outside(tmp_path, remote=False) as out, out.client() as client:
        cart = client.ref(Cart, "ann")
        await cart.add()
        monkeypatch.setattr("ringcast.runtime.clients.pace.INLINE", math.inf)
        monkeypatch.delattr("ringcast.runtime.activation.messages.mailbox.Mailbox.put")
        call = submit(cart.wait, "opened")
        [link] = out.gateway._parts.client_listener.links
        await eventually(lambda: bool(link.under_way))
        relayed = weakref.ref(next(iter(link.under_way)))
        gc.disable()
        try:
            gates.let_go("opened")
            assert await call == "opened"
            assert relayed() is None
        finally:
            gc.enable()
            monkeypatch.undo()


def packed(*frames: list[Any]) -> bytes:
    body = b"".join(map(_msgpack.packb, frames))
    return wire.HEAD.pack(len(body)) + body


async def test_a_large_message_behind_many_frames_is_whole(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=False) as out:
        reader, writer = await asyncio.open_connection(*split_address(out.gateway.address))
        writer.write(preamble(CLIENTS))
        await writer.start_tls(out.credential().dialling(), server_hostname="")
        hello = {"protocol": list(wire.PROTOCOL), "cluster": out.cluster, "max_message": 1 << 20, "in_flight": 1 << 20}
        writer.write(framed(hello))
        calls = [[wire.CALL, number, CART, "lines", "ann", None, 60_000, EMPTY, None] for number in range(1, 1000)]
        large = b"\x92\x91\xc5\xff\xff" + bytes(0xFFFF) + b"\x80"
        apart = _msgpack.ExtType(53, b"\x00")
        head = _msgpack.packb([wire.CALL, 1000, CART, "add", "ann", None, 60_000, apart, None])
        piece = head + large
        begun = packed([wire.BULK, 5, [len(head), len(large)]])
        halves = (piece[:60_000], piece[60_000:])
        pieces = (wire.PIECE_HEAD.pack(wire.PIECE_BIT | (len(half) + 4), 5) + half for half in halves)
        writer.write(b"".join([packed(*calls), begun, *pieces]))
        unpacker, answered = _msgpack.Unpacker(), list[int]()
        async with asyncio.timeout(10):
            while len(answered) < 1000:
                size = wire.HEAD.unpack(await reader.readexactly(4))[0]
                unpacker.feed(await reader.readexactly(size))
                answered += [frame[1] for frame in unpacker if isinstance(frame, list) and frame[0] == wire.REPLY]
        assert answered[-1] == 1000
        writer.transport.abort()
        await eventually(lambda: not out.gateway._parts.client_listener.links)


@pytest.mark.parametrize("more", [0, 1])
async def test_frames_per_client_batch_are_limited(more: int, tmp_path: Path) -> None:
    async with outside(tmp_path, remote=False) as out, out.client():
        [link] = out.gateway._parts.client_listener.links
        connection = link.connection
        assert connection is not None
        connection.data_received(packed(*([[wire.CANCEL, 1, True]] * (wire.BATCH_FRAMES + more))))
        if more:
            assert connection.transport is None
        else:
            await eventually(lambda: not link._pending)
            assert connection.transport is not None


async def test_many_frames_are_split_into_acceptable_batches(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    async with outside(tmp_path, remote=False) as out, out.client():
        [link] = out.gateway._parts.client_listener.links
        connection, written = link.connection, list[bytes]()
        assert connection is not None
        monkeypatch.setattr(connection, "transport", Sink(written.append))
        connection.write([b"\x92\x0a\x01"] * (2 * wire.BATCH_FRAMES + 1))
        monkeypatch.undo()
        counts, stream = list[int](), b"".join(written)
        while stream:
            size = wire.HEAD.unpack_from(stream)[0]
            counts.append(len(stream[4 : 4 + size]) // 3)
            stream = stream[4 + size :]
        assert sum(counts) == 2 * wire.BATCH_FRAMES + 1
        assert max(counts) <= wire.BATCH_FRAMES


class Sink:
    """A transport that records writes."""

    def __init__(self, write: Callable[[bytes], None]) -> None:
        self.write = write
