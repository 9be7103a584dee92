"""Spreads a leader's work on many rows over several flushes, so that a large tree does not block the event loop.

A *sweep* goes through all rows of a partition, or all children of an actor. It is a generator that yields its effects
after each *unit* of work, such as changing one row. It yields an empty list for a unit without effects, since that
takes time too. Other events can change the rows at each ``yield``, and a new view abandons the sweep there.

A *flush* is a call of `Leader.flush`, which happens at most once in each iteration of the event loop.
"""

from collections import deque
from collections.abc import Iterator

from ..decisions import Effect
from ..rows import RegistryRow, RowId

UNITS_PER_FLUSH = 50
"""The most units of work that all sweeps together do between two flushes."""

Sweep = Iterator[list[Effect]]


class RowSweeps:
    """The unfinished sweeps of one leader."""

    def __init__(self) -> None:
        self._sweeps: deque[Sweep] = deque()
        self._units_left = UNITS_PER_FLUSH

    @property
    def has_work(self) -> bool:
        """Whether a sweep is unfinished, so that another flush is needed."""
        return bool(self._sweeps)

    def add(self, sweep: Sweep) -> list[Effect]:
        """Queue a sweep. If it is the only one, begin at once, so that a small one is not delayed."""
        self._sweeps.append(sweep)
        # Any other sweep has either used up the units, or is the caller and must not be entered again.
        return self._run() if len(self._sweeps) == 1 else []

    def flush(self) -> list[Effect]:
        """Do the next `UNITS_PER_FLUSH` units. Sweeps take turns, so that a large tree does not hold up the others."""
        self._units_left = UNITS_PER_FLUSH
        self._sweeps.rotate(-1)
        return self._run()

    def _run(self) -> list[Effect]:
        """Advance the sweeps in order, until all have finished or this flush's units are used up."""
        effects: list[Effect] = []
        while self._sweeps and self._units_left:
            unit_effects = next(self._sweeps[0], None)
            if unit_effects is None:
                self._sweeps.popleft()
            else:
                effects += unit_effects
                self._units_left -= 1
        return effects

    def clear(self) -> None:
        """Abandon all sweeps, because they decide by a view that has ended."""
        self._sweeps.clear()


def snapshot(rows: dict[RowId, RegistryRow]) -> Iterator[RegistryRow]:
    """Iterate over the rows as they are now, so that the dict may change meanwhile.

    Each row is released as it is returned. A list would free all outdated rows at its end, and block the event loop.
    """
    queue = deque(rows.values())
    return (queue.popleft() for _ in range(len(queue)))
