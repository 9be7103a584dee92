"""Disturbs a body at each of its awaits, on a fast path and on the ordinary one, and compares what happens.

A disturbance comes at a fixed time. Each *case* is the body, stretched so that it is at another await by then. So all
cases of a body can share one cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Callable, Iterator

from ringcast.testing import Cluster, run
from tests.simulation.fast_paths.bodies import Body, BodyPart, BodyRun, describe

Player = Callable[[list[Body], bool], list[list[str]]]
"""Takes the cases and whether to use the fast path. Returns what was observed in each case."""

SHORTEST_WAIT = 0.05
"""Seconds that an await must last to be aimed at."""

POSITIONS = (0.5, 0.27, 0.81)
"""When a disturbance comes, as a fraction of its await.

The paths differ by some milliseconds, which can decide a race with a timer of the body. So a difference counts only if
it shows at each position.
"""


def waits_of(body: Body) -> list[tuple[float, float]]:
    """Return the periods between the events of an undisturbed call."""
    undisturbed = BodyRun(body)

    async def call() -> None:
        with contextlib.suppress(Exception, asyncio.CancelledError):
            await asyncio.create_task(undisturbed.call())
        await asyncio.sleep(60)  # for the tasks that it has left behind

    run(call)
    waits = [(start, end) for start, end in itertools.pairwise(undisturbed.times) if end - start > SHORTEST_WAIT]
    return waits or [(0, 1)]


def stretched(body: Body, factor: float) -> Body:
    return tuple(BodyPart(part.kind, round(part.seconds * factor, 5), stretched(part.inner, factor)) for part in body)


def differences(body: Body, play: Player, disturbed_at: float) -> Iterator[str]:
    """Describe each case in which the paths differ. `play` disturbs its cases `disturbed_at` seconds into them."""
    waits = waits_of(body)
    differing: dict[tuple[float, float], str] = {}
    for position in POSITIONS:
        cases = [stretched(body, disturbed_at / (start + position * (end - start))) for start, end in waits]
        results = zip(waits, cases, play(cases, True), play(cases, False), strict=True)
        differing = {
            wait: f"{describe(case)}fast:     {fast}\nordinary: {ordinary}"
            for wait, case, fast, ordinary in results
            if fast != ordinary
        }
        waits = list(differing)
        if not waits:
            return
    yield from differing.values()


async def leave_or_kill(c: Cluster, drain_timeout: float) -> None:
    """Have the node leave, and kill it if a body outlasts the drain by nearly a second.

    Such a body could outlive its node, which a simulation rejects. The paths of jobs also differ from then on, as the
    manual says.
    """
    try:
        await asyncio.wait_for(c.leave(0), drain_timeout + 0.9)
    except TimeoutError:
        await c.kill(0)


async def wait_until_quiet(runs: list[BodyRun]) -> None:
    """Return once nothing has happened for longer than any body sleeps, and than a retry or a restart takes."""
    seconds = max(6, *(_longest_sleep(one.body) + 1 for one in runs))
    while True:
        before = [len(one.trace) for one in runs]
        await asyncio.sleep(seconds)
        if before == [len(one.trace) for one in runs]:
            return


def _longest_sleep(body: Body) -> float:
    return max((max(part.seconds, _longest_sleep(part.inner)) for part in body), default=0)
