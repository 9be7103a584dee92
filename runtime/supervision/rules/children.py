"""The supervision rules for the children of one supervisor. No I/O and no clock.

`SupervisedChildren` takes timestamped events and returns directives. The rules follow Erlang's ``supervisor``:

* Children start in order, each once the previous one is up. They stop in reverse order, one at a time. With `OneForAll`
  and `RestForOne`, all affected children stop before any of them restarts.
* PERMANENT children always restart, and TRANSIENT children restart after a failure. TEMPORARY children never restart,
  even if they were stopped because of a sibling.
* The failure of a child that is about to be stopped does not count.
* The supervisor fails after more than ``max_restarts`` restarts in ``within`` seconds, counted over all children.

Differences from Erlang:

* A restart waits for the backoff of the failed child.
* A failed first start counts like any other failure.
* A child that has ended permanently is forgotten, so a sibling's failure does not bring it back.
* The cluster's root counts and restarts each child separately, and never fails.

A supervisor can be lost in the middle of a restart, so its next activation may find the children in any state. Until
`declare`, events are only recorded. Failures and ends are then treated as if they had just happened, and the other
stopped children start in order. The result does not depend on how far the previous activation got. Children that an
earlier activation declared, and this one does not, are stopped first.

A child that has moved to another node waits there to be started, so moved siblings start in order too. Later ones
wait for a sibling that is *expected* back. A move is no failure, and restarts siblings only with ``restart_on_loss``.
A child that has waited for too long starts by itself, and is supervised from its first report on.

Consecutive children on one other node form a *batch*. That node stops or starts them in order for a single request.

Invariants: at most one `StopChild` is pending. While one is, no `StartChild` is returned, except by `OneForOne` for the
failed child. A child is started only if it has gone down or moved since its last start.

A child's *phase* is `UP`, `STARTING`, `DOWN` (it waits for its turn to start), `AWAY` (it has lost its node),
`UNCERTAIN` (it may be running) or `GONE`. `MAY_RUN` are the phases in which it may have an activation. Its *rank* is
its position in start order.

References:
    Erlang/OTP. "Supervisor Behaviour", and the reference manual of ``supervisor``.
"""

import random
from collections.abc import Callable, Hashable, Iterable, Iterator
from itertools import chain, takewhile
from typing import Any, NamedTuple

from ....actors.supervision import PERMANENT, TEMPORARY, OneForAll, Restart, RestForOne, Strategy
from .child_record import MAY_RUN, ChildPhase, ChildRecord
from .directives import Closed, Directive, Escalate, Ready, RemoveChild, Resume, StartChild, StopChild
from .intensity import RestartIntensity
from .restart_plan import RestartPlan, first_in_start_order
from .roster import ChildRoster

SKIPS_MAX = 1000
"""The most children that one event passes over in search of the next to stop or start."""


class _GroupRestart(NamedTuple):
    """What the starts of a group restart pass on in `StartChild`. Only the first of them has the delay."""

    delay: float = 0.0
    cause: Hashable | None = None
    restarts: int = 0


_NO_RESTART = _GroupRestart()


class SupervisedChildren(ChildRoster):
    """The state machine that decides when the children of one supervisor stop and start."""

    __slots__ = (
        "_activation",
        "_batch",
        "_declares",
        "_early_downs",
        "_early_losses",
        "_group_restart",
        "_has_escalated",
        "_intensity",
        "_is_closed",
        "_is_closing_for_good",
        "_is_ready",
        "_is_root",
        "_plan",
        "_rng",
        "_strategy",
        "awaited",
        "awaits_declaration",
        "is_closing",
        "stopping",
    )

    def __init__(
        self,
        strategy: Strategy,
        rng: random.Random,
        *,
        is_root: bool = False,
        declares: bool = False,
        name_of: Callable[[Any], str] | None = None,
    ) -> None:
        """Create the state for a supervisor without children.

        Args:
            strategy: The restart strategy, with its intensity and backoff.
            rng: The source of backoff jitter.
            is_root: Whether this is the cluster's root, which counts per child and never fails.
            declares: Whether decisions wait for `declare` after each start of the supervisor.
            name_of: Returns a child's name. Without it, `by_name` stays empty.
        """
        super().__init__(name_of)
        self._strategy = strategy
        self._rng = rng
        self._is_root = is_root
        self._declares = declares
        self._plan = RestartPlan()
        self.stopping: Hashable | None = None
        """The child whose `StopChild` is pending, if any."""
        self.awaited: Hashable | None = None
        """The starting child for which its later siblings wait until it is up, or down."""
        self._batch: list[ChildRecord] = []
        """The children in the pending batch of starts. No other child starts until `end_batch`."""
        self._activation = 0
        """Counts the activations of the supervisor."""
        self._is_ready = True
        """False from `declare` until `Ready` has been returned."""
        self.reopen()

    # ---- adding children -------------------------------------------------------------------------

    def declare(self, children: Iterable[tuple[Hashable, Restart]], now: float) -> list[Directive]:
        """Set the declared children of a starting supervisor, and start them one at a time.

        This is `arrange` followed by `start_all`. `Ready` follows once every start has been attempted.

        Args:
            children: The id and restart policy of each declared child.
            now: Monotonic seconds.
        """
        removals = [removal for removal in self.arrange(children) if removal is not None]
        return [*removals, *self.start_all(now)]

    def arrange(self, children: Iterable[tuple[Hashable, Restart]]) -> Iterator[RemoveChild | None]:
        """Put a starting supervisor's children in order, and plan the end of those that it no longer declares.

        The order is: children that this activation has already spawned, the declared children, and then children that
        an earlier activation added at run time. Each step handles one child, so that the caller can pause between
        steps. Events may be recorded meanwhile.
        """
        existing = list(self._records.values())
        last_old_rank = self._last_rank
        for key, restart in children:
            record = self._records.get(key)
            if record is None:
                record = ChildRecord(key, restart, ChildPhase.DOWN, added_in=self._activation)
            record.key = key  # an equal ref may name a newer location
            record.restart = restart
            record.is_declared = True
            self._append(record)
            yield None

        dropped: list[ChildRecord] = []
        for record in existing:
            is_declared_now = record.rank > last_old_rank
            if not is_declared_now and record.phase is not ChildPhase.GONE:
                # A child from before the parent's class declared any ends only if its name is taken.
                if record.is_declared or (record.is_declared is None and self._has_declared_namesake(record)):
                    dropped.append(record)
                elif record.added_in < self._activation:
                    self._append(record)
            yield None

        for record in reversed(dropped):
            record.is_dropped = True
            if record.phase is ChildPhase.DOWN:
                # Nothing waits for a removal, and the child's own children may still be stopping. A namesake would take
                # them for its own, since they have its path. So the record then stays, and its final stop is awaited.
                if not self._has_declared_namesake(record):
                    self._remove(record.key)
                yield RemoveChild(record.key)
        self._plan.stops = dropped

    def start_all(self, now: float) -> list[Directive]:
        """After `arrange`, handle the events that were only recorded so far, and begin to start the children."""
        self._plan.starts = list(reversed(self._records.values()))
        self._is_ready = False
        directives: list[Directive] = []
        for key in sorted(self._early_downs, key=self.rank_of):
            has_failed = self._early_downs.pop(key)
            directives += self._decide_about_down(key, now, has_failed=has_failed)
        lost = [record for record in self._early_losses if record.phase is ChildPhase.DOWN and not record.is_dropped]
        if lost:
            self._plan_start(first_in_start_order(lost), has_lost_memory=True)
        self._early_losses.clear()
        self.awaits_declaration = False
        return [*directives, *self._advance()]

    def add(self, child: Hashable, restart: Restart, *, is_up: bool = False, is_named: bool = True) -> None:
        """Add a child that is starting or up. A known one keeps its record."""
        assert not self.is_closing, "a stopping supervisor accepts no children"
        if child not in self._records:
            phase = ChildPhase.UP if is_up else ChildPhase.STARTING
            self._append(ChildRecord(child, restart, phase, is_named=is_named, added_in=self._activation))
        elif self.awaits_declaration:  # `on_start` adds it again, so it stays ahead of the declared ones
            self._records[child].added_in = self._activation

    def set_restart(self, child: Hashable, restart: Restart) -> None:
        """Give a child another restart policy."""
        if child in self._records:
            self._records[child].restart = restart

    def inherit(self, child: Hashable, restart: Restart, *, is_declared: bool | None, rank: int) -> None:
        """Add a child of an activation on another node, which was up. Call this in the order of their former ranks."""
        self._last_rank = max(self._last_rank, rank)
        self._append(ChildRecord(child, restart, ChildPhase.UP, is_declared))

    def _remove(self, key: Hashable) -> None:
        """Forget a child that has ended permanently."""
        record = self._records.pop(key)
        record.phase = ChildPhase.GONE  # so that the planned stops and starts skip it
        self._early_downs.pop(key, None)
        # While the supervisor stops, `by_name` stays as it is, so that stopping children still find their siblings.
        if self._is_closed or not self.is_closing:
            self._remove_name(key)

    # ---- events of children ----------------------------------------------------------------------

    def up(self, child: Hashable, now: float) -> list[Directive]:
        """Record that a child has started, and start the next one if that has waited for it."""
        record = self._records.get(child)
        self._early_downs.pop(child, None)
        if record is None or record.phase is ChildPhase.UP or record.stays_down:
            return []
        record.phase = ChildPhase.UP
        record.has_returned = False
        record.started_at = now
        if self.awaited != child:
            return self.expect_no_more(child)
        record.is_expected = False
        self.awaited = None
        return self._advance()

    def moved(self, child: Hashable) -> list[Directive]:
        """Record that a child was lost with its node and restarts elsewhere. This does not count as a failure.

        Its siblings start and stop without waiting for it, unless it is expected.
        """
        record = self._records.get(child)
        if record is None:
            return []
        if record.phase in MAY_RUN and self._plan.will_stop(record):
            record.missed_its_stop = True
        record.was_up_before_loss = record.was_last_seen_up
        record.phase = ChildPhase.AWAY
        self._early_downs.pop(child, None)
        if self.awaited == child:
            self.awaited = None
        # The loss has ended its activation, as a halt would. A final stop must still follow it to its next node.
        if self.stopping == child and not self._stops_for_good(record):
            self.stopping = None
        return self._advance()

    def expect(self, child: Hashable) -> None:
        """Start no later sibling of a child that moves, until it has returned or `expect_no_more` is called."""
        record = self._records.get(child)
        if record is not None:
            record.is_expected = True
            self._plan.add_start(record)

    def expect_no_more(self, child: Hashable) -> list[Directive]:
        """Let the later siblings of a moving child start without it."""
        record = self._records.get(child)
        if record is None or not record.is_expected:
            return []
        record.is_expected = False
        return self._advance()

    def returned(self, child: Hashable) -> list[Directive]:
        """Record that a child has moved and waits on its new node, and start it when its turn comes."""
        record = self._records.get(child)
        if record is None or self.stopping == child:  # its pending stop follows it to the new node
            return self.expect_no_more(child)
        has_lost_memory = record.was_last_seen_up
        if self._plan.will_stop(record):
            record.missed_its_stop = True
        record.phase = ChildPhase.DOWN
        record.is_expected = False
        record.has_returned = True
        self._plan_start(record, has_lost_memory=has_lost_memory)
        return self._advance()

    def outdated(self, child: Hashable) -> list[Directive]:
        """Restart a child that runs with other arguments than are declared now. Like a move, this is no failure."""
        record = self._records.get(child)
        if record is None or record.restart is TEMPORARY or record.phase is ChildPhase.AWAY or self.is_closing:
            return []
        if record.phase is ChildPhase.DOWN and self.stopping != child:
            record.phase = ChildPhase.UNCERTAIN  # it has returned from a move, and started before its turn
        self._plan.add_stop(record)
        self._plan_start(record, has_lost_memory=True)
        return self._advance()

    def failed(self, child: Hashable, now: float, *, by_task: bool = False) -> list[Directive]:
        """Handle a child that is down because it failed or could not start.

        `by_task` says that one of its tasks has failed it, which matters only for the root's backoff.
        """
        return self._went_down(child, now, has_failed=True, by_task=by_task)

    def ended(self, child: Hashable, now: float) -> list[Directive]:
        """Handle a child that is down because it ended normally."""
        return self._went_down(child, now, has_failed=False)

    def halted(self, child: Hashable) -> list[Directive]:
        """Record that a non-final stop has completed, or that a starting supervisor has found a child down."""
        record = self._records.get(child)
        if self.awaits_declaration and record is not None:
            if record.was_last_seen_up:  # nobody has halted it, so it has moved and waits on its new node
                self._early_losses.append(record)
                record.has_returned = True
            record.phase = ChildPhase.DOWN
            return []
        if self.stopping is None or self.stopping != child:
            return []
        assert record is not None, "a child that is removed is no longer stopping"
        self.stopping = None
        record.phase = ChildPhase.DOWN
        record.has_returned = False
        return self._advance()

    def gone(self, child: Hashable) -> list[Directive]:
        """Remove a child that has ended permanently, because it was stopped or its node was lost."""
        if child not in self._records:
            return []
        self._remove(child)
        if self.stopping == child:
            self.stopping = None
        if self.awaited == child:
            self.awaited = None
        return self._advance()

    def resume(self) -> list[Directive]:
        """Continue the search for the next child to stop or start, after the directive `Resume`."""
        return self._advance()

    # ---- batches of consecutive children on one node ---------------------------------------------

    def next_stops(self, is_on_node: Callable[[Any], bool]) -> list[Hashable]:
        """Return the children that can be halted in one batch, right after the one that is stopping."""

        def can_follow(record: ChildRecord) -> bool:
            return record.phase is ChildPhase.UP and not self._stops_for_good(record) and is_on_node(record.key)

        return [record.key for record in takewhile(can_follow, self._plan.upcoming_stops())]

    def halted_ahead(self, children: Iterable[Hashable]) -> None:
        """Record that children from `next_stops` are down. The call of `halted` for the first of the batch follows."""
        for child in children:
            record = self._records.get(child)
            if record is not None and record.phase is ChildPhase.UP:
                record.phase = ChildPhase.DOWN

    def begin_batch(self, is_on_node: Callable[[Any], bool]) -> list[Hashable]:
        """Return the child that is to start now, and those that can follow it in one batch. Call `end_batch` next."""

        def can_follow(record: ChildRecord) -> bool:
            return record.phase is ChildPhase.DOWN and is_on_node(record.key)

        self._batch = [self._records[self.awaited], *takewhile(can_follow, self._plan.upcoming_starts())]
        self.awaited = None
        for record in self._batch:
            record.phase = ChildPhase.UNCERTAIN
        return [record.key for record in self._batch]

    def end_batch(self, up: int, started: int, now: float, *, is_certain: bool = True) -> list[Directive]:
        """Record the result of a batch of starts. Events that children have reported meanwhile take precedence.

        Args:
            up: The number of children, from the first on, that are up.
            started: The number that were started: `up`, or one more, which reports by itself.
            now: Monotonic seconds.
            is_certain: Whether the rest is known to be down. Otherwise they are stopped or started when it is due.
        """
        batch = self._batch
        self._batch = []
        for index, record in enumerate(batch):
            if record.phase is not ChildPhase.UNCERTAIN:
                continue
            if index < up:
                record.phase = ChildPhase.UP
                record.started_at = now
                record.has_returned = False
            elif index < started:
                record.phase = ChildPhase.STARTING
                if self.stopping != record.key and not self._plan.will_stop(record):
                    self.awaited = record.key
            elif is_certain:
                record.phase = ChildPhase.DOWN
        return self._advance()

    # ---- stopping and restarting the supervisor --------------------------------------------------

    def close(self, *, is_final: bool) -> list[Directive]:
        """Stop all children because the supervisor is stopping. `Closed` follows when they have stopped.

        Args:
            is_final: Whether they end permanently. Otherwise all but TEMPORARY children are kept for `reopen`.
        """
        for key in self._early_downs:
            self._records[key].phase = ChildPhase.DOWN
        self._early_downs.clear()
        self.is_closing = True
        self._is_closed = False
        self.awaits_declaration = False
        if is_final:
            self._is_closing_for_good = True
        self._plan.stops = list(self._records.values())
        self._plan.starts.clear()
        self.awaited = None
        return self._advance()

    def abandon(self) -> Iterator[object]:
        """Forget all children, so that no event has an effect any more.

        Freeing many records at once would block the event loop. Each step of the returned iterator frees one.
        """
        lists = (self._plan.starts, self._plan.stops)
        tables = (self._records, self.by_name)
        self._plan = RestartPlan()
        self._batch = []
        self._records = {}
        self.by_name = {}
        self._early_downs.clear()
        self._early_losses.clear()
        self.stopping = None
        self.awaited = None
        self.is_closing = True
        self._is_closed = True
        self.awaits_declaration = False
        return chain(
            (records.pop() for records in lists for _ in range(len(records))),
            (table.popitem() for table in tables for _ in range(len(table))),
        )

    def reopen(self) -> None:
        """Reset the restart history for a new activation of the supervisor, with the children that `close` has kept."""
        self._activation += 1
        self._intensity = self._new_intensity()
        self._has_escalated = False
        self._group_restart = _NO_RESTART
        self.is_closing = False
        """Whether new children are refused because the supervisor is stopping or has stopped."""
        self._is_closed = False
        self._is_closing_for_good = False
        self.awaits_declaration = self._declares
        """Whether events are only recorded, because `declare` has not been called yet."""
        self._early_downs: dict[Hashable, bool] = {}
        """The children that went down before `declare`, and whether each has failed."""
        self._early_losses: list[ChildRecord] = []
        """The children that were up, and were found without an activation before `declare`."""

    def _new_intensity(self) -> RestartIntensity:
        return RestartIntensity(self._strategy.max_restarts, self._strategy.within)

    # ---- deciding about a child that is down -----------------------------------------------------

    def _went_down(self, key: Hashable, now: float, *, has_failed: bool, by_task: bool = False) -> list[Directive]:
        """Decide about a child's failure or normal end, or only record it if `declare` is still to come."""
        record = self._records.get(key)
        if record is None or record.stays_down:  # it is known to be down until it is started, so this is stale
            return []
        if self.awaits_declaration:
            self._early_downs[key] = has_failed
            return []
        return self._decide_about_down(key, now, has_failed=has_failed, by_task=by_task)

    def _decide_about_down(
        self, key: Hashable, now: float, *, has_failed: bool, by_task: bool = False
    ) -> list[Directive]:
        """Apply a child's restart policy: restart it, or remove it."""
        record = self._records[key]
        was_stable = record.phase is ChildPhase.UP and now - record.started_at >= self._strategy.within
        record.phase = ChildPhase.DOWN
        record.has_returned = False
        if self.awaited == key:
            self.awaited = None
        record.missed_its_stop = self._plan.will_stop(record)
        if self.stopping == key or record.missed_its_stop or self.is_closing or self._has_escalated:
            return []  # the child was due to stop anyway; the reply to the pending stop triggers the next step

        must_restart = record.restart is PERMANENT or (has_failed and record.restart is not TEMPORARY)
        if not must_restart:
            self._remove(key)
            return [RemoveChild(key), *self._advance()]

        if was_stable or record.failed_in != self._activation:  # its backoff begins anew
            record.failures = 0
            record.failed_in = self._activation
            record.is_failing = False
            record.has_failed_task = False
        record.failures += 1
        record.has_failed_task |= by_task
        return self._restart(key, now)

    def _restart(self, key: Hashable, now: float) -> list[Directive]:
        """Restart a child after its backoff, with the siblings that the strategy names. Escalate if it is too often.

        The directives use `key` as the child has reported it, because that ref names its present node.
        """
        record = self._records[key]
        intensity = self._intensity
        if self._is_root:
            if record.intensity is None:
                record.intensity = self._new_intensity()
            intensity = record.intensity
        # This counts the restart, and is true if there have been too many within the strategy's window.
        if intensity.record(now):
            if not self._is_root:
                self._has_escalated = True
                return [Escalate(key, intensity.count)]
            record.is_failing = True

        backoff = self._strategy.backoff
        is_at_limit = record.is_failing and not record.has_failed_task
        delay = backoff.limit if is_at_limit else backoff.delay(record.failures, self._rng)
        if self._is_root or not isinstance(self._strategy, (OneForAll, RestForOne)):
            record.phase = ChildPhase.STARTING
            start = StartChild(key, delay, key, intensity.count, record.is_failing)
            return [start, *self._advance()]
        self._plan_group_restart(record)
        self._group_restart = _GroupRestart(delay, key, intensity.count)
        return self._advance()

    def _plan_start(self, record: ChildRecord, *, has_lost_memory: bool) -> None:
        """Plan the start of a child that has not failed. If it has lost its memory, the strategy may restart others."""
        if self.is_closing:
            return
        if has_lost_memory and restarts_on_loss(self._strategy):
            self._plan_group_restart(record)
            self._group_restart = self._group_restart._replace(cause=record.key)
            return
        self._plan.add_start(record)
        self._stop_awaiting_from(record.rank)  # the start of a later sibling may be waiting for this child

    def _plan_group_restart(self, cause: ChildRecord) -> None:
        """Plan to stop, and then start, all children (`OneForAll`) or one and its later siblings (`RestForOne`)."""
        first_rank = 0 if isinstance(self._strategy, OneForAll) else cause.rank
        self._plan.restart_from(first_rank, reversed(self._records.values()), len(self._records))
        self._stop_awaiting_from(first_rank)

    def _stop_awaiting_from(self, rank: int) -> None:
        """Stop waiting for the child that is starting, if it has this rank or a later one."""
        if self.awaited is not None and self._records[self.awaited].rank >= rank:
            self.awaited = None

    def _stops_for_good(self, record: ChildRecord) -> bool:
        """Return whether a stop of this child would be permanent, and not only a halt before a restart."""
        return self._is_closing_for_good or record.restart is TEMPORARY or record.is_dropped

    # ---- carrying out the plan -------------------------------------------------------------------

    def _advance(self) -> list[Directive]:
        """Return the next planned step, if nothing is pending: stops first, then starts."""
        if self.awaits_declaration or self.stopping is not None:
            return []
        if self._has_escalated and not self.is_closing:
            return []  # `close` is about to be called
        stops = self._plan.stops
        skips = 0
        while stops:
            skips += 1
            if skips > SKIPS_MAX:
                return [Resume()]
            record = stops.pop()
            record.was_up_before_loss = False  # one that is away needs no second restart of its group
            is_final = self._stops_for_good(record)
            # A child that does not run needs no halt. But if it must end, it still has a mailbox and watchers.
            is_due = self.is_closing or record.missed_its_stop or record.is_dropped
            must_end = is_final and is_due and record.phase is not ChildPhase.GONE
            if must_end or record.phase in MAY_RUN:
                self.stopping = record.key
                return [StopChild(record.key, is_final)]
        if self.is_closing:
            return self._finish_closing()
        if self._batch:
            return []
        return self._start_next(skips)

    def _finish_closing(self) -> list[Directive]:
        """Bring `by_name` up to date now that all children have stopped, and return `Closed` the first time."""
        was_closed = self._is_closed
        self._is_closed = True
        if len(self.by_name) != len(self._records) or self._shared_names:
            self._rebuild_names()
        return [] if was_closed else [Closed()]

    def _start_next(self, skips: int) -> list[Directive]:
        """Return the start of the next child that is down, or `Ready` once a starting supervisor has none left.

        Args:
            skips: The number of children that this event has already passed over.
        """
        if self.awaited is not None:
            return []
        starts = self._plan.starts
        while starts:
            skips += 1
            if skips > SKIPS_MAX:
                return [Resume()]
            record = starts[-1]
            if record.is_expected and record.phase in (ChildPhase.UP, ChildPhase.AWAY):
                return []  # it is moving, and its later siblings wait for its return
            starts.pop()
            if record.phase is ChildPhase.DOWN or record.phase is ChildPhase.UNCERTAIN:
                record.phase = ChildPhase.STARTING
                self.awaited = record.key
                restart = self._group_restart
                if restart.delay:
                    self._group_restart = restart._replace(delay=0.0)
                return [StartChild(record.key, restart.delay, restart.cause, restart.restarts)]
        was_ready = self._is_ready
        self._is_ready = True
        self._group_restart = _NO_RESTART
        return [] if was_ready else [Ready()]


def restarts_on_loss(strategy: Strategy) -> bool:
    """Return whether a strategy restarts the siblings of a child that has lost its node. `OneForOne` never does."""
    return getattr(strategy, "restart_on_loss", False)
