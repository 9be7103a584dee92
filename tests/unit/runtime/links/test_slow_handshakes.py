"""Members connect however slow the event loop of either is, and strangers are cut off in the ordinary time."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable
from itertools import product
from typing import cast

import pytest

from ringcast import Node, NodeConfig
from ringcast.discovery.member import Member
from ringcast.discovery.threads import LoopThread
from ringcast.discovery.transport.address import split_address
from ringcast.discovery.transport.preamble import preamble
from ringcast.runtime.links.slow_handshakes import SlowDial, connect_in_thread, may_run_at
from ringcast.runtime.simulation.loop import VirtualLoop
from ringcast.security.channels import LINKS
from ringcast.testing import Cluster, ClusterNode, cluster, run

LIMIT = NodeConfig().handshake_timeout


class Load:
    """Makes each iteration of some nodes' event loops take a given time."""

    def __init__(self) -> None:
        self._tasks: list[asyncio.Task[None]] = []
        self._is_over = False

    def put_on(self, node: ClusterNode, seconds: float) -> None:
        async def block(_: Node) -> None:
            while seconds and not self._is_over:
                cast("VirtualLoop", asyncio.get_running_loop()).block(seconds)
                await asyncio.sleep(0)

        self._tasks.append(asyncio.create_task(node.run(block)))

    async def end(self) -> None:
        self._is_over = True
        await asyncio.gather(*self._tasks)


def are_linked(c: Cluster) -> bool:
    ends = [(c.node(0), c.node(1)), (c.node(1), c.node(0))]
    return all(one.node._parts.peers.is_up(other.id) for one, other in ends)


async def disconnect(c: Cluster) -> None:
    await asyncio.sleep(2)
    await c.reset(0, 1)
    await asyncio.sleep(2)
    assert not are_linked(c)


QUICK = [((1, 0), [0], True), ((1, 0), [1], False)]
ALL = product([(1, 0), (0, 4), (4, 0), (4, 4), (1, 4), (3, 2)], [[0], [1], [0, 1]], [True, False])


@pytest.mark.parametrize(
    ("iterations", "diallers", "tls"),
    [pytest.param(*case, marks=() if case in QUICK else pytest.mark.slow) for case in ALL],
    ids=str,
)
def test_slow_members_connect(iterations: tuple[float, float], diallers: list[int], tls: bool) -> None:
    """`iterations` are the seconds that a loop iteration takes on the node with the lower id, and on the other."""

    async def dial(node: Node) -> None:
        [peer] = [member.id for member in node.members if member.id != node.id]
        node._parts.peers.link(peer).connect_soon()

    async def story() -> None:
        async with cluster(2) as c:
            nodes = sorted(c.running, key=lambda node: node.id)
            await disconnect(c)
            load = Load()
            for node, seconds in zip(nodes, iterations, strict=True):
                load.put_on(node, seconds)
            await asyncio.gather(*(nodes[number].run(dial) for number in diallers))
            await c.until(lambda: are_linked(c), 2 * LIMIT + 24 * max(iterations), "a link")
            connection = nodes[0].node._parts.peers.links[nodes[1].id].connection
            await asyncio.sleep(4 * max(iterations))
            assert nodes[0].node._parts.peers.links[nodes[1].id].connection is connection
            await load.end()

    run(story, tls=tls)


class Stranger(asyncio.Protocol):
    def __init__(self) -> None:
        self.cut_off = asyncio.Event()

    def connection_lost(self, exc: Exception | None) -> None:
        self.cut_off.set()


@pytest.mark.parametrize(("drips", "tls"), [(True, True), (True, False), (False, True)])
def test_a_stranger_at_the_address_of_a_member_gets_no_more_time_however_often_it_comes(drips: bool, tls: bool) -> None:
    async def story() -> None:
        async with cluster(2) as c:
            await disconnect(c)

            async def seconds_until_cut_off(_: Node) -> float:
                loop, stranger = asyncio.get_running_loop(), Stranger()
                transport, _protocol = await loop.create_connection(lambda: stranger, *split_address(c.node(0).address))
                started = loop.time()
                transport.write(preamble(LINKS) + (b"\x16\x03\x01\x01\x00" if tls else b"\0\0\x01\0"))
                while not stranger.cut_off.is_set():
                    if drips:
                        transport.write(b"\0")
                    with contextlib.suppress(TimeoutError):
                        await asyncio.wait_for(stranger.cut_off.wait(), 0.2)
                return loop.time() - started

            for _ in range(3):
                assert await c.node(1).run(seconds_until_cut_off) == pytest.approx(LIMIT, abs=0.05)

    run(story, tls=tls)


def test_a_slow_dial_keeps_the_right_of_way_once_and_only_after_its_hello() -> None:
    dial = SlowDial()
    assert dial.gives_way()
    dial.has_sent_hello = True
    assert [dial.gives_way(), dial.gives_way()] == [False, True]


@pytest.mark.parametrize(
    ("address", "host", "expected"),
    [
        ("10.0.0.1:7400", "10.0.0.1", True),
        ("10.0.0.1:7400", "::ffff:10.0.0.1", True),
        ("10.0.0.1:7400", "10.0.0.2", False),
        ("[fd00::1]:7400", "fd00::1", True),
        ("[FD00:0:0::0001]:7400", "fd00::1", True),
        ("[fd00::1]:7400", "fd00::2", False),
        ("[::ffff:10.0.0.1]:7400", "10.0.0.1", True),
        ("[::ffff:a00:1]:7400", "::ffff:10.0.0.1", True),
        ("[fe80::1%en0]:7400", "fe80::1%eth0", True),
        ("10.0.0.1:7400", "", False),
        ("shop-0.shop:7400", "10.0.0.2", True),
    ],
)
def test_only_members_that_may_be_at_a_host_are_dialled_back(address: str, host: str, expected: bool) -> None:
    assert may_run_at(Member("a", address), host) == expected


async def test_another_thread_connects_and_sends_the_preamble() -> None:
    stop = asyncio.Event()

    async def idle(_: object) -> None:
        await stop.wait()

    thread = LoopThread("connecting", idle, lambda _: None)
    call: Callable[[Callable[[], None]], None] = thread.call
    thread.start()
    try:
        with socket.create_server(("127.0.0.1", 0)) as server:
            address = f"127.0.0.1:{server.getsockname()[1]}"
            with await connect_in_thread(call, address, 30), server.accept()[0] as accepted:
                assert accepted.recv(100) == preamble(LINKS)

            abandoned = asyncio.create_task(connect_in_thread(call, address, 30))
            await asyncio.sleep(0)
            abandoned.cancel()
            with server.accept()[0] as accepted:
                assert accepted.recv(100) == preamble(LINKS)
                assert await asyncio.to_thread(accepted.recv, 100) == b""
        with pytest.raises(OSError, match="port"):
            await connect_in_thread(call, "no port", 30)
    finally:
        thread.call(stop.set)
        thread.join()
