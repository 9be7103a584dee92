"""`JobOversight`: the ledgers for which a node answers to operators, and their failed and blocked jobs.

A node answers for those that it owns. The member with the store that has the lowest id also answers for those that
nobody owns, because no member hosts their function or has its device. So the counts of all nodes add up.
"""

import contextlib
from collections.abc import AsyncIterator, Callable, Collection
from typing import TYPE_CHECKING, Any

from ringcast.errors import ConfigError, RingcastError, StoreError

from ...actors.job_target import JOB_HANDLER
from ...actors.ref import display
from ..activation.placement.class_names import stored_name
from ..durable.workflows.handles.listing import PAGE
from .found_job import FoundJob
from .ledger.directory import listed_functions
from .ledger.head import LedgerHead
from .ledger.keys import JobList
from .ledger.records import BLOCKED, JobRecord
from .listing import JobListing, ids_of

if TYPE_CHECKING:
    from ..activation.placement.hosted_classes import HostedClass
    from .operator_requests import JobRequests
    from .service import JobService

_STUCK = (JobList.BLOCKED, JobList.FAILED)


class JobOversight:
    """One node's view of the ledgers, for reports and for ``ringcast state``.

    Attributes:
        unowned: The heads of the ledgers that have jobs and no owner, as of the last `refresh`.
    """

    def __init__(self, service: JobService) -> None:
        self.unowned: dict[str, LedgerHead] = {}
        self._service = service
        self._host = service.host
        self._store = service.store

    def requests(self, function: str) -> JobRequests:
        """Return an operator's access to the jobs of the function with a stored name."""
        from .operator_requests import JobRequests  # Most nodes never need it.

        return JobRequests(self._service, function)

    def class_of(self, function: str) -> HostedClass:
        """Return the class of the function with a stored name. This node need not have it."""
        ledger = self._service.ledgers.get(function)
        return self._service.class_named(function) if ledger is None else ledger.function.actor_class

    def listing(self, function: str) -> JobListing:
        """Return the reader of a function's jobs."""
        return JobListing(self._host, self._store, function)

    async def erase(self, actor_class: HostedClass, key: object) -> tuple[bool, str]:
        return await self.requests(self._service.function(actor_class).stored_name).erase(key)

    async def holder_of(self, actor_class: HostedClass, key: object) -> str | None:
        """Return the member that runs the job at an actor's key. None if there is none, or the store cannot tell."""
        if not actor_class.is_job or self._store.store_id is None:
            return None
        listing = self.listing(stored_name(actor_class.actor))
        with contextlib.suppress(ConfigError, StoreError):
            for id, (node, _) in listing.running(await listing.head()).items():
                if id == key:
                    return node
        return None

    # ---- which ledgers ----

    @property
    def answers_for_unowned(self) -> bool:
        """Whether this node counts the jobs of the ledgers that nobody owns."""
        with_store = (member.id for member in self._host.members.values() if member.store and not member.leaving)
        return min(with_store, default=None) == self._host.node_id

    async def refresh(self) -> None:
        """Bring `unowned` up to date, or raise `StoreError`."""
        if self._store.store_id is None:
            return
        unowned: dict[str, LedgerHead] = {}
        with contextlib.suppress(ConfigError):  # A custom store may keep no items.
            names = [one for one in await listed_functions(self._store, self._service.cluster) if self._is_unowned(one)]
            for name in await self._store.without_names_of_others(names):
                head = await self.listing(name).head()
                has_ended_jobs = head.last_expiry > self._host.wall_clock.earliest()
                if head.waiting_times.periods or head.counts or head.grants() or has_ended_jobs:
                    unowned[name] = head
        self.unowned = unowned

    def _is_unowned(self, function: str) -> bool:
        return self._service.owner_of(self._service.class_named(function)) is None

    def heads(self) -> dict[str, LedgerHead]:
        """Return the heads of the ledgers that this node answers for, by the names of their functions."""
        ledgers = self._service.ledgers.items()
        heads = {name: ledger.jobs.head for name, ledger in ledgers if ledger.is_loaded and not ledger.is_closed}
        if self.unowned and self.answers_for_unowned:
            heads |= {name: head for name, head in self.unowned.items() if self._is_unowned(name)}
        return heads

    # ---- failed and blocked jobs; see `durable.inspection.unsent` ----

    def count_stuck(self) -> int:
        """Return the number of those jobs."""
        return sum(head.counts.get(name, 0) for head in self.heads().values() for name in _STUCK)

    def count_blocked(self) -> int:
        """Return how many of them are blocked."""
        return sum(head.counts.get(JobList.BLOCKED, 0) for head in self.heads().values())

    async def describe_stuck(self, limit: int) -> list[dict[str, Any]]:
        """Describe up to `limit` of them, the blocked ones first."""
        rows: list[dict[str, Any]] = []
        async for function, jobs in self._pages(_STUCK):
            rows += (stuck_row(function, job.record) for job in jobs)
            if len(rows) >= limit:
                break
        return rows[:limit]

    async def retry_or_drop(
        self, ids: Collection[str] | None, on_progress: Callable[[int], None] | None, *, is_retry: bool
    ) -> tuple[list[str], list[str]]:
        """Change the jobs with these ids, or all that have failed. Return their ids, and any errors."""
        changed: list[str] = []
        errors: dict[str, None] = {}
        # A blocked job is only dropped, and only by its id.
        pages = self._pages([JobList.FAILED] if is_retry or ids is None else _STUCK)
        while True:
            try:
                function, page = await anext(pages)
                named = {id: job for job in page for id in _names_of(job.record, ids)}
                are_changed = await self.requests(function).change([*named.values()], "retry" if is_retry else "erase")
            except StopAsyncIteration:
                break
            except RingcastError as error:  # After a failed read, there is no further page.
                errors[str(error)] = None
                continue
            changed += (id for id, is_changed in zip(named, are_changed, strict=True) if is_changed)
            if on_progress is not None:
                on_progress(sum(are_changed))
            if ids is not None and len(changed) == len(ids):
                break
        return changed, list(errors)

    async def _pages(self, lists: Collection[JobList]) -> AsyncIterator[tuple[str, list[FoundJob]]]:
        """Yield the jobs in some lists, with the names of their functions."""
        heads = self.heads()
        for name in lists:
            for function, head in heads.items():
                async for jobs in self.listing(function).pages_in(head, name, PAGE):
                    yield function, jobs


def _names_of(job: JobRecord, ids: Collection[str] | None) -> list[str]:
    """Return the id by which an operator has named a job, if any. None stands for all ids."""
    _, unique_id = ids_of(job)
    return [id for id in (unique_id, job.id) if ids is None or id in ids][:1]


def stuck_row(function: str, job: JobRecord) -> dict[str, Any]:
    """Describe a failed or blocked job, with the fields of a stuck message."""
    name = display(function, job.id)
    return {
        "actor": name,
        "method": JOB_HANDLER,
        "id": ids_of(job)[1],
        "error": job.error or "",
        "target": name,
        "is_put_aside": True,
        "is_run": True,
        "is_blocked": job.status == BLOCKED,
        "is_job": True,
        "is_grouped": job.status != BLOCKED,
        "tries": 1,
        "waiting": 0,
    }
