"""Shows operators a node's unsent messages and failed runs, and retries or drops them."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from itertools import chain, islice
from typing import TYPE_CHECKING, Any

from ringcast.errors import RingcastError

from ....actors.ref import is_spawned
from ...transport import rpc
from ..rows.row_names import actor_of_row
from .orphaned_messages import OrphanedMessages

if TYPE_CHECKING:
    from ...activation.host import Host
    from ..access.node_store import NodeStore
    from ..enqueue.feature import Enqueuing
    from ..outbox.outbox import Outbox
    from ..outbox.relay import OutboxRelay
    from ..workflows.lifecycle.failed_runs import FailedRuns
    from ..workflows.node_workflows import NodeWorkflows

PEER_TIMEOUT = 0.5
"""Seconds that a search for orphaned messages waits for the other members."""

ACTORS_AT_ONCE = 32
"""How many actors a retry or a drop works on concurrently, so that a backlog does not crowd out live calls."""

LISTED = 1000
"""The most messages that a node lists for an operator."""


class Unsent:
    """The answers to `ringcast state unsent`, `retry` and `drop` on one node."""

    def __init__(
        self, host: Host, store: NodeStore, relay: OutboxRelay, runs: NodeWorkflows, enqueuing: Enqueuing
    ) -> None:
        self._enqueuing = enqueuing
        self._host = host
        self._store = store
        self._relay = relay
        self._runs = runs

    @property
    def _holders(self) -> list[Outbox | FailedRuns]:
        return [*self._relay.outboxes, *self._runs.failed.values()]

    def stats(self) -> dict[str, int]:
        """Return counts, by name."""
        stored = self._enqueuing.survey
        return {
            "messages_sent": self._relay.delivered,
            "messages_unsent": sum(outbox.waiting for outbox in self._relay.outboxes) + stored.waiting,
            "messages_put_aside": sum(len(holder.dead_lettered) for holder in self._holders) + stored.put_aside,
        }

    def troubles(self, limit: int) -> list[dict[str, Any]]:
        """Describe up to `limit` messages that are put aside, or that hold up their channel."""
        of_outboxes = chain.from_iterable(outbox.describe_stuck() for outbox in self._relay.outboxes)
        lists = self._runs.failed.values()
        # Reports also show failed runs in groups, so thousands of those must not hide the others.
        single = (run for runs in lists for run in runs.describe_stuck() if not run["is_grouped"])
        grouped = (run for runs in lists for run in runs.describe_stuck() if run["is_grouped"])
        return list(islice(chain(of_outboxes, self._enqueuing.survey.troubles, single, grouped), limit))

    def count_troubles(self) -> int:
        """Return how many messages and runs are put aside, or hold up their channel."""
        of_outboxes = chain.from_iterable(outbox.describe_stuck() for outbox in self._relay.outboxes)
        retried = sum(not one["is_put_aside"] for one in chain(of_outboxes, self._enqueuing.survey.troubles))
        return retried + self.stats()["messages_put_aside"]

    async def answer(
        self, what: str, ids: list[str] | None, on_progress: Callable[[int], None] | None = None
    ) -> dict[str, Any]:
        """Answer ``unsent``, or ``retry sent`` or ``drop sent`` for these ids, or for all that are put aside.

        `on_progress` is given if the command waits for as long as the work takes. It gets each actor's count.
        """
        orphaned = OrphanedMessages(self._host, self._store, self._inactive)
        members = self._host.members
        if min((id for id, member in members.items() if member.store), default=None) == self._host.node_id:
            await orphaned.search(is_patient=on_progress is not None)
        if what == "unsent":
            orphaned.errors += await self._enqueuing.refresh()
            stats = self.stats()
            listed = orphaned.described()
            for message in listed:
                stats["messages_put_aside" if message["is_put_aside"] else "messages_unsent"] += 1
            stats["runs_put_aside"] = sum(len(runs.dead_lettered) for runs in self._runs.failed.values())
            messages = sorted(self.troubles(LISTED) + listed, key=lambda one: one.get("is_grouped", False))[:LISTED]
            omitted = max(self.count_troubles() + len(listed) - len(messages), 0)
            return {"messages": messages, "omitted": omitted, "errors": orphaned.errors, **stats}
        wanted = None if ids is None else frozenset(ids)
        holders = iter([holder for holder in self._holders if holder.has_any(wanted)])
        is_retry = what == "retry sent"
        run_ids = {id for runs in self._runs.failed.values() for id in runs.dead_lettered}
        # Taken now, because an actor's list is rebuilt when it is activated.
        blocked = {
            run["id"] for runs in self._runs.failed.values() for run in runs.describe_stuck() if run["is_blocked"]
        }
        results: list[tuple[list[str], str | None]] = []

        async def work() -> None:
            for holder in holders:  # All workers share this iterator.
                changed, why_not = await holder.retry_or_drop(wanted, is_retry=is_retry)
                results.append((changed, why_not))
                if on_progress is not None:
                    on_progress(len(changed))

        await asyncio.gather(*(work() for _ in range(ACTORS_AT_ONCE)))
        resolved = {id for found, _ in results for id in found}
        if wanted is None or wanted - resolved:
            results.append(await self._enqueuing.resolve(wanted and wanted - resolved, is_retry=is_retry))
        done = [id for found, _ in results for id in found] + await orphaned.resolve(wanted, is_retry=is_retry)
        errors = [why for _, why in results if why] + orphaned.errors
        return {
            "ids": done,
            "runs": len(run_ids.intersection(done)),
            "blocked": len(blocked - set(done)),
            "errors": errors,
        }

    async def senders(self, rows: list[str]) -> list[str]:
        """Return those of some rows whose outboxes are on this node."""
        return list({outbox.row for outbox in self._relay.outboxes}.intersection(rows))

    async def _inactive(self, rows: list[str]) -> list[str]:
        """Return those of some rows whose outboxes are on no member. One that does not answer may have any."""
        active: set[str] = set()

        async def ask(node: str) -> None:
            with contextlib.suppress(RingcastError, TimeoutError):
                async with asyncio.timeout(PEER_TIMEOUT):
                    active.update(await self._store.call(node, rpc.SENDERS(rows)))
                return
            classes = self._host.classes
            for row in rows:
                name, key = actor_of_row(row) or ("", "")
                if is_spawned(key) or (
                    classes.is_known(name) and classes.owner_or_none(classes.named(name), key) == node
                ):
                    active.add(row)

        if rows:
            await asyncio.gather(*map(ask, self._host.members))
        return [row for row in rows if row not in active]
