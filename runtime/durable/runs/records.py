"""The stored form of runs. No I/O and no clock.

The runs of an actor are items of its row, in the extent `RUNS`. Each has these, in the order of their keys:

* ``<id>``, its `Head`: small, and written again when the run is cancelled, comes to rest or is put aside.
* ``<id>:``, its call: the arguments, the trace field and the caller, written once.
* ``<id>:<step id>``, a `Record` for each step. The step's id is a digest of its name, so its position does not matter.
"""

from __future__ import annotations

import enum
import functools
import hashlib
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, cast

import msgpack

_Packer = cast("Any", msgpack).Packer
_decode: Callable[[bytes], Any] = cast("Any", msgpack).unpackb
_new: Callable[[type[Record], tuple[Any, ...]], Record] = cast("Any", tuple).__new__

ID_LENGTH = 32

SHOWN = 20
"""The most steps of one run that an operator sees: the latest."""


class Head(NamedTuple):
    """The condition of a run.

    Attributes:
        method: The name of its handler.
        began: The Unix time of its start.
        key: The idempotency key of the ask that started it, if that had one.
        arguments: With a key, the digest of the arguments, which tells a retry from a reused key.
        is_cancelled: Whether `Context.cancel` has asked it to end.
        is_resting: Whether it only waited when it was last looked at, and has recorded nothing since.
        lost: How often in a row its process has ended before it recorded anything.
        error: Why it is put aside, if it is.
        failure: The exception that has ended it, in its wire form, while it is put aside.
    """

    method: str
    began: float
    key: str | None = None
    arguments: bytes | None = None
    is_cancelled: bool = False
    is_resting: bool = False
    lost: int = 0
    error: str | None = None
    failure: list[Any] | None = None


class Status(enum.IntEnum):
    """How far a step is. The values are stored."""

    BEGUN = 0
    """A step with ``once`` may be running."""
    WAITING = 1
    """It waits for its condition, its deadline or its next try."""
    DONE = 2
    FAILED = 3
    CANCELLED = 4
    """It has raised `RunCancelled`."""
    ABANDONED = 5
    """The handler has cancelled it, as a timeout around it does. It stays without an outcome."""


_WAITING, _DONE = Status.WAITING, Status.DONE  # looking up a member of an enum is slow


class Record(NamedTuple):
    """One step of a run.

    Attributes:
        name: Its name.
        kind: ``step``, ``until`` or ``sleep``.
        status: How far it is.
        tries: The tries that have ended.
        due: While it waits, the Unix time at which that ends, if any.
        outcome: The encoded result, or the exception of its last try in its wire form.
        order: Counts the records that the run has written.
        ran: The seconds after which it was abandoned.
    """

    name: str
    kind: str
    status: int = Status.WAITING
    tries: int = 0
    due: float | None = None
    outcome: Any = None
    order: int = 0
    ran: float = 0.0

    @property
    def is_open(self) -> bool:
        """Whether the step has not ended."""
        return self.status < _DONE

    # Every step makes these three, so they avoid `_replace` and the constructor, which are written in Python.

    def tried(self) -> Record:
        """Return the record of the next try."""
        name, kind, _, tries, due, outcome, order, ran = self
        return _new(Record, (name, kind, _WAITING, tries + 1, due, outcome, order, ran))

    def done(self, result: bytes | None) -> Record:
        """Return the record of the step's success."""
        name, kind, _, tries, due, _, order, ran = self
        return _new(Record, (name, kind, _DONE, tries, due, result, order, ran))

    def numbered(self, order: int) -> Record:
        """Return the record with another `order`."""
        name, kind, status, tries, due, outcome, _, ran = self
        return _new(Record, (name, kind, status, tries, due, outcome, order, ran))

    @property
    def error(self) -> str | None:
        """The exception of its last try, as text."""
        return None if self.status == Status.DONE or self.outcome is None else as_text(self.outcome)

    def describe(self) -> dict[str, Any]:
        """Return the fields that operators see."""
        status = Status(self.status).name.lower()
        return {"name": self.name, "kind": self.kind, "status": status, "tries": self.tries} | {
            "due": self.due if self.is_open else None,
            "error": self.error,
        }


@dataclass(slots=True)
class StoredRun:
    """A run as it was read from the store. `call` is still encoded."""

    id: str
    head: Head
    call: bytes = b""
    records: dict[str, Record] = field(default_factory=dict[str, Record])


def as_text(failure: list[Any]) -> str:
    """Return the class and the message of an exception in its wire form."""
    return f"{failure[0]}: {failure[1]}"[:500]


@functools.lru_cache(1024)  # asked for at the step's call, at its record, and at the end of its run
def step_id(run: str, name: str) -> str:
    """Return the id of a run's step."""
    return hashlib.blake2b(f"{run}{name}".encode(), digest_size=16).hexdigest()


def to_value(stored: Head | Record) -> bytes:
    """Return the value of an item."""
    value: bytes = _Packer(buf_size=256).pack(stored)
    return value


def read_runs(prefix: str, items: Iterable[tuple[str, bytes]]) -> list[StoredRun]:
    """Return the runs that an extent's items hold, oldest first. Steps without a head are garbage of an ended run."""
    runs: dict[str, StoredRun] = {}
    for key, value in items:
        id, rest = key[len(prefix) :][:ID_LENGTH], key[len(prefix) + ID_LENGTH :]
        if not rest:
            runs[id] = StoredRun(id, Head(*_decode(value)))
        elif id in runs and rest == ":":
            runs[id].call = value
        elif id in runs:
            record = Record(*_decode(value))
            runs[id].records[record.name] = record
    return sorted(runs.values(), key=lambda run: run.head.began)


def for_retry(records: Iterable[Record], failed: Collection[str]) -> dict[str, Record | None]:
    """Return the changes after which a retry repeats the `failed` steps, if no other has followed. None removes.

    Steps that were given up since, as a task group does with the siblings of a failed one, do not count as following.
    Their records stay, so that one with ``once`` does not run twice, but the retry does not wait for long at them.
    """
    changes: dict[str, Record | None] = {}
    given_up: dict[str, Record | None] = {}
    for record in sorted(records, key=lambda record: -record.order):
        if record.name in failed:
            changes |= given_up | {record.name: None}
        elif record.status == Status.ABANDONED:
            given_up[record.name] = record._replace(ran=0.0)
        else:
            break
    return changes


def describe(
    id: str, head: Head, records: Iterable[Record], calling: Mapping[str, int] | None = None
) -> dict[str, Any]:
    """Return what operators see of a run: its open steps, and the latest of the others.

    `calling` has the steps that are making a try, with its number. Only the run's activation knows of those.
    """
    steps = {record.name: record for record in sorted(records, key=lambda record: (record.is_open, record.order))}
    running = [
        steps.pop(name, Record(name, "step")).describe() | {"status": "running", "tries": tries, "due": None}
        for name, tries in (calling or {}).items()
    ]
    return {
        "id": id,
        "method": head.method,
        "began": head.began,
        "is_cancelled": head.is_cancelled,
        "error": head.error,
        "step_count": len(steps) + len(running),
        "steps": [*(record.describe() for record in list(steps.values())[-SHOWN:]), *running][-SHOWN:],
    }
