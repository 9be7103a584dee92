"""`Context.approval`: the step that waits for a person's answer. `history.approvals` has the rules."""

from functools import partial

from ringcast.errors import CodecError

from .....actors.approvals import APPROVAL_BYTES_MAX, Decision
from ..history.approvals import Approval, ApprovalEntry, ApprovalState, approval_in, note_name, note_of
from ..history.format import NOTE_ORDER
from ..history.records import APPROVAL, NEEDS_APPROVAL
from ..replay.active_step import ActiveStep, StepWait
from ..replay.execution import Execution


async def perform_approval(execution: Execution, request: object, is_exposed: bool, step: ActiveStep) -> None:
    """Ask, unless an earlier execution has. Then wait for the answer or the deadline, and save the `Decision`.

    The request and the answer are in the approval's *note*, a record beside that of the step. Whoever answers changes
    only the note, in a turn of the actor, and this turns the note into the step's outcome.
    """
    name = step.record.name
    if not _was_asked(execution, name):
        try:
            encoded = _encode_request(execution, name, request)
        except CodecError as error:
            await execution.finish(step, execution.failed_record(step.record, error))
            return
        await _ask(execution, step, encoded, is_exposed)

    await _wait_until_decided_or_due(execution, step)
    if _stored(execution, name).is_pending:
        # An answer may be on its way to the store just now. The timeout takes a turn behind it, and then loses.
        await execution.run.save(partial(_stage_timeout, execution, name))

    approval = _stored(execution, name)
    try:
        value = None if approval.value is None else execution.decode_result(approval.value)
    except (CodecError, TypeError, ValueError, LookupError) as error:
        # This does not return. The run stops until code is deployed that can decode the answer.
        await execution.block(f"the answer to its approval {name!r} does not load: {error}")
    decision = Decision(
        approved=approval.state == ApprovalState.APPROVED,
        value=value,
        by=approval.by,
        timed_out=approval.state == ApprovalState.TIMED_OUT,
    )
    await execution.finish(step, step.record.done(execution.actor.store.codec.pack([decision])))


def _was_asked(execution: Execution, name: str) -> bool:
    """Return whether an earlier execution has begun this wait. A note may also be left from before a retry.

    So the step's own record must show it too. That gets its first entry in `times` when the wait begins, and has
    another kind if a deployment has put the approval in the place of another step.
    """
    records = execution.run.records
    record = records.get(name)
    has_begun = record is not None and record.kind == APPROVAL and record.is_open and bool(record.times)
    return has_begun and approval_in(records.get(note_name(name))) is not None


def _stored(execution: Execution, name: str) -> Approval:
    approval = approval_in(execution.run.records.get(note_name(name)))
    assert approval is not None, "it has been asked"
    return approval


def _encode_request(execution: Execution, name: str, request: object) -> bytes:
    """Encode a request, or raise `CodecError` if it cannot be stored or is too large."""
    codec = execution.actor.store.codec
    what = f"{execution.name}: the request of its approval {name!r}"
    try:
        encoded = codec.pack([request])
    except CodecError:
        raise CodecError(f"{what} cannot be stored: {codec.explain(request, 'request')}") from None
    if len(encoded) > APPROVAL_BYTES_MAX:
        limit = f"{APPROVAL_BYTES_MAX:,} are the most. Give the approver a summary and a link"
        raise CodecError(f"{what} takes {len(encoded):,} bytes, and {limit}")
    return encoded


async def _ask(execution: Execution, step: ActiveStep, request: bytes, is_exposed: bool) -> None:
    """Save the approval, its entry in the index and the step's open record, and wait for that write."""
    run = execution.run
    name = step.record.name
    asked = execution.actor.now()
    entry = ApprovalEntry.of(asked, run.record_key(note_name(name)))
    approval = Approval(name, request, asked, step.record.due, is_exposed, entry.key)

    def stage() -> None:
        # From now on, a node whose release has no approvals blocks the run instead of executing it.
        run.stage_extras(need=NEEDS_APPROVAL)
        run.stage_record(note_of(approval), NOTE_ORDER)

    run.save_soon(stage)
    # A deployment may have put this approval in the place of an `until` of the same name.
    await execution.save_open_step(step, step.record._replace(kind=APPROVAL))


async def _wait_until_decided_or_due(execution: Execution, step: ActiveStep) -> None:
    """Suspend the step, which lets its run leave memory. The write of an answer wakes it."""
    actor = execution.actor
    name = step.record.name
    deadline = _stored(execution, name).deadline

    def is_decided() -> bool:
        return not _stored(execution, name).is_pending

    # The time is checked after an alarm too, since the clock may have jumped back.
    while _stored(execution, name).is_waiting_at(actor.now()):
        # This raises if the run was cancelled, or the execution was evicted from memory.
        execution.check_open(step)
        woken = step.next_wakeup()
        if deadline is not None:
            actor.alarms.call_at(deadline, step.wake)
        try:
            with execution.idle_tracker.waiting(step, StepWait(deadline, is_decided), woken):
                await woken
        finally:
            actor.alarms.cancel(step.wake)


def _stage_timeout(execution: Execution, name: str) -> None:
    """Close an approval as timed out in the open transaction, unless an earlier turn has saved an answer."""
    approval = _stored(execution, name)
    if approval.is_pending:
        execution.run.stage_record(note_of(approval.closed(ApprovalState.TIMED_OUT)), NOTE_ORDER)
