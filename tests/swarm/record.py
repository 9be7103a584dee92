"""What happened in one run. The workload and the faults write it down, and the checks judge it.

All simulated processes share this module, so the record sees every node, and survives their deaths. Times are virtual
seconds of `Cluster.now`. A process is named by its machine and the number of its start, such as ``node-2.1``.
"""

from __future__ import annotations

import itertools
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from random import Random
from typing import Any, Literal, NamedTuple

from ringcast import NOT_SENT, DeadLetter, Inbox
from ringcast.testing import Cluster, ClusterClient, ClusterNode

from ..fake_tables import FakeTables
from .switches import DATE, HARSH

How = Literal["ask", "tell", "read", "stream"]
Outcome = Literal["ok", "cancelled"] | BaseException | None
Contents = tuple[list[int], list[int], int, list[tuple[int, int]], int]
"""A list's items, its last two and their number; a dict's items and their number."""


class Name(NamedTuple):
    """An actor: the name of its class, and its key."""

    kind: str
    key: int | str

    @property
    def is_durable(self) -> bool:
        return self.kind.startswith("Saved")


@dataclass(eq=False)
class Life:
    """One activation."""

    name: Name
    process: str
    born: float
    stopped: float | None = None
    writers: int = 0
    readers: int = 0
    beat: float = 0.0
    """When its timer last fired."""
    dependency_fault: str = ""
    resource: str = ""
    """What has become of the context manager that it has entered."""

    def __repr__(self) -> str:
        return f"<on {self.process} from {self.born:.4f} to {self.stopped and round(self.stopped, 4)}>"


@dataclass(slots=True)
class CrewMember:
    """One activation of `crews.Deckhand`. `hired_by` is the number of the activation that has spawned it, if any."""

    process: str
    hired_by: int | None
    beat: float
    """When its timer last fired."""
    is_stopped: bool = False


class Seen(NamedTuple):
    """A handler's current span."""

    kind: str
    """Empty if it is not recorded."""
    trace: int
    """The trace that it links to, or else its own."""


class OpenSpan(NamedTuple):
    name: str
    process: str
    since: float


class Run(NamedTuple):
    """The start of a handler."""

    step: int
    """Orders the runs, also those of one instant."""
    at: float
    life: Life
    is_intact: bool
    is_alone: bool
    """Whether nothing ran in the activation that should have excluded it."""
    is_after_stop: bool
    carried: int | None
    seen: Seen | None


@dataclass(eq=False, kw_only=True)
class Operation:
    """Something that the workload asked of ringcast, and the answer."""

    id: int = field(default_factory=lambda: next(record.ids))
    process: str = field(default_factory=lambda: record.here())
    sent: float = field(default_factory=lambda: record.now)
    ended: float | None = None
    outcome: Outcome = None
    trace: int = 0
    """The id of the trace in which it was made, or 0."""
    is_sampled: bool = False
    carried: list[int | None] = field(default_factory=list[int | None])
    """The carried variable's value in each handler or job that it has led to. A `Call` has that in its runs."""

    @property
    def is_ok(self) -> bool:
        return self.outcome == "ok"

    @property
    def is_refused(self) -> bool:
        """Whether ringcast has said that it certainly had no effect."""
        return getattr(self.outcome, "certainty", None) is NOT_SENT

    def __str__(self) -> str:
        shown = {
            name: round(it, 4) if type(it) is float else it for name, it in vars(self).items() if it or name == "id"
        }
        return " ".join([type(self).__name__, *(f"{name}={value!r:.500}" for name, value in shown.items())])


@dataclass(eq=False, kw_only=True)
class Call(Operation):
    """A message to an actor."""

    sender: str
    target: Name
    how: How
    timeout: float
    size: int = 0
    tries: int = 1
    has_key: bool = False
    fails: bool = False
    reminds: bool = False
    is_misdated: bool = False
    """Whether its reminder was set while the date was ahead, and so is not due for as long."""
    passes_on: bool = False
    is_beside: bool = False
    """Whether it is a `read_only` stream, which waits for no turn."""
    has_wrong_reply: bool = False
    stream_fault: str = ""
    is_cancelled_by_nobody: bool = False
    generators: list[str] = field(default_factory=list[str])
    """The processes in which its stream's generator is open."""
    repetitions: list[tuple[str, int]] = field(default_factory=list[tuple[str, int]])
    """Each time that ringcast has sent it again: the id of the node that did, or "" for a client, and its number."""
    passed_on: int = 0
    wrapped: int = 0
    """How often the middleware has seen it."""
    runs: list[Run] = field(default_factory=list[Run])

    @property
    def payload(self) -> bytes:
        return bytes([self.id % 256]) * self.size


@dataclass
class Victim:
    """An actor that is watched, and then stopped."""

    kind: str
    stopping: float | None = None
    stopped: float | None = None
    watchers: dict[Name, float] = field(default_factory=dict[Name, float])
    notices: defaultdict[Name, list[tuple[float, str]]] = field(default_factory=lambda: defaultdict(list))


@dataclass(eq=False, kw_only=True)
class Put(Operation):
    """An item for the queue."""

    delay: float
    seconds: float
    failures: int
    """How many of its tries raise."""
    is_repeated: bool
    taken: list[tuple[float, str]] = field(default_factory=list[tuple[float, str]])
    raised: int = 0
    done: int = 0
    is_put_aside: bool = False


@dataclass(eq=False, kw_only=True)
class Publication(Operation):
    """A message for the kept topic, whose key is the publishing process."""

    received: list[tuple[float, str]] = field(default_factory=list[tuple[float, str]])


@dataclass(eq=False)
class Listener:
    """A subscriber of the topic that keeps nothing."""

    process: str
    since: float
    inbox: Inbox[Any] = field(repr=False)
    heard: defaultdict[str, list[int]] = field(default_factory=lambda: defaultdict(list), repr=False)
    """By publisher: the numbers of its messages, as they arrived."""


@dataclass(eq=False, kw_only=True)
class Update(Operation):
    """The addition of its own id to a list in the dict."""

    key: int


@dataclass(eq=False, kw_only=True)
class Lookup(Operation):
    """A read of a list in the dict."""

    key: int
    found: list[int] = field(default_factory=list[int])


@dataclass(eq=False, kw_only=True)
class Hold(Operation):
    """An attempt to hold a lock or a semaphore."""

    name: str
    places: int
    fence: int = 0
    entered: float | None = None
    left: float | None = None


@dataclass(eq=False, kw_only=True)
class Entry(Operation):
    """An attempt to enter the limiter."""

    entered: float | None = None


@dataclass(eq=False, kw_only=True)
class Scan(Operation):
    """A call of an isolated object, whose result is its id."""

    seconds: float
    result: int | None = None


@dataclass(eq=False, kw_only=True)
class Callout(Operation):
    """Blocking code that calls through `own_node`. Its result is its id, or None if one of its calls has failed."""

    seconds: float
    result: int | None = None
    steps: list[list[int]] = field(default_factory=list[list[int]])
    """For each run of the code, the numbers of its messages in the order of their arrival."""


@dataclass(eq=False)
class IsolatedProcess:
    """The life of an isolated object's process. `process` is that of its node."""

    key: int
    process: str
    began: float
    ended: float | None = None


@dataclass(eq=False)
class DeviceUse:
    """Work on `count` devices of a process, with the units that it has of each. Times are those of that machine."""

    id: int
    process: str
    units: dict[str, int]
    count: int
    began: float
    planned_end: float | None = None
    ended: float | None = None


@dataclass(eq=False, kw_only=True)
class Computation(Operation):
    """A task or an item for a pool, whose result is its id."""

    seconds: float
    retries: int
    runs: list[float] = field(default_factory=list[float])
    result: int | None = None


@dataclass(eq=False, kw_only=True)
class Transfer(Operation):
    """Money that one account sends to another."""

    source: int
    target: int
    cents: int
    seconds: float
    fails: bool
    """Whether the sending turn raises."""
    refusals: int
    """How often the deposit is still to raise."""
    copy_to: str
    """What else gets a message in the sending turn: "actor", "queue", "topic", or nothing."""
    deposited: float | None = None
    """When the last deposit ended. It may not have been saved."""
    message_ids: list[str | None] = field(default_factory=list[str | None])
    seen: list[Seen | None] = field(default_factory=list[Seen | None])
    """The span of each deposit."""


@dataclass(eq=False, kw_only=True)
class Booking(Operation):
    """A turn that adds its id to a table of the application, to its actor's state, and to a sent message."""

    key: int
    way: str
    seconds: float
    refusals: int
    """How often its handler is still to raise."""
    lost_commits: int
    """How often its commit is still to lose the connection."""


@dataclass(eq=False, kw_only=True)
class LimitedJob(Operation):
    """A run of a workflow with a concurrency limit."""

    group: str
    seconds: float
    has_started: bool = False
    has_finished: bool = False
    is_cancelled: bool = False
    groups_running: list[str] = field(default_factory=list[str])
    """The group of each job that was running just after this one had started."""

    @property
    def is_running(self) -> bool:
        return self.has_started and self.is_owed

    @property
    def is_owed(self) -> bool:
        """Whether it is known to be saved, and has yet to finish."""
        return (self.is_ok or self.has_started) and not (self.has_finished or self.is_cancelled)


@dataclass(eq=False, kw_only=True)
class FunctionJob(Operation):
    """A `@job` whose first attempts fail, and each of whose attempts enqueues a follow-up."""

    failures: int
    delay: float
    follow_ups: dict[str, int] = field(default_factory=dict[str, int])
    """By the id of each follow-up that has run, the attempt that has enqueued it."""

    @property
    def is_owed(self) -> bool:
        return self.is_ok and not self.follow_ups


@dataclass(eq=False, kw_only=True)
class Enqueued(Operation):
    """A message that the application sends in a transaction, which also adds its id to a table."""

    key: int
    begins_run: bool
    refusals: int
    """How often its handler is still to raise."""
    message_id: str | None = None
    """What `send` has returned."""
    seen_ids: list[str | None] = field(default_factory=list[str | None])
    """The id of the message or run, each time that the handler has begun."""
    transaction: tuple[int, int] | None = None
    """The steps at which its transaction began and committed."""


class Statement(NamedTuple):
    cents: int
    sent: list[int]
    received: list[int]


@dataclass(eq=False, kw_only=True)
class Edit(Operation):
    """Changes of an archive's collections, or a read if there are no steps."""

    key: int
    steps: list[str]
    expected: Contents | None = None
    found: Contents | None = None


@dataclass(eq=False, kw_only=True)
class LongWork(Operation):
    """A call that runs for seconds, within its handler's timeout."""

    key: int
    seconds: float
    way: str
    """The handler is a "turn", a read_only "stream", or runs in the "background"."""
    life: Life | None = None
    began: float | None = None
    stopped: float | None = None
    is_complete: bool = False


@dataclass(eq=False, kw_only=True)
class Answer(Operation):
    """A background call, which saves a mark in a turn before it waits, and another afterwards."""

    key: int
    seconds: float
    is_stream: bool
    life: Life | None = None
    is_waiting: bool = False
    is_interrupted: bool = False
    is_complete: bool = False
    has_shared_a_turn: bool = False


@dataclass(eq=False, kw_only=True)
class Question(Operation):
    """A background call with an idempotency key, which is made again once it has been answered."""

    runs: int = 0
    replies: list[int] = field(default_factory=list[int])
    """The number of the run that each reply has come from."""


@dataclass(eq=False, kw_only=True)
class Errand(Operation):
    """A run of a resumable handler."""

    plan: list[list[str]]
    """The names of its steps, each beginning with its kind. Those of one group go side by side."""
    seconds: float
    """The length of each wait."""
    key: str = ""
    result: int | None = None
    is_cancelled: bool = False
    calls: dict[str, list[str | None]] = field(default_factory=dict[str, list[str | None]])
    """By step: the message id of each call."""
    passed: set[str] = field(default_factory=set[str])
    """The steps that have returned to the handler."""
    repeated: list[str] = field(default_factory=list[str])
    interrupted: set[str] = field(default_factory=set[str])
    marks: list[str] = field(default_factory=list[str])
    """What the survey has found of it, in its own actor and in another."""


class Step(NamedTuple):
    """A step in the code of a `RedeployedRun`."""

    kind: str
    names: tuple[str, ...]
    """The names that it has had, of which the last is its present one."""

    @property
    def work(self) -> str:
        """The first name of the step, which identifies its work after any renaming."""
        return self.names[0]


@dataclass(eq=False, kw_only=True)
class RedeployedRun(Operation):
    """A run whose code is changed by deployments."""

    code: list[list[Step]]
    """As it is deployed now. The steps of one group go side by side."""
    is_repaired: bool = False
    """Whether the code asks for the former names of its steps too."""
    asked_for: set[str] = field(default_factory=set[str])
    done: set[str] = field(default_factory=set[str])
    """The work whose result has returned to the handler."""
    repeated: list[str] = field(default_factory=list[str])
    has_ended: bool = False

    @property
    def is_owed(self) -> bool:
        return self.is_ok and not self.has_ended

    @property
    def has_met_a_former_name(self) -> bool:
        return any(self.asked_for.intersection(step.names[:-1]) for group in self.code for step in group)


class PoolRestart(NamedTuple):
    """How many actors of a pool each process had, before and after the end of a node."""

    hosts: list[str]
    """The other processes that could take them."""
    before: Counter[str]
    after: Counter[str]


@dataclass(eq=False, kw_only=True)
class Note(Operation):
    """A tell to an actor that moves."""

    due: float | None
    """When it has to be there, if it is sent during a fault of a node that it should not pass."""
    arrivals: list[tuple[int, float]] = field(default_factory=list[tuple[int, float]])
    """The step and the time of each start of its handler."""


@dataclass(eq=False, kw_only=True)
class CrashingRead(Operation):
    """A read_only call that crashes the first processes which run it, but never its caller's."""

    crashes: int
    processes: list[str] = field(default_factory=list[str])
    doomed: list[str] = field(default_factory=list[str])
    """The machines whose processes are yet to be killed."""


class TypeChange(NamedTuple):
    """A stored value with its annotations in two releases, all as source code."""

    old: str
    value: str
    new: str
    converted: str | None
    """The `repr` of what the new release has to read, or None if it has to refuse the value."""


@dataclass(eq=False, kw_only=True)
class Retyping(Operation):
    """A read of a stored value, after a deployment that has changed its type or after the rollback."""

    change: TypeChange
    place: str
    expected: str | None
    found: str | None = None


@dataclass(eq=False, kw_only=True)
class Addition(Operation):
    """The addition of its own id to a tally, which answers with the new length."""

    key: str
    fails: bool
    position: int = 0
    is_cleared: bool = False


@dataclass(eq=False, kw_only=True)
class Visit(Operation):
    """A message that short-lived actors send on, one to the next."""

    route: list[Name]
    epoch: int = 0
    """That of the first actor."""


@dataclass(eq=False, kw_only=True)
class Erasure(Operation):
    """An attempt to erase an actor."""

    target: Name


@dataclass(eq=False)
class Follower:
    """A reader of the followed list."""

    process: str
    lines: list[int] = field(default_factory=list[int])


@dataclass(eq=False)
class Onlooker:
    """A subscriber of the presence, with the process of each entry that it has been told of."""

    process: str
    entries: dict[str, str] = field(default_factory=dict[str, str])


class Fault(NamedTuple):
    at: float
    kind: str
    machine: str = ""
    other: str = ""
    seconds: float = 0.0


@dataclass
class Survey:
    """What was found after the last fault had healed and the load had ended."""

    unanswered: list[str] = field(default_factory=list[str])
    slowed: list[str] = field(default_factory=list[str])
    gauges: dict[str, float] = field(default_factory=dict[str, float])
    books: dict[Name, tuple[list[int], list[int]]] = field(default_factory=dict[Name, tuple[list[int], list[int]]])
    marks: dict[int, list[str]] = field(default_factory=dict[int, list[str]])
    lookouts: set[int] = field(default_factory=set[int])
    """The keys of the subscribers that have heard the survey's message."""
    waiting: int = 0
    lists: dict[int, list[int]] = field(default_factory=dict[int, list[int]])
    statements: dict[int, Statement] = field(default_factory=dict[int, Statement])
    booked: dict[int, tuple[list[int], list[int]]] = field(default_factory=dict[int, tuple[list[int], list[int]]])
    """By key: the ids of the bookings in the bookkeeper's state, and in the controller's."""
    registers: dict[int, list[int]] = field(default_factory=dict[int, list[int]])
    copies: defaultdict[str, list[int]] = field(default_factory=lambda: defaultdict(list))
    """The ids of the transfers in the queue and in the topic."""
    lines: list[int] | None = None
    """The followed list, as its actor reads it."""
    has_marks: bool = False
    """Whether the marks of the runs were read."""
    tallies: dict[str, list[int]] = field(default_factory=dict[str, list[int]])
    signatures: list[int] | None = None
    """The ids of the visits that have reached their end."""
    remains: list[tuple[str, str]] = field(default_factory=list[tuple[str, str]])
    """The kind and the name of each thing that should have left the store."""
    at: float = 0.0
    """When the survey began."""


class Record:
    """The record of the run that is being played."""

    cluster: Cluster
    ids: Iterator[int]

    def begin(self, seed: int, on: frozenset[str]) -> None:
        """Forget the last run."""
        self.seed, self.on = seed, on
        self.ids, self.steps = itertools.count(), itertools.count()
        self.is_loading = True
        self.is_over = False
        self.began = self.last_work = 0.0
        self.targets: list[Name] = []
        self.hows: list[How] = []
        self.callers: list[ClusterNode] = []

        self.faults: list[Fault] = []
        self.rebalanced: list[tuple[float, object]] = []
        """The time of each move by rebalancing, and the key of its actor."""
        self.bare_lan_log: list[tuple[float, str]] = []
        """The faults and log lines of the second run, with their times."""
        self.views: list[float] = []
        self.generations: set[str] = set()
        self.most_lost = 0
        """The most members that one view has removed."""
        self.leaving: dict[str, float] = {}
        self.gone: dict[str, float] = {}
        self.relayed_until: dict[str, float] = {}
        """By leaving process: when its last turn of a relay ended."""
        self.unfinished: Counter[tuple[str, str]] = Counter()
        """By process and activity: how many are under way."""
        self.outliving: list[tuple[str, str]] = []
        self.surprises: list[tuple[str, BaseException]] = []
        self.letters: list[Iterable[DeadLetter]] = []
        self.survey = Survey()
        self.ready_nodes_asked = 0
        self.silent_keys: list[str] = []
        """What did not answer through a ready node while a fault lasted."""
        self.burst_goodput: float | None = None
        self.told_in_burst: dict[object, list[int]] = {}
        """The numbers of the messages that each actor of `surges.tell_many` has handled."""
        self.calls_after_surge: list[bool] = []
        """Whether each call after a burst or a backlog was answered in time."""
        self.backlog: list[str] = []
        """The keys of the actors for which work was stored. Each has to write one of `backlog_rows`."""
        self.backlog_runs: dict[str, str] = {}
        """The id of each run in the backlog, by its actor's key."""
        self.backlog_overdue: set[str] = set()
        """The keys whose work is due at the end, but has written no row."""
        self.backlog_rows: FakeTables[str] = FakeTables()

        self.calls: dict[int, Call] = {}
        self.refusals: dict[tuple[str, int], float] = {}
        """By the calling node's id and the call's number: when an error was first sent to it, which may be lost."""
        self.ballast_reads = 0
        self.lives: list[Life] = []
        self.ticks: dict[Name, float] = {}
        self.checkpoints: dict[int, list[tuple[int, float]]] = {}
        """The numbers that each counter has saved, and when it began to read the one before."""
        self.beats: dict[tuple[str, int], float] = {}
        """By class and key: when the task of a beacon last ran."""
        self.victims: dict[str, Victim] = {}
        self.children: dict[str, bool | None] = {}
        """By name: whether a child has to run, or None if its parent's answer was lost."""
        self.crew: list[CrewMember] = []
        self.missed_children: list[str] = []
        self.second_copies: list[str] = []
        """The lookups of declared children that have returned None."""
        self.tree: dict[tuple[str, str], object] = {}
        """By process and name: the refs of the supervision tree."""

        self.puts: dict[int, Put] = {}
        self.publications: dict[int, Publication] = {}
        self.updates: list[Update] = []
        self.lookups: list[Lookup] = []
        self.holds: list[Hold] = []
        self.entries: list[Entry] = []
        self.listeners: list[Listener] = []
        self.ticks_sent: defaultdict[str, list[float]] = defaultdict(list)
        """By publisher: when each of its messages was published on the topic that keeps nothing."""
        self.followers: list[Follower] = []
        self.onlookers: list[Onlooker] = []
        self.present: dict[str, str] = {}
        """The process of each entry of the presence whose block is running, by id."""
        self.predictions: dict[int, Computation] = {}
        self.lessons: dict[int, Computation] = {}
        self.scans: dict[int, Scan] = {}
        self.callouts: dict[int, Callout] = {}
        self.isolated: list[IsolatedProcess] = []
        self.device_uses: list[DeviceUse] = []
        self.computations: dict[int, Computation] = {}

        self.transfers: dict[int, Transfer] = {}
        self.enqueued: dict[int, Enqueued] = {}
        self.function_jobs: dict[int, FunctionJob] = {}
        self.jobs_active_twice: list[str] = []
        self.limited_jobs: dict[int, LimitedJob] = {}
        self.bookings: dict[int, Booking] = {}
        self.booked_rows: FakeTables[int] = FakeTables()
        self.orders: FakeTables[int] = FakeTables()
        self.answers: dict[int, Answer] = {}
        self.questions: dict[int, Question] = {}
        self.edits: list[Edit] = []
        self.long_work: dict[int, LongWork] = {}

        self.errands: dict[int, Errand] = {}
        self.redeployed_runs: dict[int, RedeployedRun] = {}
        self.additions: list[Addition] = []
        self.findings: list[tuple[str, object, object]] = []
        """Each query of an index, with what it has found and what it had to find."""

        self.visits: dict[int, Visit] = {}
        self.check_ins: list[Name] = []
        """The actors with a check-in that no successful visit has followed."""
        self.erasures: list[Erasure] = []

        self.replica_homes: dict[str, str] = {}
        """By key: the process in which each actor of the episodes' pool has last started."""
        self.pool_restarts: list[PoolRestart] = []
        self.notes: list[Note] = []
        self.crashing_read: CrashingRead | None = None
        self.retypings: list[Retyping] = []

        self.open_spans: dict[int, OpenSpan] = {}
        self.traces_with_spans: set[int] = set()

    @property
    def now(self) -> float:
        return self.cluster.now

    def here(self) -> str:
        """Return the name of the process that calls this."""
        return process_of(self.cluster.here())

    def random(self, *purpose: object) -> Random:
        """Return a generator that no other purpose draws from, so that a switch changes little but its own part."""
        return Random(repr((self.seed, purpose)))

    def worked(self) -> None:
        """Note that the cluster has not come to rest yet."""
        self.last_work = self.now

    def had(self, *kinds: str) -> bool:
        """Return whether a fault of one of these kinds has happened."""
        return any(fault.kind in kinds for fault in self.faults)

    def date_steps(self, since: float, until: float) -> list[float]:
        """Return the steps of the date that were in force on any machine at some time of an interval."""
        dates = (fault for fault in self.faults if fault.kind == DATE)
        return [float(fault.other) for fault in dates if since - fault.seconds <= fault.at <= until]

    @property
    def was_harsh(self) -> bool:
        return self.had(*HARSH)

    @property
    def was_taken_over(self) -> bool:
        """Whether the store has let a second generation begin, or one go on without an actor's node and backups."""
        return "arbiter" in self.on and (len(self.generations) > 1 or self.most_lost > 2)

    def was_frozen(
        self, process: str, since: float, until: float, by: tuple[str, ...] = ("pause", "suspend", "block")
    ) -> bool:
        """Return whether a process's application loop stood still at some time of an interval."""
        machine = process.partition(".")[0]
        return any(
            fault.kind in by and fault.machine == machine and since - fault.seconds <= fault.at <= until
            for fault in self.faults
        )


def process_of(party: ClusterNode | ClusterClient) -> str:
    return f"{party.name}.{party.starts if isinstance(party, ClusterNode) else 1}"


record: Record = Record()
