"""`LedgerRows`: the rows of a node's report about the ledgers that it answers for; see `jobs.oversight`.

All counts are in the heads. Only the latest job of each cause of failure is read from the store, as an example.
"""

import asyncio
import contextlib
import math
from collections.abc import Iterator
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.errors import StoreError

from ...actors.job_target import JOB_HANDLER
from ..jobs.ledger.head import SECOND, LedgerHead, WaitingTimes
from ..jobs.ledger.keys import JobList
from ..jobs.ledger.records import JobRecord
from ..jobs.listing import JobListing, ids_of
from ..jobs.oversight import stuck_row
from ..jobs.service import JobService
from .job_rows import slots_of
from .shapes import FailedJobsRow, FailureRow, LostNodeJobRow, RunQueueRow, WaitingJobsRow
from .wording import clipped

STORE_SECONDS = 0.4
"""Seconds for which a report waits for the store. After that it uses what the earlier ones have read."""

EXAMPLES_KEPT = 10.0
"""Seconds for which the example of a blocked job serves. The head says when the other lists have changed."""

SEARCHED = 1000
"""Among how many of a list's latest jobs the examples are looked for."""

LOST_NODES_REPORTED = 3
"""The number of lost nodes from which a job is reported, because it may be killing them."""


class _Examples:
    """The latest job of each exception in one list."""

    def __init__(self) -> None:
        self.jobs: dict[str, JobRecord] = {}
        self.counts = ""
        """The list's counts at the time of the last read."""
        self.expires = -math.inf


async def _search_examples(listing: JobListing, head: LedgerHead, name: JobList) -> dict[str, JobRecord]:
    latest: dict[str, JobRecord] = {}
    searched = 0
    async for page in listing.pages_in(head, name, 1):
        for job in page:
            latest.setdefault(job.record.exception, job.record)
        searched += len(page)
        if searched >= SEARCHED or latest.keys() >= head.causes.get(name, {}).keys():
            break
    return latest


class LedgerRows:
    """Describes ledgers. Call `refresh` before the other methods."""

    def __init__(self, service: JobService) -> None:
        self._service = service
        self._oversight = service.oversight
        self._heads: dict[str, LedgerHead] = {}
        self._examples: dict[tuple[str, JobList], _Examples] = {}
        self._reading: asyncio.Task[None] | None = None

    async def refresh(self) -> None:
        """Read what is not in memory."""
        self._heads = self._oversight.heads()
        if not (self._oversight.answers_for_unowned or any(head.counts for head in self._heads.values())):
            return
        if self._reading is None or self._reading.done():
            self._reading = self._service.host.background(self._read())
        await asyncio.wait([self._reading], timeout=STORE_SECONDS)
        self._heads = self._oversight.heads()

    async def _read(self) -> None:
        with contextlib.suppress(StoreError):  # The report says that the store is failing.
            if self._oversight.answers_for_unowned:
                await self._oversight.refresh()
            heads = self._oversight.heads()
            self._examples = {
                (function, name): self._examples.get((function, name)) or _Examples()
                for function, head in heads.items()
                for name in (JobList.BLOCKED, JobList.FAILED, JobList.RETRYING)
                if name in head.counts
            }
            for function, name in self._examples:
                await self._read_examples(function, name, heads[function])

    async def _read_examples(self, function: str, name: JobList, head: LedgerHead) -> None:
        examples = self._examples[function, name]
        causes = head.causes.get(name, {})
        counts = repr((head.counts.get(name), causes))
        if counts == examples.counts and (causes or monotonic() < examples.expires):
            return
        listing = self._oversight.listing(function)
        named = await listing.with_ids(id for _, _, id in causes.values() if id)
        latest = {job.record.exception: job.record for job in named if job.record.listed_in is name}
        if not causes or latest.keys() < causes.keys():
            latest = await _search_examples(listing, head, name) | latest
        # A rare cause may be hidden behind a frequent one by now.
        examples.jobs = {cause: job for cause, job in examples.jobs.items() if cause in causes} | latest
        examples.counts = counts
        examples.expires = monotonic() + EXAMPLES_KEPT

    def _limit(self, function: str) -> int | None:
        return slots_of(self._service.host.classes, self._oversight.class_of(function))

    def queue_names(self) -> list[str]:
        """Return the names of the queues that the node answers for. Those that `queues` leaves out are idle."""
        unused = self._service.unused - self._service.ledgers.keys()
        return [f"{function}.{JOB_HANDLER}" for function in sorted({*self._heads, *unused})]

    def queues(self) -> Iterator[RunQueueRow]:
        """Describe the queues that are in use. The jobs of a node that is no member count as queued."""
        now = self._service.host.wall_clock.now()
        for function, head in self._heads.items():
            grants = head.grants()
            has_pause = head.is_paused or head.has_old_pause  # The former queue would show a pause that has ended.
            if not (grants or head.waiting_times.periods or has_pause or head.counts.keys() - {JobList.DELAYED}):
                continue
            running = self._oversight.listing(function).running(head)
            lost = WaitingTimes(sorted([token, 1] for id, (_, token) in grants.items() if id not in running))
            row: RunQueueRow = {
                "name": f"{function}.{JOB_HANDLER}",
                "limit": self._limit(function),
                "running": len(running),
                "blocked": 0,
                "queued": head.waiting_times.total + lost.total,
                "oldest_wait_seconds": round(max(head.waiting_times.oldest_wait(now), lost.oldest_wait(now)), 3),
                "is_ledger": True,
            }
            if head.is_paused:
                row["paused"] = True
            yield row

    def failed_jobs(self) -> Iterator[FailedJobsRow]:
        """Count the jobs that wait for an operator."""
        for function, head in self._heads.items():
            if failed := head.counts.get(JobList.FAILED):
                yield {"name": f"{function}.{JOB_HANDLER}", "limit": self._limit(function) or 0, "failed": failed}

    def waiting_jobs(self) -> Iterator[WaitingJobsRow]:
        """Count the retrying and the blocked jobs."""
        for function, head in self._heads.items():
            retrying = head.counts.get(JobList.RETRYING, 0)
            blocked = head.counts.get(JobList.BLOCKED, 0)
            if retrying or blocked:
                limit = self._limit(function) or 0
                yield {"name": f"{function}.{JOB_HANDLER}", "limit": limit, "retrying": retrying, "blocked": blocked}

    def causes(self, name: JobList) -> Iterator[FailureRow]:
        """Describe the failed or the retrying jobs, by their function and exception."""
        for function, head in self._heads.items():
            examples = self._examples.get((function, name), _Examples()).jobs
            for exception, (count, first_stamp, _) in head.causes.get(name, {}).items():
                job = examples.get(exception)
                yield {
                    "actor_class": function,
                    "method": JOB_HANDLER,
                    "exception": exception,
                    "count": count,
                    "first_at": first_stamp / SECOND,
                    "last_at": max(first_stamp, 0 if job is None else job.stamp) / SECOND,
                    "error": clipped(exception if job is None else job.error or ""),
                    "unique_id": "" if job is None else ids_of(job)[1],
                }

    def stuck_examples(self) -> list[dict[str, Any]]:
        """Describe some blocked and failed jobs as stuck messages."""
        return [
            stuck_row(function, job)
            for (function, name), examples in self._examples.items()
            if name is not JobList.RETRYING and function in self._heads and name in self._heads[function].counts
            for job in examples.jobs.values()
        ]

    def lost_node_jobs(self) -> list[LostNodeJobRow]:
        """Describe the jobs that have been running on several lost nodes, those with most first."""
        rows: list[LostNodeJobRow] = []
        for function, head in self._heads.items():
            ledger = self._service.ledgers.get(function)
            for job in () if ledger is None else map(ledger.jobs.items.get, [*head.grants(), *head.aside]):
                if job is not None and job.lost_nodes >= LOST_NODES_REPORTED:
                    rows.append({"name": clipped(function), "id": job.id, "lost_nodes": job.lost_nodes})
                    if job.task is not None:
                        rows[-1]["task"] = clipped(job.task)
        return sorted(rows, key=lambda row: -row["lost_nodes"])
