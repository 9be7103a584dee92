"""`LoopBridge`: asks the actors' event loop from the HTTP thread, and falls back on the watchdog if it is blocked."""

import asyncio
import time
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from ringcast._timing.clock import monotonic

from ..reports.attention import blocked
from ..reports.errors import BlockedError, NoAnswerError
from ..reports.overview import Overview, build_overview
from .vitals import Vitals

BLOCKED = 0.6
"""A loop whose heartbeat is this many seconds late is not waited for. A request then takes less than a second."""
LIMIT = 5.0
"""Seconds to wait for a loop that is running. It may have many actors to count, or wait for silent members."""
POLL = 0.1


async def on_loop[T](vitals: Vitals, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Run `work` on the actors' loop, and return its result.

    Raises:
        NoAnswerError: If the node is not running or does not answer; `BlockedError` if its loop is blocked.
    """
    if vitals.loop is asyncio.get_running_loop():
        return await work()
    _require_moving(vitals)  # first, so that requests do not pile up behind a blocked loop
    if vitals.loop is None or not vitals.loop.is_running():
        raise NoAnswerError("; ".join(vitals.not_ready) or "the node's event loop is not running")
    answer = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work(), vitals.loop))
    end = monotonic() + LIMIT
    try:
        while not answer.done() and monotonic() < end:
            _require_moving(vitals)
            await asyncio.wait([answer], timeout=POLL)
        if not answer.done() or answer.cancelled():
            raise NoAnswerError(f"node {vitals.id} gave no answer within {LIMIT:g} s: it is overloaded, or stopping")
        return answer.result()
    finally:
        answer.cancel()


def _require_moving(vitals: Vitals) -> None:
    if (stall := vitals.stall()) is not None and stall[0] >= BLOCKED:
        raise BlockedError(vitals.id, *stall)


class LoopBridge:
    """The dashboard's `Source` inside a node."""

    def __init__(self, vitals: Callable[[], Vitals]) -> None:
        """Read from the node that `vitals` describes."""
        self._vitals = vitals
        self._last: Overview | None = None

    async def overview(self) -> Mapping[str, object]:
        """Return the overview. While the loop is blocked, return the last one with ``blocked`` added."""
        vitals = self._vitals()

        async def build() -> Overview:
            return await vitals.reports.observer.overview()

        try:
            self._last = await on_loop(vitals, build)
        except BlockedError as error:
            last = self._last or build_overview([], time.time())
            summary = f"the event loop of node {error.node} stands still (it is blocked)"
            return {
                **last,
                "cluster": vitals.reports.node.cluster,
                "summary": summary,
                "attention": [blocked(error)],
                "causes": {"summary": summary, "attention": [blocked(error)], "omitted": 0},
                "other_causes": [],
                "omitted": {**last["omitted"], "attention": 0, "other_causes": 0},
                "blocked": error.stall,
            }
        return self._last

    async def why(self, name: str) -> Mapping[str, object]:
        """Explain an actor."""
        vitals = self._vitals()

        async def explain() -> Mapping[str, object]:
            return await vitals.reports.observer.why(name)

        return await on_loop(vitals, explain)

    async def runs(self, query: Mapping[str, str]) -> Mapping[str, object]:
        """List runs, or describe one."""
        vitals = self._vitals()

        async def search() -> Mapping[str, object]:
            return await vitals.reports.observer.runs(query)

        return await on_loop(vitals, search)
