"""The stored form of runs. No I/O and no clock.

The runs of an actor are items of its row, in the extent `RUNS`. Each has these, in the order of their keys:

* ``<id>``, its `RunHeader`: small, and written again when its status changes.
* ``<id>:``, its call: the arguments, the trace field and the caller, written once.
* ``<id>:<step id>``, a `StepRecord` for each step. The step's id is a digest of its name, so its position
does not matter.

Release 0.3 builds `RunHeader` and `StepRecord` from all stored fields, so neither may gain one. It ignores a
record that no step
asks for, and deletes it with the run. So whatever else a run must remember is a record whose name begins
with `INTERNAL`: a
cancellation, a timer of asyncio that has fired, a lock, the step of another run that waits for this one, and its
`RunMetadata`.
"""

from __future__ import annotations

import enum
import functools
import hashlib
import math
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeVar, cast

import msgpack

_Packer = cast("Any", msgpack).Packer
_decode: Callable[..., Any] = cast("Any", msgpack).unpackb
_new: Callable[[type[StepRecord], tuple[Any, ...]], StepRecord] = cast("Any", tuple).__new__

ID_LENGTH = 32

INTERNAL = "\0"
"""Begins the names of the records that are no steps of the handler."""

CANCEL, TIMER, PARENT = "cancel", "timer", "parent"
"""Kinds of such records."""

METADATA = f"{INTERNAL}facts"

TIMES_MAX = 40
"""The most `StepRecord.times`: those of a step's first try, and of its latest."""

REOPENED = -1.0
"""The `StepRecord.ran` of an abandoned step that an operator's retry takes up again."""


class RunHeader(NamedTuple):
    """The condition of a run. Only `status.after` changes it.

    Attributes:
        method: The name of its handler.
        began: The Unix time of its start.
        key: The idempotency key of the ask that started it, if that had one.
        arguments: With a key, the digest of the arguments, which tells a retry from a reused key.
        is_cancelled: Whether `Context.cancel` has ever asked it to end.
        is_suspended: Whether it only waited when it was last looked at, and has recorded nothing since.
        crashes: How often in a row its process has ended before it recorded anything.
        error: Why it is put aside, if it is.
        failure: The exception that has ended it, in its wire form, while it is put aside.
    """

    method: str
    began: float
    key: str | None = None
    arguments: bytes | None = None
    is_cancelled: bool = False
    is_suspended: bool = False
    crashes: int = 0
    error: str | None = None
    failure: list[Any] | None = None


def encode(value: object) -> bytes:
    """Return plain data as msgpack."""
    try:
        packed: bytes = _Packer(buf_size=256).pack(value)
    except UnicodeEncodeError:  # in an idempotency key, which must come back as it was
        packed = _Packer(unicode_errors="surrogatepass").pack(value)
    return packed


def decode(packed: bytes) -> Any:
    """Return the argument of `encode`."""
    return _decode(packed, unicode_errors="surrogatepass")


class RunMetadata(NamedTuple):
    """The part of a run's condition that release 0.3 does not know. A later release may add fields.

    Attributes:
        entry: The key of the entry that lists the run in its class's index; see `names`.
        is_queued: Whether it waits for its turn; see `overlap`.
        is_started: Whether `start` has given a handle of it.
        events: The number of its saved events.
        joined: The idempotency keys of further calls that share it, each with the digest of its arguments.
        failed: The values of the records that a retry would repeat, as they were when the run failed.
        retried: If a retry has sent it to the back of its line, the time that orders it there instead of
        `RunHeader.began`.
    """

    entry: str = ""
    is_queued: bool = False
    is_started: bool = False
    events: int = 0
    joined: tuple[tuple[str, bytes | None], ...] = ()
    failed: tuple[bytes, ...] = ()
    retried: float = 0.0

    @classmethod
    def read(cls, value: bytes) -> RunMetadata:
        """Return the facts with this `value`, or raise `ValueError`."""
        try:
            entry, is_queued, is_started, events, joined, failed, *rest = decode(value)
            keys, retried = tuple((key, digest) for key, digest in joined), float(rest[0] if rest else 0)
            return cls(str(entry), is_queued, is_started, int(events), keys, tuple(failed), retried)
        except TypeError as error:
            raise ValueError(str(error)) from None

    @property
    def value(self) -> bytes:
        """Their stored form."""
        return encode(self)


NO_METADATA = RunMetadata()


def keys_of(header: RunHeader, metadata: RunMetadata) -> dict[str, bytes | None]:
    """Return the stored idempotency keys of a run's calls, each with the digest of its arguments. Its own is last."""
    return dict(metadata.joined) | ({} if header.key is None else {header.key: header.arguments})


class Cancellation(NamedTuple):
    """The outcome of a record of `CANCEL`. Its `token`, if any, tells a repeated request from a further one."""

    children: bool = False
    token: str = ""


class StepStatus(enum.IntEnum):
    """How far a step is. The values are stored."""

    BEGUN = 0
    """A step with ``once`` may be running."""
    WAITING = 1
    """It has been reached, and runs or waits for its condition, its deadline, its child or its next try."""
    DONE = 2
    FAILED = 3
    CANCELLED = 4
    """It has raised `RunCancelled`."""
    ABANDONED = 5
    """The handler has cancelled it, as a timeout around it does."""


_WAITING, _DONE = StepStatus.WAITING, StepStatus.DONE  # looking up a member of an enum is slow


class StepRecord(NamedTuple):
    """One step of a run.

    Attributes:
        name: Its name.
        kind: ``step``, ``until``, ``sleep``, or what else a record of `INTERNAL` stands for. A step that
        asks another actor
            may instead have ``child`` for `is_parked`, and after a blank its `attempt`.
        status: How far it is.
        tries: The tries that have ended.
        due: While it waits, the Unix time at which that ends, if any.
        outcome: The encoded result, or the exception of its last try in its wire form.
        order: Its place among the run's records; see `order`.
        ran: If the handler has cancelled its call, the seconds for which that had run. For a timer, its delay.
        task: The `WorkflowTask.path` of the task that has reached it.
        times: The Unix milliseconds at which its tries or its wait began and ended, in turn. Release 0.3 only shows
            the kind, so these two are stored in that, as ``kind@task@times``.
    """

    name: str
    kind: str
    status: int = StepStatus.WAITING
    tries: int = 0
    due: float | None = None
    outcome: Any = None
    order: float = 0
    ran: float = 0.0
    task: int = 0
    times: tuple[int, ...] = ()

    @property
    def is_open(self) -> bool:
        """Whether the step has not ended."""
        return self.status < _DONE

    @property
    def has_result(self) -> bool:
        """Whether it is a step or a wait of the handler that has ended well."""
        return self.status == _DONE and self.name[0] != INTERNAL

    # Every step makes these four, so they avoid `_replace` and the constructor, which are written in Python.

    def tried(self) -> StepRecord:
        """Return the record of the next try."""
        name, kind, _, tries, due, outcome, order, _, task, times = self
        return _new(StepRecord, (name, kind, _WAITING, tries + 1, due, outcome, order, 0.0, task, times))

    def done(self, result: bytes | None) -> StepRecord:
        """Return the record of the step's success."""
        name, kind, _, tries, due, _, order, ran, task, times = self
        return _new(StepRecord, (name, kind, _DONE, tries, due, result, order, ran, task, times))

    def numbered(self, order: float) -> StepRecord:
        """Return the record with another `order`."""
        name, kind, status, tries, due, outcome, _, ran, task, times = self
        return _new(StepRecord, (name, kind, status, tries, due, outcome, order, ran, task, times))

    def timed(self, now: float, *, is_over: bool) -> StepRecord:
        """Return the record of a try or a wait that goes on at the Unix time `now`, or that `is_over` then."""
        name, kind, status, tries, due, outcome, order, ran, task, times = self
        moment = int(now * 1000)
        if not times:
            times = (moment, moment) if is_over else (moment,)
        elif (count := len(times)) % 2 == is_over:
            times = (*times, moment) if count < TIMES_MAX else (*times[:2], *times[4:], moment)
        return _new(StepRecord, (name, kind, status, tries, due, outcome, order, ran, task, times))

    @property
    def attempt(self) -> int:
        """How many of the step's calls to another actor have failed for good. Each further one has another key."""
        number = self.kind.partition(" ")[2]
        return int(number) if number.isdecimal() else 0

    @property
    def is_parked(self) -> bool:
        """Whether the step's child has said that it exists, and will wake the run."""
        return self.kind.startswith("child")

    def parked(self) -> StepRecord:
        """Return the record that `is_parked`."""
        return self._replace(kind=f"child {self.attempt}")

    def with_next_attempt(self) -> StepRecord:
        """Return the record after a call that has failed for good."""
        return self._replace(kind=f"step {self.attempt + 1}")

    @property
    def error(self) -> str | None:
        """The exception of its last try, as text."""
        return None if self.status == StepStatus.DONE or self.outcome is None else as_text(self.outcome)


@dataclass(slots=True)
class StoredRun:
    """A run as it was read from the store. `call` is still encoded, and `damage` says what could not be read."""

    id: str
    header: RunHeader
    call: bytes = b""
    records: dict[str, StepRecord] = field(default_factory=dict[str, StepRecord])
    damage: str | None = None
    metadata: RunMetadata = NO_METADATA


def as_text(failure: list[Any]) -> str:
    """Return the class and the message of an exception in its wire form."""
    return f"{failure[0]}: {failure[1]}"[:500]


@functools.lru_cache(1024)  # asked for at the step's call, at its record, and at the end of its run
def step_id(run: str, name: str) -> str:
    """Return the id of a run's step."""
    return hashlib.blake2b(f"{run}{name}".encode(), digest_size=16).hexdigest()


def call_key(step: str, attempt: int) -> str:
    """Return the idempotency key under which the step of this id asks another actor."""
    return step_id(step, f" {attempt}") if attempt else step


def to_value(stored: RunHeader | StepRecord) -> bytes:
    """Return the value of an item."""
    fields: tuple[Any, ...] = stored
    if isinstance(stored, StepRecord):
        name, kind, status, tries, due, outcome, order, ran, task, times = stored
        if task or times:
            kind += "@%x" * (1 + len(times)) % (task, *times)
        fields = name, kind, status, tries, due, outcome, order, ran
    return encode(fields)


_NUMBER, _NONE = (int, float), type(None)
_TYPES: dict[type, tuple[Any, ...]] = {
    RunHeader: (str, _NUMBER, (str, _NONE), (bytes, _NONE), bool, bool, int, (str, _NONE), (list, _NONE)),
    StepRecord: (str, str, int, int, (*_NUMBER, _NONE), (bytes, list, _NONE), _NUMBER, _NUMBER, int, tuple),
}
_Item = TypeVar("_Item", RunHeader, StepRecord)


def from_value(cls: type[_Item], value: bytes) -> _Item:
    """Return what an item holds, or raise `ValueError`."""
    try:
        item = cls(*decode(value))
    except (TypeError, ValueError) as error:
        raise ValueError(f"{type(error).__name__} {error}".strip()) from None
    if not all(map(isinstance, item, _TYPES[cls])) or not _is_plausible(item):
        raise ValueError("a field has a value that it cannot have")
    if isinstance(item, StepRecord) and "@" in item.kind:
        kind, task, *times = item.kind.split("@")
        return item._replace(kind=kind, task=int(task, 16), times=tuple(int(time, 16) for time in times))
    return item


def _is_plausible(item: RunHeader | StepRecord) -> bool:
    if isinstance(item, RunHeader):
        return 0 <= item.crashes < 100 and (item.failure is None or len(item.failure) == 4)
    outcome: Any = item.outcome
    if item.status == _DONE:
        return item.order >= 0 and not isinstance(outcome, list)
    is_failure = isinstance(item.outcome, list) and len(outcome) == 4
    is_sound = is_failure or (outcome is None and item.status != StepStatus.FAILED)
    return is_sound and item.order >= 0 and StepStatus.BEGUN <= item.status <= StepStatus.ABANDONED


def read_runs(prefix: str, items: Iterable[tuple[str, bytes]]) -> list[StoredRun]:
    """Return the runs that an extent's items hold, oldest first. Steps without a head are garbage of an ended run."""
    runs: dict[str, StoredRun] = {}
    for key, value in items:
        id, rest = key[len(prefix) :][:ID_LENGTH], key[len(prefix) + ID_LENGTH :]
        try:
            if not rest:
                runs[id] = StoredRun(id, RunHeader("?", 0.0))
                runs[id].header = from_value(RunHeader, value)
            elif id in runs and rest == ":":
                runs[id].call = value
            elif id in runs:
                if (record := from_value(StepRecord, value)).name == METADATA:
                    runs[id].metadata = RunMetadata.read(record.outcome)
                else:
                    runs[id].records[record.name] = record
        except ValueError as error:
            runs[id].damage = f"its item {key} is damaged ({error}); restore the store, or drop the run"
    return sorted(runs.values(), key=lambda run: run.header.began)


def metadata_record(metadata: RunMetadata) -> StepRecord:
    """Return the record in which a run's facts are stored."""
    return StepRecord(METADATA, "facts", _DONE, outcome=metadata.value)


def cancellations(records: Iterable[StepRecord]) -> list[Cancellation]:
    """Return the cancellations among a run's records."""
    return [
        Cancellation(*decode(one.outcome)[:2]) if one.outcome else Cancellation()
        for one in records
        if one.kind == CANCEL
    ]


def for_retry(records: Iterable[StepRecord], built_on: float, blamed: Collection[str]) -> dict[str, StepRecord | None]:
    """Return the changes after which a retry repeats the steps that have failed last. None removes a record.

    Args:
        records: Those of a run that has failed.
        built_on: The order of the last outcome that the run had got when it last began a step. What came later has led
            to no action, and so may turn out otherwise.
        blamed: The steps whose exceptions have ended the run. No other step with ``once`` that was cut off is repeated.
    """
    changes: dict[str, StepRecord | None] = {}
    for record in records:
        if record.order <= built_on:
            continue
        if record.kind == TIMER:
            changes[record.name] = None
        elif record.status == StepStatus.ABANDONED:  # its record stays, so that one with `once` does not run twice
            changes[record.name] = record._replace(ran=REOPENED)
        elif record.status == StepStatus.FAILED and (record.name in blamed or record.outcome[0] != _INTERRUPTED):
            changes[record.name] = None if record.kind.isalpha() else StepRecord(record.name, record.kind)
    return changes


def for_restart(records: Collection[StepRecord], step: str) -> dict[str, StepRecord | None]:
    """Return the changes after which a run repeats one of its steps, and all that it has recorded since.

    Each gets another `StepRecord.attempt`, or an actor that it has asked would only repeat its reply. A step
    that has not
    ended stays as it is, since its call may go on.
    """
    first = min((record.order for record in records if record.name == step), default=math.inf)
    changes: dict[str, StepRecord | None] = {}
    for record in records:
        if record.order < first or record.kind == PARENT:
            continue
        if not record.kind.startswith(("step", "child")):
            changes[record.name] = None
        elif not record.is_open:
            changes[record.name] = StepRecord(record.name, record.kind).with_next_attempt()
    return changes


_INTERRUPTED = "ringcast.errors:StepInterrupted"
