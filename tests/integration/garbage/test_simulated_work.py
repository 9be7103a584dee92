"""Work that is over leaves nothing for the garbage collector, and nor does the deactivation of its actors.

The nodes run in virtual time. A simulation turns the collector off, and hides all objects that are older than itself.
"""

from __future__ import annotations

import asyncio
import copyreg
import gc
import importlib
from functools import partial
from types import TracebackType

import pytest

from ringcast import StoreError, start
from ringcast._timing.cancellation import wait_for_cancelled
from ringcast._timing.yielding import call_after_pause
from ringcast.testing import cluster, simulated

from . import work
from .cycles import collect_cycles

UNTIL_ALL_HAVE_GONE = 20.0
"""Seconds after which the work's actors have been deactivated."""


@pytest.mark.parametrize("place", ["local", pytest.param("remote", marks=pytest.mark.slow)])
@pytest.mark.parametrize("kind", work.KINDS)
@simulated
async def test_work_leaves_no_cycles(kind: str, place: str) -> None:
    async with cluster(1, hosts=[work.__name__]) as c:
        caller = c.node(0) if place == "local" else await c.add(hosts=[])
        for number in range(2):  # The first use of a feature may import modules and make classes.
            gc.collect()
            await caller.run(partial(work.KINDS[kind], number=number))
            await asyncio.sleep(UNTIL_ALL_HAVE_GONE)
            assert work.active_actors(c.node(0).node) == []
        cycles = collect_cycles()
        assert not cycles, "\n".join(cycles)


@pytest.mark.slow  # tblib comes with Dask, in the extra `dev`
@simulated
async def test_a_collection_frees_the_exceptions_that_tblib_has_pickled(monkeypatch: pytest.MonkeyPatch) -> None:
    tblib = importlib.import_module("tblib.pickling_support")
    monkeypatch.setitem(copyreg.dispatch_table, work.Refused, tblib.pickle_exception)
    monkeypatch.setitem(copyreg.dispatch_table, TracebackType, tblib.pickle_traceback)
    async with cluster(1, hosts=[work.__name__]) as c:
        await c.node(0).run(partial(work.failed_task, number=0))
        await asyncio.sleep(UNTIL_ALL_HAVE_GONE)
        gc.collect()
        assert not [each for each in gc.get_objects() if type(each) is work.Refused]


@simulated
async def test_saves_that_the_store_refuses_leave_no_cycles() -> None:
    async with cluster(1, hosts=[work.__name__]) as c:
        account = c.ref(work.Account, "ann")
        await account.add()
        await c.degrade_store(refuses=1.0)
        gc.collect()
        with work.raising(StoreError):
            await account.add()
        await c.heal_store()
        await asyncio.sleep(UNTIL_ALL_HAVE_GONE)
        cycles = collect_cycles()
        assert not cycles, "\n".join(cycles)


@simulated
async def test_actors_that_move_leave_no_cycles() -> None:
    async with cluster(1, hosts=[work.__name__]) as c:
        for key in range(8):
            await c.ref(work.Hooked, key).answer()
            await c.ref(work.Account, key).plan(86_400)
            await start(c.ref(work.Order, key).nap, 86_400)
        gc.collect()
        await c.add()
        assert 0 < len(work.active_actors(c.node(0).node)) < 3 * 8
        await asyncio.sleep(UNTIL_ALL_HAVE_GONE)
        # The start of a node makes some cycles of its own.
        assert [cycle for cycle in collect_cycles() if "Cell" in cycle or "Execution" in cycle] == []


@simulated
async def test_timers_that_repeat_leave_no_cycles() -> None:
    """Only real time makes a backlog pause, and only the HTTP gateway often waits for cancelled tasks."""
    has_paused = asyncio.Event()
    gc.collect()
    call_after_pause(has_paused.set)
    await has_paused.wait()
    await wait_for_cancelled([], 1.0)
    cycles = collect_cycles()
    assert not cycles, "\n".join(cycles)
