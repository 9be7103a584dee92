"""The timeout of a step says so if it could not stop the step's thread."""

from __future__ import annotations

import asyncio
import threading

import pytest

from ringcast import CallTimeout, Node, StepInterrupted
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, use


@pytest.mark.parametrize("once", [False, True])
@pytest.mark.parametrize("is_thread", [False, True])
async def test_only_the_timeout_of_a_thread_names_jobs(is_thread: bool, once: bool) -> None:
    may_end = threading.Event()

    async def script(trip: Trip) -> None:
        if is_thread:
            await trip.context.step("load", asyncio.to_thread, may_end.wait, timeout=0.01, once=once)
        else:
            await trip.context.step("load", asyncio.sleep, 600, timeout=0.01, once=once)

    use(script)
    try:
        async with Node(discovery=[], store="memory:", hosts=[MODULE]) as node:
            with pytest.raises(StepInterrupted if once else CallTimeout) as raised:
                await node.ref(Trip, 1).lenient()
    finally:
        may_end.set()
    for words in ("may still be running", "may never have started", "@job"):
        assert (words in str(raised.value)) == is_thread
