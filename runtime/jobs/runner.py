"""`JobRunner`: takes the jobs of one function on one node, and reports what becomes of their attempts.

It has at most one request to the ledger under way. That saves the results so far, and brings as many jobs as can start
at once. So results and starts share writes, the more the busier the node is.

For a plain function, the runner asks for processes before it asks for jobs. It keeps *places* in the node's `JobLine`,
where the functions take turns, and its room is the number of those whose turn has come.

A process would stand idle through a commit for each job. So for brief jobs, the runner takes one further job for each
process, and hands it back unless it starts soon. A declared limit is never exceeded.

Rejected: starting a job before its holder is saved, after which a crash could not be counted against it.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, cast
from weakref import WeakSet

from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast.errors import NOT_SENT, RingcastError, Unreachable

from ...actors.messages import Message
from ..activation.lifecycle.life import FENCED
from ..activation.tasks.handler_tasks import cancel_tasks
from ..flow.wakeup import Signal
from ..transport import rpc
from .attempt import JobAttempt
from .ledger.exchanges import AttemptReport, ExchangeReply, JobExchange, JobGrant, JobOffer
from .ledger.large_values import LARGE_BYTES, fits_into_write
from .ledger.records import DONE
from .pacing import StartPacing

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..workers.jobs.job_line import JobLine, PlaceInLine
    from .function import HostedFunction
    from .service import JobService

BRIEF_SECONDS = 0.1
"""Without a declared limit, a node takes a further job this brief for each process. That hides a write."""

AHEAD_SECONDS = 0.5
"""For how long such a job may wait for a process, before it is handed back for another node."""

LONG_RUN = 120.0
"""Seconds after which an attempt counts as not having crashed its job's earlier nodes."""

GATHER_SECONDS = 0.001
"""For how long the results wait for that of a further attempt, to share their request."""

GATHER_SECONDS_MAX = 0.004
"""For how long the first of them waits in all, while further ones keep coming."""

ITEMS_INTERVAL = 0.02
"""The fewest seconds between two requests that bring only emitted items."""

BACKLOG_BYTES = 64 << 20
"""While reports of this size wait for their turn, the runner takes no further jobs, and observes no rest."""


class JobRunner:
    """The attempts of one function in one incarnation of a node.

    Attributes:
        attempts: Those whose results are not saved yet, by token.
        cells_with_tasks: Those of the jobs that have ended, and have left tasks behind.
        present_tasks: For a task queue, the tasks that a process of this node has found.
    """

    def __init__(self, service: JobService, function: HostedFunction) -> None:
        self.host = service.host
        self.store = service.store
        self.max_message_bytes = service.max_message_bytes
        self.function = function
        self.attempts: dict[int, JobAttempt] = {}
        self.cells_with_tasks: WeakSet[Cell] = WeakSet()
        self.present_tasks: set[str] = set()
        self.pacing = StartPacing()
        self._service = service
        self._line: JobLine = service.host.workers.job_line
        self._handlers: dict[HostedFunction, Message] = {}
        self._places: deque[PlaceInLine] = deque()
        self._offer = JobOffer()
        self._must_ask = False
        """Whether the ledger may have news: a cancellation, or grants whose answer was lost."""
        self._ended: dict[int, JobAttempt] = {}
        self._emitting: dict[int, JobAttempt] = {}
        self._long: dict[int, JobAttempt] = {}
        """The attempts that have run for `LONG_RUN`, if the ledger has yet to hear of that."""
        self._next_items = 0.0
        self._rest_ends = 0.0
        """Until when the ledger wants no large reports."""
        self._has_backlog = False
        self._has_succeeded_last = False
        """A node on which jobs fail at once must not take further ones ahead."""
        self._is_asking = False
        self._is_closed = False
        self._woken = Signal()
        self._task = self.host.background(self._run())

    @property
    def is_busy(self) -> bool:
        """Whether it is asking the ledger, or about to."""
        return self._is_asking or self._must_ask or bool(self._ended)

    def tell(self, offer: JobOffer | None = None) -> None:
        """Take the news that jobs are waiting. Without any, ask the ledger once, whatever the room."""
        if offer is not None and any(offer):
            self._offer = offer
        self._must_ask |= offer is None or not any(offer) or bool(self.attempts)
        self._woken()

    def wake(self) -> None:
        """Look at the room again. A node that takes no more jobs hands back those whose functions it has not called."""
        for attempt in () if self._may_take else self.attempts.values():
            if attempt.began is None:
                attempt.stop()
        self._woken()

    def close(self) -> None:
        """Abandon all attempts, because other nodes may have taken their jobs."""
        self._is_closed = True
        self._task.cancel()
        self._leave_places()
        for attempt in self.attempts.values():
            attempt.cell.life.cut(FENCED)
            attempt.stop()
            attempt.on_saved(None)
            self.host.job_attempts.pop(attempt.cell, None)
        self.attempts.clear()
        for cell in list(self.cells_with_tasks):
            cell.life.cut(FENCED)
            cancel_tasks(cell)

    # ---- for attempts ----

    def handler_for(self, function: HostedFunction) -> Message:
        """Return the job's handler as middleware and tracing know it, with an attempt's method as its function."""
        if function not in self._handlers:
            self._handlers = {function: replace(function.handler, function=JobAttempt.run)}
        return self._handlers[function]

    async def wait_for_loop(self) -> None:
        """Wait until an async function may be called."""
        if self.pacing.is_needed:
            await self.pacing.wait_for_turn()
        if not self.host.gate.is_open:
            await self.host.lease_watch.permit()

    def on_result(self, attempt: JobAttempt) -> None:
        """Report that an attempt has ended."""
        self.function.actor_class.ended_turns += 1
        self._has_succeeded_last = attempt.result is not None and attempt.result.status == DONE
        if self._is_closed:
            attempt.on_saved(None)
        else:
            self._ended[attempt.grant.token] = attempt
            self._woken()

    def on_items(self, attempt: JobAttempt) -> None:
        """Report the items that an attempt has emitted."""
        self._emitting[attempt.grant.token] = attempt
        self._woken()

    # ---- room ----

    @property
    def _may_take(self) -> bool:
        is_host = self.host.node_id in self.function.hosts
        return is_host and not (self._service.is_leaving or self._line.is_paused)

    @property
    def _may_take_suspect(self) -> bool:
        return self._offer.has_suspect and self._service.suspect_holder in (None, self)

    def _room(self) -> int:
        """Return how many more jobs could start at once. For a plain function, get or give up places for that."""
        if not self._may_take or self._has_backlog:
            self._leave_places()
            return 0
        function = self.function
        if function.is_async:  # Its jobs are spread evenly over the hosts.
            share, rest = divmod(int(function.limit), len(function.hosts))
            share += function.hosts.index(self.host.node_id) < rest
            running = len(self.attempts) - len(self._ended)
            return max(max(share, 1) - running, 0)

        # Each ended attempt frees a slot, for which a job may be waiting.
        wanted = self._offer.jobs + len(self._ended) + self._may_take_suspect
        places = self._places
        while len(places) > wanted:
            self._line.leave(places.pop())
        while len(places) < wanted and (not places or places[-1].has_turn):
            places.append(self.host.workers.job_workers.join_line(function.job.name, function.device, self._woken))
        with_turn = len(places) - (bool(places) and not places[-1].has_turn)
        return with_turn + self._room_ahead()

    def _room_ahead(self) -> int:
        """Return how many jobs may be taken beyond the free processes."""
        function = self.function
        is_brief = self._line.mean_seconds.get(function.job.name, math.inf) < BRIEF_SECONDS
        if function.limit < math.inf or function.device is not None or not (is_brief and self._has_succeeded_last):
            return 0
        places = [one.place for one in self.attempts.values() if one.result is None and one.place is not None]
        brief_since = monotonic() - BRIEF_SECONDS
        running = sum(place.has_turn and (place.began or math.inf) > brief_since for place in (*places, *self._places))
        return max(running - sum(not place.has_turn for place in places), 0)

    def _leave_places(self) -> None:
        while self._places:
            self._line.leave(self._places.pop())

    # ---- the requests ----

    async def _run(self) -> None:
        pauses = None
        while True:
            await self._wait_for_reason()
            self._is_asking = True
            try:
                await self._exchange()
                pauses = None
            except RingcastError:
                self._must_ask = True  # The ledger may have granted jobs.
                self._leave_places()
                self._is_asking = False
                pauses = pauses or delays(0.05, 2.0, self.host.rng)
                await self.host.wait_for_view(next(pauses))
            self._is_asking = False

    async def _wait_for_reason(self) -> None:
        """Return when there is something to report or to get."""
        while not (self._has_ready(self._ended) or self._must_ask or self._has_ready(self._long)):
            has_room = self._room() > 0
            if has_room and (self._offer.jobs or self._may_take_suspect):
                return
            if self._has_ready(self._emitting):
                if monotonic() >= self._next_items:
                    return
                await self._woken.wait(self._next_items)
            else:
                await self._woken.wait(self._rest_ends if self._ended or self._emitting or self._long else math.inf)
        await self._gather_results()

    async def _gather_results(self) -> None:
        latest = monotonic() + GATHER_SECONDS_MAX
        count = 0
        deadline = latest
        while 0 < len(self._ended) < len(self.attempts):
            if len(self._ended) > count:
                count = len(self._ended)
                deadline = min(monotonic() + GATHER_SECONDS, latest)
            if monotonic() >= deadline:
                return
            await self._woken.wait(deadline)

    @property
    def _is_resting(self) -> bool:
        return monotonic() < self._rest_ends and not self._has_backlog

    def _has_ready(self, attempts: dict[int, JobAttempt]) -> bool:
        """Return whether one of some attempts may be reported now."""
        if attempts and self._is_resting:
            return any(attempt.report_bytes < LARGE_BYTES for attempt in attempts.values())
        return bool(attempts)

    async def _exchange(self) -> None:
        host = self.host
        service = self._service
        await host.lease_watch.permit()
        view = host.view
        me = host.members.get(host.node_id)
        if view is None or me is None:
            raise Unreachable(f"node {host.node_id} is not a member of its cluster", certainty=NOT_SENT)
        self._must_ask = False
        if not self.attempts and self._service.owner_of(self.function.actor_class) is None:
            self._offer = JobOffer()
            return

        reports = self._reports()
        room = self._room()
        takes_suspect = room > 0 and self._may_take_suspect
        if takes_suspect:
            service.suspect_holder = self
        sender = host.node_id, me.incarnation, view.lineage, view.number, service.next_sequence()
        stopped = [token for token, attempt in self.attempts.items() if attempt.is_stopped]
        request = JobExchange(*sender, list(self.attempts), list(map(tuple, reports)), room, takes_suspect, stopped)
        self._next_items = monotonic() + ITEMS_INTERVAL
        offer_before = self._offer
        try:
            reply = ExchangeReply(*await service.ask_once(self.function.actor_class, rpc.EXCHANGE_JOBS, list(request)))
            if self._offer is offer_before or any(reply.offer):  # Otherwise a later offer has overtaken the reply.
                self._offer = JobOffer(*reply.offer)
            self._rest_ends = monotonic() + reply.rest
            self._on_saved(reports, dict(cast("Sequence[tuple[int, bool]]", reply.failed)))
            self._start(reply)
        finally:
            if service.suspect_holder is self:
                service.pass_suspect_turn(None)

    def _reports(self) -> list[AttemptReport]:
        reports: list[AttemptReport] = []
        is_resting = self._is_resting
        taken = 0
        left = 0
        for token, attempt in (self._ended | self._emitting | self._long).items():
            size = attempt.report_bytes
            if not fits_into_write(size, taken, is_resting=is_resting):
                left += size
                continue
            taken += size
            result = None if attempt.result is None else tuple(attempt.result)
            reports.append(AttemptReport(token, result, list(attempt.items), attempt.saved_items, token in self._long))
        self._has_backlog = left >= BACKLOG_BYTES
        return reports

    def _on_saved(self, reports: list[AttemptReport], failed: dict[int, bool]) -> None:
        for report in reports:
            token = report.token
            attempt = self.attempts[token]
            attempt.saved_items += len(report.items)
            del attempt.items[: len(report.items)]
            if not attempt.items:
                self._emitting.pop(token, None)
            if report.has_run_long or report.result is not None:
                self._long.pop(token, None)
                if self._service.suspect_holder is attempt:
                    self._service.pass_suspect_turn(None)
            if report.result is not None:
                del self.attempts[token]
                del self._ended[token]
                del self.host.job_attempts[attempt.cell]
                attempt.on_saved(failed.get(token))
                if self.host.is_leaving:
                    self.host.signal_retired(attempt.cell)

    def _start(self, reply: ExchangeReply) -> None:
        host = self.host
        for parts in reply.grants:
            grant = JobGrant(*parts)
            function = (
                self.function
                if grant.definition is None
                else self._service.function_or(self.function, *grant.definition)
            )
            attempt = JobAttempt(self, function, grant, None if function.is_async else self._take_place(function))
            self.attempts[grant.token] = attempt
            host.job_attempts[attempt.cell] = None
            attempt.task = host.background(attempt.make())
            if grant.is_suspect:
                self._service.pass_suspect_turn(attempt)
            if grant.has_lost_node:
                self._at_most_until_end(attempt, LONG_RUN, self._note_long_run)
            if attempt.place is not None and not attempt.place.has_turn:
                self._at_most_until_end(attempt, AHEAD_SECONDS, _hand_back_if_waiting)
            if not self._may_take:
                attempt.stop()
        for token in reply.revoked:
            if token in self.attempts and not self.attempts[token].is_stopped:
                self.attempts[token].stop()
                self._must_ask = True  # Whoever has cancelled it waits for the confirmation.

    def _take_place(self, function: HostedFunction) -> PlaceInLine:
        if self._places and function.device == self.function.device:
            return self._places.popleft()
        place: PlaceInLine = self.host.workers.job_workers.join_line(function.job.name, function.device)
        return place

    def _at_most_until_end(self, attempt: JobAttempt, seconds: float, callback: Callable[[JobAttempt], None]) -> None:
        """Call a function with an attempt after so many seconds, unless that has ended."""
        timer = self.host.loop.call_later(seconds, callback, attempt)
        attempt.task.add_done_callback(lambda _: timer.cancel())

    def _note_long_run(self, attempt: JobAttempt) -> None:
        if attempt.result is None:
            self._long[attempt.grant.token] = attempt
            self._woken()


def _hand_back_if_waiting(attempt: JobAttempt) -> None:
    if attempt.place is not None and not attempt.place.has_turn:
        attempt.stop()
