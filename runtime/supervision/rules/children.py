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
`declare`, `SupervisedChildren` only records events. It then treats the failures and ends as if they had just happened,
and starts the other stopped children in order. The result does not depend on how far the previous activation got.
SupervisedChildren that an earlier activation declared, and this one does not, are stopped first.

A child that has moved to another node waits there for its `StartChild`, so moved siblings start in order too. Later
ones wait for a sibling that is *expected* back. A move is no failure, and restarts siblings only with
``restart_on_loss``. A child that has waited for too long starts by itself, and is supervised from its first report on.

Consecutive children on one other node form a *run*. That node stops or starts them in order for a single request.

Invariants: at most one `StopChild` is pending. While one is, no `StartChild` is returned, except by `OneForOne` for the
failed child. A child is started only if it has gone down or moved since its last start.

References:
    Erlang/OTP. "Supervisor Behaviour", and the reference manual of ``supervisor``.
"""

from __future__ import annotations

import enum
import random
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass
from itertools import chain, islice, takewhile
from typing import Any

from ....actors.supervision import PERMANENT, TEMPORARY, OneForAll, Restart, RestForOne, Strategy
from .directives import Closed, Directive, Escalate, Ready, RemoveChild, Resume, StartChild, StopChild
from .intensity import RestartIntensity

RUN_MAX = 16
"""The most children that follow the first of a run."""
SKIPS_MAX = 1000
"""The most children that one event passes over in search of the next to stop or start."""


class ChildPhase(enum.Enum):
    """The state of a child, as its supervisor sees it."""

    DOWN = "down"
    """Not running; to be started when its turn comes."""
    STARTING = "starting"
    UP = "up"
    AWAY = "away"
    """Lost with its node, or waiting for a suitable node. The registry finds it one, and it then reports."""
    IN_RUN = "in a run"
    """Part of a run of starts whose result is unknown, so the child may or may not be running."""
    GONE = "gone"


_MAY_RUN = (ChildPhase.UP, ChildPhase.STARTING, ChildPhase.IN_RUN)


@dataclass(slots=True, eq=False)
class ChildRecord:
    """A supervisor's record of one child.

    Attributes:
        key: The id by which events and directives refer to the child.
        restart: The restart policy.
        phase: The current state.
        is_declared: Whether ``children()`` has listed the child; None if it is from a release that did not record it.
        added_in: The number of the supervisor's activation that added the child.
        failed_in: The number of the activation for which `failures` counts.
        failures: Consecutive restarts that the child caused; reset once it has been up for ``within`` seconds.
        since: The time of its last start, in monotonic seconds.
        intensity: The child's own restart window, used only by the root.
        is_failing: Whether the child exceeded the root's intensity and is retried at the maximum backoff.
        has_failed_task: Whether a task caused one of its `failures`. Such a loop waits for a service, so its backoff
            goes on growing instead, and an outage costs about its own length again.
        is_named: Whether the child has a name. An unnamed child ends with the supervisor's activation.
        rank: Increases along the start order.
        was_due: Whether the child went down or away while its stop was planned.
        was_up: Whether the child went away with a memory on which its siblings may still count.
        is_expected: Whether the child is about to return from a move, and later siblings wait for that.
        has_returned: Whether the child has waited for its turn since a move, so that it may start by itself.
        is_dropped: Whether the child is no longer declared, so that its next stop is final.
    """

    key: Hashable
    restart: Restart
    phase: ChildPhase
    is_declared: bool | None = False
    added_in: int = 0
    failed_in: int = 0
    failures: int = 0
    since: float = 0.0
    intensity: RestartIntensity | None = None
    is_failing: bool = False
    has_failed_task: bool = False
    is_named: bool = True
    rank: int = 0
    was_due: bool = False
    was_up: bool = False
    is_expected: bool = False
    has_returned: bool = False
    is_dropped: bool = False


class SupervisedChildren:
    """The children of one supervisor, in start order."""

    __slots__ = (
        "_activation",
        "_children",
        "_declares",
        "_deferred",
        "_has_given_up",
        "_intensity",
        "_is_closed",
        "_is_final",
        "_is_ready",
        "_is_root",
        "_lost",
        "_name_of",
        "_pending",
        "_ranks",
        "_rng",
        "_run",
        "_shared_names",
        "_starts",
        "_stops",
        "_strategy",
        "awaited",
        "by_name",
        "is_closing",
        "is_listening",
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
        """Start with no children.

        Args:
            strategy: The restart strategy, with its intensity and backoff.
            rng: The source of backoff jitter.
            is_root: Whether this is the cluster's root, which counts per child and never fails.
            declares: Whether decisions wait for `declare` after each start of the supervisor.
            name_of: Returns a child's name. Without it, `by_name` stays empty.
        """
        self.by_name: dict[str, Any] = {}
        """The children in start order; of namesakes, which differ in class, the last. Unchanged during a `close`."""
        self._name_of = name_of
        self._ranks = 0
        self._shared_names: set[str] = set()
        self._strategy = strategy
        self._rng = rng
        self._is_root = is_root
        self._declares = declares
        self._children: dict[Hashable, ChildRecord] = {}
        self.stopping: Hashable | None = None
        """The child with a pending `StopChild`, if any."""
        self._stops: list[ChildRecord] = []  # in start order: the last one is next; those that do not run are skipped
        self._starts: list[ChildRecord] = []  # in reverse start order; those that are not down are skipped
        self._run: list[ChildRecord] = []  # no other child starts until `end_batch`
        self._activation = 0
        self.awaited: Hashable | None = None
        """The starting child for which its later siblings wait until it is up, or down."""
        self._is_final = False
        self._is_ready = True
        self.reopen()

    def __len__(self) -> int:
        """Return how many children there are, those that are down included."""
        return len(self._children)

    def __contains__(self, child: object) -> bool:
        """Return whether `child` is one of these children."""
        return child in self._children

    def __iter__(self) -> Iterator[Hashable]:
        """Yield the children in start order."""
        return iter(tuple(self._children))

    # ---- adding and querying children ------------------------------------------------------------

    def declare(self, children: Iterable[tuple[Hashable, Restart]], now: float) -> list[Directive]:
        """Set the declared children of a starting supervisor, and start them one at a time.

        The order is: children that this activation has already spawned, the declared children, then children that an
        earlier activation added at run time. Children that are no longer declared end. Events recorded since
        `reopen` are handled now, in the same order. `Ready` follows once every start has been attempted.

        Args:
            children: The id and restart policy of each declared child.
            now: Monotonic seconds.
        """
        return [*filter(None, self.arrange(children)), *self.start_all(now)]

    def arrange(self, children: Iterable[tuple[Hashable, Restart]]) -> Iterator[RemoveChild | None]:
        """Do the first half of `declare`, one child per step. Events may be recorded between steps."""
        before, last_rank = list(self._children.values()), self._ranks
        for key, restart in children:
            child = self._children.get(key) or ChildRecord(key, restart, ChildPhase.DOWN, added_in=self._activation)
            child.key = key  # an equal ref may name a newer location
            child.restart = restart
            child.is_declared = True
            self._append(child)
            yield None
        dropped: list[ChildRecord] = []
        for child in before:
            if child.rank <= last_rank and child.phase is not ChildPhase.GONE:
                if child.is_declared or (child.is_declared is None and self._is_replaced(child)):
                    dropped.append(child)
                elif child.added_in < self._activation:
                    self._append(child)
            yield None
        for child in reversed(dropped):
            child.is_dropped = True
            if child.phase is ChildPhase.DOWN:
                self._remove(child.key)
                yield RemoveChild(child.key)
        self._stops = dropped

    def _is_replaced(self, child: ChildRecord) -> bool:
        """Return whether a child's name is now that of a declared child, of another class."""
        namesake = child.key if self._name_of is None else self.by_name[self._name_of(child.key)]
        return self._children[namesake].is_declared is True

    def start_all(self, now: float) -> list[Directive]:
        """Do the second half of `declare`."""
        self._starts = list(reversed(self._children.values()))
        self._is_ready = False
        directives: list[Directive] = []
        for key in sorted(self._deferred, key=lambda key: self._children[key].rank):
            directives += self._decide(key, now, has_failed=self._deferred.pop(key))
        if lost := [child for child in self._lost if child.phase is ChildPhase.DOWN]:
            self._plan_restart(min(lost, key=_rank), is_lost=True)
        self._lost.clear()
        self.is_listening = False
        return [*directives, *self._advance()]

    def add(self, child: Hashable, restart: Restart, *, is_up: bool = False, is_named: bool = True) -> None:
        """Add a child that is starting or up. A known one keeps its record."""
        assert not self.is_closing, "a stopping supervisor accepts no children"
        if child not in self._children:
            phase = ChildPhase.UP if is_up else ChildPhase.STARTING
            self._append(ChildRecord(child, restart, phase, is_named=is_named, added_in=self._activation))
        elif self.is_listening:  # `on_start` adds it again, so it stays ahead of the declared ones
            self._children[child].added_in = self._activation

    def inherit(self, child: Hashable, restart: Restart, *, is_declared: bool | None, rank: int) -> None:
        """Add a child of an activation on another node, which was up. Call this in the order of their former ranks."""
        self._ranks = max(self._ranks, rank)
        self._append(ChildRecord(child, restart, ChildPhase.UP, is_declared))

    def _append(self, child: ChildRecord) -> None:
        """Put a new or known child last in start order."""
        is_known = child.rank > 0
        if is_known:
            del self._children[child.key]
        self._children[child.key] = child
        child.rank = self._ranks = self._ranks + 1
        if self._name_of is not None:
            name = self._name_of(child.key)
            if is_known:
                del self.by_name[name]
            elif name in self.by_name:
                self._shared_names.add(name)
            self.by_name[name] = child.key

    def _remove(self, key: Hashable) -> None:
        self._children.pop(key).phase = ChildPhase.GONE  # so that the planned stops and starts skip it
        self._deferred.pop(key, None)
        if self._name_of is not None and (self._is_closed or not self.is_closing):
            name = self._name_of(key)
            del self.by_name[name]
            if name in self._shared_names:
                self._index_names()

    def _index_names(self) -> None:
        if self._name_of is not None:
            self.by_name = {self._name_of(child): child for child in self._children}

    def get(self, child: Hashable) -> Hashable | None:
        """Return the stored id that equals `child`, if any."""
        known = self._children.get(child)
        return None if known is None else known.key

    def is_started(self, child: Hashable) -> bool:
        """Return whether a child was last known to be up or starting."""
        return child in self._children and self._children[child].phase in _MAY_RUN

    def is_lost(self, child: Hashable) -> bool:
        """Return whether a child was up when it went away, and has not reported since."""
        known = self._children.get(child)
        return known is not None and known.phase is ChildPhase.AWAY and known.was_up

    def is_declared(self, child: Hashable) -> bool:
        """Return whether this activation or an earlier one is known to have declared a child."""
        return child in self._children and self._children[child].is_declared is True

    def rank_of(self, child: Hashable) -> int:
        """Return a number that is higher than those of a child's earlier siblings, also in former activations."""
        return self._children[child].rank

    def is_named(self, child: Hashable) -> bool:
        """Return whether a child is named, and so keeps running when its supervisor moves to another node."""
        return child in self._children and self._children[child].is_named

    # ---- events of children ----------------------------------------------------------------------

    def up(self, child: Hashable, now: float) -> list[Directive]:
        """Note that a child has started."""
        known = self._children.get(child)
        self._deferred.pop(child, None)
        if known is None or known.phase is ChildPhase.UP or _stays_down(known):
            return []
        known.phase, known.has_returned = ChildPhase.UP, False
        known.since = now
        if self.awaited != child:
            return self.expect_no_more(child)
        known.is_expected = False
        self.awaited = None
        return self._advance()

    def moved(self, child: Hashable) -> list[Directive]:
        """Record that a child was lost with its node and restarts elsewhere. This does not count as a failure.

        Its siblings start and stop without waiting for it, unless it is expected.
        """
        known = self._children.get(child)
        if known is None:
            return []
        known.was_due |= known.phase in _MAY_RUN and self._is_to_stop(known)
        known.was_up = _was_up(known)
        known.phase = ChildPhase.AWAY
        self._deferred.pop(child, None)
        if self.awaited == child:
            self.awaited = None
        if self.stopping == child and not self._stops_for_good(known):
            self.stopping = None
        return self._advance()

    def expect(self, child: Hashable) -> None:
        """Start no later sibling of a child that moves, until it has returned or `expect_no_more` is called."""
        if (known := self._children.get(child)) is not None:
            known.is_expected = True
            _insert(self._starts, known, _reverse_rank)

    def expect_no_more(self, child: Hashable) -> list[Directive]:
        """Let the later siblings of a child start without it."""
        known = self._children.get(child)
        if known is None or not known.is_expected:
            return []
        known.is_expected = False
        return self._advance()

    def returned(self, child: Hashable) -> list[Directive]:
        """Start a child in its turn that has moved, and waits on its new node."""
        known = self._children.get(child)
        if known is None or self.stopping == child:  # a `StopChild` follows it there
            return self.expect_no_more(child)
        is_lost = _was_up(known)
        known.was_due |= self._is_to_stop(known)
        known.phase, known.is_expected, known.has_returned = ChildPhase.DOWN, False, True
        self._plan_restart(known, is_lost=is_lost)
        return self._advance()

    def outdated(self, child: Hashable) -> list[Directive]:
        """Restart a child that runs with other arguments than are declared now. Like a move, this is no failure."""
        known = self._children.get(child)
        if known is None or known.restart is TEMPORARY or known.phase is ChildPhase.AWAY or self.is_closing:
            return []
        if known.phase is ChildPhase.DOWN and self.stopping != child:
            known.phase = ChildPhase.IN_RUN  # it has returned, and started before its turn
        _insert(self._stops, known, _rank)
        self._plan_restart(known, is_lost=True)
        return self._advance()

    def failed(self, child: Hashable, now: float, *, by_task: bool = False) -> list[Directive]:
        """Handle a child that is down because it failed or could not start. Only the root needs `by_task`."""
        return self._down(child, now, has_failed=True, by_task=by_task)

    def ended(self, child: Hashable, now: float) -> list[Directive]:
        """Handle a child that is down because it ended normally."""
        return self._down(child, now, has_failed=False)

    def halted(self, child: Hashable) -> list[Directive]:
        """Record that a non-final `StopChild` has completed, or that a child was found to be down."""
        if self.is_listening and (found := self._children.get(child)) is not None:
            if _was_up(found):
                self._lost.append(found)
                found.has_returned = True
            found.phase = ChildPhase.DOWN
            return []
        if self.stopping is None or self.stopping != child:
            return []
        self.stopping = None
        known = self._children[child]
        known.phase, known.has_returned = ChildPhase.DOWN, False
        return self._advance()

    def gone(self, child: Hashable) -> list[Directive]:
        """Remove a child that has ended permanently, because it was stopped or its node was lost."""
        if child not in self._children:
            return []
        self._remove(child)
        if self.stopping == child:
            self.stopping = None
        if self.awaited == child:
            self.awaited = None
        return self._advance()

    def resume(self) -> list[Directive]:
        """Continue after the directive `Resume`."""
        return self._advance()

    # ---- runs ------------------------------------------------------------------------------------

    def next_stops(self, is_near: Callable[[Any], bool]) -> list[Hashable]:
        """Return the children that are to be halted after the one that is stopping, as long as `is_near` holds."""

        def follows(child: ChildRecord) -> bool:
            return child.phase is ChildPhase.UP and not self._stops_for_good(child) and is_near(child.key)

        return [child.key for child in takewhile(follows, self._stops[: -RUN_MAX - 1 : -1])]

    def halted_ahead(self, children: Iterable[Hashable]) -> None:
        """Record that children from `next_stops` are down. The call of `halted` for the first of the run follows."""
        for child in map(self._children.get, children):
            if child is not None and child.phase is ChildPhase.UP:
                child.phase = ChildPhase.DOWN

    def begin_batch(self, is_near: Callable[[Any], bool]) -> list[Hashable]:
        """Return the awaited child and those that are to start after it, as long as `is_near` holds."""

        def follows(child: ChildRecord) -> bool:
            return child.phase is ChildPhase.DOWN and is_near(child.key)

        self._run = [self._children[self.awaited], *takewhile(follows, self._starts[: -RUN_MAX - 1 : -1])]
        self.awaited = None
        for child in self._run:
            child.phase = ChildPhase.IN_RUN
        return [child.key for child in self._run]

    def end_batch(self, up: int, started: int, now: float, *, is_certain: bool = True) -> list[Directive]:
        """Record the result of a run of starts. Events that children have reported meanwhile take precedence.

        Args:
            up: The number of children that are up.
            started: The number that were started: `up`, or one more, which reports by itself.
            now: Monotonic seconds.
            is_certain: Whether the rest is known to be down. Otherwise they get a `StopChild` or `StartChild` when it
                is due.
        """
        run, self._run = self._run, []
        for index, child in enumerate(run):
            if child.phase is not ChildPhase.IN_RUN:
                continue
            if index < up:
                child.phase, child.since, child.has_returned = ChildPhase.UP, now, False
            elif index < started:
                child.phase = ChildPhase.STARTING
                if self.stopping != child.key and not self._is_to_stop(child):
                    self.awaited = child.key
            elif is_certain:
                child.phase = ChildPhase.DOWN
        return self._advance()

    # ---- stopping and restarting the supervisor --------------------------------------------------

    def close(self, *, is_final: bool) -> list[Directive]:
        """Stop all children because the supervisor is stopping. `Closed` follows when they have stopped.

        Args:
            is_final: Whether they end permanently. Otherwise all but TEMPORARY children are kept for `reopen`.
        """
        for child in self._deferred:  # went down before `declare`
            self._children[child].phase = ChildPhase.DOWN
        self._deferred.clear()
        self.is_closing = True
        self._is_closed = self.is_listening = False
        self._is_final = self._is_final or is_final
        self._stops = list(self._children.values())
        self._starts.clear()
        self.awaited = None
        return self._advance()

    def abandon(self) -> Iterator[object]:
        """Forget all children, so that no event has an effect any more. Each step of the result frees one record."""
        plans, tables = (self._starts, self._stops), (self._children, self.by_name)
        self._starts, self._stops, self._run, self._children, self.by_name = [], [], [], {}, {}
        self._deferred.clear()
        self._lost.clear()
        self.stopping = self.awaited = None
        self.is_closing = self._is_closed = True
        self.is_listening = False
        return chain(
            (plan.pop() for plan in plans for _ in range(len(plan))),
            (table.popitem() for table in tables for _ in range(len(table))),
        )

    def reopen(self) -> None:
        """Reset the restart history for a new activation, with the children that `close` has kept."""
        self._intensity = RestartIntensity(self._strategy.max_restarts, self._strategy.within)
        self.is_closing = False
        """Whether new children are refused because the supervisor is stopping or has stopped."""
        self._is_closed = self._is_final = False
        self._has_given_up = False
        self.is_listening = self._declares
        """Whether events are only recorded, because `declare` has not been called yet."""
        self._deferred: dict[Hashable, bool] = {}  # children that went down before `declare`; True for a failure
        self._lost: list[
            ChildRecord
        ] = []  # children that were up, and were found without an activation before `declare`
        self._pending: tuple[float, Hashable | None, int] = (0.0, None, 0)
        self._activation += 1

    # ---- deciding --------------------------------------------------------------------------------

    def _down(self, key: Hashable, now: float, *, has_failed: bool, by_task: bool = False) -> list[Directive]:
        child = self._children.get(key)
        if child is None or _stays_down(child):
            return []
        if self.is_listening:
            self._deferred[key] = has_failed
            return []
        return self._decide(key, now, has_failed=has_failed, by_task=by_task)

    def _decide(self, key: Hashable, now: float, *, has_failed: bool, by_task: bool = False) -> list[Directive]:
        child = self._children[key]
        was_stable = child.phase is ChildPhase.UP and now - child.since >= self._strategy.within
        child.phase, child.has_returned = ChildPhase.DOWN, False
        if self.awaited == key:
            self.awaited = None
        child.was_due = self._is_to_stop(child)
        if self.stopping == key or child.was_due or self.is_closing or self._has_given_up:
            return []  # the child was due to stop anyway; the reply to its `StopChild` triggers the next step
        if not (child.restart is PERMANENT or (has_failed and child.restart is not TEMPORARY)):
            self._remove(key)
            return [RemoveChild(key), *self._advance()]
        if was_stable or child.failed_in != self._activation:
            child.failures, child.failed_in = 0, self._activation
            child.is_failing = child.has_failed_task = False
        child.failures += 1
        child.has_failed_task |= by_task
        window = self._intensity
        if self._is_root:
            window = child.intensity = child.intensity or RestartIntensity(
                self._strategy.max_restarts, self._strategy.within
            )
        is_too_much = window.note(now)
        if is_too_much and not self._is_root:
            self._has_given_up = True
            return [Escalate(key, window.count)]
        child.is_failing = child.is_failing or is_too_much
        backoff = self._strategy.backoff
        is_at_limit = child.is_failing and not child.has_failed_task
        delay = backoff.limit if is_at_limit else backoff.delay(child.failures, self._rng)
        if self._is_root or not isinstance(self._strategy, (OneForAll, RestForOne)):
            child.phase = ChildPhase.STARTING
            return [StartChild(key, delay, key, window.count, child.is_failing), *self._advance()]
        self._plan_group_restart(child)
        self._pending = (delay, key, window.count)
        return self._advance()

    def _plan_restart(self, child: ChildRecord, *, is_lost: bool) -> None:
        """Plan the start of a child that has not failed. If its memory `is_lost`, the strategy may restart others."""
        if self.is_closing:
            return
        if is_lost and restarts_on_loss(self._strategy):
            self._plan_group_restart(child)
            self._pending = (self._pending[0], child.key, self._pending[2])
            return
        _insert(self._starts, child, _reverse_rank)
        if self.awaited is not None and self._children[self.awaited].rank >= child.rank:
            self.awaited = None  # the start of a later sibling may be waiting for this child

    def _plan_group_restart(self, failed: ChildRecord) -> None:
        """Plan to stop the siblings that restart with a failed child, then to start them. Others keep their plans."""
        first = 0 if isinstance(self._strategy, OneForAll) else failed.rank
        rest = reversed(self._children.values())
        group = [next(rest)]  # only list operations, because a Python loop over all would block for too long
        while group[-1].rank > first and len(group) < len(self._children):
            group += islice(rest, len(group))
        del group[bisect_right(group, -first, key=_reverse_rank) :]
        del self._stops[bisect_left(self._stops, first, key=_rank) :]
        self._stops += reversed(group)
        group += self._starts[bisect_right(self._starts, -first, key=_reverse_rank) :]
        self._starts = group
        if self.awaited is not None and self._children[self.awaited].rank >= first:
            self.awaited = None

    def _stops_for_good(self, child: ChildRecord) -> bool:
        return self._is_final or child.restart is TEMPORARY or child.is_dropped

    def _is_to_stop(self, child: ChildRecord) -> bool:
        index = bisect_left(self._stops, child.rank, key=_rank)
        return index < len(self._stops) and self._stops[index] is child

    def _advance(self) -> list[Directive]:
        """Return the next planned step: stops first, then starts."""
        if self.is_listening or self.stopping is not None or (self._has_given_up and not self.is_closing):
            return []
        skips = 0
        while self._stops:
            if (skips := skips + 1) > SKIPS_MAX:
                return [Resume()]
            child = self._stops.pop()
            child.was_up = False  # one that is away needs no second restart of its group
            is_final, is_due = self._stops_for_good(child), self.is_closing or child.was_due or child.is_dropped
            must_end = is_final and is_due and child.phase is not ChildPhase.GONE
            if must_end or child.phase in _MAY_RUN:
                self.stopping = child.key
                return [StopChild(child.key, is_final)]
        if self.is_closing:
            was_closed, self._is_closed = self._is_closed, True
            if len(self.by_name) != len(self._children) or self._shared_names:
                self._index_names()
            return [] if was_closed else [Closed()]
        return [] if self._run else self._start_next(skips)

    def _start_next(self, skips: int) -> list[Directive]:
        while self._starts and self.awaited is None:
            if (skips := skips + 1) > SKIPS_MAX:
                return [Resume()]
            if self._starts[-1].is_expected and self._starts[-1].phase in (ChildPhase.UP, ChildPhase.AWAY):
                return []
            child = self._starts.pop()
            if child.phase is ChildPhase.DOWN or child.phase is ChildPhase.IN_RUN:
                child.phase = ChildPhase.STARTING
                self.awaited = child.key
                delay, cause, restarts = self._pending
                self._pending = (0.0, cause, restarts)
                return [StartChild(child.key, delay, cause, restarts)]
        if self.awaited is not None:
            return []
        was_ready, self._is_ready, self._pending = self._is_ready, True, (0.0, None, 0)
        return [] if was_ready else [Ready()]


def restarts_on_loss(strategy: Strategy) -> bool:
    """Return whether a strategy has that option set. One that an earlier release has pickled lacks it."""
    return getattr(strategy, "restart_on_loss", False)


def _stays_down(child: ChildRecord) -> bool:
    """Return whether a child is down until it gets a `StartChild`, so that any report of it is stale."""
    return child.phase is ChildPhase.DOWN and not child.has_returned


def _was_up(child: ChildRecord) -> bool:
    return child.phase is ChildPhase.UP or (child.phase is ChildPhase.AWAY and child.was_up)


def _insert(plan: list[ChildRecord], child: ChildRecord, key: Callable[[ChildRecord], int]) -> None:
    """Put a child into a plan that is sorted by `key`, unless it is there."""
    index = bisect_left(plan, key(child), key=key)
    if index == len(plan) or plan[index] is not child:
        plan.insert(index, child)


def _rank(child: ChildRecord) -> int:
    return child.rank


def _reverse_rank(child: ChildRecord) -> int:
    return -child.rank
