"""`JobGiver`: offers the jobs that wait for a process on this node to the other hosts of their functions."""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import math
from collections.abc import Collection, Iterator
from contextvars import Context
from itertools import islice
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast.errors import CallError

from ...activation.placement.class_names import stored_name
from ...durable.short_path import LISTING_TIMEOUT
from ...transport import rpc
from .handover import JobOffer, YieldedJob, can_move, describe_job, parameters_of
from .timing import REPEAT_AFTER, START_TIMEOUT, STEP_TIMEOUT, wait_before_move

if TYPE_CHECKING:
    from ....discovery.member import Identity
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ...isolation.job_line import JobLine, PlaceInLine
    from ...routing.node_calls import NodeCalls
    from .handover import JobHandovers

CHECK_INTERVAL = 0.5
"""The most seconds between two checks while jobs wait. These find new hosts, and offers that have expired."""

CHECK_PAUSE = 0.01
"""The fewest seconds until a check repeats itself."""


class JobGiver:
    """One node's part in the moves of its own waiting jobs.

    Attributes:
        moves_under_way: How many jobs have left the line, and have not been started again.
    """

    def __init__(self, host: Host, calls: NodeCalls, line: JobLine, handovers: JobHandovers) -> None:
        self.moves_under_way = 0
        self._host = host
        self._calls = calls
        self._line = line
        self._handovers = handovers
        self._tell_again_at: dict[str, float] = {}
        """The nodes that were told that jobs wait here. They remember that until they are answered that none does."""
        self._check_timer: asyncio.TimerHandle | None = None
        self._check_due = 0.0
        self._awaited_answers: dict[asyncio.Event, str] = {}
        """For each job that has left the line and whose taker has not answered yet, the stored name of its class."""
        self._last_answer_at: dict[str, float] = {}
        """The monotonic time of a taker's latest answer, by stored class name."""
        line.on_waiting = self._on_waiting
        calls.serve(rpc.OFFER_JOBS, self._offer)
        calls.serve(rpc.DECLINE_JOB, self._on_declined)
        calls.serve(rpc.YIELD_JOB, self._yield)
        calls.serve(rpc.RETURN_JOB, self._on_returned)
        calls.serve(rpc.SAVE_JOB_STATUSES, self._save_statuses)

    # ---- which jobs may move ----

    def _movable_from(self, place: PlaceInLine) -> float:
        """Return the monotonic time from which a job has waited for long enough to be worth a move."""
        mean_seconds = self._line.mean_seconds.get(place.function, 0.0)
        return place.since + wait_before_move(mean_seconds, len(self._host.members))

    def _class_of(self, place: PlaceInLine) -> HostedClass:
        class_name, _ = place.job
        return self._host.classes.named(class_name)

    def _movable_cell(self, place: PlaceInLine) -> Cell | None:
        _, key = place.job
        cell = self._class_of(place).cells.get(key)
        return cell if cell is not None and can_move(cell) else None

    def _unoffered(self, places: Collection[PlaceInLine], now: float) -> Iterator[PlaceInLine]:
        """Yield those of a function's waiting jobs that could move, and that no taker is preparing for."""
        return (place for place in places if place.offered_until <= now and self._movable_cell(place) is not None)

    def _hosts_for(self, place: PlaceInLine) -> tuple[str, ...]:
        """Return the nodes to which the ring could have given a job."""
        classes = self._host.classes
        actor_class = self._class_of(place)
        return classes.fittest(actor_class, classes.hosts(actor_class))

    # ---- telling the other hosts ----

    def _on_waiting(self, place: PlaceInLine) -> None:
        self._check_by(self._movable_from(place))

    def _check_by(self, due: float) -> None:
        """Make sure that `_check` runs no later than at the monotonic time `due`."""
        if self._check_timer is not None:
            if self._check_due <= due:
                return
            self._check_timer.cancel()
        self._check_due = due
        self._check_timer = self._host.loop.call_later(max(due - monotonic(), 0.0), self._check, context=Context())

    def _check(self) -> None:
        """Announce waiting jobs to the other hosts of each function whose oldest job is worth a move."""
        self._check_timer = None
        if self._host.ended is not None or not self._line.waiting:
            return
        now = monotonic()
        self._tell_again_at = {node: at for node, at in self._tell_again_at.items() if at > now}
        next_check = now + CHECK_INTERVAL
        for places in self._line.waiting.values():
            oldest = next(self._unoffered(places, now), None)
            if oldest is None:
                continue
            if self._movable_from(oldest) <= now:
                self._tell(self._hosts_for(oldest), now)
            else:
                next_check = min(next_check, self._movable_from(oldest))
        self._check_by(max(next_check, now + CHECK_PAUSE))

    def _tell(self, nodes: tuple[str, ...], now: float) -> None:
        """Notify nodes that jobs wait here, except those that were told recently or cannot take jobs."""
        me = self._host.node_id
        for node in nodes:
            if node != me and node not in self._tell_again_at and self._calls.can_call(node, rpc.JOBS_WAIT):
                self._tell_again_at[node] = now + REPEAT_AFTER
                self._calls.notify(node, rpc.JOBS_WAIT(me))

    # ---- offers ----

    async def _offer(self, taker: str, most: int, unwanted: list[str]) -> tuple[list[list[Any]], bool]:
        """Serve `rpc.OFFER_JOBS`. Return the oldest jobs that the taker could run, and whether there are more."""
        now = monotonic()

        def movable(places: Collection[PlaceInLine]) -> Iterator[PlaceInLine]:
            for place in self._unoffered(places, now):
                if self._movable_from(place) > now or taker not in self._hosts_for(place):
                    return  # The same holds for all jobs behind it.
                yield place

        wanted = [places for function, places in self._line.waiting.items() if function not in unwanted]
        oldest_first = heapq.merge(*map(movable, wanted), key=lambda place: place.since)
        offers = [list(self._make_offer(place, now)) for place in islice(oldest_first, most)]
        has_more = next(oldest_first, None) is not None
        if not has_more:
            has_unwanted = len(wanted) < len(self._line.waiting)
            self._tell_again_at[taker] = now + CHECK_INTERVAL if has_unwanted else now
            self._check_by(now + CHECK_PAUSE)  # Younger jobs may be waiting.
        return offers, has_more

    def _make_offer(self, place: PlaceInLine, now: float) -> JobOffer:
        """Describe a job for one taker, and withhold it from the others while that taker prepares."""
        class_name, key = place.job
        place.offered_until = now + 2 * STEP_TIMEOUT
        return JobOffer(
            place.function, class_name, self._host.classes.blob(class_name), key, parameters_of(self._class_of(place))
        )

    async def _on_declined(self, class_name: str, key: Any) -> None:
        """Serve `rpc.DECLINE_JOB`: let other takers have the job."""
        place = self._line.waiting_place((class_name, key))
        if place is not None:
            place.offered_until = monotonic()
            self._on_waiting(place)

    # ---- handing a job over ----

    async def _yield(self, taker: str, move_id: int, class_name: str, key: Any) -> None:
        """Serve `rpc.YIELD_JOB`: have the taker start a job if that still waits. Return when the taker has answered."""
        host = self._host
        place = self._line.waiting_place((class_name, key))
        cell = None if place is None else self._movable_cell(place)
        latest_holder = host.pins.latest_holder((class_name, key))
        if place is None or cell is None or latest_holder is None or not host.gate.is_open:
            return
        node_id, _ = latest_holder
        if node_id != taker:
            return  # The offer has expired, and the job's messages go to another taker.

        self._line.leave(place)
        self.moves_under_way += 1
        yielded = describe_job(cell)
        cell.retire("moved")
        is_answered = asyncio.Event()
        host.background(self._hand_over(cell, yielded, latest_holder, move_id, is_answered))
        name = stored_name(cell.actor_class.actor)
        self._awaited_answers[is_answered] = name
        try:
            await is_answered.wait()
        finally:
            del self._awaited_answers[is_answered]
            self._last_answer_at[name] = monotonic()

    async def _hand_over(
        self, cell: Cell, yielded: YieldedJob, taker: Identity, move_id: int, is_answered: asyncio.Event
    ) -> None:
        """Once the activation of a job has ended, have it started on the taker, or else here."""
        node_id, _ = taker
        try:
            with self._handovers.without_crash((cell.actor_class.name, cell.key), yielded, taker):
                if not await self._handovers.wait_until_ended(cell):
                    return
                with contextlib.suppress(CallError):
                    request = rpc.START_MOVED_JOB(move_id, list(yielded))
                    if await self._calls.call(node_id, request, seconds=START_TIMEOUT + STEP_TIMEOUT):
                        return
                is_answered.set()  # The taker keeps its pin until then.
                await self._take_back(cell.actor_class, cell.key, yielded, taker)
        finally:
            self.moves_under_way -= 1
            is_answered.set()

    async def _take_back(self, actor_class: HostedClass, key: Any, yielded: YieldedJob, taker: Identity) -> None:
        """Start a job here once the taker's pin is gone. If only the taker's answer was lost, the job has run there."""
        host = self._host
        classes = host.classes
        pauses = delays(0.01, 0.5)
        while True:
            if not any(member.identity == taker for member in host.members.values()):
                return  # The job may have crashed that node, which the queue's check counts.
            if not host.pins.is_held_by((actor_class.name, key), taker):
                is_owner = classes.owner_or_none(actor_class, key) == host.node_id and not host.is_leaving
                if not is_owner or await self._handovers.start(actor_class, key, yielded):
                    return
            await host.wait_for_view(next(pauses))

    async def _on_returned(self, class_name: str, class_blob: bytes | None, key: Any) -> None:
        """Serve `rpc.RETURN_JOB`: load a job that is this node's again, after its activation on a taker has ended."""
        self._handovers.adopt(self._host.classes.learn(class_name, class_blob), key)

    # ---- listings ----

    async def _save_statuses(self, class_names: list[str]) -> bool:
        """Serve `rpc.SAVE_JOB_STATUSES`. Return whether a job may have reached its taker after that node has answered.

        A moving job is on no host, so none could store it as running. The answer therefore waits until it has arrived.
        """
        deadline = monotonic() + STEP_TIMEOUT  # It includes the saves, so that the listing still gets this answer.
        await self._handovers.save_statuses(class_names)
        awaited = [is_answered for is_answered, name in self._awaited_answers.items() if name in class_names]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(deadline - monotonic()):
                for is_answered in awaited:
                    await is_answered.wait()
        last_answer_at = max((self._last_answer_at.get(name, -math.inf) for name in class_names), default=-math.inf)
        return bool(awaited) or monotonic() < last_answer_at + LISTING_TIMEOUT
