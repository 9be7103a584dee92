"""Work that is over leaves nothing for the garbage collector, and nor does the deactivation of its actors.

The nodes run in virtual time. A simulation turns the collector off, and hides all objects that are older than itself.
"""

from __future__ import annotations

import asyncio
import gc

import pytest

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

        async def do_work(number: int) -> None:
            await caller.run(lambda node: work.KINDS[kind](node, number))
            await asyncio.sleep(UNTIL_ALL_HAVE_GONE)
            assert work.active_actors(c.node(0).node) == []

        await do_work(0)  # The first use of a feature may import modules and make classes.
        gc.collect()
        await do_work(1)
        cycles = collect_cycles()
        assert not cycles, "\n".join(cycles)
