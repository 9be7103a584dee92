"""Shows operators a node's undelivered messages and failed runs, and retries or drops them.

They come from five places: the outboxes of active actors, the lists of failed runs, the ledgers of jobs, transactional
enqueue, and the rows of inactive senders (see `orphaned_messages`). An entry is *stuck* if it is dead-lettered or holds
up its channel.

Rejected: listing everything from the store. Only a sender's memory has the tries and the latest error of a message that
holds up its channel. Reports and metrics need the counts without a read, and also while the store is unavailable.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from ringcast.errors import StoreError

from .orphaned_messages import OrphanedMessages

if TYPE_CHECKING:
    from ...activation.host import Host
    from ..access.node_store import NodeStore
    from ..enqueue.feature import Enqueuing
    from ..outbox.outbox import Outbox
    from ..outbox.relay import OutboxRelay
    from ..workflows.lifecycle.failed_runs import FailedRuns
    from ..workflows.node_workflows import NodeWorkflows

ACTORS_AT_ONCE = 32
"""How many actors a retry or a drop works on concurrently, so that a backlog does not crowd out live calls."""

LISTED = 1000
"""The most messages that a node lists for an operator."""


class _Result(NamedTuple):
    """The ids that were retried or dropped in one place, and why any others there were not."""

    ids: list[str]
    error: str | None


class StuckJobs(Protocol):
    """The failed and the blocked jobs that a node answers for."""

    async def refresh(self) -> None:
        """Bring the counts up to date, or raise `StoreError`."""

    def count_stuck(self) -> int:
        """Return their number."""
        ...

    def count_blocked(self) -> int:
        """Return how many of them are blocked."""
        ...

    async def describe_stuck(self, limit: int) -> list[dict[str, Any]]:
        """Describe up to `limit` of them as stuck messages, or raise `StoreError`."""
        ...

    async def retry_or_drop(
        self, ids: Collection[str] | None, on_progress: Callable[[int], None] | None, *, is_retry: bool
    ) -> tuple[list[str], list[str]]:
        """Change the jobs with these ids, or all that have failed. Return their ids, and any errors."""
        ...


class Unsent:
    """The answers to `ringcast state unsent`, `retry` and `drop` on one node."""

    jobs: StuckJobs

    def __init__(
        self, host: Host, store: NodeStore, relay: OutboxRelay, runs: NodeWorkflows, enqueuing: Enqueuing
    ) -> None:
        self._enqueuing = enqueuing
        self._host = host
        self._store = store
        self._relay = relay
        self._runs = runs

    def stats(self) -> dict[str, int]:
        """Return the counts of messages for `Node.stats`. Failed runs count as dead-lettered messages."""
        enqueued = self._enqueuing.survey
        waiting = sum(outbox.waiting for outbox in self._relay.outboxes)
        dead_lettered = sum(len(holder.dead_lettered) for holder in self._holders())
        return {
            "messages_sent": self._relay.delivered,
            "messages_unsent": waiting + enqueued.waiting,
            "messages_put_aside": dead_lettered + enqueued.put_aside + self.jobs.count_stuck(),
        }

    def describe_stuck(self, limit: int) -> list[dict[str, Any]]:
        """Describe up to `limit` stuck messages and runs."""
        # Runs that reports also show in groups come last, so that thousands of them do not hide the others.
        single_runs = (run for run in self._stuck_runs() if not run["is_grouped"])
        grouped_runs = (run for run in self._stuck_runs() if run["is_grouped"])
        return list(islice(chain(self._stuck_messages(), single_runs, grouped_runs), limit))

    def describe_dead_lettered(self) -> list[dict[str, Any]]:
        """Describe the dead-lettered messages, without any runs. Of the enqueued ones, only the first are known."""
        return [message for message in self._stuck_messages() if message["is_put_aside"]]

    def count_runs(self) -> int:
        """Return the number of runs and jobs that have failed or are blocked."""
        return sum(len(runs.dead_lettered) for runs in self._runs.failed.values()) + self.jobs.count_stuck()

    def count_stuck(self) -> int:
        """Return the number of stuck messages and runs."""
        still_retried = sum(not message["is_put_aside"] for message in self._stuck_messages())
        return still_retried + self.stats()["messages_put_aside"]

    async def senders(self, rows: list[str]) -> list[str]:
        """Answer `rpc.SENDERS`: return those of some rows whose outbox is open on this node."""
        open_rows = {outbox.row for outbox in self._relay.outboxes}
        return list(open_rows.intersection(rows))

    async def answer(
        self, what: str, ids: list[str] | None, on_progress: Callable[[int], None] | None = None
    ) -> dict[str, Any]:
        """Answer a command, which asks every member.

        Args:
            what: ``unsent``, ``retry sent`` or ``drop sent``.
            ids: The messages and runs to retry or drop, or None for all that are dead-lettered.
            on_progress: Called with the number of changes after each actor. A command that passes it waits for as long
                as the work takes.
        """
        orphaned = OrphanedMessages(self._host, self._store)
        if self._answers_for_inactive_senders():
            await orphaned.search(has_time_limit=on_progress is None)
        if what == "unsent":
            return await self._list(orphaned)
        wanted = None if ids is None else frozenset(ids)
        return await self._retry_or_drop(wanted, orphaned, on_progress, is_retry=what == "retry sent")

    def _answers_for_inactive_senders(self) -> bool:
        """Return whether this is the one member that searches the store, so that no message is reported twice."""
        with_store = [node for node, member in self._host.members.items() if member.store]
        return min(with_store, default=None) == self._host.node_id

    async def _list(self, orphaned: OrphanedMessages) -> dict[str, Any]:
        errors = orphaned.errors + await self._enqueuing.refresh()
        jobs: list[dict[str, Any]] = []
        try:
            await self.jobs.refresh()
            jobs = await self.jobs.describe_stuck(LISTED)
        except StoreError as error:
            errors.append(f"the failed jobs are not listed: {error}")

        stats = self.stats()
        orphaned_messages = orphaned.describe()
        for message in orphaned_messages:
            counter = "messages_put_aside" if message["is_put_aside"] else "messages_unsent"
            stats[counter] += 1
        stats["runs_put_aside"] = self.count_runs()

        entries = self.describe_stuck(LISTED) + orphaned_messages + jobs
        entries.sort(key=lambda entry: entry.get("is_grouped", False))  # Grouped runs stay last.
        listed = entries[:LISTED]
        total = self.count_stuck() + len(orphaned_messages)
        omitted = max(total - len(listed), 0)
        return {"messages": listed, "omitted": omitted, "errors": errors, **stats}

    async def _retry_or_drop(
        self,
        ids: frozenset[str] | None,
        orphaned: OrphanedMessages,
        on_progress: Callable[[int], None] | None,
        *,
        is_retry: bool,
    ) -> dict[str, Any]:
        # These are collected first, because an actor's list of failed runs is rebuilt when it is activated.
        run_ids = {id for runs in self._runs.failed.values() for id in runs.dead_lettered}
        blocked_ids = {run["id"] for run in self._stuck_runs() if run["is_blocked"]}

        results = await self._retry_or_drop_in_actors(ids, on_progress, is_retry=is_retry)
        changed_ids = [id for result in results for id in result.ids]
        errors = [result.error for result in results if result.error]

        remaining_ids = None if ids is None else ids.difference(changed_ids)
        if remaining_ids is None or remaining_ids:
            enqueued_ids, error = await self._enqueuing.resolve(remaining_ids, is_retry=is_retry)
            changed_ids += enqueued_ids
            if error:
                errors.append(error)

        job_ids: list[str] = []
        remaining_ids = None if ids is None else ids.difference(changed_ids)
        if remaining_ids is None or remaining_ids:
            job_ids, job_errors = await self.jobs.retry_or_drop(remaining_ids, on_progress, is_retry=is_retry)
            errors += job_errors

        changed_ids += await orphaned.retry_or_drop(ids, is_retry=is_retry)
        return {
            "ids": changed_ids + job_ids,
            "runs": len(run_ids.intersection(changed_ids)) + len(job_ids),
            "blocked": len(blocked_ids.difference(changed_ids)) + self.jobs.count_blocked(),
            "errors": errors + orphaned.errors,
        }

    async def _retry_or_drop_in_actors(
        self, ids: frozenset[str] | None, on_progress: Callable[[int], None] | None, *, is_retry: bool
    ) -> list[_Result]:
        holders = iter([holder for holder in self._holders() if holder.has_any(ids)])
        results: list[_Result] = []

        async def work() -> None:
            for holder in holders:  # All workers share this iterator.
                changed_ids, error = await holder.retry_or_drop(ids, is_retry=is_retry)
                results.append(_Result(changed_ids, error))
                if on_progress is not None:
                    on_progress(len(changed_ids))

        await asyncio.gather(*(work() for _ in range(ACTORS_AT_ONCE)))
        return results

    def _holders(self) -> list[Outbox | FailedRuns]:
        """Return the outboxes and the lists of failed runs of this node's actors."""
        return [*self._relay.outboxes, *self._runs.failed.values()]

    def _stuck_messages(self) -> Iterator[dict[str, Any]]:
        for outbox in self._relay.outboxes:
            yield from outbox.describe_stuck()
        yield from self._enqueuing.survey.troubles

    def _stuck_runs(self) -> Iterator[dict[str, Any]]:
        for runs in self._runs.failed.values():
            yield from runs.describe_stuck()
