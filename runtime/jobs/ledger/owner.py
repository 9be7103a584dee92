"""`JobLedger`: one node's time as the owner of a function's jobs. It needs only a claim, writes and reads of items.

It works in *steps*. A step applies all requests that have arrived and all that is due, makes one write, and then
answers. Memory is changed before the write, so after any failure the ledger is thrown away and loaded again. The row's
version fences it: two nodes that both believe that they own it do no harm.
"""

import asyncio
import math
import os
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast._timing.yielding import pause
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, CodecError, ConfigError, RingcastError, StoreError, Unreachable

from ...durable.rows.ledger_rows import WITH_OPEN_JOBS, WITHOUT_OPEN_JOBS
from ...flow.wakeup import Signal
from ...stores import Write, enqueued_items
from ..migration.ledger_migration import LedgerMigration
from .directory import DIRECTORY, missing_entry
from .exchanges import ExchangeReply, JobExchange, JobOffer
from .expiry import JobExpiry, is_awaited
from .head import LedgerHead
from .holders import JobHolders
from .items import PAGE, LedgerItems
from .keys import GROUP, HEAD, JobList
from .large_values import LARGE_BYTES, WRITE_BYTES, LargeValueRests, fits_into_write
from .lifecycle import JobLifecycle
from .lines import JobLines
from .outgoing import OutgoingDeliveries
from .records import CANCELLED, ENDED, INLINE_BYTES, JobRecord, NewJob, decode
from .schedule import JobSchedule
from .sent_jobs import SentJobs

if TYPE_CHECKING:
    from ....discovery.member import View
    from ..function import HostedFunction
    from ..service import JobService

WATCH_SECONDS = 10.0
"""For how long one request waits for news of a job."""

ERASURE_PATIENCE = 2.0
"""Seconds for which an erasure waits for the end of its job's attempt, which has the slot until then."""

type JobChange = Literal["cancel", "force", "retry", "erase", "handled"]
"""``force`` cancels without waiting for the attempt to stop, and also a failed job that waits for an operator.
``erase`` removes any job. ``handled`` says that a caller has got a failed job's error."""


class _Request(NamedTuple):
    """`stage` is awaited in a step, once the records of `ids` are loaded. It returns the answer.

    That is the next step, unless the request has `large_bytes` of arguments, and must wait behind other such requests.
    """

    ids: Sequence[str]
    stage: Callable[[], Awaitable[Any]]
    answer: asyncio.Future[Any]
    large_bytes: int


class _Watcher(NamedTuple):
    """Waits for a job's end or for its further items. If it `hears`, its caller will get the job's error."""

    news: asyncio.Future[None]
    hears: bool


class JobLedger:
    """The owner of one function's jobs. Its requests may be repeated.

    Attributes:
        function: The latest definition of the function.
        is_loaded: Whether the attributes `jobs`, `holders`, `schedule` and `migration` exist.
        is_closed: Whether it has failed or moved. Its memory may then be ahead of the store.
    """

    jobs: JobLifecycle
    holders: JobHolders
    schedule: JobSchedule
    migration: LedgerMigration
    _expiry: JobExpiry
    _sent: SentJobs
    _outgoing: OutgoingDeliveries

    def __init__(self, service: JobService, function: HostedFunction) -> None:
        self.function = function
        self.is_loaded = False
        self.is_closed = False
        self._service = service
        self._host = service.host
        self._items = LedgerItems(service.store, function.stored_name)
        self._head = LedgerHead()
        self._version = 0
        self._writer = os.urandom(10) + b"\x80"
        """Begins the ids of its writes, in the form that an activation's have; see `RowClaim`."""
        self._missing_entry: str | None = None
        """The key of its entry in the directory, until that is saved."""
        self._saved_progress: tuple[Any, ...] = ()

        self._requests: list[_Request] = []
        self._exchanges: list[tuple[JobExchange, asyncio.Future[Any]]] = []
        self._watchers: defaultdict[str, list[_Watcher]] = defaultdict(list)
        self._awaited: set[str] = set()
        """The jobs that have failed in the present step, and for which a workflow still waits."""
        self._offered: dict[str, JobOffer] = {}
        """What each node has last heard. One that knows of waiting jobs asks by itself when it has room."""
        self._to_tell: set[str] = set()
        """The nodes that must ask after the next write, because their attempts are cancelled."""
        self._blocked_after: str | None = JobList.BLOCKED
        """Where the present review of the blocked jobs goes on."""
        self._rests = LargeValueRests()
        self._has_excess = False
        """Whether the last step has left large requests behind."""
        self._woken = Signal()
        self._has_news = True
        self._is_stepping = False
        self._has_new_surroundings = True
        self._task = self._host.background(self._serve())

    # ---- requests ----

    async def exchange(self, *parts: Any) -> tuple[Any, ...]:
        """Take a runner's `JobExchange`, and return the `ExchangeReply`."""
        answer: asyncio.Future[tuple[Any, ...]] = self._host.loop.create_future()
        self._exchanges.append((JobExchange(*parts), answer))
        self._wake()
        return await answer

    async def enqueue(self, jobs: Sequence[Sequence[Any]]) -> list[tuple[Any, ...]]:
        """Save each `NewJob` whose id has no job yet. Return the state of each id."""
        new_jobs = [NewJob(*parts) for parts in jobs]

        async def stage() -> list[tuple[Any, ...]]:
            jobs = self.jobs
            return [
                self._state_of(await jobs.admit_unanswered(new) if new.source else jobs.admit(new)) for new in new_jobs
            ]

        large_bytes = sum(len(new.call) for new in new_jobs if len(new.call) > INLINE_BYTES)
        if large_bytes < LARGE_BYTES:
            self._rests.on_small_job(monotonic())
        return await self._request([new.id for new in new_jobs], stage, large_bytes)

    async def look_up(self, ids: Sequence[str]) -> tuple[list[tuple[Any, ...]], bool]:
        """Return the state of each id that has a job, even an expired one, and whether sent jobs are backed up."""

        async def stage() -> tuple[list[tuple[Any, ...]], bool]:
            meant = await self._items.with_aliased(ids) if self._head.has_aliases else ids
            return [self._state_of(job) for job in map(self._items.get, meant) if job], self._sent.has_backlog

        return await self._request(ids, stage)

    async def watch(self, id: str, pages: int | None, hears: bool) -> tuple[list[tuple[Any, ...]], bool]:
        """Like `look_up`, after waiting a while for the job to end, or to have more `pages` of emitted items."""
        watcher = _Watcher(self._host.loop.create_future(), hears)
        self._watchers[id].append(watcher)
        try:
            states, has_backlog = await self.look_up([id])
            job = JobRecord.read(id, states[0][1]) if states else None
            if job is None or job.status in ENDED or (pages is not None and job.pages > pages):
                return states, has_backlog
            await asyncio.wait([watcher.news], timeout=WATCH_SECONDS)
            return await self.look_up([id])
        finally:
            self._watchers[id].remove(watcher)
            if not self._watchers[id]:
                del self._watchers[id]

    async def change(
        self, ids: Sequence[str], change: JobChange, seen: Sequence[Sequence[Any]] | None = None
    ) -> list[bool | None]:
        """Change some jobs. Return for each whether its status has allowed that, or None if it is unknown.

        `seen` has each job's stamp, and whether it was running, when it was chosen. One that differs by now is left.
        """
        held: list[str] = []

        async def change_at(position: int) -> bool | None:
            job = self._items.get(ids[position])
            if job is None:
                return None
            is_held = job.id in self.holders.grants
            if seen is not None and tuple(seen[position]) != (job.stamp, is_held):
                return False
            if is_held and change in ("cancel", "erase"):
                held.append(job.id)
                return await self._change(job, "cancel")
            return await self._change(job, change)

        async def stage() -> list[bool | None]:
            return [await change_at(position) for position in range(len(ids))]

        answers = await self._request(ids, stage)
        await self._wait_while(lambda: any(map(self.holders.may_begin_although_cancelled, held)))
        if change == "erase" and held:
            await self._erase_cancelled(held)
        return answers

    async def _erase_cancelled(self, ids: Sequence[str]) -> None:
        """Erase jobs once their attempts have ended, or have ignored their cancellation for a while."""
        deadline = monotonic() + ERASURE_PATIENCE
        await self._wait_while(lambda: monotonic() < deadline and not self.holders.grants.keys().isdisjoint(ids))

        async def stage() -> None:
            for job in filter(None, map(self._items.get, ids)):
                await self._change(job, "erase")

        await self._request(ids, stage)

    async def _wait_while(self, condition: Callable[[], bool]) -> None:
        pauses = delays(0.002, 0.1, self._host.rng)
        while condition():
            await asyncio.sleep(next(pauses))
            if self.is_closed:
                raise self._refusal(RuntimeError("it has moved or failed"))

    async def pause(self, is_paused: bool) -> None:
        """Stop or continue granting jobs."""

        def stage() -> None:
            self._head.is_paused = is_paused

        await self._in_next_write(stage)

    async def expect_sent(self) -> None:
        """Look for the jobs that applications have sent."""
        if self.is_loaded:
            self._sent.expect()
            self._wake()

    def redefine(self, function: HostedFunction) -> None:
        """Follow a new definition of the function, as from a notebook or a reload."""
        self.function = function
        self.surroundings_changed()

    def surroundings_changed(self) -> None:
        """Look at the view and the code again."""
        self._has_new_surroundings = True
        if self.is_loaded:
            self.migration.view_changed()
        self._wake()

    def clock_changed(self) -> None:
        """Look at the timers and the schedule again, because the wall clock has jumped."""
        if self.is_loaded:
            self._wake()

    def close(self, cause: Exception) -> None:
        """Stop serving. Those who wait ask again."""
        self.is_closed = True
        if self._task is not asyncio.current_task():
            self._task.cancel()
        if self.is_loaded:
            self._outgoing.close()
            self.migration.close()
        for answer in [request.answer for request in self._requests] + [answer for _, answer in self._exchanges]:
            if not answer.done():
                answer.set_exception(self._refusal(cause))
        for watchers in self._watchers.values():
            for watcher in watchers:
                watcher.news.cancel()

    def _refusal(self, cause: Exception) -> Exception:
        if isinstance(cause, ConfigError | StoreError):
            return cause  # Callers tell a missing store, an absent lender or a full disk by it.
        what = f"the ledger of {self.function.stored_name} on node {self._host.node_id} has closed: {cause}"
        return Unreachable(what, certainty=MAYBE_EXECUTED, node=self._host.node_id)

    async def _request[R](self, ids: Sequence[str], stage: Callable[[], Awaitable[R]], large_bytes: int = 0) -> R:
        if self.is_closed:
            raise self._refusal(RuntimeError("it has moved or failed"))
        answer: asyncio.Future[R] = self._host.loop.create_future()
        self._requests.append(_Request(ids, stage, answer, large_bytes))
        self._wake()
        return await answer

    async def _in_next_write(self, stage: Callable[[], None]) -> None:
        async def call() -> None:
            stage()

        await self._request((), call)

    def _wake(self) -> None:
        self._has_news = True
        self._woken()

    def _state_of(self, job: JobRecord) -> tuple[Any, ...]:
        """Return a job's *state*, which `FoundJob.of` decodes."""
        return job.id, job.encoded(), self.holders.grants.get(job.id)

    async def _change(self, job: JobRecord, change: JobChange) -> bool:
        jobs = self.jobs
        if change == "handled":
            return jobs.mark_handled(job)
        if change == "retry":
            return jobs.retry(job)
        is_cancellation = change in ("cancel", "force")
        if is_cancellation and job.status in ENDED and (change, job.listed_in) != ("force", JobList.FAILED):
            return False

        grant = self.holders.grants.get(job.id)
        if grant is None:
            await jobs.withdraw(job)
        else:
            self._to_tell.add(grant[0])
            if change == "cancel":
                self.holders.cancel(job)
                return True
            self.holders.revoke(job)
            job.count_start(grant[1])
        if is_cancellation:
            jobs.end(job, CANCELLED)
        else:
            jobs.wake_parents(job)
            jobs.changed.append(job)
            self._items.delete(job)
        return True

    # ---- the loop ----

    @property
    def next_due(self) -> float:
        """The Unix time at which it has work without a request."""
        if not self.is_loaded:
            return math.inf
        scheduled = self.schedule.due if self._may_tick else math.inf
        return min(self._head.next_timer, scheduled, self.holders.next_change, self.migration.next_look)

    @property
    def _may_tick(self) -> bool:
        return not (self._host.is_leaving or self.migration.holds_schedule)

    @property
    def is_busy(self) -> bool:
        """Whether it has work that needs no time to pass, and no other node to return."""
        if self.is_closed:
            return False
        if self._has_news or self._is_stepping or not self.is_loaded or self.migration.is_busy:
            return True
        return bool(self._head.outgoing) and not self._outgoing.is_stuck

    def _seconds_until_due(self) -> float:
        clock = self._host.wall_clock
        rest = self._rest_seconds if self._has_excess else math.inf
        return min(self.next_due - clock.now(), self._head.next_sweep - clock.earliest(), rest)

    @property
    def _rest_seconds(self) -> float:
        """For how long large values must wait. Without a free slot, that would only hold up the small jobs too."""
        return self._rests.seconds_left(monotonic()) if self.holders.free_slots else 0.0

    async def _serve(self) -> None:
        try:
            await self._load()
            while True:
                while not self._has_news and (seconds := self._seconds_until_due()) > 0:
                    await self._woken.wait(monotonic() + seconds)
                self._has_news = False
                self._is_stepping = True
                await self._step()
                self._is_stepping = False
                if self._has_news:
                    await pause()  # A store in memory may never suspend a step.
        except Exception as error:
            if isinstance(error, CodecError) or not isinstance(error, RingcastError):
                self._host.log.exception("the ledger of a job has failed", job=self.function.stored_name)
            self.close(error)
            self._service.reopen_later()

    @property
    def _view(self) -> View:
        view = self._host.view
        assert view is not None, "a ledger has an owner only under a view"
        return view

    async def _load(self) -> None:
        service = self._service
        items = self._items
        await service.store.register_ledger(self.function.stored_name)
        await self._host.lease_watch.permit()
        view = self._view
        claimed = await service.store.claim(self.function.actor_class.actor, items.row, view.lineage, view.number)
        if claimed is None:
            raise Unreachable("a node with a newer view has claimed it", certainty=NOT_SENT)
        self._version = claimed.ver
        # Only its owner could tell whether a function that is sent by value has a host.
        if not self.function.actor_class.actor.by_value:
            self._missing_entry = await missing_entry(service.store, service.cluster, self.function.stored_name)
        groups: list[tuple[str, bytes]] = []
        if claimed.payload is not None:
            self._head = await items.head()
            await items.load([*self._head.grants(), *self._head.aside])
            if self._head.waiting_times.periods:
                groups = await items.stored_range(GROUP, GROUP, math.inf)

        name = self.function.stored_name
        self.jobs = JobLifecycle(self.function, items, self._head, JobLines(items, self._head, groups))
        self.holders = JobHolders(self.jobs)
        self.schedule = JobSchedule(self.jobs, self._host.log)
        self._expiry = JobExpiry(self.jobs, service.store)
        self._sent = SentJobs(service.store, name)
        self._outgoing = OutgoingDeliveries(service, name, items, self._head, self._in_next_write)
        parts = self.jobs, self.holders, self.schedule
        write = partial(self._write, ())
        self.migration = LedgerMigration(self._host, service.store, parts, write, self._request, self._wake)
        self._saved_progress = self._progress
        await self.migration.load()
        self._sent.expect()
        # The answer that had granted a job, or the news of a cancellation, may have been lost with the former owner.
        self._to_tell = {node for node, holder in self._head.holders.items() if holder.jobs}
        self.is_loaded = True

    async def _step(self) -> None:
        """Apply all requests, and all that is due, in one write. The order is that which the parts ask for."""
        jobs = self.jobs
        count = len(self._requests)
        requests, excess = _split_by_size(self._requests, is_resting=self._rest_seconds > 0)
        exchanges = list(self._exchanges)
        jobs.now = self._host.wall_clock.now()
        jobs.function = self.function
        sent = {} if self.migration.lacks_front else await self._sent.next_page(self.function)
        deferred = await self._bring_old_jobs(requests, sent) if self.migration.is_active else []
        await jobs.fire_timers()
        await self._expiry.continue_if_due(self._host.wall_clock.earliest())
        view = self._view
        if self._has_new_surroundings:
            await self._follow_surroundings(view)

        settled = [one for one in exchanges if await self._settle(*one, view)]
        grants = [await self.holders.grant(exchange, view) for exchange, _ in settled]

        await self._items.load([*(new.id for new in sent.values()), *(id for one in requests for id in one.ids)])
        for new in sent.values():
            # A poller of 0.12 may be delivering the same message. Until 0.14.
            await jobs.admit_unanswered(new._replace(source=()) if self.migration.is_beside_old_nodes else new)
        await self._review_blocked()
        if self._may_tick:
            await self.schedule.tick_if_due(self._host.wall_clock.latest(), self.migration.pinned)
        answers = [await request.stage() for request in requests]
        failed = [job for of_node in self.holders.failed.values() for _, job in of_node]
        self._awaited = {job.id for job in failed if await is_awaited(self._service.store, job)}

        await self._write(list(sent))
        self._requests[:count] = deferred + excess
        del self._exchanges[: len(exchanges)]
        offer_for = self.holders.offers(view)
        for (exchange, answer), granted in zip(settled, grants, strict=True):
            _resolve(answer, tuple(self._reply(exchange, granted, offer_for(exchange.node))))
        for request, value in zip(requests, answers, strict=True):
            _resolve(request.answer, value)
        self._announce(offer_for)
        self._items.trim(self.holders.grants.keys() | self._head.aside.keys())
        self._has_news |= (self._sent.is_due and not self.migration.lacks_front) or self._blocked_after is not None
        self._has_excess = bool(excess)

    async def _bring_old_jobs(self, requests: list[_Request], sent: dict[str, NewJob]) -> list[_Request]:
        """Migrate the jobs that a step is about. Take out what must wait for an old node, and return such requests."""
        away = await self.migration.bring(
            [*(new.id for new in sent.values()), *(id for one in requests for id in one.ids)]
        )
        for key, new in list(sent.items()):
            if new.id in away:
                del sent[key]
                self._sent.postpone()
        deferred = [one for one in requests if not away.isdisjoint(one.ids)]
        requests[:] = [one for one in requests if away.isdisjoint(one.ids)]
        return [one for one in deferred if not one.answer.done()]

    async def _follow_surroundings(self, view: View) -> None:
        self._has_new_surroundings = False
        self._offered.clear()
        self._blocked_after = JobList.BLOCKED
        await self.holders.release_lost(view)
        if not self.migration.awaits_schedule:
            self.schedule.follow_code()

    async def _settle(self, exchange: JobExchange, answer: asyncio.Future[Any], view: View) -> bool:
        """Apply a runner's reports, or refuse its request and return False."""
        try:
            self.holders.check_sender(exchange, view)
        except Unreachable as refusal:
            if not answer.done():
                answer.set_exception(refusal)
            return False
        await self.holders.settle(exchange)
        return True

    async def _review_blocked(self) -> None:
        """Go on looking for the blocked jobs that fit this node's code."""
        if self._blocked_after is None:
            return
        has_blocked = JobList.BLOCKED in self._head.counts
        entries = await self._items.stored_range(JobList.BLOCKED, self._blocked_after, PAGE) if has_blocked else []
        self._blocked_after = entries[-1][0] if len(entries) == PAGE else None
        await self.jobs.unblock([id for _, value in entries for id in decode(value)])

    @property
    def _progress(self) -> tuple[Any, ...]:
        """Those parts of the head that can change without any item."""
        head = self._head
        return head.stamp, head.schedule, head.next_timer, head.next_sweep, head.is_paused

    async def _write(self, sent_keys: Sequence[str]) -> None:
        """Save the changes, and delete the messages of the jobs that were sent, in one transaction."""
        head = self._head
        self.jobs.stage()
        changes = self._items.take_changes()
        progress = self._progress
        if not (changes or sent_keys or progress != self._saved_progress):
            return  # Only the number of a holder's request may have changed, and that request has got nothing.
        changes[HEAD] = head.encoded()
        if self._missing_entry is not None:  # A write has the entries of only one index, and needs an item.
            await self._store_items({HEAD: await self._items.value(HEAD)}, DIRECTORY, {self._missing_entry: True})
            self._missing_entry = None
        began = monotonic()
        await self._store_items(changes, enqueued_items.ROW, dict.fromkeys(sent_keys, False))
        if sum(map(len, filter(None, changes.values()))) >= WRITE_BYTES:
            self._rests.on_large_write(began, monotonic())
        self._saved_progress = progress

    async def _store_items(self, items: dict[str, bytes | None], index: str, entries: dict[str, bool]) -> None:
        write = Write(
            self._items.row,
            self._version,
            self._writer + self._version.to_bytes(5),
            1,
            WITH_OPEN_JOBS if self._head.has_open_jobs else WITHOUT_OPEN_JOBS,
            items=tuple(items.items()),
            index_id=index,
            entries=tuple(entries.items()),
        )
        await self._service.store.write(write)
        self._version += 1

    # ---- after a write ----

    def _reply(self, exchange: JobExchange, grants: list[tuple[Any, ...]], offer: JobOffer) -> ExchangeReply:
        holder = self._head.holders[exchange.node]
        revoked = [token for token in exchange.tokens if token not in holder.jobs] + holder.cancelled
        # A request in the same step may have taken a job that was just granted.
        grants = [grant for grant in grants if grant[1] in holder.jobs]
        self._offered[exchange.node] = offer
        self._to_tell.discard(exchange.node)
        failed = [(token, self._is_heard(job)) for token, job in self.holders.failed.get(exchange.node, ())]
        if any(grant[3] is not None for grant in grants):  # Its arguments are small.
            self._rests.on_small_job(monotonic())
        return ExchangeReply(grants, revoked, tuple(offer), failed, self._rest_seconds)

    def _is_heard(self, job: JobRecord) -> bool:
        """Return whether a caller is about to get a failed job's error."""
        return job.id in self._awaited or any(watcher.hears for watcher in self._watchers.get(job.id, ()))

    def _announce(self, offer_for: Callable[[str], JobOffer]) -> None:
        """Tell watchers, runners and operators what the write has saved."""
        jobs = self.jobs
        for job in self.holders.lost:
            self.function.log_lost_job(job)
        for job in jobs.ended:
            self._service.count_end(self.function, job)
        for job in jobs.changed if self._watchers else ():
            for watcher in self._watchers.get(job.id, ()):
                _resolve(watcher.news, None)
        jobs.changed.clear()
        jobs.ended.clear()
        self.holders.lost.clear()
        self.holders.failed.clear()
        self._outgoing.start()

        for node in sorted({*self.function.hosts, *self._to_tell}):
            offer = offer_for(node)
            known = self._offered.get(node, JobOffer())
            is_news = (offer.jobs and not known.jobs) or offer.has_suspect > known.has_suspect
            if is_news or node in self._to_tell:
                self._offered[node] = offer
                self._service.tell_runner(node, self.function, offer)
        self._to_tell.clear()


def _split_by_size(requests: Sequence[_Request], *, is_resting: bool) -> tuple[list[_Request], list[_Request]]:
    """Return the requests that fit into one write, and the others."""
    fitting: list[_Request] = []
    excess: list[_Request] = []
    size = 0
    for request in requests:
        if fits_into_write(request.large_bytes, size, is_resting=is_resting):
            fitting.append(request)
            size += request.large_bytes
        else:
            excess.append(request)
    return fitting, excess


def _resolve[R](answer: asyncio.Future[R], value: R) -> None:
    if not answer.done():  # Its caller may have given up.
        answer.set_result(value)
