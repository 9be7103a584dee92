"""`TaskIdentity`: recognises a task of a workflow again in a later execution. No I/O and no clock.

Tasks have no names in the user's code. A task is therefore known by its *path* in the tree of tasks, such as "the
second task that the handler has started". The path is stored in the task's records, names its timers, and gives it its
place in a set.

A deployment that starts one more task shifts the paths of all later ones. So may a new version of Python or of a
library. But steps do have names. As soon as a task reaches a recorded step, it takes the path in that record, and so is
its old self again.
"""

# A path is a number with one digit in this base for each level of the tree. Both constants are part of stored data.
_BASE = 1_000_003
_MODULUS = 2**61

_CHILDREN_MAX = 10_000
"""More tasks than one task usually starts. Without such a bound, any deep path would seem to lie below any task."""

_EXACT_DEPTH = 3
"""Up to this depth a path is below `_MODULUS`, so its digits can be read."""


class TaskIdentity:
    """The place of one task in its workflow's tree of tasks.

    Attributes:
        parent: The identity of the task that has started it; None for the handler itself.
        initial_path: The path that it got when it was created.
        path: Its path as the history knows it.
        is_confirmed: Whether `path` has been used in a record, or was taken from one.
        is_recognised: Whether it was taken from one.
        last_step: The name of the latest step whose outcome the task has got, leaving out inserted steps.
        has_moved_tasks: In the handler's own identity: whether any step has been in another task before.
    """

    __slots__ = (
        "_counts",
        "_depth",
        "_root",
        "has_moved_tasks",
        "initial_path",
        "is_confirmed",
        "is_recognised",
        "last_step",
        "parent",
        "path",
    )

    def __init__(self, parent: TaskIdentity | None) -> None:
        """Number a new task as the next child of `parent`."""
        self.parent = parent
        self.is_confirmed = False
        self.is_recognised = parent is None
        self.has_moved_tasks = False
        self.last_step: str = "" if parent is None else parent.last_step
        self._root: TaskIdentity | None = None if parent is None else parent._root or parent
        self.path: int = 0 if parent is None else (parent.path * _BASE + parent._count("task")) % _MODULUS
        self.initial_path = self.path
        self._depth: int = 0 if parent is None else parent._depth + 1
        self._counts: dict[str, int] = {}
        """How many tasks, sleeps and timeouts it has created."""

    def _count(self, what: str) -> int:
        """Count one more task, sleep or timeout that this task has created, and return its number, from 1."""
        count = self._counts.get(what, 0) + 1
        self._counts[what] = count
        return count

    def name_next(self, what: str) -> str:
        """Return a name for the task's next ``sleep`` or ``timeout``."""
        return f"{what} {self._count(what)} of task {self.path:x}"

    @property
    def sibling_count(self) -> int:
        """How many tasks its parent has started so far. If a replay finds another number, paths may have shifted."""
        return 0 if self.parent is None else self.parent._counts["task"]

    def recognise(self, recorded_path: int) -> None:
        """Take the path from a record that this task has reached, and correct those of its ancestors too."""
        self.is_confirmed = True
        if recorded_path == 0:  # the record does not say
            return
        self.is_recognised = True
        if recorded_path == self.path:
            return
        (self._root or self).has_moved_tasks = True
        if self._depth > _EXACT_DEPTH:
            self.path = recorded_path
            return

        # The step may have run one level deeper or higher before, as inside `wait_for` on another Python. So compare
        # level by level, from the top.
        recorded = _paths_from_top(recorded_path)
        if len(recorded) > _EXACT_DEPTH:
            return
        for identity, path in zip(self.line_from_top(), recorded, strict=False):
            identity.path = path
            identity.is_confirmed = True

    def includes(self, path: int) -> bool:
        """Return whether a path is that of this task, or of one up to three levels below it."""
        remainders = ((path - self.path * _BASE**levels) % _MODULUS for levels in range(_EXACT_DEPTH + 1))
        return any(remainder * _BASE < _CHILDREN_MAX * _BASE**levels for levels, remainder in enumerate(remainders))

    def line_from_top(self) -> list[TaskIdentity]:
        """Return its ancestors below the handler, and then itself."""
        return [] if self.parent is None else [*self.parent.line_from_top(), self]


def _paths_from_top(path: int) -> list[int]:
    """Return the paths of a task's ancestors below the handler, and then its own."""
    return [*_paths_from_top(path // _BASE), path] if path else []


def recorded_paths(identities: list[TaskIdentity]) -> list[int]:
    """Return the paths that some tasks had in earlier executions, as far as that can be told.

    A task that has no record, such as one that only sleeps, is taken to have shifted as far as a sibling among them.
    """
    shifts = {one.parent: one.path - one.initial_path for one in identities if one.is_confirmed}
    return [one.path if one.is_confirmed else one.path + shifts.get(one.parent, 0) for one in identities]
