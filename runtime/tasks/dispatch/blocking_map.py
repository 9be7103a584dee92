"""`BlockingMap`: an executor's map, whose reader is a thread.

A generator is advanced only on the caller's thread: it may block, or use something that is bound to that thread.
"""

import concurrent.futures
import itertools
import math
import threading
import weakref
from collections.abc import Iterable, Iterator, Sized
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.logger import get_logger

from ..scheduling.records import Failed, Routine
from .dispatcher import Dispatcher, refuse_on_loop
from .mapping import MapRun, length_of

READ_AHEAD = 64
"""The least number of a generator's items to keep submitted, as more are read only when the caller returns."""

SHUTDOWN_LIMIT_FACTOR = 16
"""At a shutdown, the unread results of an input without a length may take this many times the usual limit."""

_SEQUENCES = (list, tuple, range)


class BlockingMap:
    """One call of `TaskExecutor.map`."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        routine: Routine,
        iterables: tuple[Iterable[Any], ...],
        buffersize: int | None,
        unfinished: dict[BlockingMap, None],
    ) -> None:
        """Start the map, which is listed in `unfinished` while it has tasks."""
        self._is_finite = any(isinstance(items, Sized) for items in iterables)
        self._is_read_on_loop = buffersize is None and all(type(items) in _SEQUENCES for items in iterables)
        # The standard executors read a list at once, so the caller is free to change it afterwards.
        copies = [tuple(items) if items.__class__ is list else items for items in iterables]
        self._items = zip(*copies, strict=False) if routine.spreads else iter(copies[0])
        self._buffersize = buffersize
        self._yielded = 0
        self._unfinished = unfinished
        self._changed = threading.Condition()
        self._reading = threading.Lock()
        self._changes = 0
        """Counts the changes of the map. A thread reads it before it looks at the map, so that it misses none."""
        self._has_reader_begun = False
        self._is_dropped = False
        """Whether the iterator was collected before its first step. The tasks then still run."""
        self._cut_off_error: RuntimeError | None = None
        run = MapRun(dispatcher, routine, self._on_change, length_of(*iterables), is_ordered=True)
        self._run = run
        unfinished[self] = None
        run.post(run.start, self._items if self._is_read_on_loop else None)
        while run.count < READ_AHEAD and self._submit_items():
            pass

    def results(self, deadline: float | None) -> Iterator[Any]:
        """Return a generator of the results. If it is dropped after its first step, the rest is cancelled."""
        results = self._results(deadline)
        weakref.finalize(results, self._on_dropped).atexit = False
        return results

    def _results(self, deadline: float | None) -> Iterator[Any]:
        run = self._run
        self._has_reader_begun = True
        try:
            while True:
                # Both are read before `take`, because the loop may deliver the last results right after it.
                changes = self._changes
                is_finished = run.is_finished
                has_read = self._submit_items()
                if (taken := run.take()) is not None:
                    yield from self._iterate_batch(*taken)
                elif is_finished:
                    break
                elif deadline is not None and monotonic() >= deadline:
                    raise TimeoutError(
                        f"the map of {run.routine.name} did not finish within its timeout: raise timeout=, or add nodes"
                    )
                elif not has_read:
                    refuse_on_loop(run.dispatcher, "reading an executor's map", "`node.map(…)`")
                    self._wait(changes, None if deadline is None else deadline - monotonic())
            if run.is_cancelled:
                raise concurrent.futures.CancelledError
            if run.input_error is not None:
                raise run.input_error
        finally:
            self.cancel()
            self._unfinished.pop(self, None)

    def cancel(self) -> None:
        """Cancel the remaining tasks."""
        if not self._run.is_finished:
            self._run.post(self._run.cancel)

    def finish(self, *, is_in_background: bool) -> RuntimeError | None:
        """Run the remaining items before a shutdown. Return an error if some did not run, and no reader has begun.

        An input without a length may be endless. It is cut off if its reader has begun and then stopped, or when its
        unread results become too large; the iterator raises at that point. In the background, it is left to its reader
        as long as there is one.
        """
        run = self._run
        run.limit = math.inf if self._is_finite else SHUTDOWN_LIMIT_FACTOR * run.dispatcher.task_bytes
        run.post(run.wake)
        while True:
            changes = self._changes
            may_be_cut_off = not (self._is_finite or self._is_dropped)
            if self._buffersize is not None:
                run.end_input(None)  # as the standard executors do
            elif may_be_cut_off and not is_in_background:
                self._cut_off_if_unread()
            if run.is_finished:
                break
            is_left_to_reader = may_be_cut_off and is_in_background
            if is_left_to_reader or not self._submit_items():
                self._wait(changes, None)
        self._unfinished.pop(self, None)
        return self._unreported_error()

    def _cut_off_if_unread(self) -> None:
        """End an input that may be endless, if its reader has stopped or its results have become too large."""
        run = self._run
        if not run.has_input_ended and (self._yielded or run.is_reader_behind):
            self._cut_off_error = RuntimeError(
                f"the executor was shut down before its map of {run.routine.name} had read all items: "
                "take the results before the shutdown, or pass the items as a list"
            )
            run.end_input(self._cut_off_error)

    def _unreported_error(self) -> RuntimeError | None:
        """Return the error that `shutdown` raises for an input that ended early. Log it if a reader may yet see it."""
        run = self._run
        if run.input_error is None or run.is_cancelled:
            return None
        if self._is_dropped:
            error = RuntimeError(f"the map of {run.routine.name} ended after {run.count} items: {run.input_error!r}")
            error.__cause__ = run.input_error
            return error
        if self._cut_off_error is not None and not self._has_reader_begun:
            return self._cut_off_error
        fields = {"function": run.routine.name, "items": run.count, "reason": str(run.input_error)}
        get_logger("ringcast").warning("a map has ended before the end of its input", **fields)
        return None

    def _on_dropped(self) -> None:
        if not self._has_reader_begun:
            self._is_dropped = True
            self._run.post(self._run.drop_results)

    def _iterate_batch(self, results: list[Any], has_failures: bool) -> Iterator[Any]:
        results.reverse()  # each is popped, so that it is freed as soon as the reader drops it
        if has_failures or self._buffersize is not None:
            return self._one_by_one(results)
        self._yielded += len(results)
        return map(results.pop, itertools.repeat(-1, len(results)))

    def _one_by_one(self, results: list[Any]) -> Iterator[Any]:
        while results:
            if type(results[-1]) is Failed:
                from ..pool_errors import as_in_a_pool

                raise as_in_a_pool(results[-1].error)
            self._yielded += 1
            self._submit_items()
            yield results.pop()

    def _submit_items(self) -> bool:
        """Submit the items that are needed now, and return whether any were."""
        if self._is_read_on_loop:
            return False
        run = self._run
        with self._reading:
            wanted = run.wanted(READ_AHEAD)
            if self._buffersize is not None:
                wanted = min(wanted, self._yielded + self._buffersize - run.count)
            if wanted > 0:
                try:
                    run.post(run.add, run.read(self._items, wanted))
                except BaseException:  # Ctrl-C: items have been counted that will never be queued
                    self.cancel()
                    raise
        return wanted > 0

    def _wait(self, changes: int, seconds: float | None) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._changes != changes, seconds)

    def _on_change(self) -> None:
        run = self._run
        # A map whose error no reader will see stays listed, so that `finish` reports it.
        if run.is_finished and (run.input_error is None or self._has_reader_begun):
            self._unfinished.pop(self, None)
        with self._changed:
            self._changes += 1
            self._changed.notify_all()
