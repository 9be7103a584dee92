"""The rules of an approval, and how it is stored. No I/O and no clock.

An approval is a step of the kind `APPROVAL`, which waits, together with a note that holds the request and the answer.
The note decides. It leaves `PENDING` exactly once, in a turn of the actor, so an answer cannot race with the timeout::

    PENDING ──▶ APPROVED, DENIED   somebody has answered
            ──▶ TIMED_OUT          the deadline has passed
            ──▶ WITHDRAWN          the step has ended without a decision, as when the run is cancelled

While it is pending, it has an entry in the index of its actor's class. The entries sort from the oldest to the newest.
"""

import enum
import re
from collections.abc import Iterable
from typing import NamedTuple

from .format import NOTE_ORDER, decode, encode, header_key_of
from .keys import digest
from .records import APPROVAL_NOTE, INTERNAL, StepRecord, StepStatus

ENTRIES = "!a"
"""The prefix of the index entries of pending approvals."""

_ENTRY = re.compile("!a(?P<place>[0-9a-f]{30})(?P<note_key>.+)")
_LAST_MICROSECOND = 16**14 - 1


class ApprovalState(enum.StrEnum):
    """Where an approval stands. The values are stored, and appear in errors."""

    PENDING = "pending"
    APPROVED = "approved"
    DENIED = "denied"
    TIMED_OUT = "timed out"
    WITHDRAWN = "withdrawn"


class Approval(NamedTuple):
    """What the note of an approval holds.

    Attributes:
        name: That of its step.
        request: The encoded request.
        asked: The Unix time at which it began to wait.
        deadline: The Unix time at which it times out, if any.
        is_exposed: Whether clients, limited nodes and users of the gateway may see and answer it.
        entry: The key of its entry in the index.
        state: An `ApprovalState`.
        value: The encoded value of its answer.
        by: Who has answered.
    """

    name: str
    request: bytes
    asked: float
    deadline: float | None
    is_exposed: bool
    entry: str
    state: str = ApprovalState.PENDING.value
    value: bytes | None = None
    by: str | None = None

    @property
    def is_pending(self) -> bool:
        """Whether it has no decision yet. Its deadline may have passed, if its run has not noticed that."""
        return self.state == ApprovalState.PENDING

    def is_waiting_at(self, now: float) -> bool:
        """Return whether it would take an answer at the Unix time `now`."""
        return self.is_pending and (self.deadline is None or now < self.deadline)

    def closed(self, state: ApprovalState, value: bytes | None = None, by: str | None = None) -> Approval:
        """Return it in a final state. If it is in one already, it stays as it is, because the first decision wins.

        The caller must save the result as the approval's note, since this changes nothing in place.
        """
        return self._replace(state=state.value, value=value, by=by) if self.is_pending else self


def why_closed(approval: Approval, now: float, *, has_step_ended: bool) -> str | None:
    """Return why an approval takes no answer at the Unix time `now`, or None if it does.

    `has_step_ended` says that the run no longer waits for it, even if that is not saved yet.
    """
    if approval.state in (ApprovalState.APPROVED, ApprovalState.DENIED):
        return f"it was {approval.state} already" + ("" if approval.by is None else f", by {approval.by!r}")
    if approval.state == ApprovalState.TIMED_OUT or (approval.is_pending and not approval.is_waiting_at(now)):
        return "it has timed out"
    if has_step_ended or not approval.is_pending:
        return "its run no longer waits for it, because that was cancelled or has ended"
    return None


# ---- notes ----


def note_name(name: str) -> str:
    """Return the name of the note of the approval `name`."""
    return f"{INTERNAL}{APPROVAL_NOTE} {name}"


def note_of(approval: Approval) -> StepRecord:
    """Return the record in which an approval is stored."""
    outcome = encode(approval._asdict())
    return StepRecord(note_name(approval.name), APPROVAL_NOTE, StepStatus.DONE, outcome=outcome, order=NOTE_ORDER)


def approval_in(note: StepRecord | None) -> Approval | None:
    """Return the approval that a note holds, or None if it is missing or damaged. Unknown fields are ignored."""
    if note is None:
        return None
    try:
        stored = decode(note.outcome)
        return Approval(*(stored[field] for field in Approval._fields))
    except KeyError, TypeError, ValueError:
        return None


def pending_in(records: Iterable[StepRecord]) -> list[Approval]:
    """Return the pending approvals among the records of a run, oldest first."""
    approvals = (approval_in(record) for record in records if record.kind == APPROVAL_NOTE)
    pending = [approval for approval in approvals if approval is not None and approval.is_pending]
    return sorted(pending, key=lambda approval: (approval.asked, approval.name))


# ---- the index ----


class ApprovalEntry(NamedTuple):
    """The entry that lists a pending approval. Both fields are part of its key.

    Attributes:
        place: Sorts the approvals of a class. It is the time of asking, followed by a digest of `note_key`.
        note_key: The key of the approval's note in the row of its actor.
    """

    place: str
    note_key: str

    @classmethod
    def of(cls, asked: float, note_key: str) -> ApprovalEntry:
        """Return the entry of an approval that began to wait at the Unix time `asked`."""
        microseconds = min(max(round(asked * 1e6), 0), _LAST_MICROSECOND)
        return cls(f"{microseconds:014x}{digest(note_key, 16)}", note_key)

    @classmethod
    def read(cls, key: str) -> ApprovalEntry | None:
        """Parse the key of an index entry. Return None if it is not that of an approval."""
        found = _ENTRY.fullmatch(key)
        return None if found is None else cls(found["place"], found["note_key"])

    @property
    def key(self) -> str:
        """The key under which the entry is stored."""
        return f"{ENTRIES}{self.place}{self.note_key}"

    @property
    def header_key(self) -> str:
        """The key of the header of the approval's run. It ends with the run's unique id."""
        return header_key_of(self.note_key)


def entries_after(place: str) -> str:
    """Return the key after which to read the index, to get the approvals behind `place`. "" is before all."""
    # The highest character sorts after any key of a note, so the entry at `place` itself is left out.
    return f"{ENTRIES}{place}~" if place else ENTRIES
