"""Substitutes for `LoopThread` and `TickThread`: each thread becomes another `VirtualLoop` in the process.

Loops normally interleave only between callbacks. That is too coarse for `Share`, the table that two threads use without
a lock, so `ContestedShare` adds preemption points.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

from ...discovery.partitions.table import PARTITIONS, Share
from .loop import VirtualLoop
from .world import World


class VirtualLoopThread:
    """`LoopThread` in a simulation."""

    def __init__(
        self,
        world: World,
        name: str,
        work: Callable[[asyncio.AbstractEventLoop], Coroutine[Any, Any, None]],
        on_end: Callable[[BaseException | None], None],
    ) -> None:
        """Create the thread's loop in the current process."""
        assert world.current is not None, "threads are made inside the simulation"
        self._work = work
        self._on_end = on_end
        self.loop: VirtualLoop = world.current.process.open_loop("membership")

    def start(self) -> None:
        """Start the thread's coroutine."""
        self.loop.call_soon(self._begin)

    def call(self, function: Callable[..., object], *args: Any) -> None:
        """Schedule a call on the thread's loop, unless the loop is closed."""
        if not self.loop.is_closed():
            self.loop.call_soon_threadsafe(function, *args)

    def is_alive(self) -> bool:
        """Return whether the thread's loop is running."""
        return self.loop.is_running()

    def join(self) -> None:
        """Return at once: `on_end` has already been called."""

    def _begin(self) -> None:
        self.loop.create_task(self._work(self.loop)).add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        """Cancel the loop's other tasks, as the real thread does, and close the loop once they have ended."""
        error = asyncio.CancelledError() if task.cancelled() else task.exception()
        # A set's order differs between runs. Names such as "Task-9" and "Task-10" give the order of creation.
        others = sorted(asyncio.all_tasks(self.loop), key=lambda other: (len(other.get_name()), other.get_name()))
        if not others:
            self._close(error)
            return
        for other in others:
            other.cancel()
        asyncio.gather(*others, return_exceptions=True).add_done_callback(lambda _: self._close(error))

    def _close(self, error: BaseException | None) -> None:
        self._on_end(error)
        self.loop.close()


class VirtualTickThread:
    """`TickThread` in a simulation."""

    def __init__(self, world: World, name: str, seconds: float, tick: Callable[[], bool]) -> None:
        """Create the thread's loop in the current process."""
        assert world.current is not None, "threads are made inside the simulation"
        self._loop = world.current.process.open_loop("ticks")
        self._seconds = seconds
        self._tick = tick
        self._is_stopped = False

    def start(self) -> None:
        """Start ticking."""
        self._loop.call_soon_threadsafe(self._wait)

    def stop(self) -> None:
        """Stop ticking."""
        self._is_stopped = True

    def _wait(self) -> None:
        self._loop.call_later(self._seconds, self._due)

    def _due(self) -> None:
        if not self._is_stopped and self._tick():
            self._wait()


class ContestedShare(Share):
    """A `Share` that lets another thread run whenever the `running` counts are iterated or written."""

    __slots__ = ()

    def __init__(self, world: World) -> None:
        super().__init__()
        self.running = _Contested(world)


class _Contested(list[int]):
    """A list of counts with preemption points before iteration and around assignment."""

    __slots__ = ("_preempt",)

    def __init__(self, world: World) -> None:
        super().__init__([0] * PARTITIONS)
        self._preempt = world.preempt

    def __iter__(self) -> Iterator[int]:
        self._preempt()
        return super().__iter__()

    def __setitem__(self, index: Any, value: Any) -> None:
        self._preempt()
        super().__setitem__(index, value)
        self._preempt()
