"""`WorkflowRun`: one call of a workflow, as an active actor holds it in memory."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ..history.event_feed import EventFeed
from ..history.records import INTERNAL, NO_EXTRAS, NO_METADATA, RunExtras, RunHeader, RunMetadata, StepRecord
from ..history.status import RunStatus, status_of
from ..replay.idleness import BUSY, Idleness

if TYPE_CHECKING:
    from ....activation.messages.envelope import Envelope
    from ..actor_host import ActorHost
    from ..replay.execution import Execution
    from ..replay.run_host import ExecutionHandover


@dataclass(slots=True, weakref_slot=True, eq=False)
class WorkflowRun:
    """A run that has not ended. Its header, metadata, extras and records are those of the last write.

    Attributes:
        id: A random text that names it for good.
        call: Its encoded arguments, trace and caller. They are dropped once an execution has decoded them.
        call_bytes: The size that `call` had.
        records: Its history, by name. A result is dropped from here once the handler has got it.
        last_order: The highest number that any of its records has been given.
        cause: What the span of its first execution is linked to, if the node traces.
        callers: The asks that wait for its end. It is an ordered set, and only `WaitingCallers` changes it.
        execution: Its execution in this activation, if it has got one. That may have been evicted.
        blocked_reason: Why the deployed code cannot continue it. Each activation finds this out for itself.
        feed: The events that it emits, once it has emitted any or is followed.
        was_blocked: Whether the index listed it as blocked when it was loaded.
        is_forced: Whether a cancellation with ``force=True`` is saved, so that it is about to end.
        is_held: Whether it is queued, and is to get an execution as soon as it no longer is.
        handover: What its executions in this activation pass on to each other, if anything.
        ended_as: The status with which it is ending, once that is decided.
        unstored: If its result cannot be stored, the error that is stored in its place.
        extras: Further stored facts, such as its round and the features that a node needs to execute it.
    """

    id: str
    header: RunHeader
    call: bytes
    records: dict[str, StepRecord] = field(default_factory=dict[str, StepRecord])
    metadata: RunMetadata = NO_METADATA
    extras: RunExtras = NO_EXTRAS
    call_bytes: int = 0
    last_order: int = 0
    cause: object = None
    callers: dict[Envelope, None] = field(default_factory=lambda: {})
    execution: Execution | None = None
    blocked_reason: str | None = None
    feed: EventFeed | None = None
    was_blocked: bool = False
    is_forced: bool = False
    is_held: bool = False
    handover: ExecutionHandover | None = None
    ended_as: str | None = None
    unstored: Exception | None = None

    @property
    def status(self) -> RunStatus:
        """Its status as of the last write."""
        return status_of(self.header, has_begun=not self.metadata.is_queued, fits=self.blocked_reason is None)

    @property
    def stop_reason(self) -> str | None:
        """If it has failed or is blocked, and so waits for an operator or a deployment, the reason. Otherwise None."""
        return self.blocked_reason if self.header.error is None else self.header.error

    @property
    def is_cancelled_in_queue(self) -> bool:
        """Whether it was cancelled before it took any step, so that it ends without being executed."""
        is_cancelled = self.metadata.is_queued and self.header.is_cancelled and self.header.error is None
        # A failed run that a retry has queued again has taken steps, and must get the chance to compensate.
        # The records whose names begin with `INTERNAL` are the engine's own, such as that of the cancellation.
        return is_cancelled and all(name[0] == INTERNAL for name in self.records)

    @property
    def idleness(self) -> Idleness:
        """Whether it only waits, and whether it lets its actor leave memory."""
        # `BUSY` says no to both. A failed or blocked run is never saved as waiting, so its row stays due, and each new
        # owner of the actor learns of it.
        if self.stop_reason is not None:
            return BUSY
        if self.metadata.is_queued:  # the write that ends the run ahead of it will start it
            return Idleness(is_waiting=False, may_leave=not self.is_cancelled_in_queue)
        return BUSY if self.execution is None else self.execution.idle_tracker.idleness

    def open_feed(self, actor: ActorHost) -> EventFeed:
        """Return the feed of its events, which is created when it is first needed."""
        if self.feed is None:
            self.feed = EventFeed(actor, self)
        return self.feed
