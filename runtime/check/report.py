"""The result of a check, grouped by class and cause. Its size does not grow with the store. No I/O and no clock."""

from __future__ import annotations

import enum
import re
from collections import Counter
from dataclasses import asdict, dataclass, field
from typing import Any, NamedTuple

KEYS_SHOWN = 5
CAUSE_LENGTH = 1000

CAUSES_MAX = 20
"""The most groups of one kind for one class. Further causes share one more group."""

_NUMBER_OR_ID = re.compile(r"\b(\d|[0-9a-f]{8})[\w-]*")


class ProblemKind(enum.StrEnum):
    """The category of a problem that ``ringcast check`` reports. The values appear in the JSON output."""

    BLOCKED = "blocked"
    RAISES = "raises"
    INSERTED = "inserted"
    SKIPPED = "skipped"
    STATE = "state"
    COLLECTION = "collection"
    REMINDER = "reminder"
    MESSAGE = "message"
    UNCHECKED = "unchecked"
    """Something that this check does not cover."""
    UNDECIDED = "undecided"
    """Something that it does cover, but could not finish this time."""


class CheckProblem(NamedTuple):
    """One thing that would go wrong, or that was not checked.

    Attributes:
        kind: What it is about.
        cause: What would happen, and why.
        remedy: What to do about it.
        signature: Problems with the same signature share a group. By default it is the cause without its numbers.
    """

    kind: ProblemKind
    cause: str
    remedy: str = ""
    signature: str = ""


@dataclass(slots=True)
class ProblemGroup:
    """The problems of one class that have the same cause. `cause` is worded as for the first of `keys`."""

    class_name: str
    kind: ProblemKind
    cause: str
    remedy: str
    count: int = 0
    keys: list[str] = field(default_factory=list[str])

    def as_document(self) -> dict[str, Any]:
        """Return the group as it appears in the JSON output."""
        fields = asdict(self)
        return {"class": fields.pop("class_name"), **fields}


class CheckReport:
    """Collects the problems of one check.

    Attributes:
        checked: How many states, runs, reminders and messages were checked.
    """

    def __init__(self) -> None:
        self.checked = {"states": 0, "runs": 0, "reminders": 0, "messages": 0}
        self._groups: dict[tuple[str, ProblemKind, str], ProblemGroup] = {}
        self._cause_counts: Counter[tuple[str, ProblemKind]] = Counter()

    def add(self, class_name: str, key: str, problem: CheckProblem) -> None:
        """Count a problem of the actor with this class and key."""
        kind = problem.kind
        cause = problem.cause[:CAUSE_LENGTH]
        # The names of steps often hold an item's number or id, which makes no different cause.
        signature = problem.signature or _NUMBER_OR_ID.sub("#", cause)
        is_new = (class_name, kind, signature) not in self._groups
        if is_new and self._cause_counts[class_name, kind] >= CAUSES_MAX:
            signature = ""
            cause = f"further causes, such as: {cause}"
        group = self._groups.get((class_name, kind, signature))
        if group is None:
            group = ProblemGroup(class_name, kind, cause, problem.remedy)
            self._groups[class_name, kind, signature] = group
            self._cause_counts[class_name, kind] += 1
        group.count += 1
        if len(group.keys) < KEYS_SHOWN and key not in group.keys:
            group.keys.append(key)

    @property
    def findings(self) -> list[ProblemGroup]:
        """What would go wrong, by class, with the most frequent first."""
        return [group for group in self._sorted() if group.kind not in _NO_FINDINGS]

    @property
    def unchecked(self) -> list[ProblemGroup]:
        """What was not checked, in the same order."""
        return [group for group in self._sorted() if group.kind in _NO_FINDINGS]

    def _sorted(self) -> list[ProblemGroup]:
        return sorted(self._groups.values(), key=lambda group: (group.class_name, -group.count))

    @property
    def exit_code(self) -> int:
        """1 if there is a finding, 2 if there is none but something is undecided, and otherwise 0."""
        if self.findings:
            return 1
        return 2 if any(group.kind is ProblemKind.UNDECIDED for group in self.unchecked) else 0


_NO_FINDINGS = (ProblemKind.UNCHECKED, ProblemKind.UNDECIDED)
