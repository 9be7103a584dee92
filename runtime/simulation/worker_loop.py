"""`WorkerLoop`: the event loop of a simulated process for an isolated actor.

It is a further loop of its node's process, so that it ends and pauses with the node. While it blocks, the node's own
loop goes on.
"""

import asyncio
from asyncio import Handle
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING

from .loop import VirtualLoop

if TYPE_CHECKING:
    from .machine import Process


class WorkerLoop(VirtualLoop):
    """The loop of one worker."""

    def __init__(self, process: Process, swap_variables: Callable[[], None]) -> None:
        """Call `swap_variables` before and after each callback, to give it the worker's environment."""
        super().__init__(process, "worker")
        self._swap_variables = swap_variables
        self._is_suspended = False
        self._is_resting = False
        process.loops.append(self)
        if process.is_paused:
            self.pause()

    def enqueue(self, handle: Handle) -> None:
        super().enqueue(Handle(self._run, (handle,), self, Context()))

    def _run(self, handle: Handle) -> None:
        if not handle.cancelled():
            self._swap_variables()
            try:
                handle._run()
            finally:
                self._swap_variables()

    def suspend(self, is_suspended: bool) -> None:
        """Stop the worker, or let it continue."""
        self._is_suspended = is_suspended
        if is_suspended:
            self.pause()
        elif not self.process.is_paused:
            self.resume()

    def rest(self) -> None:
        self._is_resting = not self.is_paused
        super().rest()

    def _rested(self) -> None:
        self._is_resting = False
        super()._rested()

    def resume(self) -> None:
        """Undo `pause`, unless the worker is suspended or still blocks."""
        if not self._is_suspended and not self._is_resting:
            super().resume()

    def end(self) -> None:
        """Stop for good. No ``finally`` of the unfinished tasks runs while the simulation does."""
        self.kill()
        if not self.process.has_ended:
            self.process.loops.remove(self)
            self.process.unfinished.extend(asyncio.all_tasks(self))
