"""`Submitter`: offers a member's waiting tasks, hands out chunks, and delivers or retries what comes back."""

from __future__ import annotations

import asyncio
import contextvars
import itertools
import logging
import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.actors.supervision import Backoff
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, CodecError, NodeStopped, NotAllowed, Unreachable, WorkerLost

from ..dispatch.dask_pool import DiskShuffles
from ..dispatch.dispatcher import Packing
from ..packing import Packer
from ..peers.channels import Channels
from ..peers.plain import Plain
from ..peers.programs import Programs
from ..peers.roster import Roster
from ..peers.transfers import Transfers
from ..pool_errors import broken_by
from ..scheduling.backlog import PREFER_SECONDS, Backlog, Chunk, Lane
from ..scheduling.capacity import Demand, Resources
from ..scheduling.jobs import Failed, Group, Job, OutcomeSink, Payload, Proxy, Span, TaskOptions
from ..workers.execution import EARLIER_FIELDS, REPLACED, Refused
from ..workers.output import show
from .orders import Orders

if TYPE_CHECKING:
    from ...activation.host import Host
    from ..dispatch.mapping import MapRun

WARN_SECONDS = 10.0
"""How long tasks wait for a suitable member before a warning is logged."""

SWEPT_AT_ONCE = 1000
"""Cancelled tasks are removed from a longer lane only periodically, because that takes a pass over the lane."""

NOTICES_MAX = 100
"""How many different warnings of one node are logged."""

_PROXY_REFUSED = (
    "has a proxy of a multiprocessing manager, which works only on the submitter's node, and that cannot run the task: "
    "give it slots, or return the values as results"
)
_PASSED_OVER = "a node does not have the submitter's code of a package, and leaves the tasks to the others"
_RUNS_OTHER_CODE = (
    "no node that can run a task is known to have the submitter's code of a package, or those have long been busy, "
    "so a node runs its own: install the same on all nodes"
)
_RUNS_UNKNOWN_CODE = (
    "a node of an earlier release runs tasks with its own code of a package, which cannot be compared with the "
    "submitter's"
)
_INDIRECT = frozenset({list, dict})


class Submitter:
    """The `Dispatcher` of a member."""

    def __init__(
        self,
        host: Host,
        channels: Channels,
        roster: Roster,
        transfers: Transfers,
        packer: Packer,
        plain: Plain,
        programs: Programs,
        task_bytes: int,
    ) -> None:
        self._channels = channels
        self._roster = roster
        self._transfers = transfers
        self._packer = packer
        self._plain = plain
        self._log = host.log
        self._programs, self._shuffles = programs, DiskShuffles(self._able)
        self._orders = Orders(packer, transfers, self._shuffles)
        self.packing: Packing = self._orders
        self.loop = host.loop
        self.task_bytes = task_bytes
        self.listeners: dict[Callable[[], None], None] = {}
        self.maps: set[MapRun] = set()
        self.stopped: str | None = None
        self.backlog = Backlog()
        self._doubted_apps: dict[str, list[str]] = {}
        """For each member, the applications whose content differs from the submitter's or is not known."""
        self.chunks: dict[tuple[str, int], Chunk] = {}
        self.tasks_again = 0
        self._delayed: dict[Span, asyncio.TimerHandle] = {}
        self._noticed: dict[str, set[str]] = {}
        self._random = random.Random()
        self._context = contextvars.Context()
        self._changed = asyncio.Event()
        self._is_due = self._is_ticking = self._has_cancels = self._needs_sweep = False
        channels.handlers.update(
            request=self._on_request,
            report=self._on_report,
            refusal=self._on_refusal,
            death=self._on_death,
            output=self._on_output,
            notice=self._on_notice,
        )

    @property
    def waiting(self) -> int:
        """The number of tasks from `submit` that wait to be sent."""
        return self.backlog.submits

    @property
    def slots(self) -> int:
        """The number of slots in the cluster."""
        return sum(capacity.resources.slots for capacity in self.backlog.capacities.values())

    @property
    def most_slots(self) -> int:
        """The number of slots of the largest node."""
        return max((capacity.resources.slots for capacity in self.backlog.capacities.values()), default=0)

    def width(self, job: Job) -> int:
        """Return how many of a job's tasks can run at once."""
        return self.backlog.width(self._demand(job))

    def add(self, span: Span) -> None:
        """Queue new tasks."""
        span.since = monotonic()
        self._queue(span, span.since)

    def cancel(self, sink: OutcomeSink) -> None:
        """Cancel the tasks of a sink."""
        sink.is_cancelled = self._has_cancels = self._needs_sweep = True
        self._advance_soon()

    def disband(self, group: Group) -> None:
        """End the workers that are kept for a group."""
        group.holds = ()
        for node in self._roster.hellos:
            self._channels.send(node, "disband", group.name)

    def members_changed(self) -> None:
        """Follow the roster."""
        self.backlog.capacities = self._roster.capacities
        self._advance_soon()
        for listener in list(self.listeners):
            listener()

    def lost(self, node: str) -> None:
        """Retry or fail the tasks that were on a node that is gone."""
        self.backlog.forget(node)
        self._shuffles.lost(node)
        self._noticed.pop(node, None)
        for lane in self.backlog.lanes.values():
            if lane.demand.only == node:  # at once, as the node may return without its files
                self._fail_stranded(lane)
        for key in [key for key in reversed(self.chunks) if key[0] == node]:
            for span in reversed(self._end(*key).spans):
                what = f"task {span.job.name} was on node {node}, which has left or was lost; {_no_retry(span)}"
                self._retry(span, Unreachable(what, method=span.job.name, node=node))

    def close(self, why: str) -> None:
        """Accept no more tasks, and fail those that wait."""
        self.stopped = why
        for span in list(self._delayed):
            self._resume(span)
        for lane in list(self.backlog.lanes.values()):
            self._put_back(self.backlog.remove(lane))
        self.members_changed()

    async def drained(self) -> None:
        """Wait until no task that is still wanted is running."""
        while any(not span.sink.is_cancelled for chunk in self.chunks.values() for span in chunk.spans):
            self._changed.clear()
            await self._changed.wait()

    def stop(self, why: str) -> None:
        """Fail all tasks."""
        self.close(why)
        while self.chunks:
            for span in self.chunks.popitem()[1].spans:
                span.fail(NodeStopped(f"task {span.job.name} was abandoned: {why}", method=span.job.name))

    def abandon(self, why: str) -> None:
        """Fail all tasks, and keep the chunks for reports that may yet come."""
        self.close(why)
        for span in [span for chunk in self.chunks.values() for span in chunk.spans]:
            span.fail(NodeStopped(f"task {span.job.name} was abandoned: {why}", method=span.job.name))
            self.cancel(span.sink)

    # ---- waiting tasks ---------------------------------------------------------------------------

    def _demand(self, job: Job) -> Demand:
        if job.demand is None:
            options = job.options
            needs = Resources(0, options.memory, 1) if job.is_async else Resources(options.slots, options.memory)
            only = self._roster.me if options.is_local else options.node
            job.demand = Demand(needs, options.labels, only, not job.is_declared)
            if (group := options.group) is not None:
                is_kept_apart = bool(group.name) and not job.is_async
                sends_code = job.demand.sends_code or (is_kept_apart and group.initializer is not None)
                job.demand = job.demand._replace(quota=group.quota, needs_current=is_kept_apart, sends_code=sends_code)
        return job.demand

    def _able(self, options: TaskOptions) -> list[str]:
        """Return the members that can run a function with these options, this node first."""
        return sorted(self.backlog.able(self._demand(Job("", options))), key=self._roster.me.__ne__)

    def _queue(self, span: Span, now: float, *, is_first: bool = False) -> None:
        if self.stopped is not None:
            certainty = MAYBE_EXECUTED if span.was_sent else NOT_SENT
            span.fail(NodeStopped(f"task {span.job.name}: {self.stopped}", certainty=certainty, method=span.job.name))
        elif (group := span.job.options.group) is not None and group.failure is not None:
            span.fail(broken_by(group.failure))
        elif not span.sink.is_cancelled:
            demand = self._demand(span.job)
            if (span.holds or span.job.holds or group) and _has_proxy(span):
                demand = demand._replace(only=self._roster.me)
                if not self.backlog.able(demand):
                    return span.fail(CodecError(f"task {span.job.name} {_PROXY_REFUSED}"))
            if span.prefers or span.refusals:
                demand = demand._replace(prefers=span.prefers, refused_by=tuple(sorted(span.refusals or ())))
            self.backlog.add(span, demand, now, is_first=is_first)
            self._advance_soon()
        return None

    def _put_back(self, spans: list[Span]) -> None:
        for span in reversed(spans):
            self._queue(span, monotonic(), is_first=True)

    def _advance_soon(self) -> None:
        self._changed.set()
        if not self._is_due:
            self._is_due = True
            self.loop.call_soon(self._advance, context=self._context)

    def _advance(self) -> None:
        """Send the cancellations, offers and withdrawals that are due."""
        self._is_due = False
        backlog = self.backlog
        send = self._channels.send
        now = monotonic()
        if self._has_cancels:
            self._has_cancels = False
            self._sweep(SWEPT_AT_ONCE)
            for (node, number), chunk in self.chunks.items():
                if ranges := chunk.cancelled():
                    send(node, "cancel", number, ranges)
        if backlog.count:
            self._doubted_apps = self._programs.nodes_with_other_apps()  # members and imports change
            # A node of an earlier release does not say what it has. It gets tasks, as it does from its own release.
            telling = {node for node, hello in self._roster.hellos.items() if hello.apps is not None}
            backlog.other_apps = {node: names for node, names in self._doubted_apps.items() if node in telling}
            backlog.find_stalls(now)
            self._warn_of_passed_over()
        for nodes in ([self._roster.me], self._roster.hellos):  # what this node starts at once causes no traffic
            for node, lane in backlog.offers(nodes, now):
                send(node, "offer", lane.number, *lane.demand.needs)
            self._channels.deliver_own()
        for lane in list(backlog.lanes.values()):
            if lane.count and not lane.offered:
                self._check_unwanted(lane, now)
        for lane in backlog.close_empty():
            for node in lane.offered:
                send(node, "withdraw", lane.number)
        if backlog.lanes and not self._is_ticking:
            self._is_ticking = True
            self.loop.call_later(PREFER_SECONDS / 2, self._tick)

    def _warn_of_passed_over(self) -> None:
        """Log the nodes that get no share of the waiting tasks because of their code."""
        backlog = self.backlog
        for lane in backlog.lanes.values() if backlog.other_apps else ():
            able = backlog.able(lane.demand)
            # A member that has not answered yet may turn out to have other code too.
            if not self._roster.awaited.issuperset(able):
                for node in set(backlog.suitable(lane.demand)).difference(able):
                    self._warn_of_other_apps(node, _PASSED_OVER)

    def _warn_of_other_apps(self, node: str, what: str) -> None:
        for name in self._doubted_apps.get(node, ()):
            self._on_notice(node, what, {"package": name})

    def _tick(self) -> None:
        self._is_ticking = False
        if self._needs_sweep:
            self._needs_sweep = False
            self._sweep(self.backlog.count)
        self._advance()

    def _sweep(self, longest: int) -> None:
        for lane in self.backlog.lanes.values():
            if len(lane.spans) <= longest:
                self.backlog.remove(lane, only_cancelled=True)

    def _check_unwanted(self, lane: Lane, now: float) -> None:
        """Fail tasks that every suitable member refuses, and warn about tasks that no member suits."""
        backlog = self.backlog
        if lane.demand.only not in (None, self._roster.me, *backlog.capacities):
            self._fail_stranded(lane)
        elif backlog.is_refused(lane.demand):
            for span in backlog.remove(lane):
                what = f"task {span.job.name} cannot run: without pickle, nodes run only functions declared with @task"
                span.fail(next(iter(span.refusals.values())) if span.refusals else NotAllowed(what))
        elif now >= lane.since + WARN_SECONDS and not lane.has_warned and not backlog.able(lane.demand):
            lane.has_warned = True
            fields = {
                "function": lane.spans[0].job.name,
                "waiting": lane.count,
                "missing": backlog.missing(lane.demand),
            }
            self._log.warning("tasks wait for a node that can run them", **fields)

    def _fail_stranded(self, lane: Lane) -> None:
        node = lane.demand.only
        for span in self.backlog.remove(lane):
            what = f"task {span.job.name} needs the files of a shuffle on node {node}, which has left or was lost"
            span.fail(Unreachable(what, certainty=NOT_SENT, method=span.job.name, node=node))

    # ---- chunks ----------------------------------------------------------------------------------

    def _on_request(self, node: str, number: int, lane: int) -> None:
        self._advance_soon()
        while (chunk := self.backlog.take(lane, node, monotonic())) is not None:
            self.chunks[node, number] = chunk
            try:
                order = self._order(chunk, node)
            except Refused as refused:
                self._on_refusal(node, number, *refused.args[0])
            else:
                is_known = node in self.backlog.other_apps
                self._warn_of_other_apps(node, _RUNS_OTHER_CODE if is_known else _RUNS_UNKNOWN_CODE)
                self._channels.send(node, "chunk", number, *order)
                return
        self._channels.send(node, "nothing", number)

    def _order(self, chunk: Chunk, node: str) -> tuple[Any, ...]:
        """Return the fields of a chunk's order in the form that a node takes, or raise `Refused`."""
        order = self._orders.order(chunk)
        is_current = self._roster.is_current(node)
        if not self._roster.pickles_with(node):
            order = self._plain.encode_order(order)
        elif not is_current:
            order = order._replace(function=self._programs.with_installer(order.function, id(chunk.job), chunk.holds))
        self._programs.send(node)
        return order if is_current else order[:EARLIER_FIELDS]

    def _end(self, node: str, number: int) -> Chunk:
        chunk = self.chunks.pop((node, number))
        chunk.end()
        self._changed.set()
        if chunk.quota is not None:
            self._advance_soon()
        return chunk

    def _on_output(self, node: str, stream: str, text: str) -> None:
        show(None if node == self._roster.me else node, stream, text)

    def _on_notice(self, node: str, what: str, fields: dict[str, str]) -> None:
        if what == REPLACED and node == self._roster.me:  # only an edit that this process has not reloaded
            return
        noticed = self._noticed.setdefault(node, set())
        if (key := f"{what} {fields}") not in noticed and len(noticed) < NOTICES_MAX:
            noticed.add(key)
            self._log.warning(what, peer=node, **fields)

    def _on_report(self, node: str, number: int, results: list[Any], size: int, seconds: float, remaining: int) -> None:
        chunk = self.chunks[node, number]
        job = chunk.job
        each = size // max(len(results), 1)
        if seconds:
            job.measured(len(results), seconds, max(each, chunk.spans[0].task_bytes))
        if not self._roster.pickles_with(node):
            results = [self._plain.decode_result(result, keep=job.options.keep) for result in results]
        finished = chunk.pop(len(results))
        self._put_back(chunk.trim(remaining))
        if not remaining:
            self._end(node, number)
        are_direct = _INDIRECT.isdisjoint(map(type, results))
        end = 0
        for span in finished:
            start = end
            end = end + len(span.payloads)
            if are_direct:
                span.sink.deliver(span.index, results[start:end], each * (end - start))
            else:
                for offset, result in enumerate(results[start:end]):
                    self._deliver_result(span.part(offset, offset + 1), result, each)

    def _deliver_result(self, span: Span, result: Payload, size: int) -> None:
        """Deliver the result of one task, which may be a failure or a file."""
        options = span.job.options
        if result.__class__ is dict:
            error = self._packer.load_error(result)
            if "initializer" in result and options.group is not None:
                self._break(options.group, error)
                span.fail(broken_by(error))
            elif isinstance(error, options.retry_on):
                self._retry(span, error, Backoff().delay(span.failures + 1, self._random))
            else:
                span.fail(error)
            return
        if result.__class__ is list:
            result = self._transfers.own(result[0]) if options.keep else self._take_file(result[0])
        span.sink.deliver(span.index, [result], size)

    def _break(self, group: Group, failure: BaseException) -> None:
        """Fail the waiting tasks of a group whose initializer has raised."""
        if group.failure is None:
            group.failure = failure
            logging.getLogger("concurrent.futures").critical("Exception in initializer:", exc_info=failure)
            for lane in [lane for lane in self.backlog.lanes.values() if lane.demand.quota is group.quota]:
                self._put_back(self.backlog.remove(lane))

    def _take_file(self, handle: str) -> bytearray | Failed:
        try:
            return self._packer.files.read(handle)
        except (OSError, MemoryError) as error:
            return Failed(CodecError(f"node {self._roster.me} has no room for the result of a task: {error!r}"))
        finally:
            self._transfers.remove(handle)

    def _on_refusal(self, node: str, number: int, tasks: int, why: str, module: str | None, is_forbidden: bool) -> None:
        chunk = self._end(node, number)
        refused = chunk.pop(tasks)
        if self._roster.pickles_with(node):
            self._on_notice(node, "a node cannot load a task's code, and leaves it to the others", {"reason": why})
        for span in refused:
            error = (NotAllowed if is_forbidden else CodecError)(f"node {node} cannot run task {span.job.name}: {why}")
            span.refusals = {**(span.refusals or {}), node: error}
        self._put_back([*refused, *chunk.spans])
        self._advance_soon()

    def _on_death(self, node: str, number: int, offset: int, how: str) -> None:
        chunk = self._end(node, number)
        (how, _, traceback) = how.partition("\n")
        before = chunk.pop(offset)
        blamed = chunk.pop(1)
        self._put_back(list(chunk.spans))
        for span in blamed:
            what = f"the worker of task {span.job.name} on node {node} {how}; {_no_retry(span)}\n{traceback}".strip()
            self._retry(span, WorkerLost(what, method=span.job.name, node=node))
        self._put_back(before)
        self._advance_soon()

    def _retry(self, span: Span, error: BaseException, delay: float = 0.0) -> None:
        """Count a failed run. Queue the tasks again, or fail them with `error` if they have no retry left."""
        span.failures += 1
        if span.failures > span.job.options.retries or span.sink.is_cancelled or self.stopped is not None:
            span.fail(error)
            return
        self.tasks_again += len(span.payloads)
        if delay:
            self._delayed[span] = self.loop.call_later(delay, self._resume, span)
        else:
            self._put_back([span])

    def _resume(self, span: Span) -> None:
        self._delayed.pop(span).cancel()
        self._put_back([span])


def _has_proxy(span: Span) -> bool:
    group = span.job.options.group
    return Proxy in map(type, itertools.chain(span.holds, span.job.holds, group.holds if group else ()))


def _no_retry(span: Span) -> str:
    return f"that was run {span.failures + 1}, with retries={span.job.options.retries}"
