"""All connections are probed at the same moments, so an idle event loop does not wake more often in a large cluster."""

from __future__ import annotations

import asyncio
import itertools
import socket
from unittest import mock

import pytest

from ringcast.runtime.simulation import Simulation
from ringcast.runtime.transport import liveness

IDLE_SECONDS = 3
SAME_MOMENT = 0.002
"""Seconds within which callbacks count as one wake-up."""


def idle_node(size: int, monkeypatch: pytest.MonkeyPatch) -> tuple[int, int]:
    """Return how often the application's loop of one idle node wakes, and how many probes it makes."""
    callbacks_at: list[float] = []
    probes: list[socket.socket] = []
    sim = Simulation(1)

    def tcp_info_of(connection: socket.socket) -> bytes:
        """Stand in for the kernel's statistics of a healthy connection, which the simulated network lacks."""
        if sim.world.current is not None and sim.world.current.name == "n0/app":
            probes.append(connection)
        return bytes(64)

    def called(now: float, loop: str, handle: asyncio.Handle) -> None:
        if loop == "n0/app":
            callbacks_at.append(now)

    async def story(sim: Simulation) -> None:
        for number in range(size):  # one after another, so that the connections are of different ages
            await sim.start(f"n{number}")
        await sim.until(lambda: not sim.serves(), 10, "one serving cluster")
        await asyncio.sleep(5)  # until the timers of the handshakes have ended
        callbacks_at.clear()
        probes.clear()
        await asyncio.sleep(IDLE_SECONDS)
        found.append(sum(later - earlier > SAME_MOMENT for earlier, later in itertools.pairwise(callbacks_at)))
        found.append(len(probes))

    found: list[int] = []
    monkeypatch.setattr(liveness, "tcp_info_of", tcp_info_of)
    monkeypatch.setattr(liveness, "tolerate_busy_peer", mock.Mock())
    monkeypatch.setattr(type(sim.world.trace), "called", staticmethod(called))
    sim.run(story)
    wake_ups, probe_count = found
    return wake_ups, probe_count


@pytest.mark.slow
@pytest.mark.thorough
def test_an_idle_loop_wakes_no_more_often_in_a_larger_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    few_wake_ups, few_probes = idle_node(2, monkeypatch)
    many_wake_ups, many_probes = idle_node(8, monkeypatch)
    assert (few_probes, many_probes) == (IDLE_SECONDS, 7 * IDLE_SECONDS)
    assert many_wake_ups <= few_wake_ups + IDLE_SECONDS  # the probes may coincide with another timer in one cluster
    assert many_wake_ups <= 9 * IDLE_SECONDS
