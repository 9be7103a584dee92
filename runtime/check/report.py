"""The result of a check, grouped by class and cause. Its size does not grow with the store. No I/O and no clock."""

import enum
import re
from collections import Counter
from collections.abc import Collection
from dataclasses import asdict, dataclass, field
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from ..reports.names import is_named

KEYS_SHOWN = 5
CAUSE_LENGTH = 2000

CAUSES_MAX = 20
"""The most groups of one kind for one class. Further causes share one more group."""

_NUMBER_OR_ID = re.compile(r"\b(\d|[0-9a-f]{8})[\w-]*")


class ProblemKind(enum.StrEnum):
    """The category of a problem that ``ringcast check`` reports. The values appear in the JSON output."""

    BLOCKED = "blocked"
    """A run would be blocked, also a queued one whose handler is gone or no longer takes its arguments."""
    RAISES = "raises"
    """A run's code would raise during the replay, or its open `until` condition would."""
    INSERTED = "inserted"
    """An added step would run in a run's past."""
    SKIPPED = "skipped"
    """A removed wait would be skipped."""
    STATE = "state"
    """A state would not load, would lose a renamed field, or its actor's constructor would raise or discard it."""
    COLLECTION = "collection"
    """The same for an item of a stored list or dict. Or its class no longer declares a collection that has items."""
    REMINDER = "reminder"
    """The handler of a reminder is gone, or no longer takes the stored arguments."""
    MESSAGE = "message"
    """The same for a subscription or an undelivered message."""
    INDEX = "index"
    """An index's function has changed without a new ``version=``, or clients would lose the index."""
    STORE = "store"
    """The store's settings or another cluster would stop the node, or callers of ``ringcast_send`` would be refused."""
    UNHOSTED = "unhosted"
    """The node does not host a class that has stored data or waiting messages."""
    PROVIDER = "provider"
    """The node lacks a provider that one of its classes needs."""
    TYPE = "type"
    """A stored value clearly differs from its annotation, and would load as it is."""
    MOVED = "moved"
    """The node would refuse a class or a job without ``name=``."""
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
        step: The name of the step by which the problem can be allowed.
        is_harmless: Whether it is allowed without being named.
    """

    kind: ProblemKind
    cause: str
    remedy: str = ""
    signature: str = ""
    step: str | None = None
    is_harmless: bool = False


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


class _ProblemGroups:
    """Counts problems by their class, kind and cause."""

    def __init__(self) -> None:
        self._groups: dict[tuple[str, ProblemKind, str], ProblemGroup] = {}
        self._cause_counts: Counter[tuple[str, ProblemKind]] = Counter()

    def add(self, class_name: str, key: str | None, problem: CheckProblem) -> None:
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
        if key is not None and len(group.keys) < KEYS_SHOWN and key not in group.keys:
            group.keys.append(key)

    def in_order(self) -> list[ProblemGroup]:
        return sorted(self._groups.values(), key=lambda group: (group.class_name, -group.count))


class CheckReport:
    """Collects the problems of one check.

    Attributes:
        checked: How many states, runs, reminders and messages were checked.
        unused_names: The allowed names that have matched no problem.
    """

    def __init__(self, *, allowed_names: Collection[str] = ()) -> None:
        """`allowed_names` are the classes and steps whose findings are accepted."""
        self.unused_names = set(allowed_names)
        self._allowed_names = allowed_names
        self._accepted = _ProblemGroups()
        self._reported = _ProblemGroups()
        self.checked = {"states": 0, "runs": 0, "reminders": 0, "messages": 0}

    def add(self, class_name: str, key: str | None, problem: CheckProblem) -> None:
        """Count a problem of the actor with this class and key. Without a key, it is one of the class itself."""
        names = [name for name in self._allowed_names if is_named(class_name, name) or _is_step(problem.step, name)]
        self.unused_names.difference_update(names)
        is_accepted = (names or problem.is_harmless) and problem.kind not in _NOT_CHECKED
        groups = self._accepted if is_accepted else self._reported
        groups.add(class_name, key, problem)

    def allow_step(self, step: str) -> bool:
        """Return whether the problems of a step are accepted, and count the names that say so as used."""
        names = [name for name in self._allowed_names if _is_step(step, name)]
        self.unused_names.difference_update(names)
        return bool(names)

    @property
    def findings(self) -> list[ProblemGroup]:
        """What would go wrong, by class, with the most frequent first."""
        return [group for group in self._reported.in_order() if group.kind not in _NOT_CHECKED]

    @property
    def unchecked(self) -> list[ProblemGroup]:
        """What was not checked, in the same order."""
        return [group for group in self._reported.in_order() if group.kind in _NOT_CHECKED]

    @property
    def allowed(self) -> list[ProblemGroup]:
        """The findings that were accepted, in the same order."""
        return self._accepted.in_order()

    @property
    def exit_code(self) -> int:
        """1 if there is a finding, 2 if there is none but something is undecided, and otherwise 0."""
        if self.findings:
            return 1
        return 2 if any(group.kind is ProblemKind.UNDECIDED for group in self.unchecked) else 0


def _is_step(step: str | None, pattern: str) -> bool:
    """Only ``*`` is special in a pattern, because names such as ``charge[3]`` are common."""
    escaped = pattern.replace("[", "[[]").replace("?", "[?]")
    return step is not None and fnmatchcase(step, escaped)


_NOT_CHECKED = (ProblemKind.UNCHECKED, ProblemKind.UNDECIDED)
