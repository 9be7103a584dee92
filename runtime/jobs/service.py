"""`JobService`: one node's ledgers and runners, and the way to the ledgers on other nodes."""

import asyncio
import itertools
import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast.errors import NOT_SENT, CallError, CodecError, ConfigError, RingcastError, Unreachable

from ...actors.actor import ActorType, actor_type
from ...actors.job_target import JOB_HANDLER, is_job_class
from ...actors.naming import travels_by_value
from ...discovery.partitions.ring import key_hash, partition_of
from ...discovery.window import THIS_RELEASE, release_of
from ..activation.placement.class_names import stored_name
from ..flow.service import Service
from ..flow.wakeup import Signal
from ..transport import rpc
from .address import JobAddressCell
from .definition import AnyJob, defined_jobs
from .function import HostedFunction
from .ledger.exchanges import JobOffer
from .ledger.keys import HEAD, ledger_row
from .ledger.owner import WATCH_SECONDS, JobLedger
from .ledger.records import CANCELLED, FAILED, JobRecord
from .migration.ledger_migration import has_old_rows
from .migration.old_hosts import enqueue_on_old_hosts
from .migration.old_queue import OldJobQueue
from .oversight import JobOversight
from .runner import JobRunner

if TYPE_CHECKING:
    from ...discovery.member import View
    from ..activation.host import Host
    from ..activation.placement.hosted_classes import HostedClass
    from ..durable.layer import DurableLayer
    from ..durable.rows.reminder_table import Reminder
    from ..routing.node_calls import NodeCalls

OWNER_KEY = "ledger"
"""A ledger is on the node to which the ring of its function's hosts assigns this key. That node has the code."""

HAND_BACK_SECONDS = 1.0
"""For how long a leaving node waits to hand back the jobs that have outlasted its drain."""

DRAIN_POLL = 0.02


class JobService(Service):
    """The jobs of one instance of a node.

    Attributes:
        ledgers: Those that this node has opened, by the stored name of their function.
        runners: By the same names.
        is_leaving: Whether the node takes no more jobs.
        suspect_holder: The attempt of the one suspect that runs here, or the runner that is asking for one.
    """

    def __init__(
        self,
        host: Host,
        durable: DurableLayer,
        node_calls: NodeCalls,
        cluster: str,
        *,
        hosts_by_value: bool,
        max_message_bytes: int,
    ) -> None:
        self.host = host
        self.store = durable.store
        self.cluster = cluster
        self.max_message_bytes = max_message_bytes
        self.parents = durable.runs.parents
        self.ledgers: dict[str, JobLedger] = {}
        self.unused: set[str] = set()
        """The functions whose ledgers belong here, and for which the latest search has found nothing stored."""
        self.runners: dict[str, JobRunner] = {}
        self.is_leaving = False
        self.suspect_holder: object = None
        self.next_sequence = itertools.count(1).__next__
        self._durable = durable
        self._node_calls = node_calls
        self._hosts_by_value = hosts_by_value
        self._functions: dict[str, HostedFunction] = {}
        """By the name on the wire. A function that is sent by value has one for each definition."""
        self._search: asyncio.Task[None] | None = None
        self._search_at = math.inf
        """The monotonic time at which it is to look for the ledgers that this node should open."""
        self._search_woken = Signal()
        self._is_searching = False
        self._retry_pauses = self._new_pauses()
        self.oversight = JobOversight(self)

        durable.unsent.jobs = self.oversight
        durable.retention.erase_job = self.oversight.erase
        host.job_address = partial(JobAddressCell, self)
        host.workers.job_line.on_pause_changed = self._wake_runners
        host.wall_clock.listen(self._on_clock_jump)
        durable.on_store_open = self.search_soon
        durable.on_old_job_row = self._expect_old_row
        durable.enqueuing.on_sent_jobs = self.expect_sent
        for method, answer in (
            (rpc.EXCHANGE_JOBS, JobLedger.exchange),
            (rpc.ENQUEUE_JOBS, JobLedger.enqueue),
            (rpc.LOOK_UP_JOBS, JobLedger.look_up),
            (rpc.WATCH_JOB, JobLedger.watch),
            (rpc.CHANGE_JOBS, JobLedger.change),
            (rpc.PAUSE_JOBS, JobLedger.pause),
            (rpc.EXPECT_SENT_JOBS, JobLedger.expect_sent),
        ):
            node_calls.serve(method, partial(self._answer, answer))
        node_calls.serve(rpc.OFFER_TO_RUNNER, self._answer_offer)
        node_calls.serve(rpc.REMOVE_JOB_QUEUE, lambda name: OldJobQueue(host, self.store, name).remove_here())

    # ---- functions ----

    def function(self, actor_class: HostedClass) -> HostedFunction:
        """Return a class's function, or raise `Unreachable` if this node has no such job."""
        known = self._functions.get(actor_class.name)
        if known is not None and known.handler is actor_class.actor.messages.get(JOB_HANDLER):
            return known
        if not (actor_class.is_here and is_job_class(actor_class.actor.cls)):
            what = f"node {self.host.node_id} has no job {actor_class.name}: check that all nodes run the same code"
            raise Unreachable(what, certainty=NOT_SENT, node=self.host.node_id)
        function = self._functions[actor_class.name] = HostedFunction(self.host, self.store, actor_class)
        return function

    def function_or(self, default: HostedFunction, name: str, blob: bytes | None) -> HostedFunction:
        """Return a definition that was sent by value, or `default` if this process cannot load it."""
        try:
            return self.function(self.host.classes.learn(name, blob))
        except CodecError, Unreachable:
            return default

    def class_named(self, stored: str) -> HostedClass:
        """Return the class of the function that has a stored name. This node need not have it."""
        classes = self.host.classes
        job = defined_jobs.get(stored)
        if job is not None and travels_by_value(job.actor_class):
            return classes.of(actor_type(job.actor_class))
        return classes.named(self._durable.relay.target_classes.wire_name(stored))

    # ---- reaching a ledger ----

    def owner_of(self, actor_class: HostedClass) -> str | None:
        """Return the node that owns a function's ledger, or None if no member hosts the function."""
        host = self.host
        name = stored_name(actor_class.actor) if actor_class.is_here else actor_class.name
        owners = host.classes.owners(actor_class)
        if owners and host.classes.has_ledger(actor_class):
            return owners[partition_of(key_hash(name, OWNER_KEY))]
        if newer := [node for node in owners if release_of(host.members[node]) >= THIS_RELEASE]:
            return min(newer)  # Hosts of 0.12 have keys too, but can have no ledger. Until 0.14.
        # The last hosts are leaving, and still have results to save. The oldest of them keeps the ledger.
        if actor_class.is_here and actor_class.actor.by_value:
            return host.node_id if self.is_leaving and name in self.runners else None
        hosts = (one for one in host.members.values() if name in one.hosts and release_of(one) >= THIS_RELEASE)
        leaving = (member.id for member in hosts if member.leaving)
        return next(leaving, host.node_id if name in self.runners and self.runners[name].attempts else None)

    def is_only_on_old_nodes(self, actor: ActorType) -> bool:
        """Return whether all hosts of a function run 0.12, so that its jobs are runs of workflows. Until 0.14."""
        classes = self.host.classes
        if not classes.has_old_members:
            return False
        actor_class = classes.of(actor)
        return not classes.has_ledger(actor_class) and self.owner_of(actor_class) is None

    async def ask_once(self, actor_class: HostedClass, method: rpc.LedgerMethod, args: list[Any]) -> Any:
        """Call the method of `JobLedger` that an RPC stands for, or raise `RingcastError`."""
        host = self.host
        owner = self.owner_of(actor_class)
        if owner is None:
            raise host.classes.no_owner(actor_class, OWNER_KEY)
        blob = None if owner == host.node_id else host.classes.blob(actor_class.name)
        seconds = self._node_calls.timeout + (WATCH_SECONDS if method is rpc.WATCH_JOB else 0.0)
        return await self._node_calls.call(owner, method(actor_class.name, blob, args), seconds=seconds)

    async def ask(
        self, actor_class: HostedClass, method: rpc.LedgerMethod, *args: Any, deadline: float = math.inf
    ) -> Any:
        """Like `ask_once`, and repeat it while the ledger is moving, for one RPC's timeout or until `deadline`."""
        deadline = min(deadline, monotonic() + self._node_calls.timeout)
        pauses = delays(0.02, 0.5, self.host.rng)
        while True:
            try:
                return await self.ask_once(actor_class, method, list(args))
            except Unreachable:
                pause = next(pauses)
                if monotonic() + pause >= deadline:
                    raise
            await self.host.wait_for_view(pause)

    async def enqueue_by_name(self, stored: str, jobs: Sequence[Sequence[Any]]) -> None:
        """Save some `NewJob`s of the function that has a stored name."""
        actor_class = self.class_named(stored)
        if self.owner_of(actor_class) is None and self.host.classes.owners(actor_class):  # Until 0.14.
            await enqueue_on_old_hosts(self.host, self.store.codec, actor_class.name, jobs)
        else:
            await self.ask(actor_class, rpc.ENQUEUE_JOBS, jobs)

    def expect_sent(self, actor_class: HostedClass) -> None:
        """Tell a ledger that an application has sent jobs. The poller repeats this while they are there."""
        if (owner := self.owner_of(actor_class)) is not None:
            blob = None if owner == self.host.node_id else self.host.classes.blob(actor_class.name)
            self._node_calls.post(owner, rpc.EXPECT_SENT_JOBS(actor_class.name, blob, []))

    async def _answer(
        self, answer: Callable[..., Awaitable[Any]], name: str, blob: bytes | None, args: list[Any]
    ) -> Any:
        actor_class = self.host.classes.learn(name, blob)
        if self.owner_of(actor_class) != self.host.node_id or self.host.ended is not None:
            what = f"node {self.host.node_id} does not have the ledger of {name}; try again"
            raise Unreachable(what, certainty=NOT_SENT, node=self.host.node_id)
        # A handle or a runner may have an earlier definition of a function that is sent by value.
        is_latest = answer is JobLedger.enqueue or not actor_class.actor.by_value
        return await answer(self._open(self.function(actor_class), is_latest=is_latest), *args)

    def _open(self, function: HostedFunction, *, is_latest: bool) -> JobLedger:
        ledger = self.ledgers.get(function.stored_name)
        if ledger is None or ledger.is_closed:
            kept = function if is_latest or ledger is None else ledger.function
            ledger = self.ledgers[function.stored_name] = JobLedger(self, kept)
        elif is_latest and ledger.function is not function:
            ledger.redefine(function)
        return ledger

    # ---- opening the ledgers that nobody asks for ----

    def search_soon(self) -> None:
        """Open this node's ledgers, because it has started, the members have changed, or a class was defined."""
        self._retry_pauses = self._new_pauses()
        self._search_in(0.0)

    def reopen_later(self) -> None:
        """Replace a ledger that has failed, also if nobody asks it."""
        self._search_in(next(self._retry_pauses))

    def _new_pauses(self) -> Iterator[float]:
        return delays(0.1, 2.0, self.host.rng)

    def _search_in(self, seconds: float) -> None:
        host = self.host
        if (
            not (defined_jobs or self.ledgers)
            or host.router.stopped is not None
            or host.ended is not None
            or host.view is None
        ):
            return
        self._search_at = min(self._search_at, monotonic() + seconds)
        self._is_searching |= not seconds
        self._search_woken()
        if self._search is None:
            self._search = host.background(self._keep_searching())

    async def _keep_searching(self) -> None:
        while True:
            while monotonic() < self._search_at:
                await self._search_woken.wait(self._search_at)
            self._search_at = math.inf
            self._is_searching = True
            self.unused.clear()
            for ledger in list(self.ledgers.values()):
                if self.owner_of(ledger.function.actor_class) == self.host.node_id:
                    self._open(self.function(ledger.function.actor_class), is_latest=True)
            for _, job in sorted(defined_jobs.copy().items()):
                try:
                    await self._open_if_used(job)
                except ConfigError:
                    pass  # The store cannot keep jobs, as ``enqueue`` says.
                except RingcastError:
                    self.reopen_later()
            self._is_searching = self._search_at <= monotonic()

    async def _open_if_used(self, job: AnyJob) -> None:
        """Have a function's ledger opened if it has a schedule or has stored anything. An unused one gets no row."""
        host = self.host
        is_hosted = job.name in self.store.hosted_names
        is_by_value = not is_hosted and self._hosts_by_value and travels_by_value(job.actor_class)
        if host.is_leaving or not (is_hosted or is_by_value):
            return
        actor_class = self.class_named(job.name)
        if is_hosted and (job.name in self.ledgers or self.owner_of(actor_class) != host.node_id):
            return
        if job._schedule is None and (self.store.store_id is None or not await self._has_stored_jobs(job.name)):
            if is_hosted:
                self.unused.add(job.name)
            return
        # The owner may not know a notebook's job. The request takes the class along.
        await self.ask_once(actor_class, rpc.ENQUEUE_JOBS, [[]])

    async def _has_stored_jobs(self, name: str) -> bool:
        return bool(await self.store.find_items(ledger_row(name), [HEAD])) or await has_old_rows(self.store, name)

    def _expect_old_row(self, name: str, row: str) -> None:
        """Have a due row of an earlier release migrated, if it is that of a function whose ledger belongs here."""
        if name not in defined_jobs or self.host.is_leaving:
            return
        actor_class = self.class_named(name)
        if actor_class.is_job and self.owner_of(actor_class) == self.host.node_id:
            ledger = self._open(self.function(actor_class), is_latest=False)
            if ledger.is_loaded:
                ledger.migration.expect(row)

    # ---- runners ----

    def tell_runner(self, node: str, function: HostedFunction, offer: JobOffer) -> None:
        """Tell a node that jobs are waiting, or that it must ask the ledger."""
        name = function.actor_class.name
        if node == self.host.node_id:
            self._runner(function).tell(offer)
        else:
            request = rpc.OFFER_TO_RUNNER(name, self.host.classes.blob(name), list(offer))
            self._node_calls.post(node, request, repeat_while=lambda: function.stored_name in self.ledgers)

    async def _answer_offer(self, name: str, blob: bytes | None, offer: list[Any]) -> None:
        self._runner(self.function(self.host.classes.learn(name, blob))).tell(JobOffer(*offer))

    def _runner(self, function: HostedFunction) -> JobRunner:
        runner = self.runners.get(function.stored_name)
        if runner is None:
            runner = self.runners[function.stored_name] = JobRunner(self, function)
        runner.function = function
        return runner

    def pass_suspect_turn(self, holder: object) -> None:
        """Set `suspect_holder`."""
        self.suspect_holder = holder
        if holder is None:
            self._wake_runners()

    def _wake_runners(self) -> None:
        for runner in self.runners.values():
            runner.wake()

    def count_end(self, function: HostedFunction, job: JobRecord) -> None:
        """Count a job whose end this node has saved, for reports and metrics."""
        function.actor_class.failed_runs += job.status == FAILED
        has_duration = bool(job.times) and job.status != CANCELLED
        seconds = max(job.times[-1] - job.times[-2], 0) / 1000 if has_duration else None
        queue = f"{function.stored_name}.{JOB_HANDLER}"
        self._durable.runs.ended_jobs.count(queue, job.status, seconds, self.host.wall_clock.now())

    # ---- schedules ----

    def upcoming(self) -> Iterator[tuple[str, Reminder]]:
        """Yield the name and the next time of each function whose schedule this node keeps."""
        for ledger in self.ledgers.values():
            if ledger.is_loaded and ledger.schedule.reminder is not None:
                yield ledger.function.actor_class.name, ledger.schedule.reminder

    async def enqueue_now(self, actor_class: HostedClass) -> str:
        """Enqueue a scheduled job for an operator, and return its id. That changes no schedule."""
        if not actor_class.is_job or self.function(actor_class).schedule is None:
            what = f"{actor_class.name} is no job with a schedule on node {self.host.node_id}"
            raise CallError(what, certainty=NOT_SENT)
        new = self.function(actor_class).scheduled_job()
        await self.ask(actor_class, rpc.ENQUEUE_JOBS, [tuple(new)])
        return new.id

    # ---- for simulations and tests ----

    @property
    def is_busy(self) -> bool:
        """Whether a job is on its way into a ledger, to a node or back. One that runs or waits does not count.

        It reads no clock, because a simulation asks from outside the node.
        """
        parts: list[JobLedger | JobRunner] = [*self.ledgers.values(), *self.runners.values()]
        return self._is_searching or any(part.is_busy for part in parts)

    # ---- the node's life ----

    def view_changed(self, view: View) -> None:
        """Close the ledgers that have moved, and open those that this node owns now."""
        for name, ledger in list(self.ledgers.items()):
            if self.owner_of(ledger.function.actor_class) == self.host.node_id:
                ledger.surroundings_changed()
            else:
                del self.ledgers[name]
                ledger.close(RuntimeError("it has moved"))
        for runner in self.runners.values():
            runner.tell()
        self.search_soon()

    def _on_clock_jump(self, _fall: float) -> None:
        for ledger in self.ledgers.values():
            ledger.clock_changed()

    def fenced(self) -> None:
        """Abandon everything, because other nodes may have taken it over."""
        for runner in self.runners.values():
            runner.close()
        for ledger in self.ledgers.values():
            ledger.close(RuntimeError("its node was declared lost, or has stopped"))
        self.runners.clear()
        self.ledgers.clear()
        self.suspect_holder = None
        self.search_soon()

    async def prepare_to_leave(self, max_wait: float) -> None:
        """Take no more jobs."""
        self.is_leaving = True
        self._wake_runners()

    def drain(self, max_wait: float, actors: Awaitable[object]) -> Awaitable[object]:
        """Let the running jobs finish, and hand back those that do not."""
        return asyncio.gather(self._finish_attempts(max_wait), actors) if self.runners else actors

    async def _finish_attempts(self, max_wait: float) -> None:
        await self.prepare_to_leave(max_wait)
        for seconds in (max_wait, HAND_BACK_SECONDS):
            deadline = monotonic() + seconds
            while self.host.job_attempts and monotonic() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(DRAIN_POLL)
            for runner in self.runners.values():
                for attempt in runner.attempts.values():
                    attempt.stop()

    async def stop(self, why: str) -> None:
        """End the ledgers and the runners."""
        self.host.wall_clock.forget(self._on_clock_jump)
        self.fenced()
