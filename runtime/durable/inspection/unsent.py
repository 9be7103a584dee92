"""Shows operators a node's unsent messages and failed runs, and retries or drops them."""

from __future__ import annotations

import asyncio
import contextlib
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
        in_memory = chain.from_iterable(holder.describe_stuck() for holder in self._holders)
        return list(islice(chain(in_memory, self._enqueuing.survey.troubles), limit))

    async def answer(self, what: str, ids: list[str] | None) -> dict[str, Any]:
        """Answer ``unsent``, or ``retry sent`` or ``drop sent`` for these ids, or for all that are put aside."""
        orphaned = OrphanedMessages(self._host, self._store, self._inactive)
        members = self._host.members
        if min((id for id, member in members.items() if member.store), default=None) == self._host.node_id:
            await orphaned.search()
        if what == "unsent":
            orphaned.errors += await self._enqueuing.refresh()
            stats = self.stats()
            listed = orphaned.described()
            for message in listed:
                stats["messages_put_aside" if message["is_put_aside"] else "messages_unsent"] += 1
            stats["runs_put_aside"] = sum(len(runs.dead_lettered) for runs in self._runs.failed.values())
            return {"messages": (self.troubles(LISTED) + listed)[:LISTED], "errors": orphaned.errors, **stats}
        wanted = None if ids is None else frozenset(ids)
        outboxes = [holder for holder in self._holders if holder.has_any(wanted)]
        is_retry = what == "retry sent"
        run_ids = {id for runs in self._runs.failed.values() for id in runs.dead_lettered}
        # Taken now, because an actor's list is rebuilt when it is activated.
        blocked = {
            run["id"] for runs in self._runs.failed.values() for run in runs.describe_stuck() if run["is_blocked"]
        }
        results = await asyncio.gather(*(outbox.retry_or_drop(wanted, is_retry=is_retry) for outbox in outboxes))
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
