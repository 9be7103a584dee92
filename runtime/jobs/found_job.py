"""`JobFinder`: asks a ledger for the job that one request to its address means, and reads that job's values."""

from collections.abc import Sequence
from itertools import batched
from typing import TYPE_CHECKING, Any, NamedTuple, Self

from ringcast._error_phrases import CANCELLED_BY_ACTOR
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, CallTimeout, CodecError, RunCancelled, UnknownRun, Unreachable

from ...actors.run_handle import DELIVERY_IS_SLOWED, ID_MAX, RunStatus
from ..activation.messages.idempotency import IdempotentCall
from ..codec.deferred_imports import with_imports_in_thread
from ..durable.rows.row_names import row_id
from ..durable.turn.stored_errors import mark_final, rebuild_error
from ..durable.workflows.handles.lookup import key_prefix_of
from ..durable.workflows.history.keys import FOR_HTTP_USER
from ..transport import rpc
from .ledger.items import LedgerItems
from .ledger.lifecycle import STEP_NAME
from .ledger.records import BLOCKED, CANCELLED, DONE, ENDED, QUEUED, JobRecord, NewJob, decode
from .lookup import search_for

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..activation.messages.envelope import Envelope
    from .ledger.owner import JobChange
    from .service import JobService


class FoundJob(NamedTuple):
    """A job's record, and the node and the token of its grant if it is running."""

    record: JobRecord
    grant: Sequence[Any] | None = None

    @classmethod
    def of(cls, state: Sequence[Any]) -> Self:
        """Decode a ledger's answer about a job."""
        id, record, grant = state
        return cls(JobRecord.read(id, record), grant)

    @property
    def status(self) -> RunStatus:
        """Its status."""
        return self.record.status if self.grant is None else "running"

    def steps(self) -> list[dict[str, Any]]:
        """Return the fields of the `RunStep` that stands for its attempts. A job has none before its first wait."""
        job = self.record
        times: list[tuple[float, float | None]] = [
            (began / 1000, ended / 1000) for began, ended in batched(job.times, 2, strict=True)
        ]
        if self.grant is not None:
            times.append((self.grant[1] / 1e6, None))
        if not times and (job.status in (QUEUED, BLOCKED) or job.status in ENDED):
            return []
        has_ended = job.status in ENDED
        return [
            {
                "name": STEP_NAME,
                "kind": "step",
                "status": self.status if has_ended or self.grant is not None else "waiting",
                "tries": job.tries + (self.grant is not None),
                "due": None if has_ended else job.due,
                "error": None if job.status == BLOCKED else job.error,
                "began": times[0][0] if times else None,
                "ended": times[-1][1] if has_ended else None,
                "times": times,
            }
        ]


class JobFinder:
    """The access of one request to its function's ledger."""

    def __init__(self, service: JobService, cell: Cell, call: Envelope) -> None:
        self.function = service.function(cell.actor_class)
        self.items = LedgerItems(service.store, self.function.stored_name)
        self.store = service.store
        self.codec = service.store.codec
        self.cell = cell
        self._service = service
        self._call = call
        self._has_backlog = False

    async def _ask(self, method: rpc.LedgerMethod, *args: Any) -> Any:
        """Ask the ledger. If that is away, the error names this actor, so that callers know what to repeat."""
        try:
            return await self._service.ask(self.cell.actor_class, method, *args, deadline=self._call.deadline)
        except (CallTimeout, Unreachable) as error:
            what = f"{self.cell.name} cannot reach the ledger of its function: {error.args[0]}"
            raise self.cell.error(Unreachable, self._call.message, what, MAYBE_EXECUTED) from None

    @property
    def _old_row(self) -> str:
        """The row in which an earlier release has kept the jobs at this key. A ledger migrates it if asked for it."""
        return row_id(self.function.stored_name, self.cell.key)

    async def enqueue(self, new: NewJob) -> FoundJob:
        """Save a job unless its id has one, and return the job that has the id."""
        if new.key is not None and new.id != self.cell.key:
            await self._ask(rpc.LOOK_UP_JOBS, [self._old_row])
        [state] = await self._ask(rpc.ENQUEUE_JOBS, [tuple(new)])
        return FoundJob.of(state)

    async def with_id(self, id: str) -> FoundJob | None:
        """Return a job that is still stored, even if it has expired, without asking who may find it."""
        states, _ = await self._ask(rpc.LOOK_UP_JOBS, [id])
        return FoundJob.of(states[0]) if states else None

    async def find(self, id: object) -> FoundJob | None:
        """Return the job that a handle's id means, if the caller may find it."""
        if not isinstance(id, str) or len(id.removeprefix(FOR_HTTP_USER)) > ID_MAX:
            return None
        search = search_for(self.cell.key, id, self._own_prefixes())
        ids = search.ids if self.cell.key in search.ids else [*search.ids, self._old_row]
        states, self._has_backlog = await self._ask(rpc.LOOK_UP_JOBS, ids)
        now = self.cell.host.wall_clock.earliest()
        found = {job.record: job for job in map(FoundJob.of, states) if not job.record.has_expired(now)}
        chosen = search.choose(list(found), id)
        return None if chosen is None else found[chosen]

    def _own_prefixes(self) -> list[str | None]:
        """Return the prefixes of the caller's idempotency keys.

        A limited node has two: ``enqueue`` stores the name in its credential, and ``send`` its id.
        """
        prefix = key_prefix_of(self._call)
        sender = self._call.reply_to
        sender = sender.first if isinstance(sender, IdempotentCall) else sender
        if prefix is not None and prefix.startswith("node ") and sender is not None:
            return [prefix, f"node {sender.peer}: "]
        return [prefix]

    async def require(self, id: object) -> FoundJob:
        """Like `find`, but raise `UnknownRun`."""
        job = await self.find(id)
        if job is None:
            raise self.unknown()
        return job

    def unknown(self) -> BaseException:
        """Return the error for a job that was not found. It says whether the job may wait in a backlog."""
        what = (
            f"there is no job {self.cell.name}: it was not enqueued or committed, is still being delivered, or has "
            "ended and is not kept any more. @job(keep=…) keeps jobs for longer"
        )
        error = mark_final(self.cell.error(UnknownRun, self.function.handler, what, NOT_SENT))
        if self._has_backlog:
            vars(error)[DELIVERY_IS_SLOWED] = True
        return error

    def timeout_error(self, ask: Envelope) -> BaseException:
        """Return the error for an ask whose time has run out before its job has ended."""
        what = f"the job {self.cell.name} has not ended within the call's timeout, and goes on; wait through its handle"
        return self.cell.error(CallTimeout, ask.message, what, MAYBE_EXECUTED)

    async def watch(self, job: FoundJob, *, pages: int | None = None, hears: bool = False) -> FoundJob | None:
        """Return a job again once it has ended or has more `pages` of items, or after a while. None if it is gone."""
        states, _ = await self._ask(rpc.WATCH_JOB, job.record.id, pages, hears)
        return FoundJob.of(states[0]) if states else None

    async def change(self, job: FoundJob, change: JobChange) -> bool:
        """Change a job, and return whether its status has allowed that."""
        [is_changed] = await self._ask(rpc.CHANGE_JOBS, [job.record.id], change)
        return bool(is_changed)

    async def outcome_of(self, job: FoundJob) -> tuple[Any, BaseException | None]:
        """Return ``(result, None)`` or ``(None, exception)`` for a job that has ended. The exception is final."""
        record = job.record
        cell = self.cell
        if record.status == CANCELLED:
            what = f"the job {cell.name} {CANCELLED_BY_ACTOR}"
            return None, mark_final(cell.error(RunCancelled, self.function.handler, what, MAYBE_EXECUTED))
        outcome = await self.items.outcome_of(record)
        if outcome is None:
            raise cell.error(Unreachable, self._call.message, f"the job {cell.name} has just changed; ask again")
        if record.status != DONE:
            return None, mark_final(rebuild_error(decode(outcome), self.codec))
        try:
            [result] = await with_imports_in_thread(lambda: self.codec.unpack_stored(outcome, value_at=0))
            stamp = self.function.result_stamp
            return stamp.fitted(result, record.result_stamp, f"the job {cell.name}", self.codec.field_history), None
        except CodecError as error:
            return None, mark_final(error)

    async def result_of(self, job: FoundJob, *, is_heard: bool = True) -> Any:
        """Return the result of a job that has ended, or raise its exception. A failure that `is_heard` is handled."""
        result, error = await self.outcome_of(job)
        if error is None:
            return result
        if is_heard and job.record.due is None:
            await self.change(job, "handled")
        try:
            raise error
        finally:
            del error  # Its traceback has this frame, so that would be a cycle.
