"""A report is needed most when the loop is overloaded, so its walk must not starve there."""

import asyncio

import pytest

from ringcast.runtime.reports import walk


async def test_a_walk_finishes_on_a_loop_whose_iterations_are_long(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0.0
    monkeypatch.setattr(walk, "monotonic", lambda: now)

    async def overload() -> None:
        nonlocal now
        while True:
            now += 0.2
            await asyncio.sleep(0)

    load, slices = asyncio.create_task(overload()), walk.Slices()
    for _ in range(200):  # 20 ms of work: 8 s in slices of 0.5 ms
        now += 0.0001
        await slices.pause()
    load.cancel()
    assert now < 1.0
