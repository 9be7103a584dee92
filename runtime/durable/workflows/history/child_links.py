"""The note that tells operators which run a step has started as its child. No I/O and no clock.

It is stored as a mark, which no replay reads.
"""

from typing import NamedTuple

from .format import NOTE_ORDER, decode, encode
from .records import INTERNAL, MARK, StepRecord, StepStatus


class ChildLink(NamedTuple):
    """Names a child's run. `actor` is the class and the key as operators see them."""

    class_name: str
    actor: str
    method: str
    id: str


def link_name(step: str) -> str:
    """Return the name of the note of a step."""
    return f"{INTERNAL}child of {step}"


def link_record(step: str, link: ChildLink) -> StepRecord:
    """Return the note that links a step to its child."""
    return StepRecord(link_name(step), MARK, StepStatus.DONE, outcome=encode(link), order=NOTE_ORDER)


def link_in(note: StepRecord) -> ChildLink:
    """Return the link that a note holds. Fields of later releases are ignored."""
    return ChildLink(*decode(note.outcome)[: len(ChildLink._fields)])
