"""A node's loop pauses for its other threads only while it is saturated."""

import asyncio

import pytest

from ringcast.runtime.node import gil_sharing
from ringcast.testing import cluster, simulated


def test_saturation_needs_a_long_and_busy_interval() -> None:
    assert gil_sharing.is_saturated(0.24, 0.25)
    assert not gil_sharing.is_saturated(0.1, 0.25)
    assert not gil_sharing.is_saturated(0.001, 0.001)


@simulated
async def test_pauses_follow_the_load() -> None:
    pauses: list[float] = []

    def is_saturated(cpu_seconds: float, seconds: float) -> bool:
        return is_busy

    async with cluster(1, hosts=[]):
        assert not gil_sharing.is_saturated(1, 1)  # real CPU time must not affect a simulation
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(gil_sharing, "sleep", pauses.append)
            patch.setattr(gil_sharing, "is_saturated", is_saturated)
            for is_busy in (False, True, False):
                await asyncio.sleep(0.3)
                pauses.clear()
                await asyncio.sleep(1)
                assert len(pauses) == (pytest.approx(40, abs=1) if is_busy else 0)
