"""`Scraper`: collects the series of a node, and of the workers that share its HTTP port.

Each node computes its own series, so they do not depend on which worker receives the request.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import cast

from ringcast.version import __version__

from ..reports.errors import NoAnswerError
from ..reports.shapes import Report
from ..reports.validation import validator
from .bridge import on_loop
from .exposition import process_series
from .ports import FEATURE
from .series import ClassSeries, Series, node_series, series
from .vitals import Vitals

VERB = "metrics"
WORKER_TIMEOUT = 0.5


class Scraper:
    """Answers the scrapes of one run of a node."""

    def __init__(self, vitals: Callable[[], Vitals], port_identity: str | None = None) -> None:
        """With a `port_identity`, answer for all members that announce it, and let them ask this node."""
        self.reports = vitals().reports
        self._vitals, self._port_identity = vitals, port_identity
        self._classes = ClassSeries()
        self._report: Report | None = None
        self._latest: list[Series] = []
        if port_identity is not None:
            vitals().calls.verbs[VERB] = self._own

    async def scrape(self) -> dict[str, list[Series]]:
        """Return the series by node id. If the loop is blocked, return this node's last ones and its present health."""
        vitals = self._vitals()
        members = list(self.reports.host.kinds.members.values())
        others = [
            one.id for one in members if one.id != vitals.id and one.features.get(FEATURE, "") == self._port_identity
        ]
        try:
            found = await on_loop(vitals, partial(self._gather, vitals, others))
            missing = 1 + len(others) - len(found)
        except NoAnswerError:
            found, missing = {vitals.id: self._latest + self._health()}, 1 + len(others)
        return {node: [*own, series("scrape_missing", missing)] for node, own in found.items()}

    async def _gather(self, vitals: Vitals, others: list[str]) -> dict[str, list[Series]]:
        answers = await asyncio.gather(self._own(), *(_of_worker(vitals, node) for node in others))
        return {node: answer for node, answer in zip([vitals.id, *others], answers, strict=True) if answer}

    async def _own(self) -> list[Series]:
        report = await self.reports.report()
        if self._report is None or report["clock"] > self._report["clock"]:
            self._report = report
            self._latest = [*node_series(report), *self._classes.update(report["classes"]), *process_series()]
        return self._latest + self._health()

    def _health(self) -> list[Series]:
        """Return the series that need no report. Thread-safe."""
        return [
            series("node_info", 1, version=__version__, cluster=self.reports.node.cluster),
            series("ready", not self._vitals().not_ready),
            series("event_loop_stall_seconds_max", self.reports.longest_stall()),
        ]


async def _of_worker(vitals: Vitals, node: str) -> list[Series]:
    try:
        async with asyncio.timeout(WORKER_TIMEOUT):
            answer = await vitals.calls.call(node, VERB, seconds=WORKER_TIMEOUT)
    except Exception:  # whatever the other node raised, it counts as missing
        return []
    return cast("list[Series]", answer) if validator(list[Series])(answer) else []
