"""`Reports`: a node's entry to this package. The code that does the work is imported with the first request.

The same requests arrive on the control channel and, as the RPC method ``observe``, from other members:

    report   the node's `NodeReport`
    actor    the `ActorDetail` of the actor called ``name``
    actors   a listing by ``class``, ``state``, ``waiting``, ``sort`` and ``limit``; with ``count``, totals by class
    tree     the supervised actors, more of them than a report holds
    runs     the hosted classes that have runs, or the runs of one ``class``; see `durable.workflows.operator_requests`
             with ``classes``, those of several; see `class_batches`
    run      one of those runs, with its steps
"""

import contextlib
import time
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, Protocol

from ringcast._timing.clock import monotonic
from ringcast.errors import NodeStopped, StoreError, Unreachable

from ...actors.actor import imported_types
from ...actors.job_target import JOB_HANDLER, is_job_class
from ...actors.placement import rules_of
from ...discovery.features import CODE, EVEN_LOADS
from ...discovery.host_name import host_of
from ...discovery.partitions.serving_hosts import prefer_serving
from ...discovery.partitions.weights import USUAL_WEIGHT, weight_of
from ..activation.placement.class_names import stored_name
from ..jobs.job_actor import job_of
from ..routing.node_calls import SYSTEM
from ..transport import rpc
from .errors import NoAnswerError, RefusedError
from .stalls import answer_within

if TYPE_CHECKING:
    from ringcast.security.trust import Trust

    from ...discovery.member import Member, View
    from ...discovery.membership import Membership
    from ..activation.host import Host
    from ..activation.placement.hosted_classes import HostedClass
    from ..checkpoints.service import CheckpointService
    from ..config import NodeConfig
    from ..durable.access.node_store import NodeStore
    from ..durable.layer import DurableLayer
    from ..durable.workflows.operator_requests import OperatorRequests
    from ..jobs.operator_requests import JobRequests
    from ..jobs.service import JobService
    from ..routing.node_calls import NodeCalls
    from ..shared.shared import Shared
    from ..supervision.supervision import Supervision
    from ..tasks.service import TaskService
    from ..workers.service import WorkerService
    from .observer import ClusterObserver
    from .reporter import Reporter
    from .shapes import MemberRow, NodeReport

REQUESTS: Final = ("report", "actor", "actors", "tree", "runs", "run")
MAX_LISTED: Final = 10_000
"""Maximum actors in one response."""
PEER_TIMEOUT: Final = 0.8
"""Seconds that a node waits for another member's answer."""
MARKS_MAX: Final = 4096
LOST_MAX: Final = 100
LOST_SECONDS: Final = 60.0
"""For how long a report names a member that was lost."""


class ReportedNode(Protocol):
    """The part of `Node` that reports use."""

    @property
    def id(self) -> str:
        """The node's id."""
        ...

    @property
    def address(self) -> str:
        """The node's advertised address."""
        ...

    @property
    def cluster(self) -> str:
        """The name of the cluster."""
        ...

    @property
    def ready(self) -> bool:
        """Whether the node can serve calls."""
        ...

    def stats(self) -> dict[str, int | float]:
        """Return the node's counters by name."""
        ...


class ReportedOptions(Protocol):
    """The part of `Options` that reports use."""

    @property
    def may_found(self) -> bool:
        """Whether the node may found a generation."""
        ...

    @property
    def expect(self) -> int | None:
        """The expected number of members, if it was given."""
        ...


class ReportedParts(Protocol):
    """The attributes of `Parts` that reports use."""

    config: NodeConfig
    host: Host
    supervision: Supervision
    checkpoints: CheckpointService
    store: NodeStore
    durable: DurableLayer
    workers: WorkerService
    jobs: JobService
    node_calls: NodeCalls
    tasks: TaskService
    shared: Shared
    trust: Trust

    @property
    def options(self) -> ReportedOptions:
        """The node's options."""
        ...


class Reports:
    """Answers requests about this node, and sends them to other members. Use it on the node's event loop."""

    def __init__(
        self,
        node: ReportedNode,
        parts: ReportedParts,
        membership: Membership,
        longest_stall: Callable[[], float],
        awaited_release: Callable[[], str],
    ) -> None:
        """Register the RPC method. Nothing is measured until a report is requested."""
        self.node = node
        self.host = parts.host
        self.supervision = parts.supervision
        self.store = parts.store
        self.longest_stall = longest_stall
        self._awaited_release = awaited_release
        self.may_found = parts.options.may_found
        self.expect = parts.options.expect
        self.checkpoints = parts.checkpoints
        self._shows_values = parts.config.dashboard_values
        self.tasks = parts.tasks
        self.shared = parts.shared
        self.durable = parts.durable
        self.workers = parts.workers
        self.jobs = parts.jobs
        self._node_calls = parts.node_calls
        self._trust = parts.trust
        self._membership = membership
        self._marks: list[tuple[int, float]] = [(0, 0.0)]
        """The number of actors started so far, and the Unix time; see `mark`."""
        self._lost: deque[tuple[float, Member]] = deque(maxlen=LOST_MAX)
        """The latest members that were lost, each after the monotonic time of that."""
        self.responses = Counter[int]()
        """The responses of the HTTP gateways on this node, by status."""
        self._reporter: Reporter | None = None
        parts.node_calls.serve(rpc.OBSERVE, self.answer)

    async def report(self) -> NodeReport:
        """Return this node's report, which is at most a second old. Callers share it, and must not change it."""
        return await self._loaded().report()

    async def report_with_queues(self) -> tuple[NodeReport, list[str]]:
        """Return that report, and the names of the job queues that the node had at its time, also the idle ones."""
        reporter = self._loaded()
        return await reporter.report(), reporter.job_queues

    async def answer(self, what: str, details: Mapping[str, Any]) -> Mapping[str, Any]:
        """Answer one of `REQUESTS`."""
        if what == "runs" and details.get("classes"):
            from .class_batches import list_batch

            return await list_batch(list(map(self.run_desk, details["classes"])), details)
        if what == "runs" and "class" not in details:
            return await self._classes_with_runs(with_queues=bool(details.get("queues")))
        if what in ("runs", "run"):
            desk = self.run_desk(details["class"])
            return await (desk.listed(details) if what == "runs" else desk.shown(details))
        return await self._loaded().answer(what, details)

    async def _classes_with_runs(self, *, with_queues: bool) -> dict[str, Any]:
        """Return the classes whose runs this node lists, and whether each job among them has a schedule."""
        with contextlib.suppress(StoreError):  # A listing would say so.
            await self.jobs.oversight.refresh()
        hosted = [actor for actor in self.store.hosted if actor.run_operations]
        functions = {name: ledger.function.schedule is not None for name, ledger in self.jobs.ledgers.items()}
        functions |= {
            actor.name: job_of(actor.cls)._schedule is not None for actor in hosted if is_job_class(actor.cls)
        }
        queues = self.durable.run_queue_owners() if with_queues else []
        if with_queues:
            owners = {name: self.jobs.owner_of(self.jobs.oversight.class_of(name)) for name in functions}
            queues += [{"class": name, "handler": JOB_HANDLER, "node": node} for name, node in owners.items()]
        jobs = dict.fromkeys(self.jobs.oversight.unowned, False) | functions
        classes = list(dict.fromkeys([*(actor.name for actor in hosted), *jobs]))
        return {"classes": classes, "queues": queues, "jobs": jobs, "has_ledgers": True}

    @cached_property
    def observer(self) -> ClusterObserver:
        """The cluster as seen from this node, over its links."""
        from .observer import ClusterObserver

        return ClusterObserver(self, shows_values=self._shows_values)

    def stop(self) -> None:
        """Stop measuring until the next request. A forked child must, because the meter's task does not run there."""
        if self._reporter is not None:
            self._reporter.meter.stop()

    def _loaded(self) -> Reporter:
        if self._reporter is None:
            from .reporter import Reporter

            self._reporter = Reporter(self)
        return self._reporter

    # ---- the cluster -----------------------------------------------------------------------------

    def standing(self) -> tuple[View, str]:
        """Return the installed view (or the last known one), and what the node waits for if it is not ready."""
        installed = self.host.view
        reason = self._membership.waiting_reason
        waits_for = "" if self.node.ready else self._awaited_release() or reason.waits_for
        return installed if installed is not None else reason.view, waits_for

    def disk_fault(self) -> str | None:
        """Return why this node cannot write to its ``data_dir``, if its last attempt has failed or hangs."""
        return self.checkpoints.disk_fault or self._membership.disk_fault

    def options_to_reach(self) -> list[str]:
        """Return the options with which a command reaches this node. The secret's place differs between machines."""
        words = ["--cluster", self.node.cluster, "--node", self.node.address]
        return words if self._trust.is_encrypted else [*words, "--no-tls"]

    def hosted_names(self) -> frozenset[str]:
        """Return the names of the classes that this node announces."""
        return self._membership.me.hosts

    def member_rows(self) -> list[MemberRow]:
        """Describe the members, most senior first."""
        rows: list[MemberRow] = []
        view = self.standing()[0]
        preferred = set(prefer_serving(view, tuple(member.id for member in view.members)))
        for member in view.members:
            row = _row_of(member)
            if CODE in member.features:
                row["release"] = member.features[CODE].partition(" ")[0]
            if member.id not in preferred:
                row["is_script"] = True
            if EVEN_LOADS in member.features:
                row["even_loads"] = True
            row["weight"] = weight_of(member) / USUAL_WEIGHT
            rows.append(row)
        return rows

    def member_lost(self, member: Member) -> None:
        """Remember a loss, because nobody may be watching now."""
        self._lost.append((monotonic(), member))

    def lost_rows(self) -> list[MemberRow]:
        """Describe the members that were lost recently. Some may have joined again."""
        now = monotonic()
        return [{**_row_of(member), "hosts": []} for at, member in self._lost if now - at < LOST_SECONDS]

    async def roster(self) -> list[MemberRow]:
        return sorted(self.member_rows(), key=lambda member: member["id"] != self.host.node_id)

    async def request(self, member: MemberRow, what: str, details: Mapping[str, Any]) -> Any:
        node = member["id"]
        limit = answer_within(PEER_TIMEOUT, self._trust, member["address"], node)
        try:
            async with contextlib.nullcontext() if node == self.host.node_id else limit:
                return await self._node_calls.call(node, rpc.OBSERVE(what, dict(details)))
        except NoAnswerError:
            raise
        except (Unreachable, NodeStopped, TimeoutError) as error:
            raise NoAnswerError(str(error)) from None
        except Exception as error:  # whatever the other node raised
            raise RefusedError(str(error)) from None

    def actor_class(self, wanted: str) -> HostedClass:
        """Return the class with this full or short name; see `full_name`."""
        from .names import full_name, is_named

        classes = self.host.classes
        if wanted != SYSTEM and wanted in classes.by_name:  # This saves a search among all classes of all members.
            return classes.named(wanted)
        names = {name for member in classes.members.values() for name in member.hosts} | classes.by_name.keys()
        if not any(is_named(name, wanted) for name in names):  # it may be imported, but need labels that nobody has
            placed = (actor for actor in imported_types() if rules_of(actor.options.placement).labels)
            names |= {actor.name for actor in placed if is_named(actor.name, wanted)}
        return classes.named(full_name(wanted, names - {SYSTEM}))

    def job_desk(self, wanted: str) -> JobRequests | None:
        """Return the access to the jobs of the function with this name, or None if it names another class."""
        oversight = self.jobs.oversight
        if wanted in self.jobs.ledgers or wanted in oversight.unowned:
            return oversight.requests(wanted)
        actor_class = self.actor_class(wanted)
        return oversight.requests(stored_name(actor_class.actor)) if actor_class.is_job else None

    def run_desk(self, wanted: str) -> OperatorRequests | JobRequests:
        """Return the access to the runs of the class with this name."""
        return self.job_desk(wanted) or self.durable.run_requests(self.actor_class(wanted))

    # ---- when actors started ---------------------------------------------------------------------

    def mark(self) -> None:
        """Note how many actors have started by now. An activation's epoch then tells its start to a second."""
        marks = self._marks
        started = self.host.epochs
        if started != marks[-1][0]:
            now = time.time()
            marks.append((started, marks.pop()[1] if 0 <= now - marks[-1][1] < 0.75 else now))
            if len(marks) > MARKS_MAX:
                del marks[2 : MARKS_MAX // 2 : 2]  # old starts become less precise

    def started_at(self, epoch: int) -> float:
        """Return the Unix time at which the activation with this epoch started. It must not be a durable actor's."""
        at = bisect_left(self._marks, (epoch & 0xFFFF_FFFF, 0.0))
        return self._marks[at][1] if at < len(self._marks) else time.time()


def _row_of(member: Member) -> MemberRow:
    row: MemberRow = {
        "id": member.id,
        "incarnation": member.incarnation,
        "address": member.address,
        "labels": dict(member.labels),
        "hosts": sorted(member.hosts),
        "leaving": member.leaving,
        "started_ms": member.started_ms,
    }
    if host := host_of(member):
        row["host"] = host
    return row
