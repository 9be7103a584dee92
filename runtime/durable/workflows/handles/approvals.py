"""Shows and answers the approvals of one run, for handles and operators. `history.approvals` has the rules.

Whoever starts a run must not be able to approve it. So only full members and operators reach every approval. For
anybody else, one without ``expose=True`` is as if it did not exist.
"""

import json
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.errors import NOT_SENT, ApprovalClosed, CodecError, WrongArguments
from ringcast.security.audit import audit

from .....actors.approvals import APPROVAL_BYTES_MAX, BY_MAX
from .....actors.serialization_marks import SECRET, marks_in
from ....activation.context.activation_context import caller_of
from ....activation.messages.idempotency import IdempotentCall
from ...rows.printable import printable
from ...turn.stored_errors import mark_final
from ...turn.transaction import transact
from ..history.approvals import Approval, ApprovalState, approval_in, note_name, note_of, pending_in, why_closed
from ..history.archive import ArchivedRun, stored_records
from ..history.format import NOTE_ORDER
from ..history.keys import digest
from ..history.records import APPROVAL_NOTE, CANCEL, StepRecord
from ..lifecycle.run import WorkflowRun
from ..replay.active_step import HELD, OPEN
from .lookup import Found, find_run
from .run_values import masked_form
from .senders import is_from_member

if TYPE_CHECKING:
    from ....activation.messages.envelope import Envelope
    from ....codec.codec import Codec
    from ..lifecycle.runner import WorkflowRunner

TOKENS_KEPT = 16
"""How many tokens of its latest answers a run remembers."""


class Answer(NamedTuple):
    """One answer to an approval.

    Attributes:
        name: The approval's name.
        is_approved: Whether it approves or denies.
        value: What the workflow gets as `Decision.value`.
        by: Who answers.
        token: Identifies the request of a handle, which sends it again if the reply is lost. It may be empty.
        is_trusted: Whether it may answer an approval that is not exposed.
        asked: If given, it is only for the approval that began to wait at this Unix time.
    """

    name: str
    is_approved: bool
    value: object
    by: str | None
    token: str = ""
    is_trusted: bool = True
    asked: float | None = None


class _Refused(Exception):
    """An answer cannot be taken. Its arguments are the class of the error for the caller, and the reason."""


# ---- showing ----


def waiting_approvals(records: Iterable[StepRecord], now: float, codec: Codec) -> list[dict[str, Any]]:
    """Return the fields of a `PendingApproval` for each approval among a run's records that takes an answer."""
    return [describe_approval(approval, codec) for approval in pending_in(records) if approval.is_waiting_at(now)]


def describe_approval(approval: Approval, codec: Codec) -> dict[str, Any]:
    """Return the fields of a `PendingApproval` that an approval's note holds."""
    try:
        request = codec.unpack_stored(approval.request, value_at=0)[0]
    except (CodecError, TypeError, ValueError, LookupError) as error:
        # One request whose class a deployment has removed must not hide all other approvals.
        request = f"(the request does not load: {error})"
    times = {"asked": approval.asked, "deadline": approval.deadline}
    return {"name": approval.name, "request": request, **times, "is_exposed": approval.is_exposed}


def request_text(request: object) -> str:
    """Return a request as one line of JSON for an operator, with all that is not printable escaped."""
    try:
        text = json.dumps(request, default=_shown_part, ensure_ascii=False)
    except TypeError, ValueError:  # it has keys that JSON cannot have
        text = repr(request)
    return "".join(character if character.isprintable() else ascii(character)[1:-1] for character in text)


def _shown_part(part: object) -> object:
    """Return the `repr` of a part of a request, unless that would reveal a field that its class masks or excludes."""
    try:
        has_masks = any(mark != SECRET for _, mark in marks_in(type(part), enters_records=True))
        return masked_form(part) if has_masks else repr(part)
    except Exception:  # whatever the application's serializers raise
        return f"({type(part).__name__}, not shown)"


def approvals_for_caller(runner: WorkflowRunner, found: Found, call: Envelope) -> list[dict[str, Any]]:
    """Answer `RunHandle.approvals`: describe the approvals of a run that the sender of `call` could answer now."""
    # Only a live run is a `WorkflowRun`. Anything else is what is left of one that has ended.
    if not isinstance(found, WorkflowRun):
        return []
    is_trusted = is_from_member(runner, call)
    waiting = waiting_approvals(found.records.values(), runner.actor.now(), runner.cell.store.codec)
    visible = [one for one in waiting if is_trusted or one["is_exposed"]]
    return [one for one in visible if not _has_step_ended(runner, found, one["name"])]


async def exposed_names(runner: WorkflowRunner, found: Found) -> set[str]:
    """Return the names of all exposed approvals of a run, also of those that no longer wait."""
    records: Iterable[StepRecord] = ()
    if isinstance(found, WorkflowRun):
        records = found.records.values()
    elif isinstance(found, ArchivedRun):
        records = await stored_records(runner.cell.store, runner.cell.row.name, found.id)
    approvals = (approval_in(record) for record in records if record.kind == APPROVAL_NOTE)
    return {approval.name for approval in approvals if approval is not None and approval.is_exposed}


# ---- answering ----


async def answer_of_caller(runner: WorkflowRunner, id: object, answer: Answer, call: Envelope) -> None:
    """Answer `RunHandle.approve` or `RunHandle.deny`, in a turn of the actor. Return once the answer is saved."""
    cell = runner.cell
    who = _authenticated_name(call)
    if not is_from_member(runner, call):
        # Only a full member may say in whose name it answers. Anybody else answers under the name that they have
        # proved.
        answer = answer._replace(by=who, is_trusted=False)
    found = await find_run(runner, call.message, id, call)
    try:
        is_new = await transact(cell, _stage(runner, found, answer), call)
    except _Refused as refusal:
        kind, why = refusal.args
        what = f"{cell.name}.{call.message.name}: {_refusal_text(answer, why)}"
        # A final error is the request's answer, and is not taken for an outage after which to ask again.
        raise mark_final(cell.error(kind, call.message, what, NOT_SENT)) from None
    # An answer that only repeats the first one has changed nothing, and is not audited again.
    if is_new and isinstance(found, WorkflowRun):
        event = "approval granted" if answer.is_approved else "approval denied"
        audit(event, node=cell.host.node_id, who=who, by=answer.by, actor=cell.name, ids=found.id, step=answer.name)


async def stage_answer_of_operator(runner: WorkflowRunner, found: Found, answer: Answer) -> None:
    """Add an operator's answer to the open transaction, or raise `ValueError` with the reason."""
    try:
        await _stage(runner, found, answer)
    except _Refused as refusal:
        raise ValueError(_refusal_text(answer, refusal.args[1])) from None


def _refusal_text(answer: Answer, why: str) -> str:
    return f"the approval {answer.name!r:.200} cannot be {'approved' if answer.is_approved else 'denied'}: {why}"


def _authenticated_name(call: Envelope) -> str | None:
    """Return the name that the sender of a message has proved. None for this node itself, and without certificates."""
    reply_to = call.reply_to.first if isinstance(call.reply_to, IdempotentCall) else call.reply_to
    identity = caller_of(call) or getattr(reply_to, "identity", None)
    return None if identity is None else identity.name


async def _stage(runner: WorkflowRunner, found: Found | None, answer: Answer) -> bool:
    """Add an answer to the open transaction, and return True. Return False if it only repeats the first one.

    The answer is written into the approval's *note*, the record that holds its request and its state. That write wakes
    the waiting step. `found` is a `WorkflowRun` if the run is live, None if it is unknown, and otherwise what is left
    of a run that has ended. Raise `_Refused` if the answer cannot be taken.
    """
    value = _encode_value(runner, answer)
    if answer.asked is not None:
        # This answer names its one approval. So an equal one is a repetition, even if the caller has sent it anew.
        content = ascii((answer.name, answer.asked, answer.is_approved, answer.is_trusted, value))
        answer = answer._replace(token=digest(content, 16))
    # A handle sends its request again if the reply was lost. The run's extras, which outlast `continue_as_new`, keep
    # the tokens of the latest answers.
    if isinstance(found, WorkflowRun) and answer.token in found.extras.answer_tokens:
        return False  # After `continue_as_new`, the same name may be that of another approval.
    approval = await _find_approval(runner, found, printable(answer.name))
    if found is None:
        raise _Refused(ApprovalClosed, "there is no such run, or it is not kept any more; check the run's id")
    if approval is None or not (answer.is_trusted or approval.is_exposed):
        which = "" if answer.is_trusted else " with expose=True, which a caller that is not a full member needs"
        raise _Refused(ApprovalClosed, f"the run has not asked for an approval of that name{which}")
    if answer.asked not in (None, approval.asked):
        raise _Refused(
            ApprovalClosed,
            "that approval has ended, and the run has since asked for another of the same name; "
            "list the approvals again, and answer the new one",
        )

    state = ApprovalState.APPROVED if answer.is_approved else ApprovalState.DENIED
    # The same decision with the same value succeeds again, even after the run has ended.
    if approval.state == state and _is_same_value(runner, approval.value, value):
        return False
    has_step_ended = not isinstance(found, WorkflowRun) or _has_step_ended(runner, found, approval.name)
    why = why_closed(approval, runner.actor.now(), has_step_ended=has_step_ended)
    if why is not None:
        raise _Refused(ApprovalClosed, why)

    assert isinstance(found, WorkflowRun), "the step of any other run has ended"
    by = None if answer.by is None else printable(answer.by)
    runner.table.stage_record(found, note_of(approval.closed(state, value, by)), NOTE_ORDER)
    if answer.token:
        runner.table.stage_extras(found, answer_tokens=(*found.extras.answer_tokens, answer.token)[-TOKENS_KEPT:])
    return True


def _encode_value(runner: WorkflowRunner, answer: Answer) -> bytes:
    """Return the encoded value of an answer. Refuse an answer that is beyond the limits."""
    codec = runner.cell.store.codec
    if answer.by is not None and len(answer.by) > BY_MAX:
        raise _Refused(WrongArguments, f"the approver's name in by= takes at most {BY_MAX} characters")
    try:
        value = codec.pack([answer.value])
    except CodecError:
        raise _Refused(
            WrongArguments, f"the answer's value cannot be stored: {codec.explain(answer.value, 'value')}"
        ) from None
    if len(value) > APPROVAL_BYTES_MAX:
        raise _Refused(
            WrongArguments,
            f"the answer's value takes {len(value):,} bytes, and {APPROVAL_BYTES_MAX:,} are the most; "
            "answer with a smaller value",
        )
    return value


def _is_same_value(runner: WorkflowRunner, first: bytes | None, second: bytes) -> bool:
    """Return whether two encoded values are equal. Their bytes may differ, as with the order of a dict's keys."""
    if first is None or first == second:
        return first == second
    unpack = runner.cell.store.codec.unpack_stored
    try:
        return bool(unpack(first, value_at=0) == unpack(second, value_at=0))
    except Exception:  # the comparison is the application's code
        return False


async def _find_approval(runner: WorkflowRunner, found: Found | None, name: str) -> Approval | None:
    """Return an approval of a run. One that has ended is read too, because an answer may be repeated after that.

    A live run has its records in memory, and an archived one in the store. Any other has none left, and gives None.
    """
    if isinstance(found, WorkflowRun):
        return approval_in(runner.table.record(found, note_name(name)))
    if isinstance(found, ArchivedRun):
        records = await stored_records(runner.cell.store, runner.cell.row.name, found.id)
        return approval_in(next((record for record in records if record.name == note_name(name)), None))
    return None


def _has_step_ended(runner: WorkflowRunner, run: WorkflowRun, name: str) -> bool:
    """Return whether a live run has stopped waiting at the approval `name`, or is about to, so an answer is too late.

    This covers what the approval's note, the record with its request and answer, does not show yet. It does not look
    for a saved outcome of the step: the write of one also closes the note, and both callers check the note themselves.
    """
    # The step's record is saved when the approval is asked. If it is missing, an operator's retry has removed it, and
    # has left the note behind.
    record = run.records.get(name)
    # `table.header` includes the open transaction, and is None if that or an earlier write ends the run. `run.header`
    # is the saved one. It has an `error` if the run has failed and waits for an operator.
    if record is None or runner.table.header(run) is None or run.header.error is not None:
        return True
    # The run's end is certain, but not saved yet: its handler has ended, or it was cancelled with `force=True`.
    if runner.finisher.is_ending(run) or run.is_forced:
        return True
    # If the handler is in the step, that knows best. `HELD` means that the replay has not let it start yet, and `OPEN`
    # that it waits for the answer. In any later phase it was interrupted by a cancellation, or has its outcome.
    step = None if run.execution is None or run.execution.is_evicted else run.execution.steps.get(name)
    if step is not None and step.phase is not HELD:
        return step.phase is not OPEN
    # No execution has resumed the wait yet, so go by `order`, a record's place in the history. The step will be
    # cancelled if it began before the run's first cancellation. One that began later is taken to be waiting still.
    cancellations = [one.order for one in run.records.values() if one.kind == CANCEL] if run.header.is_cancelled else []
    return bool(cancellations) and min(cancellations) > record.order
