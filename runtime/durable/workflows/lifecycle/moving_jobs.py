"""`MovingJobs`: keeps the move of a job that has not begun from counting as a crash.

A job that holds a slot and has no activation has usually lost its node, so its next start counts a crash. The store
does not show that it has only moved. Both nodes of the move remember that instead, until one of them has started it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .....discovery.member import Identity
    from .....discovery.partitions.pins import Key
    from ....activation.cell import Cell
    from ....activation.host import Host


class MovingJobs:
    """The moves in which one node takes part.

    Attributes:
        offer_retry: `RetryOffers.offer`, which a plain job awaits before a retry. The node's assembly sets it.
    """

    offer_retry: Callable[[Cell, Sequence[str], float | None, Callable[[], None]], Awaitable[None]]

    def __init__(self, host: Host) -> None:
        self._host = host
        self._takers: dict[Key, list[Identity]] = {}
        """The node to which each job moves. Its next move may begin before the previous one is answered."""

    @contextmanager
    def excuse(self, job: Key, taker: Identity) -> Generator[None]:
        """Count no crash if a job is started here during the block, unless the node that was to take it is lost."""
        takers = self._takers.setdefault(job, [])
        takers.append(taker)
        try:
            yield
        finally:
            takers.remove(taker)
            if not takers:
                del self._takers[job]

    def is_excused(self, cell: Cell) -> bool:
        """Return whether the job in a cell is being moved, and cannot have crashed the other node."""
        takers = self._takers.get((cell.actor_class.name, cell.key))
        return takers is not None and any(member.identity == takers[-1] for member in self._host.members.values())
