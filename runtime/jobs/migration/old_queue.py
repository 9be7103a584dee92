"""`OldJobQueue`: the run queue in which a function's jobs have waited before it had a ledger.

Its actor goes on as that of any limited workflow, on a node of either release. It is changed only by requests to that
actor, so it stays usable for the jobs that have not moved yet, should the function's last ledger go away.
"""

from collections.abc import AsyncIterator, Sequence
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import CallError

from ....actors.job_target import JOB_HANDLER
from ....discovery.partitions.groups import RUN_QUEUE_GROUP
from ....discovery.window import THIS_RELEASE, release_of
from ...durable.outbox.receiver import local_cell
from ...durable.rows.row_names import row_id
from ...durable.workflows.run_queue.keeper import QueueItems
from ...durable.workflows.run_queue.rules import TICKETS, QueuedRun
from ...transport import rpc
from .row_transfer import ROWS_AT_ONCE

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...durable.access.node_store import NodeStore


def old_queue_row(function: str) -> str:
    """Return the row of the queue of the function that has this stored name."""
    return row_id(RUN_QUEUE_GROUP, (function, JOB_HANDLER))


class OldJobQueue:
    """One node's access to that queue."""

    def __init__(self, host: Host, store: NodeStore, function: str) -> None:
        """`function` is the stored name."""
        self.row = old_queue_row(function)
        self.items = QueueItems(store, self.row)
        self._host = host
        self._store = store
        self._function = function
        self._key = function, JOB_HANDLER

    async def pages(self) -> AsyncIterator[list[QueuedRun]]:
        """Yield the entries in the order of their arrival. Each page also has those that have got a slot by then."""
        after = None
        while after != TICKETS:
            waiting, after = await self.items.waiting(after or TICKETS, ROWS_AT_ONCE)
            yield sorted({*await self.items.holders(), *waiting})

    @property
    def _owner(self) -> str:
        classes = self._host.classes
        return classes.owner(classes.named(RUN_QUEUE_GROUP), self._key, None)

    async def release(self, tickets: Sequence[str]) -> None:
        """Remove the entries of jobs that have moved. Raise `RingcastError` if that fails."""
        request = rpc.UPDATE_RUN_QUEUE(self._function, None, self._key, None, [], list(tickets))
        await self._store.call(self._owner, request)

    async def remove(self) -> bool:
        """Delete the queue, and return whether it is gone. Raise `RingcastError` if that fails or it has entries."""
        owner = self._owner
        if release_of(self._host.members[owner]) < THIS_RELEASE:  # Until 0.14.
            return False
        await self._store.call(owner, rpc.REMOVE_JOB_QUEUE(self._function))
        return True

    async def remove_here(self) -> None:
        """Answer `remove` on the queue's node."""
        cell = cast("Any", local_cell(self._host, self._host.classes.named(RUN_QUEUE_GROUP), self._key))

        async def delete() -> None:
            if cell.actor.state.get("queued") or cell.actor.state.get("running"):
                raise CallError("it still has entries")
            await cell.actor.context.delete_state()

        if (why := await cell.maintenance.run(delete)) is not None:
            raise CallError(f"the former queue of {self._function} was not deleted: {why}")
        cell.retire("idle")
