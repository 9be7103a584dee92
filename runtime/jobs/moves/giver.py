"""`JobGiver`: offers the jobs that wait for a process on this node to other nodes, the *takers*.

This is the giver's part in steps 1 and 2 of a move: it tells the other hosts of a function that jobs wait, and offers
them the oldest. Each waiting job has a *place* in this node's *line* for its processes, and keeps it while it is on
offer. So the job still runs here if a process becomes free first.

A taker that accepts an offer *pins* the job, which makes all members send its messages there, and then asks for it. If
the job still waits, it leaves the line, and an `OutgoingMove` has all that this node knows of the move.

A *stranded* job should not run here, because this node lacks its task, or because it keeps failing here. It is not in
the line, and is offered only to certain nodes; see `missing_tasks` and `retries`.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import math
from collections.abc import Callable, Collection, Generator, Iterator
from contextvars import Context
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic

from ...durable.short_path import LISTING_TIMEOUT
from ...transport import rpc
from .handover import can_move, parameters_of
from .messages import JobOffer
from .outgoing import OutgoingMove
from .timing import REPEAT_AFTER, STEP_TIMEOUT, wait_before_move

if TYPE_CHECKING:
    from ....discovery.partitions.pins import Key
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ...routing.node_calls import NodeCalls
    from ...workers.jobs.job_line import JobLine, PlaceInLine
    from .handover import JobHandovers

CHECK_INTERVAL = 0.5
"""The most seconds between two checks while jobs wait. These find new hosts, and offers that have expired."""

CHECK_PAUSE = 0.01
"""The fewest seconds until a check repeats itself."""


class JobGiver:
    """One node's part in the moves of its own waiting jobs.

    Attributes:
        moves: The moves whose jobs have left the line, and have not been started again, as an ordered set.
    """

    def __init__(self, host: Host, calls: NodeCalls, line: JobLine, handovers: JobHandovers) -> None:
        """Begin to serve the takers' requests, and to watch `line` for jobs that have to wait."""
        self.moves: dict[OutgoingMove, None] = {}
        self._host = host
        self._calls = calls
        self._line = line
        self._handovers = handovers
        self._stranded: dict[Key, PlaceInLine] = {}
        self._takers_of: dict[PlaceInLine, tuple[str, ...]] = {}
        """The nodes that can run each stranded job."""
        self._on_declined_of: dict[PlaceInLine, Callable[[], None]] = {}
        self._tell_again_at: dict[str, float] = {}
        """When to repeat the notice to each node that has got one. A node remembers it until it has asked for all."""
        self._check_timer: asyncio.TimerHandle | None = None
        self._check_due = 0.0
        """The monotonic time for which that timer is set."""
        self._last_answer_at: dict[str, float] = {}
        """The monotonic time of a taker's latest answer, by stored class name."""
        line.on_waiting = self._on_waiting
        calls.serve(rpc.OFFER_JOBS, self._offer)
        calls.serve(rpc.DECLINE_JOB, self._on_declined)
        calls.serve(rpc.YIELD_JOB, self._on_job_requested)
        calls.serve(rpc.RETURN_JOB, self._on_returned)
        calls.serve(rpc.SAVE_JOB_STATUSES, self._save_statuses)

    # ---- stranded jobs ----

    @contextlib.contextmanager
    def stranding(self, place: PlaceInLine, on_declined: Callable[[], None] = lambda: None) -> Generator[None]:
        """Count a job as waiting during a block, although it is not in the line. `offer_to` says who may take it."""
        self._stranded[place.job] = place
        self._takers_of[place] = ()
        self._on_declined_of[place] = on_declined
        try:
            yield
        finally:
            del self._takers_of[place]
            del self._on_declined_of[place]
            if self._stranded.get(place.job) is place:
                del self._stranded[place.job]

    def offer_to(self, place: PlaceInLine, takers: tuple[str, ...]) -> None:
        """Replace the nodes that may take a stranded job."""
        self._takers_of[place] = takers
        self._on_waiting(place)

    # ---- which jobs may move ----

    def _waiting_groups(self, unwanted: Collection[str] = ()) -> list[Collection[PlaceInLine]]:
        """Return the waiting jobs in groups that the same nodes can run, each with its oldest job first.

        The jobs of `unwanted` functions are left out, unless they are stranded and so have no better node.
        """
        in_line = [places for function, places in self._line.waiting.items() if function not in unwanted]
        return [*in_line, *([place] for place in self._stranded.values())]

    def _waiting_place(self, job: Key) -> PlaceInLine | None:
        """Return the place of a job that is stranded, or still waits in the line."""
        return self._stranded.get(job) or self._line.waiting_place(job)

    def _end_wait(self, place: PlaceInLine) -> None:
        """Make sure that a waiting job neither starts here nor is offered again, because it is about to move."""
        if self._stranded.pop(place.job, None) is None:
            self._line.leave(place)
        else:
            place.has_left = True

    def movable_from(self, place: PlaceInLine) -> float:
        """Return the monotonic time from which a job has waited for long enough to be worth a move."""
        mean_seconds = self._line.mean_seconds.get(place.function, 0.0)
        return place.since + wait_before_move(mean_seconds, len(self._host.members))

    def _class_of(self, place: PlaceInLine) -> HostedClass:
        """Return the actor class of a waiting job. Each ``@job`` function has one, and each job is an actor of it."""
        class_name, _ = place.job
        return self._host.classes.named(class_name)

    def _movable_cell(self, place: PlaceInLine) -> Cell | None:
        """Return the activation of a waiting job, or None if that has ended or must stay on this node."""
        _, key = place.job
        cell = self._class_of(place).cells.get(key)
        return cell if cell is not None and can_move(cell) else None

    def _unoffered(self, places: Collection[PlaceInLine], now: float) -> Iterator[PlaceInLine]:
        """Yield those of a function's waiting jobs that could move, and that no taker is preparing for."""
        return (place for place in places if place.offered_until <= now and self._movable_cell(place) is not None)

    def _hosts_for(self, place: PlaceInLine) -> tuple[str, ...]:
        """Return the nodes that may run a job: its function's hosts, and in a deployment those with its newest code."""
        if place in self._takers_of:
            return self._takers_of[place]
        classes = self._host.classes
        actor_class = self._class_of(place)
        return classes.fittest(actor_class, classes.hosts(actor_class))

    # ---- step 1: the notice ----

    def _on_waiting(self, place: PlaceInLine) -> None:
        """Arrange to tell other nodes about a job that has no process, once it has waited for long enough."""
        self._check_by(self.movable_from(place))

    def _check_by(self, due: float) -> None:
        """Make sure that `_check` runs no later than at the monotonic time `due`."""
        if self._check_timer is not None:
            if self._check_due <= due:
                return
            self._check_timer.cancel()
        self._check_due = due
        # The empty context keeps the timer from counting as work of the job that has caused it.
        self._check_timer = self._host.loop.call_later(max(due - monotonic(), 0.0), self._check, context=Context())

    def _check(self) -> None:
        """Notify the other hosts of each function whose oldest job is worth a move. It repeats while jobs wait."""
        self._check_timer = None
        groups = self._waiting_groups()
        if self._host.ended is not None or not groups:
            return
        now = monotonic()
        self._tell_again_at = {node: at for node, at in self._tell_again_at.items() if at > now}
        next_check = now + CHECK_INTERVAL
        for places in groups:
            oldest = next(self._unoffered(places, now), None)
            if oldest is None:
                continue
            if self.movable_from(oldest) <= now:
                self._tell(self._hosts_for(oldest), now)
            else:
                next_check = min(next_check, self.movable_from(oldest))
        self._check_by(max(next_check, now + CHECK_PAUSE))

    def _tell(self, nodes: tuple[str, ...], now: float) -> None:
        """Notify nodes that jobs wait here, except those that were told recently or cannot take jobs."""
        me = self._host.node_id
        for node in nodes:
            if node != me and node not in self._tell_again_at and self._calls.can_call(node, rpc.JOBS_WAIT):
                self._tell_again_at[node] = now + REPEAT_AFTER
                self._calls.notify(node, rpc.JOBS_WAIT(me))

    # ---- step 2: offers ----

    async def _offer(self, taker: str, most: int, unwanted: list[str]) -> tuple[list[list[Any]], bool]:
        """Serve `rpc.OFFER_JOBS`. Return the `most` oldest jobs that the taker could run, and whether there are more.

        `unwanted` names the functions that have recently failed on the taker.
        """
        now = monotonic()

        def movable(places: Collection[PlaceInLine]) -> Iterator[PlaceInLine]:
            """Yield the jobs of one function that the taker may have now, the oldest first."""
            for place in self._unoffered(places, now):
                if self.movable_from(place) > now or taker not in self._hosts_for(place):
                    return  # The same holds for all jobs behind it.
                yield place

        oldest_first = heapq.merge(*map(movable, self._waiting_groups(unwanted)), key=lambda place: place.since)
        offers = [list(self._make_offer(place, now)) for place in islice(oldest_first, most)]
        has_more = next(oldest_first, None) is not None
        if not has_more:
            # The taker now forgets this node, and so needs a new notice. That waits if it would only decline again.
            has_unwanted = any(function in unwanted for function in self._line.waiting)
            self._tell_again_at[taker] = now + CHECK_INTERVAL if has_unwanted else now
            self._check_by(now + CHECK_PAUSE)  # Younger jobs may be waiting.
        return offers, has_more

    def _make_offer(self, place: PlaceInLine, now: float) -> JobOffer:
        """Describe a job for one taker, and withhold it from the others while that taker prepares."""
        class_name, key = place.job
        place.offered_until = now + 2 * STEP_TIMEOUT  # One for the offer to arrive, and one to announce its pin.
        return JobOffer(
            function=place.function,
            class_name=class_name,
            class_blob=self._host.classes.blob(class_name),
            key=key,
            parameters=parameters_of(self._class_of(place)),
        )

    async def _on_declined(self, class_name: str, key: Any) -> None:
        """Serve `rpc.DECLINE_JOB`: end the offer of a job that a taker cannot use, so that others may have it."""
        place = self._waiting_place((class_name, key))
        if place is not None:
            place.offered_until = monotonic()
            self._on_waiting(place)
            if place in self._on_declined_of:
                self._on_declined_of[place]()

    # ---- steps 3 and 4: the request and the handover ----

    async def _on_job_requested(self, taker: str, move_id: int, class_name: str, key: Any) -> None:
        """Serve `rpc.YIELD_JOB`: hand a job over if it still waits here.

        The taker releases its pin if this returns before it has started the job. So it returns only after that start.
        """
        host = self._host
        place = self._waiting_place((class_name, key))
        cell = None if place is None else self._movable_cell(place)
        if place is None or cell is None:
            return  # The job has got a process since the offer, or is ending.
        if not host.gate.is_open:
            return  # Without a valid lease, this node cannot be sure that it has the job's only activation.
        holder = host.pins.latest_holder((class_name, key))
        if holder is None:
            return  # The request is late, and the taker has released its pin.
        holder_id, _ = holder
        if holder_id != taker:
            return  # The offer has expired, and the job's messages go to another taker.

        self._end_wait(place)
        move = OutgoingMove(cell, holder, move_id, self._calls, self._handovers)
        move.on_answered = partial(self._note_answer, move.function_name)
        self.moves[move] = None
        cell.retire("moved")
        # The move has a task of its own, because it must go on if the taker gives up this request.
        host.background(self._run_move(move))
        await move.is_answered.wait()

    async def _run_move(self, move: OutgoingMove) -> None:
        """Take a move to its end, and then drop it from `moves`."""
        try:
            await move.run()
        finally:
            del self.moves[move]

    # ---- step 5: the return ----

    async def _on_returned(self, class_name: str, class_blob: bytes | None, key: Any) -> None:
        """Serve `rpc.RETURN_JOB`: load a job that has failed on a taker, or waits for a retry, and is this node's now.

        This node then counts it and makes its next attempt on time, without waiting for the store's next poll.
        """
        self._handovers.adopt(self._host.classes.learn(class_name, class_blob), key)

    # ---- listings ----

    def _note_answer(self, function_name: str) -> None:
        """Remember when a job of a function has last reached its taker, or failed to, for `_save_statuses`."""
        self._last_answer_at[function_name] = monotonic()

    async def _save_statuses(self, class_names: list[str]) -> bool:
        """Serve `rpc.SAVE_JOB_STATUSES`: have the running jobs of some functions stored as running, for a listing.

        The listing asks all hosts at once. A moving job is on none of them, so this waits until it has arrived.

        Returns:
            Whether a job may have reached its taker after that node has answered. The listing then asks all again.
        """
        deadline = monotonic() + STEP_TIMEOUT  # It includes the saves, so that the listing still gets this answer.
        await self._handovers.save_statuses(class_names)
        in_transit = [
            move for move in self.moves if move.function_name in class_names and not move.is_answered.is_set()
        ]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(deadline - monotonic()):
                for move in in_transit:
                    await move.is_answered.wait()
        last_answer_at = max((self._last_answer_at.get(name, -math.inf) for name in class_names), default=-math.inf)
        return bool(in_transit) or monotonic() < last_answer_at + LISTING_TIMEOUT
