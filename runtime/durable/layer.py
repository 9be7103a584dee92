"""`DurableLayer`: puts the durable features of one node together. No other file knows them all."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from ..transport import rpc
from .backpressure.intake import Intakes
from .collections.stored_collections import Collections
from .durable_cell import CellServices, DurableCell
from .enqueue.feature import Enqueuing
from .indexes.indexing import Indexing
from .inspection.backlogs import Backlogs
from .inspection.orphans import Orphans
from .inspection.unsent import Unsent
from .outbox.relay import OutboxRelay
from .poll import Poll
from .reminders.alarms import Alarms
from .retention.retention import Retention
from .transactions.pools import ApplicationPools
from .workflows.node_workflows import NodeWorkflows

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..stores import Store
    from .access.node_store import NodeStore
    from .outbox.relay import LocateActor, NodeRpc
    from .turn.participant import DurableFeature


class DurableLayer:
    """The durable features of one run of a node."""

    def __init__(
        self, host: Host, store: NodeStore, node_calls: NodeRpc, locate: LocateActor, *, is_limited: bool
    ) -> None:
        self._host = host
        self.store = store
        intakes = Intakes(host)
        self.alarms = Alarms(host, store, intakes)
        self.relay = OutboxRelay(host, store, intakes)
        self.runs = NodeWorkflows(host, store, self.alarms, self.relay)
        self.indexing = Indexing(host, store, node_calls.timeout)
        self.retention = Retention(host, store, self.runs, self.indexing)
        self.enqueuing = Enqueuing(host, store, self.relay, node_calls)
        self.unsent = Unsent(host, store, self.relay, self.runs, self.enqueuing)
        self.backlogs = Backlogs(host, intakes, self.alarms, self.relay, self.enqueuing)
        self._orphans = Orphans(host, store)
        self._poll = Poll(host, store, self.runs, self.retention, self._orphans, self._on_poll)
        # A row is loaded in this order. Indexes come first, because they may need the row claimed again.
        self._features: list[DurableFeature] = [
            self.indexing,
            self.enqueuing,
            self.relay,
            self.runs,
            self.runs.run_queues,
            self.retention,
        ]
        services = CellServices(
            store, self._features, self.alarms, self.relay, self.runs, Collections(store), intakes, ApplicationPools()
        )
        host.durable_cell = partial(DurableCell, services)
        store.call = node_calls.call
        store.on_open = self._begin
        self.relay.connect(node_calls, locate, is_limited=is_limited)
        node_calls.serve(rpc.SENDERS, self.unsent.senders)
        node_calls.serve(rpc.INDEXES, lambda name: self.indexing.indexes.standing(name))
        node_calls.serve(rpc.ERASE, self.retention.answer_erase)
        node_calls.serve(rpc.WALL_TIME, self.retention.answer_wall_time)
        node_calls.serve(rpc.WAKE_PARENT, self.runs.wake_parent)
        node_calls.serve(rpc.START_QUEUED_RUN, self.runs.start_queued_run)
        node_calls.serve(rpc.UPDATE_RUN_QUEUE, self.runs.run_queues.answer_update)
        node_calls.serve(rpc.RUN_LIMITS, self.runs.run_queues.answer_limits)

    def _begin(self, store: Store) -> None:
        self.store.on_no_state = partial(self._orphans.search_once, store)
        self.retention.begin(store)
        self.enqueuing.begin(store)
        self._host.background(self._poll.run(store))
        self._follow()

    def _on_poll(self) -> None:
        self.enqueuing.poll_if_used()
        self.backlogs.log_changes()

    def _follow(self) -> None:
        for feature in self._features:
            feature.follow()

    def look(self, hosted: frozenset[str]) -> None:
        """Follow a change of the classes that this node hosts."""
        self.store.look(hosted)
        self._follow()

    def view_changed(self) -> None:
        """Check the store against the new view, and take up the work of newly owned actors."""
        self._poll.view_changed()
        self.alarms.view_changed()
        self.store.check()
        for feature in self._features:
            feature.view_changed()

    def stats(self) -> dict[str, int | float]:
        """Return counts, by name."""
        return {**self.store.stats(), **self.unsent.stats(), "states_expired": self.retention.expired}

    async def stop(self) -> None:
        """End the background work, and close the store."""
        self.alarms.stop()
        if self.retention.collector is not None:
            await self.retention.collector.finish()
        await self.store.stop()
