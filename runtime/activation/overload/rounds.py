"""How many actors an overloaded node releases in each round, and when it pauses between rounds. No I/O and no clock.

Normally the turns are what keeps the event loop busy. Rounds are then short, and a long one is followed by a pause of
some iterations without turns, in which requests get from their sockets to the actors.

But the loop may also be busy with other work, such as the routes of a web application. Then each iteration of a pause
is long as well, and one short round for each pause would starve the actors. So the pause is measured. If most of its
iterations are long, the loop is *shared*: every iteration gets a round, which may take as long as the other work.
"""

from __future__ import annotations

from typing import Final

ROUND: Final = 0.02
"""Seconds of turns in each round, unless the loop is shared. At least one actor is released."""

ROUND_ACTORS_MAX: Final = 32
"""The most actors that are released in one round, in case their turns are longer than the last ones."""

PAUSE_ITERATIONS: Final = 8
"""Iterations without turns after a long round. A request takes several to get from its socket to an actor."""

SHARED_ITERATION_MAX: Final = 3.0
"""On a shared loop, a round is long if its iteration takes this many times the other work. Twice is expected."""


class RoundPacing:
    """The sizes of the rounds and the pauses between them."""

    def __init__(self) -> None:
        self._other_work = 0.0
        """Seconds that an iteration takes without turns if the loop is shared, and otherwise 0."""
        self._direct_slice_seconds = 0.0
        """How long a slice of the last round has held the loop, without what its handler did after an await."""
        self._pause: list[float] | None = None
        """The durations of the iterations of the current pause. None outside a pause."""

    @property
    def is_pausing(self) -> bool:
        """Whether the next iteration is to have no round."""
        return self._pause is not None

    def round_size(self, slice_seconds: float) -> int:
        """Return how many actors to release. `slice_seconds` is the mean time between slices, or 0 if unknown."""
        if self._other_work:
            # The time between slices includes the other work, so it does not tell what a slice costs.
            fitting = self._other_work / self._direct_slice_seconds if self._direct_slice_seconds else ROUND_ACTORS_MAX
        else:
            fitting = ROUND / slice_seconds if slice_seconds else 1
        return max(int(min(fitting, ROUND_ACTORS_MAX)), 1)

    def round_ended(self, actors: int, turn_seconds: float, iteration_seconds: float) -> None:
        """Record a round whose actors have held the loop for `turn_seconds`, and begin a pause if one is due."""
        self._direct_slice_seconds = turn_seconds / max(actors, 1)
        if iteration_seconds - turn_seconds < ROUND:
            self._other_work = 0.0
        if iteration_seconds >= max(ROUND / 2, SHARED_ITERATION_MAX * self._other_work):
            self._pause = []

    def paused(self, iteration_seconds: float) -> None:
        """Record one iteration of the pause."""
        assert self._pause is not None, "a pause has begun"
        self._pause.append(iteration_seconds)
        if len(self._pause) == PAUSE_ITERATIONS:
            # The median, because a few iterations may be long with the rest of the turns that the round has begun.
            usual = sorted(self._pause)[(PAUSE_ITERATIONS - 1) // 2]
            self._other_work = usual if usual >= ROUND else 0.0
            self._pause = None
