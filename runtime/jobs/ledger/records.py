"""`JobRecord`: what a ledger stores of one job. No I/O and no clock."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields
from operator import attrgetter
from typing import Any, Final, NamedTuple, Self, cast

import msgpack

from ringcast.errors import RunCancelled

from ....actors.run_handle import RunStatus
from .keys import NO_GROUP, JobList

QUEUED: Final = "queued"
WAITING: Final = "waiting"
BLOCKED: Final = "blocked"
DONE: Final = "done"
FAILED: Final = "failed"
CANCELLED: Final = "cancelled"
ENDED: Final = frozenset({DONE, FAILED, CANCELLED})

INLINE_BYTES = 1024
"""Larger arguments and outcomes have items of their own, so that they are written once and read only when needed."""

ATTEMPTS_KEPT = 5
"""Of how many attempts the times are kept: the first, and the latest."""

_CANCELLATION = f"{RunCancelled.__module__}:{RunCancelled.__name__}: the job was cancelled"

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

# The packer calls no Python code for plain data, so threads may share it.
encode: Callable[[object], bytes] = _msgpack.Packer(unicode_errors="surrogatepass").pack


def decode(value: bytes) -> Any:
    """Return the plain data in an item."""
    return _msgpack.unpackb(value, unicode_errors="surrogatepass", strict_map_key=False)


class NewJob(NamedTuple):
    """A job that is to be enqueued. It is stored while it is a follow-up. `JobRecord` explains the fields."""

    id: str
    call: bytes
    delay: float = 0.0
    trace: str | None = None
    key: str | None = None
    digest: bytes | None = None
    caller: Sequence[Any] | None = None
    parent: Sequence[Any] | None = None
    source: Sequence[str] | None = None
    definition: str | None = None
    address: str | None = None


@dataclass(slots=True, eq=False)
class JobRecord:
    """One job. Its status stays `QUEUED` while it runs, so that a start need not write it; see `LedgerHead.holders`.

    Attributes:
        id: It is in the item's key, and all other fields are in its value, in this order.
        began: The Unix time at which it was saved.
        call: The encoded arguments, keywords and id, unless they are large or no longer kept.
        call_pieces: If they are large, the number of their items.
        trace: The trace field of the message that has enqueued it, with the carried variables.
        group: The digest of its group.
        stamp: When it got its status; see `keys`.
        block: While it is queued, the first and the last stamp of its block.
        due: The Unix time at which its wait ends. For a job that has ended, that at which it expires.
        tries: The attempts that have used a try.
        times: The beginnings and ends of attempts, alternating, in Unix milliseconds.
        error: The text of its latest attempt's exception, or why it is blocked.
        outcome: The encoded result, or with an `error` the encoded exception, unless that is large.
        outcome_pieces: If it is large, the number of its items.
        result_stamp: The digest of the `ResultStamp` of the code that has returned the result.
        key: Its idempotency key, behind the prefix of that key's owner.
        digest: With a key, the digest of its arguments.
        unique_id: With a key, a random id. Others can compute the job's own id, so that one grants no access.
        caller: The fields of the `Identity` of the client that has enqueued it.
        parents: The row and the item of each workflow's step that waits for it, and whether that step must be woken.
        source: The row and the item from which it may be delivered again. It is empty if that place is unknown.
        definition: If its function is sent by value, the name on the wire of the definition that it was enqueued with.
        task: For a task queue, the path of the function that it runs.
        failed_on: The node of each of its latest failed attempts.
        lacking: The nodes whose code has not fitted it, each with its incarnation.
        losses: The nodes that were lost while it ran, since it last ran for long. They decide whether it fails.
        lost_nodes: All nodes that were lost while it ran, for reports.
        outages: How often in a row an attempt has met an outage that uses no try.
        pages: The number of pages of its emitted items.
        events: The number of events in those.
        event_bytes: The bytes of those events.
        emitted: The token of the attempt whose items are the latest events, and how many of them are saved.
        starts: For a task queue, the number of its attempts, and the tokens of the first and the latest one. Django
            shows a token as the start while an attempt runs, and that time must not change afterwards.
        address: The text of the actor's key at which it was enqueued, unless that is its id; see `jobs.lookup`.
    """

    id: str
    began: float
    call: bytes | None
    call_pieces: int = 0
    trace: str | None = None
    group: str = NO_GROUP
    priority: int = 0
    status: RunStatus = QUEUED
    stamp: int = 0
    block: Sequence[int] | None = None
    due: float | None = None
    tries: int = 0
    times: Sequence[int] = ()
    error: str | None = None
    outcome: bytes | None = None
    outcome_pieces: int = 0
    result_stamp: int = 0
    key: str | None = None
    digest: bytes | None = None
    unique_id: str | None = None
    caller: Sequence[Any] | None = None
    parents: Sequence[Sequence[Any]] = ()
    source: Sequence[str] | None = None
    definition: str | None = None
    task: str | None = None
    failed_on: Sequence[str] = ()
    lacking: Sequence[str] = ()
    losses: int = 0
    lost_nodes: int = 0
    outages: int = 0
    pages: int = 0
    events: int = 0
    event_bytes: int = 0
    emitted: Sequence[int] | None = None
    starts: Sequence[int] = ()
    address: str | None = None

    @classmethod
    def read(cls, id: str, value: bytes) -> Self:
        """Decode the value of a job's item."""
        return cls(id, *decode(value))

    def encoded(self) -> bytes:
        """Return the value of its item."""
        return encode(_stored_fields(self))

    @property
    def listed_in(self) -> JobList:
        """The list that goes with its status."""
        if self.status == WAITING:
            return JobList.RETRYING if self.tries else JobList.DELAYED
        if self.status == FAILED:
            return JobList.FAILED if self.due is None else JobList.HANDLED
        return _LISTS[self.status]

    @property
    def ended(self) -> float | None:
        """The Unix time of its end. A failed job that waits for an operator has none."""
        return self.stamp / 1e6 if self.status in ENDED and self.due is not None else None

    @property
    def final_error(self) -> str | None:
        """The text of the exception that has ended it. For a cancelled job, that is not the `error` of an attempt."""
        if self.status == CANCELLED:
            return _CANCELLATION
        return self.error if self.status == FAILED else None

    @property
    def exception(self) -> str:
        """The class of the exception in `error`."""
        return (self.error or "").partition(": ")[0]

    def has_expired(self, now: float) -> bool:
        """Return whether it is no longer kept. Its record may stay for a while after that."""
        return self.due is not None and self.due <= now and self.status in ENDED

    def add_attempt(self, began: int, ended: int) -> None:
        """Remember the times of an attempt."""
        times = [*self.times, began, ended]
        if len(times) > 2 * ATTEMPTS_KEPT:
            del times[2:4]
        self.times = times

    def count_start(self, token: int) -> None:
        """Add the attempt of a grant to `starts`, before that uses a try."""
        if self.task is not None:
            self.starts = self.starts_with(token)

    def starts_with(self, token: int) -> tuple[int, int, int]:
        """Return `starts` with one more attempt."""
        # A job that was imported with attempts has only their times.
        count, first, *_ = self.starts or (self.tries, self.times[0] * 1000 if self.tries and self.times else token)
        return count + 1, first, token


_stored_fields = attrgetter(*(field.name for field in fields(JobRecord)[1:]))

_LISTS: dict[str, JobList] = {
    QUEUED: JobList.QUEUED,
    BLOCKED: JobList.BLOCKED,
    DONE: JobList.DONE,
    CANCELLED: JobList.CANCELLED,
}
