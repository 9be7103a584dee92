"""The records of submitted tasks, and the rule for chunk sizes.

A map of a million numbers creates no object per task: consecutive tasks share one `Span`.
"""

import bisect
import copy
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from ...workers.payloads import CHUNK_BYTES, ERROR_BYTES, FILE_BYTES, PAYLOAD_BYTES, Payload
from .capacity import Demand, Quota

CHUNK_SECONDS = 0.05
"""A chunk is sized to run for this long, and to stay within `CHUNK_BYTES`."""


@dataclass(slots=True, eq=False)
class Group:
    """What the tasks of one executor have in common.

    Attributes:
        name: If not empty, the tasks run in workers that are kept for the groups of this name.
        initializer: The payload of the calls that such a worker makes first, as ``[(function, args), …]``.
        holds: What keeps the initializer's files alive.
        tasks_per_worker: After how many tasks a worker is replaced; 0 for never.
        failure: What an initializer has raised. All tasks fail from then on.
    """

    quota: Quota
    name: str = ""
    initializer: Payload = None
    holds: tuple[object, ...] = ()
    tasks_per_worker: int = 0
    failure: BaseException | None = None


class TaskOptions(NamedTuple):
    """The validated options of `Node.tasks`. `labels` and `is_local` stand for ``on``.

    Attributes:
        node: The only node that may run the tasks, because it has their files. They fail if it is lost.
    """

    slots: int = 1
    memory: int = 0
    labels: tuple[tuple[str, str], ...] = ()
    is_local: bool = False
    timeout: float | None = None
    retries: int = 3
    retry_on: type[BaseException] | tuple[type[BaseException], ...] = ()
    keep: bool = False
    node: str | None = None
    group: Group | None = None
    priority: int = 0


@dataclass(slots=True)
class Failed:
    """The outcome of a task that has failed and will not be retried."""

    error: BaseException


class OutcomeReceiver(Protocol):
    """Receives the outcomes of one `submit` or `map`."""

    is_cancelled: bool

    def begin(self) -> bool:
        """Note that tasks are about to be sent to a worker. Return False if they are cancelled."""
        ...

    def deliver(self, index: int, outcomes: list[Any], size: int) -> None:
        """Take the outcomes of consecutive tasks, which occupy `size` bytes: payloads, `Kept` handles or `Failed`."""


@dataclass(slots=True, eq=False)
class Routine:
    """A function with its options. Only tasks of one routine share a chunk.

    Attributes:
        function: The function's payload; None if each task carries its own.
        is_map: Whether a task's payload is one argument, and not ``(function or None, args, kwargs)``.
        spreads: Whether a map's item is a tuple of arguments.
        digest: Identifies the function's code, so that a worker can report that its own differs.
        holds: The handles that keep the function's files alive.
        least: The smallest chunk that the caller wants.
        seconds: The estimated running time of one task; None until one has run.
        task_bytes: The size of a recent task's argument or result, whichever is larger.
        carried: The submitter's values of the carried variables, as its `Packing` has packed them; empty for none.
    """

    name: str
    options: TaskOptions
    is_async: bool = False
    is_declared: bool = False
    is_map: bool = False
    spreads: bool = False
    function: Payload = None
    digest: str = ""
    holds: tuple[object, ...] = ()
    demand: Demand | None = None
    least: int = 1
    finished: int = 0
    seconds: float | None = None
    task_bytes: int = PAYLOAD_BYTES
    carried: bytes = b""

    @property
    def is_chunked(self) -> bool:
        """Whether tasks may share a chunk. A killed worker's chunk is repeated, which ``retries=0`` forbids."""
        options = self.options
        if options.keep or self.is_async:
            return False
        if options.group is not None and options.group.tasks_per_worker > 0:
            return False  # a worker's orders are counted, so each must be one task
        return options.retries > 0 and options.timeout is None

    def update_estimates(self, count: int, seconds: float, task_bytes: int) -> None:
        """Update the estimates. The time rises at once and falls gradually, as a chunk that is too long costs more."""
        self.finished += count
        self.seconds = max(seconds / max(count, 1), (self.seconds or 0.0) / 4, 1e-9)
        self.task_bytes = max(task_bytes, PAYLOAD_BYTES if count else self.task_bytes)

    def chunk_size(self, most: int = CHUNK_BYTES) -> int:
        """Return the next chunk's size: at most `most`, except for `least` or a millisecond's work."""
        if not self.is_chunked or self.task_bytes >= FILE_BYTES:
            return 1
        by_time = 1 if self.seconds is None else int(CHUNK_SECONDS / self.seconds)
        if self.is_map:
            # Halving the end of a long map down to single items costs more than the better balance saves.
            per_millisecond = by_time // 50
            most = max(most, min(per_millisecond, self.finished // 8))
        by_bytes = CHUNK_BYTES // self.task_bytes
        return max(self.least, min(by_time, by_bytes, most))


@dataclass(slots=True, eq=False)
class Span:
    """Consecutive tasks of one receiver.

    Attributes:
        index: The position of the first task among the receiver's.
        task_bytes: The size of the largest payload.
        holds: The handles that keep the payloads' files alive.
        prefers: The node that holds the largest kept argument.
        since: When the tasks were queued.
        failures: The failed runs of each task.
        refusals: The nodes that cannot run these tasks, each with its reason.
        failed_on: The nodes on which they have failed, ascending and distinct. They wait for another, if there is one.
    """

    routine: Routine
    receiver: OutcomeReceiver
    index: int
    payloads: list[Payload]
    task_bytes: int = PAYLOAD_BYTES
    holds: tuple[object, ...] = ()
    prefers: str | None = None
    since: float = 0.0
    failures: int = 0
    refusals: Mapping[str, BaseException] | None = None
    was_sent: bool = False
    failed_on: tuple[str, ...] = ()

    @property
    def priority(self) -> int:
        """The option ``priority`` of these tasks."""
        return self.routine.options.priority

    def enter(self, line: deque[Span], *, is_first: bool = False) -> None:
        """Join a line that is ordered by priority: behind the tasks of the same priority, or in front of them."""
        if is_first:
            line.insert(bisect.bisect_left(line, -self.priority, key=_lateness), self)
        elif not line or line[-1].routine is self.routine or line[-1].priority >= self.priority:
            line.append(self)
        else:
            line.insert(bisect.bisect_right(line, -self.priority, key=_lateness), self)

    def part(self, start: int, stop: int | None = None) -> Span:
        """Return a span of some of these tasks."""
        return Span(
            self.routine,
            self.receiver,
            self.index + start,
            self.payloads[start:stop],
            self.task_bytes,
            self.holds,
            self.prefers,
            self.since,
            self.failures,
            self.refusals,
            self.was_sent,
            self.failed_on,
        )

    def count_failure(self, node: str) -> None:
        """Count a failed run on a node. Its slot is the first to be free, so it would otherwise get all retries."""
        self.failures += 1
        self.failed_on = tuple(sorted({*self.failed_on, node}))

    def fail(self, error: BaseException) -> None:
        """Fail the tasks. Each gets an exception of its own, to which a map adds the item's number."""
        errors = [error, *(copy.copy(error) for _ in self.payloads[1:])]
        self.receiver.deliver(self.index, list(map(Failed, errors)), ERROR_BYTES * len(errors))


def _lateness(span: Span) -> int:
    return -span.priority
