"""`ProcessLimit`: enforces ``max_isolated``, the number of a node's processes for isolated actors and objects.

At the limit, the keyed isolated actor that was used least recently is deactivated as idle. If all of those are busy,
a start waits in line. It is refused only if no process can be expected to end.
"""

import asyncio
import contextlib
from collections import Counter
from typing import TYPE_CHECKING

from ringcast.errors import ConfigError

from ..activation.context.timers import CellTimer
from ..activation.eviction.active_limit import is_unused

if TYPE_CHECKING:
    from ..activation.cell import Cell

RECHECK_SECONDS = 0.01
"""How often the first start in line looks for an actor that has become idle."""


class ProcessLimit:
    """The places for the processes of one node. A process has its place from before its start until it is gone."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._holders: list[Cell] = []
        """The activation of each process."""
        self._line = asyncio.Lock()
        self._waiting = 0
        self._callers: Counter[Cell] = Counter()
        """For a holder, how many of the starts in line its turn waits for."""
        self._was_freed = asyncio.Event()

    async def take(self, cell: Cell, what: str) -> None:
        """Wait for a place. Raise `ConfigError`, saying that the actor cannot do `what`, if none will be free."""
        callers = Counter(self._callers_of(cell))
        self._callers += callers
        self._waiting += 1
        try:
            if len(self._holders) >= self._limit:
                self._require_hope(cell, what)  # Those ahead in the line may be waiting for this one's caller.
            async with self._line:
                while len(self._holders) >= self._limit:
                    self._require_hope(cell, what)
                    self._retire_unused()
                    self._was_freed.clear()
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(RECHECK_SECONDS):
                            await self._was_freed.wait()
                self._holders.append(cell)
        finally:
            self._waiting -= 1
            self._callers -= callers

    def release(self, cell: Cell) -> None:
        """Free the place of a process."""
        self._holders.remove(cell)
        self._was_freed.set()

    def _retire_unused(self) -> None:
        """Deactivate idle actors until as many are ending as there are starts in line."""
        isolated = [holder for holder in self._holders if holder.actor_class.is_isolated]
        lacking = self._waiting - sum(not holder.life.is_serving for holder in isolated)
        unused = [holder for holder in isolated if is_unused(holder) and not _is_never_idle(holder)]
        unused.sort(key=lambda holder: holder.last_used)
        for holder in unused[: max(lacking, 0)]:
            holder.retire("idle")

    def _require_hope(self, cell: Cell, what: str) -> None:
        # A turn that waits for a start in line cannot end first. This start may have got more callers meanwhile.
        stuck = {caller for caller in (*self._callers, *self._callers_of(cell)) if not caller.is_idle}
        if not any(_may_make_way(holder, stuck) for holder in self._holders if holder is not cell):
            raise ConfigError(
                f"{cell.name} cannot {what}: node {cell.host.node_id} has reached "
                f"NodeConfig(max_isolated={self._limit}). Raise that limit, stop the actors and close the objects "
                "that are no longer needed, or share a few of them through a pool"
            )

    def _callers_of(self, waiter: Cell) -> list[Cell]:
        """Return the holders whose turns wait for an activation."""
        callers = [entry[:2] for envelope in waiter.calls()[:2] for entry in envelope.chain]
        return [holder for holder in self._holders if (holder.actor_class.name, holder.key) in callers]


def _may_make_way(holder: Cell, stuck: set[Cell]) -> bool:
    """Return whether an activation is going to give up its process, or to become idle."""
    if not holder.actor_class.is_isolated:
        return False
    return not holder.life.is_serving or not (holder in stuck or _is_never_idle(holder))


def _is_never_idle(holder: Cell) -> bool:
    if holder.spawn_state is not None or holder.actor_class.actor.options.idle_after is None:
        return True
    return any(isinstance(timer, CellTimer) and timer.repeats for timer in holder.timers or ())
