"""Spaces out long full garbage collections in a process that `run` has started.

A full collection visits every live actor and blocks the event loop meanwhile. CPython starts one whenever the heap has
grown by a quarter, so a node that activates many actors is paused again and again. After a long one, the next is
therefore postponed in proportion. Young generations and explicit calls of `gc.collect` are not affected.

Thresholds that the application has set, before or after the start, are never changed. A very high third threshold
makes full collections rarer still, but no shorter, and keeps the application's old reference cycles until the next one.
"""

import gc
from collections.abc import Callable, Generator
from contextlib import contextmanager
from time import monotonic, thread_time
from typing import Final

LONG: Final = 0.01
"""Processor seconds from which a full collection postpones the next."""
SHARE: Final = 0.02
"""The largest fraction of the time that long collections take."""
DELAY_MAX: Final = 60.0
"""Maximum seconds for which a full collection is postponed."""

_DEFAULTS: Final = (2000, 10, 10)
"""CPython's thresholds. Its incremental collector reports others, and needs no pacing."""
_OLDEST: Final = 2
_NEVER: Final = (1 << 31) - 1


class Pacer:
    """An entry of `gc.callbacks` that raises the oldest generation's threshold for a while after a long collection."""

    def __init__(self, clock: Callable[[], float] = monotonic, cpu_clock: Callable[[], float] = thread_time) -> None:
        self._clock = clock
        self._cpu_clock = cpu_clock
        self._began = self._until = 0.0
        self._saved: tuple[int, int, int] | None = None

    def __call__(self, phase: str, info: dict[str, int]) -> None:
        """Handle the start or the end of a collection."""
        if info["generation"] != _OLDEST:
            if self._saved is not None and self._clock() >= self._until:
                self.restore()
        elif phase == "start":
            self._began = self._cpu_clock()
        elif (took := self._cpu_clock() - self._began) >= LONG and (thresholds := gc.get_threshold()) == _DEFAULTS:
            self._saved = thresholds
            self._until = self._clock() + min(took / SHARE, DELAY_MAX)
            gc.set_threshold(*thresholds[:2], _NEVER)

    def restore(self) -> None:
        """End the postponement, keeping the thresholds that the application has set meanwhile."""
        saved = self._saved
        self._saved = None
        young, middle, oldest = gc.get_threshold()
        if saved is not None and oldest == _NEVER:
            gc.set_threshold(young, middle, saved[_OLDEST])


def expect_garbage() -> None:
    """End any postponement, because many cycles have become garbage. CPython still decides when to collect."""
    for callback in gc.callbacks:
        if isinstance(callback, Pacer):
            callback.restore()


@contextmanager
def paced_collections() -> Generator[None]:
    """Pace full collections for the duration of the block."""
    pacer = Pacer()
    gc.callbacks.append(pacer)
    try:
        yield
    finally:
        if pacer in gc.callbacks:
            gc.callbacks.remove(pacer)
        pacer.restore()
