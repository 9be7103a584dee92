"""`ChildRoster`: the records of one supervisor's children, in start order and by name."""

from collections.abc import Callable, Hashable, Iterator
from typing import Any

from ....actors.supervision import TEMPORARY
from .child_record import MAY_RUN, ChildPhase, ChildRecord


class ChildRoster:
    """Stores children and answers questions about them. Its subclass `SupervisedChildren` makes the decisions.

    Two children can be *namesakes*: they have the same name and different classes. That happens while a release
    replaces one by the other.
    """

    __slots__ = ("_last_rank", "_name_of", "_records", "_shared_names", "by_name")

    def __init__(self, name_of: Callable[[Any], str] | None) -> None:
        """Create an empty roster. `name_of` returns the name for a child's id; without it, `by_name` stays empty."""
        self.by_name: dict[str, Any] = {}
        """The children's ids in start order; of namesakes, the last. It stays unchanged while the supervisor stops."""
        self._name_of = name_of
        self._records: dict[Hashable, ChildRecord] = {}
        self._last_rank = 0
        self._shared_names: set[str] = set()
        """The names that namesakes have shared."""

    def __len__(self) -> int:
        """Return how many children there are, those that are down included."""
        return len(self._records)

    def __contains__(self, child: object) -> bool:
        """Return whether `child` is one of these children."""
        return child in self._records

    def __iter__(self) -> Iterator[Hashable]:
        """Yield the children in start order. Later changes do not affect the iteration."""
        return iter(tuple(self._records))

    def get(self, child: Hashable) -> Hashable | None:
        """Return the stored id that equals `child`, if any. Equal refs can name different nodes."""
        record = self._records.get(child)
        return None if record is None else record.key

    def is_started(self, child: Hashable) -> bool:
        """Return whether a child was last known to be up or starting."""
        record = self._records.get(child)
        return record is not None and record.phase in MAY_RUN

    def is_lost(self, child: Hashable) -> bool:
        """Return whether a child was up when it went away, and has not reported since."""
        record = self._records.get(child)
        return record is not None and record.phase is ChildPhase.AWAY and record.was_up_before_loss

    def is_declared(self, child: Hashable) -> bool:
        """Return whether this activation of the supervisor, or an earlier one, is known to have declared a child."""
        record = self._records.get(child)
        return record is not None and record.is_declared is True

    def is_unnamed_temporary(self, child: Hashable) -> bool:
        """Return whether a child is known, was spawned without a name, and never restarts."""
        record = self._records.get(child)
        return record is not None and not record.is_named and record.restart is TEMPORARY

    def is_named(self, child: Hashable) -> bool:
        """Return whether a child is named, and so keeps running when its supervisor moves to another node."""
        record = self._records.get(child)
        return record is not None and record.is_named

    def rank_of(self, child: Hashable) -> int:
        """Return a number that is higher than those of a child's earlier siblings, also in former activations."""
        return self._records[child].rank

    def _append(self, record: ChildRecord) -> None:
        """Put a new or known child last in start order."""
        is_known = record.rank > 0
        if is_known:
            del self._records[record.key]
        self._records[record.key] = record
        self._last_rank += 1
        record.rank = self._last_rank
        if self._name_of is None:
            return
        name = self._name_of(record.key)
        if is_known:
            del self.by_name[name]  # so that it is inserted last
        elif name in self.by_name:
            self._shared_names.add(name)
        self.by_name[name] = record.key

    def _has_declared_namesake(self, record: ChildRecord) -> bool:
        """Return whether a child's name is now that of a declared child, of another class."""
        namesake = record.key if self._name_of is None else self.by_name[self._name_of(record.key)]
        return namesake != record.key and self._records[namesake].is_declared is True

    def _remove_name(self, child: Hashable) -> None:
        """Take a removed child out of `by_name`. If it had a namesake, that gets the name."""
        if self._name_of is None:
            return
        name = self._name_of(child)
        del self.by_name[name]
        if name in self._shared_names:
            self._rebuild_names()

    def _rebuild_names(self) -> None:
        if self._name_of is not None:
            self.by_name = {self._name_of(child): child for child in self._records}
