"""Measures how soon the keys of a killed or unreachable node answer elsewhere."""

from __future__ import annotations

import time
from collections.abc import AsyncGenerator
from typing import Any

from tests.namespaces import lan

from .cluster import asked, cluster, shuffled
from .figures import Figure, seconds
from .network import heal, silent, why_not
from .process import NodeProcess

__all__ = ["kills", "silences"]

KEYS = range(100)
_ANSWER = "its actors answer again"


async def kills(rounds: int) -> AsyncGenerator[Figure]:
    """Kill owners by SIGKILL."""
    times = await killed(5, rounds)
    yield _figure(f"SIGKILL of one of five, {rounds} times", times)
    times = await killed(5, rounds, trust_refused=False)
    yield _figure(f"  without evidence of death, {rounds} times", times)
    times = await killed(2, rounds)
    yield _figure(f"  one of two, {rounds} times", times)


async def silences(rounds: int) -> AsyncGenerator[Figure]:
    """Drop all packets of an owner's machine."""
    what = f"a machine falls silent, {rounds} times"
    if (reason := why_not()) is not None:
        yield Figure(what, reason, _ANSWER)
        return
    times = await silenced(rounds)
    yield _figure(what, times)


def _figure(what: str, times: list[float]) -> Figure:
    return Figure(what, f"{seconds(times)} ({len(times)} keys)", _ANSWER, bool(times))


async def killed(count: int, rounds: int, **config: Any) -> list[float]:
    """Kill one node in each round, and ask its keys from the other nodes.

    Returns:
        The seconds from the kill to the first answer, for each key in each round.
    """
    times: list[float] = []
    async with cluster(count, **config) as found:
        for number in range(rounds):
            victim = shuffled(found.processes, number)[0]
            others = found.others(victim)
            keys = (await found.owners(KEYS, others[0]))[victim.node_id]
            await asked(others, keys)
            replacement = await found.prepared()
            at = await victim.killed()
            times += [row[1] - at for row in await asked(others, keys, 20.0)]
            found.drop(victim)
            await found.settled()
            await found.join(replacement)
    return times


async def silenced(rounds: int) -> list[float]:
    """Like `killed`, but drop all packets of one of five machines."""
    times: list[float] = []
    with lan(5) as hosts:
        async with cluster(5, hosts) as found:
            for number in range(rounds):
                victim = shuffled(found.processes, number)[0]
                others = found.others(victim)
                keys = (await found.owners(KEYS, others[0]))[victim.node_id]
                await asked(others, keys)
                times += await _silenced(victim, others, keys)
                await found.settled()
    return times


async def _silenced(victim: NodeProcess, others: list[NodeProcess], keys: list[int]) -> list[float]:
    assert victim.host is not None, "the node runs in a network namespace"
    at = time.monotonic()
    silent(victim.host)
    try:
        return [row[1] - at for row in await asked(others, keys, 20.0)]
    finally:
        heal(victim.host)
