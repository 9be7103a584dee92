"""`Scraper`: collects the series of a node, and of the workers that share its HTTP port.

Each node computes its own series, so they do not depend on which worker receives the request.
"""

import asyncio
import contextvars
import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, cast

from ringcast.system.own_threads import run_in_own_thread
from ringcast.version import __version__

from ...discovery.features import HTTP
from ..reports.errors import NoAnswerError
from ..reports.job_rows import job_queues_of
from ..reports.rates import Load
from ..reports.shapes import NodeReport
from ..reports.validation import validator
from ..transport import rpc
from .application_metrics import Family, application_families
from .bridge import BLOCKED, on_loop
from .exposition import process_series, render
from .series import (
    ClassSeries,
    EndedJobSeries,
    Series,
    finding_series,
    node_series,
    response_series,
    series,
    usage_series,
)
from .server import THREAD
from .vitals import Vitals

WORKER_TIMEOUT = 0.5


class Scraper:
    """Answers the scrapes of one instance of a node."""

    def __init__(self, vitals: Callable[[], Vitals], port_identity: str | None = None) -> None:
        """With a `port_identity`, answer for all members that announce it, and let them ask this node."""
        self.reports = vitals().reports
        self._vitals = vitals
        self._port_identity = port_identity
        self._classes = ClassSeries()
        self._ended_jobs = EndedJobSeries()
        self._report: NodeReport | None = None
        self._latest: list[Series] = []
        if port_identity is not None:
            vitals().calls.serve(rpc.METRICS, self._own)
            vitals().calls.serve(rpc.APPLICATION_METRICS, _application)

    async def scrape(self, accept: str) -> tuple[bytes, str]:
        """Return the metrics and their content type. A blocked node repeats its last ones, with its present health."""
        vitals = self._vitals()
        members = list(self.reports.host.members.values())
        others = [
            one.id for one in members if one.id != vitals.id and one.features.get(HTTP, "") == self._port_identity
        ]
        try:
            found, application = await on_loop(vitals, partial(self._gather, vitals, others))
            missing = 1 + len(others) - len(found)
        except NoAnswerError:
            found = {vitals.id: self._latest + self._health()}
            application = {}
            missing = 1 + len(others)
        found = {node: [*own, series("scrape_missing", missing)] for node, own in found.items()}
        return render(found, accept, {**application, vitals.id: await _application()})

    async def _gather(
        self, vitals: Vitals, others: list[str]
    ) -> tuple[dict[str, list[Series]], dict[str, list[Family]]]:
        answers, application = await asyncio.gather(
            asyncio.gather(self._own(), *(_of_worker(vitals, node, rpc.METRICS(), list[Series]) for node in others)),
            asyncio.gather(*(_of_worker(vitals, node, rpc.APPLICATION_METRICS(), list[Family]) for node in others)),
        )
        found = {node: answer for node, answer in zip([vitals.id, *others], answers, strict=True) if answer}
        return found, dict(zip(others, application, strict=True))

    async def _own(self) -> list[Series]:
        report, own_queues = await self.reports.report_with_queues()
        if self._report is None or report["clock"] > self._report["clock"]:
            load = Load(self._report or report, report)
            self._report = report
            self._latest = [*node_series(report, own_queues), *usage_series(report)]
            self._latest += [*finding_series(load), *process_series()]
            self._latest += self._classes.update(report["classes"])
            hosted = job_queues_of(self.reports.hosted_names())
            self._latest += self._ended_jobs.update(self.reports.durable.runs.ended_jobs.tallies, hosted)
        return self._latest + self._health()

    def _health(self) -> list[Series]:
        """Return the series that need no report. Thread-safe."""
        stall = self._vitals().stall()
        return [
            series("findings", stall is not None and stall[0] >= BLOCKED, rule="blocked"),
            *response_series(self.reports.responses),
            series("node_info", 1, version=__version__, cluster=self.reports.node.cluster),
            series("ready", not self._vitals().not_ready),
            series("event_loop_stall_seconds_max", self.reports.longest_stall()),
        ]


async def _application() -> list[Family]:
    if threading.current_thread().name == THREAD:  # no actor runs here
        return application_families()
    return await run_in_own_thread(contextvars.copy_context().run, application_families)


async def _of_worker[T](
    vitals: Vitals, node: str, request: rpc.RpcRequest[Sequence[object]], shape: type[list[T]]
) -> list[T]:
    try:
        async with asyncio.timeout(WORKER_TIMEOUT):
            answer = await vitals.calls.call(node, request, seconds=WORKER_TIMEOUT)
    except Exception:  # whatever the other node raised, it counts as missing
        return []
    return cast("list[T]", answer) if validator(cast(Any, shape))(answer) else []
