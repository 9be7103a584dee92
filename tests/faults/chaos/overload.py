"""Asks one actor more often than it can answer, from its own node and from another, beside a quiet key."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator

from .cluster import cluster
from .figures import Ask, Figure, asks_of
from .process import NodeProcess

__all__ = ["overload"]

TURN = 0.1
"""Seconds that a turn takes on average. Each takes up to twice as long."""

TIMEOUT = 2.0


async def overload(lasts: float) -> AsyncGenerator[Figure]:
    """Offer 3 times the capacity locally, and 10 times from another node, each for the given duration."""
    async with cluster(2) as found:
        owner, other = found.processes
        hot, quiet, *_ = (await found.owners(range(64)))[owner.node_id]
        for where, times, caller, beside in (("its own node", 3, owner, other), ("another node", 10, other, owner)):
            await beside.do("asks", keys=[quiet], rate=0.2 / TURN, turn=2 * TURN, limit=TIMEOUT)
            flood = await _offered(caller, hot, times, lasts)
            later = await _offered(caller, hot, 0.3, TIMEOUT)
            calm = asks_of(await beside.do("end_asks"))
            share = _useful(flood, min(ask.sent for ask in flood), lasts)
            what = f"{times} times an actor's capacity from {where} for {lasts:.0f} s: answers"
            yield Figure(what, f"{share:.0%} of its time went into answered calls", "85% or more", share >= 0.85)
            yield _none_failed("  calls from one timeout after the load at the latest", later)
            yield _none_failed("  calls to a quiet key beside it", calm)


async def _offered(caller: NodeProcess, key: int, times: float, lasts: float) -> list[Ask]:
    """Return the asks of a load, once all have ended. That takes at most one timeout more."""
    await caller.do("asks", keys=[key], rate=times / TURN, turn=2 * TURN, limit=TIMEOUT)
    await asyncio.sleep(lasts)
    return asks_of(await caller.do("end_asks"))


def _useful(asks: list[Ask], began: float, lasts: float) -> float:
    """Return the share of a period that was spent in the turns of answered asks."""
    end = began + lasts
    return sum(max(min(ask.ended, end) - ask.began, 0.0) for ask in asks if ask.began and ask.ended) / lasts


def _none_failed(what: str, asks: list[Ask]) -> Figure:
    failed = sum(ask.error is not None for ask in asks)
    return Figure(what, f"{failed} of {len(asks)} failed", "none fails", bool(asks) and not failed)
