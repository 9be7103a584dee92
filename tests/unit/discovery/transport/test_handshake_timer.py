"""A handshake's time runs out as that of a plain timer, except while this node keeps the peer waiting."""

from __future__ import annotations

import asyncio
from typing import cast

import pytest

from ringcast import Node
from ringcast.discovery.transport.handshake_timer import TICKS, HandshakeTimer
from ringcast.runtime.simulation.loop import VirtualLoop
from ringcast.testing import cluster, run


def seconds_until_expiry(iteration: float, *, begins_at: float = 0.0, restart_at: float | None = None) -> float:
    """Run a timer of 3 s on a loop whose iterations take `iteration` seconds."""

    async def measure(_: Node) -> float:
        loop, expired_at = asyncio.get_running_loop(), list[float]()
        start = loop.time()
        timer = HandshakeTimer(3.0, lambda: expired_at.append(loop.time()), lambda: loop.time() >= start + begins_at)
        if restart_at is not None:
            loop.call_later(restart_at, timer.restart)
        while not expired_at:
            cast("VirtualLoop", asyncio.get_running_loop()).block(iteration)
            await asyncio.sleep(0 if iteration else 0.1)
        timer.restart()
        await asyncio.sleep(5)
        [at] = expired_at
        return at - start

    async def story() -> float:
        async with cluster(1) as c:
            return await c.node(0).run(measure)

    return run(story)


@pytest.mark.parametrize("begins_at", [0.0, 2.9, 99.0])
def test_on_a_free_loop_it_is_a_plain_timer(begins_at: float) -> None:
    assert seconds_until_expiry(0.0, begins_at=begins_at) == pytest.approx(3.0, abs=0.01)


def test_a_completed_step_gets_the_whole_time_again() -> None:
    assert seconds_until_expiry(0.0, restart_at=2.2) == pytest.approx(5.2, abs=0.01)


def test_on_a_slow_loop_a_handshake_that_has_begun_gets_several_iterations() -> None:
    assert TICKS * 4.0 <= seconds_until_expiry(4.0) <= 2 * TICKS * 4.0 + 0.1


def test_on_a_slow_loop_a_peer_that_has_not_begun_gets_one_last_read() -> None:
    assert seconds_until_expiry(1.0, begins_at=99.0) <= 3.0 + 3 * 1.0 + 0.1


def test_a_peer_whose_first_message_is_read_at_the_last_moment_goes_on() -> None:
    assert seconds_until_expiry(4.0, begins_at=9.0) >= TICKS * 4.0
