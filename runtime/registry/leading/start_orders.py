"""Batches the orders with which a leader has hosts start actors. An *order* is the effect `Begin`.

A host has at most one unanswered order from a leader. So it gets its actors in the sequence in which they were queued,
and no faster than it can start them.
"""

from collections.abc import Iterable, Iterator
from itertools import islice

from ....discovery.member import Identity
from ..decisions import Begin
from ..messages import BATCH
from ..replicas import Replicas
from ..rows import RegistryRow, RowId
from .pending_rows import PendingRows, RowPhase
from .sweeps import snapshot


class StartOrders:
    """The rows in the phase STARTING, by host."""

    def __init__(self, replicas: Replicas, pending: PendingRows) -> None:
        self._replicas = replicas
        self._pending = pending
        self._queued: dict[Identity, dict[RowId, None]] = {}
        """For each host, an ordered set of the rows that are in no order yet."""
        self._in_flight: dict[Identity, frozenset[RowId]] = {}
        """The rows of each host's unanswered order."""

    def add(self, row: RegistryRow) -> None:
        """Move a row to STARTING, and queue it for the next order to its host."""
        assert row.host is not None, "a row is placed before it starts"
        self._pending.enter(row.id, RowPhase.STARTING)
        self._queued.setdefault(row.host, {})[row.id] = None

    def withdraw(self, row_id: RowId, host: Identity) -> None:
        """Take a row out of the queue of a host that has handed its actor over, and must not start it again."""
        self._queued.get(host, {}).pop(row_id, None)

    def on_answered(self, host: Identity) -> None:
        """Allow the next order to a host that has answered its last one."""
        self._in_flight.pop(host, None)

    def on_unanswered(self, host: Identity) -> None:
        """Queue the rows of a failed order again. That is safe, since a host only confirms actors that already run."""
        ordered = self._in_flight.pop(host, ())
        for row in self.still_to_start(ordered, host):
            self.add(row)

    def clear(self) -> None:
        """Forget all orders when a view ends. The next view's review queues the rows that are still STARTING."""
        self._queued.clear()
        self._in_flight.clear()

    def still_to_start(self, row_ids: Iterable[RowId], host: Identity) -> list[RegistryRow]:
        """Return those of the rows that have not ended or moved since they were queued for `host`, oldest first."""
        rows = [self._replicas.row(row_id) for row_id in row_ids if self._pending.phase(row_id) is RowPhase.STARTING]
        on_host = [row for row in rows if row is not None and row.host == host]
        return sorted(on_host, key=lambda row: row.version)

    def flush(self) -> list[Begin]:
        """Return one order for each host that has queued rows, and no unanswered order."""
        orders: list[Begin] = []
        for host in sorted(self._queued.keys() - self._in_flight.keys()):
            rows = self._take_batch(host)
            if rows:
                self._in_flight[host] = frozenset(row.id for row in rows)
                orders.append(self._order(host, rows))
        return orders

    def _take_batch(self, host: Identity) -> list[RegistryRow]:
        """Take the rows for one order from a host's queue. Skip batches whose actors have all ended or moved."""
        queue = self._queued[host]
        rows: list[RegistryRow] = []
        while queue and not rows:
            batch = list(islice(queue, BATCH))
            for row_id in batch:
                del queue[row_id]
            rows = self.still_to_start(batch, host)
        if not queue:
            del self._queued[host]
        return rows

    def _order(self, host: Identity, rows: list[RegistryRow]) -> Begin:
        """Build the order for a batch. It lists each supervisor's existing children, which that must take over."""
        children_by_parent: dict[RowId, Iterator[RegistryRow]] = {}
        for row in rows:
            children = self._replicas.children(row)
            if children:
                # Unnamed children end with the parent's previous activation.
                named = (child for child in snapshot(children) if child.ended is None and child.is_named)
                children_by_parent[row.id] = named
        held = frozenset(row.id for row in rows if self._pending[row.id].is_held)
        is_restart = not all(self._pending[row.id].is_first_start for row in rows)
        return Begin(host, tuple(rows), children_by_parent, held, is_restart)
