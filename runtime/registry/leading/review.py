"""Checks a partition's rows against each new view, and holds the partition's requests until that is done.

This *review* begins once the partition is *acquired*, which means that its leader has a complete replica. It restarts
or ends the actors whose hosts are lost, and resumes the work that the change of view has interrupted. Before it, a
reply could name a lost host. In each view, a partition starts in one of three phases::

    NEWLY_LED --.
    STILL_LED --+-- rows reviewed --> CATCHING_UP -- queued requests handled --> SERVING
    UNAFFECTED -'

A partition can have very many rows, so a review is a *sweep*: a generator that may be paused at each ``yield``.
"""

import enum
from collections import OrderedDict, deque
from collections.abc import Callable, Generator
from typing import NamedTuple

from ..decisions import Effect
from ..replicas import Replicas
from ..rows import RegistryRow, RowId
from .lifecycle import RowLifecycle, outlives_its_host
from .pending_rows import PendingRows, RowPhase
from .start_orders import StartOrders
from .sweeps import Sweep, snapshot

ROWS_SCANNED_PER_UNIT = 25
"""How many inspected rows count as one unit of a sweep's work. Changing a single row is a unit too."""


class ReviewPhase(enum.Enum):
    """How much of a partition's review remains to be done in the current view."""

    NEWLY_LED = enum.auto()
    """This member does not know which of the actors have started, so every row needs work."""
    STILL_LED = enum.auto()
    """This member knows the rows' phases from the previous view. A running actor needs work if its host is lost."""
    UNAFFECTED = enum.auto()
    """Like STILL_LED, but the previous review has finished and no member has gone since, so no host is lost."""
    CATCHING_UP = enum.auto()
    """The queued requests are being handled. New ones still join the queue, so that they do not overtake."""
    SERVING = enum.auto()
    """Requests are handled as they arrive."""


class DeferredRequest(NamedTuple):
    """A request that waits for its partition's review.

    Attributes:
        token: Identifies it.
        handle: The call that handles it.
        is_read_only: Whether its only result is its reply.
    """

    token: int
    handle: Callable[[], list[Effect]]
    is_read_only: bool


class PartitionReviews:
    """The reviews of the partitions that one member leads."""

    def __init__(self, replicas: Replicas, pending: PendingRows, starts: StartOrders, lifecycle: RowLifecycle) -> None:
        self._replicas = replicas
        self._pending = pending
        self._starts = starts
        self._lifecycle = lifecycle
        self._phases: dict[int, ReviewPhase] = {}
        """The phase of each partition. One that is missing is NEWLY_LED, if it is led at all."""
        self._deferred: dict[int, OrderedDict[int, DeferredRequest]] = {}
        """The queued requests of each partition by token, in their order of arrival."""

    # ---- partitions and their requests -----------------------------------------------------------

    def forget_all(self) -> None:
        """Forget the phases of all partitions and rows, because other leaders may have changed them."""
        self._phases.clear()
        self._pending.clear()

    def carry_over(self, led_before: set[int], *, has_member_gone: bool) -> None:
        """Keep what is known of the partitions that this member leads in two consecutive views, to shorten the review.

        Args:
            led_before: The partitions that it had acquired in the previous view.
            has_member_gone: Whether a member of that view is missing from the new one.
        """
        kept = {partition for partition in led_before if partition in self._phases and self._replicas.leads(partition)}
        if not kept:
            self._pending.clear()
        elif kept != led_before:  # filtering many rows is slow, and often unnecessary
            self._pending.keep_only(kept)
        phases: dict[int, ReviewPhase] = {}
        for partition in kept:
            is_unaffected = self.is_serving(partition) and not has_member_gone
            phases[partition] = ReviewPhase.UNAFFECTED if is_unaffected else ReviewPhase.STILL_LED
        self._phases = phases

    def is_serving(self, partition: int) -> bool:
        """Return whether a partition's review has finished, so that a new request may be handled at once."""
        return self._phases.get(partition) is ReviewPhase.SERVING

    def defer(self, partition: int, request: DeferredRequest) -> None:
        """Queue a request until its partition's rows are reviewed."""
        self._deferred.setdefault(partition, OrderedDict())[request.token] = request

    def give_up(self, partition: int, token: int) -> None:
        """Drop a queued lookup whose caller has stopped waiting, so that its repetitions do not pile up.

        A request that changes a row stays, because its sender may have left and cannot repeat it.
        """
        requests = self._deferred.get(partition)
        if requests is not None and token in requests and requests[token].is_read_only:
            del requests[token]

    def take_deferred(self) -> dict[int, OrderedDict[int, DeferredRequest]]:
        """Remove and return the queued requests by partition, since a new view may give them other leaders."""
        deferred = self._deferred
        self._deferred = {}
        return deferred

    def review(self, partition: int) -> Sweep:
        """Review a partition that has just been acquired, and then handle the requests that have waited for that."""
        phase = self._phases.get(partition, ReviewPhase.NEWLY_LED)
        rows = self._replicas.partitions[partition].rows
        by_depth = yield from self._find_affected(rows, phase)
        # Parents come first, because a child waits only if it finds that its parent is restarting.
        for _, row_ids in sorted(by_depth.items()):
            while row_ids:
                yield from self._review_row(row_ids.popleft(), rows, phase)
        self._phases[partition] = ReviewPhase.CATCHING_UP
        while requests := self._deferred.get(partition):
            _, oldest = requests.popitem(last=False)
            yield oldest.handle()
        self._deferred.pop(partition, None)
        self._phases[partition] = ReviewPhase.SERVING

    # ---- rows ------------------------------------------------------------------------------------

    def _find_affected(
        self, rows: dict[RowId, RegistryRow], phase: ReviewPhase
    ) -> Generator[list[Effect], None, dict[int, deque[RowId]]]:
        """Return the rows that may need work in this view, by their depth in the tree. Yield only to allow pauses."""
        if phase is ReviewPhase.UNAFFECTED and not self._pending.includes_any(rows):
            return {}  # so a node that joins causes no scan of a large tree
        is_newly_led = phase is ReviewPhase.NEWLY_LED
        by_depth: dict[int, deque[RowId]] = {}
        for count, row in enumerate(snapshot(rows)):
            if is_newly_led or row.host not in self._lifecycle.members or row.ended or row.id in self._pending:
                by_depth.setdefault(row.path.count("/"), deque()).append(row.id)
            if count % ROWS_SCANNED_PER_UNIT == 0:
                yield []
        return by_depth

    def _review_row(self, row_id: RowId, rows: dict[RowId, RegistryRow], phase: ReviewPhase) -> Sweep:
        """Stop the children that must end because an actor's host is lost, and then decide about the actor itself."""
        lifecycle = self._lifecycle
        row = rows.get(row_id)
        must_end = False
        if row is not None and row.ended is None and row.host not in lifecycle.members:
            # An unnamed child whose parent was lost never restarts, and takes all its own children along.
            must_end = lifecycle.is_orphan(row)
            if must_end:
                yield from lifecycle.stop_children(row, named_too=True)
            elif row.host is not None and outlives_its_host(row):
                # The actor restarts elsewhere, where it can take over only its named children.
                yield from lifecycle.stop_children(row, named_too=False)
        row = rows.get(row_id)  # it may have changed while the sweep paused, or been deleted with an ancestor
        if row is None:
            yield []
        elif must_end:
            yield lifecycle.end(row, "stopped")
        else:
            yield self._reconcile(row, phase)

    def _reconcile(self, row: RegistryRow, phase: ReviewPhase) -> list[Effect]:
        """Do what a row needs in the new view, so that its actor either runs on a member or is deleted."""
        lifecycle = self._lifecycle
        if row.ended is not None:
            return lifecycle.write_end(row)  # the new view's replicas must all have the end before the row is deleted
        if row.host is None:
            return lifecycle.place(row)  # a suitable node may have joined
        if row.host not in lifecycle.members:
            return lifecycle.place(row) if outlives_its_host(row) else lifecycle.end(row, "lost")
        if phase is ReviewPhase.NEWLY_LED:
            # The previous leader may not have had the actor started. If it runs, its host only confirms that.
            self._starts.add(row)
            return []
        return self._repeat_phase(row)

    def _repeat_phase(self, row: RegistryRow) -> list[Effect]:
        """Repeat the work of a row's phase, because the previous view's orders, writes and timers were dropped."""
        phase = self._pending.phase(row.id)
        if phase in (RowPhase.WAITING, RowPhase.PLACING):
            return self._lifecycle.place(row)
        if phase in (RowPhase.WRITING, RowPhase.NOTING):
            return self._lifecycle.write_placement(row)  # the host only confirms an actor that already runs
        if phase is RowPhase.STARTING:
            self._starts.add(row)
        return []
