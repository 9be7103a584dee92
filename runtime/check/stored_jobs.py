"""Finds the jobs in a snapshot that have yet to run, and compares their arguments with their function."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from ...actors.job_target import JOB_HANDLER, without_job_options
from ...actors.signatures import why_not_bound
from ..codec.call_stamp import stamp_in_call
from ..jobs.ledger.head import LedgerHead
from ..jobs.ledger.keys import CALL, HEAD, RECORD, ledger_row
from ..jobs.ledger.outgoing import FUNCTION, outgoing_prefix
from ..jobs.ledger.records import FAILED, JobRecord, NewJob, decode
from .declared_types import argument_problems
from .pending_calls import KEEP_PARAMETERS, check_on_failure
from .report import CheckProblem, ProblemKind

if TYPE_CHECKING:
    from ..activation.placement.hosted_classes import HostedClass
    from ..codec.codec import Codec
    from .snapshot import StoreSnapshot


class PendingJob(NamedTuple):
    """A stored job, with the stored name of its function. One that `has_failed` runs only if an operator retries it."""

    function: str
    id: str
    call: bytes
    has_failed: bool = False


def jobs_in_ledger(snapshot: StoreSnapshot, function: str) -> Iterator[PendingJob]:
    """Yield a function's jobs that have not ended or wait for an operator, and then its undelivered follow-ups."""
    row = ledger_row(function)
    for key, value in snapshot.items_under(row, RECORD):
        job = JobRecord.read(key.removeprefix(RECORD), value)
        if job.ended is None:
            pieces = [piece for _, piece in snapshot.items_under(row, f"{CALL}{job.id}/")] if job.call_pieces else []
            if (
                len(pieces) == job.call_pieces
            ):  # A server is read while it changes, so the job may have ended meanwhile.
                yield PendingJob(function, job.id, job.call or b"".join(pieces), job.status == FAILED)
    for target in LedgerHead.read(snapshot.item(row, HEAD)).outgoing:
        for _, value in snapshot.items_under(row, outgoing_prefix(target)) if target.startswith(FUNCTION) else ():
            new = NewJob(*decode(value))
            yield PendingJob(target.removeprefix(FUNCTION), new.id, new.call)


def has_schedule(snapshot: StoreSnapshot, function: str) -> bool:
    """Return whether a function's ledger has a next time, which is stored like a reminder."""
    return LedgerHead.read(snapshot.item(ledger_row(function), HEAD)).schedule is not None


def check_job(job: PendingJob, actor_class: HostedClass, codec: Codec) -> list[CheckProblem]:
    """Return the problems that this class's function, or its ``on_failure``, would have with a job."""
    function = actor_class.actor.messages[JOB_HANDLER].function
    assert function is not None, "its class is imported"
    try:
        args, kwargs, *_ = codec.unpack_stored(job.call, spare=lambda parts: parts)
        args, kwargs = codec.decoded_for(function, (args, kwargs))
        kwargs = without_job_options(kwargs or {})
        if mismatch := why_not_bound(function, len(args), *kwargs):
            raise TypeError(mismatch)
    except Exception as error:  # whatever the constructor of an argument raises
        cause = f"a job would be blocked: its arguments do not fit its function: {error}"
        return [CheckProblem(ProblemKind.BLOCKED, cause, KEEP_PARAMETERS)]
    problems = argument_problems(function, args, kwargs, "a job", stamp_in_call(job.call))
    return problems + check_on_failure(actor_class, tuple(args), kwargs)
