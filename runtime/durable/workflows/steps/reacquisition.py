"""`Reacquisition`: takes back a lock, or a slot of a semaphore, that a run held when it moved or crashed.

A replay must enter the block at its recorded place, or the tasks would run in another order than before. It pauses
there, so that ``as fence`` gets the new fence. But a paused run keeps its other slots, and two such runs may wait for
each other. What ends such a pause depends on the block:

* Without ``as fence``, the replay continues, and only the steps inside the block wait.
* With it, the handler may compute anything from the fence, so it cannot continue without the new one. The run releases
  what it holds instead, and is replayed again.
"""

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial

from ringcast._timing.clock import unix_time
from ringcast.interpreter.instructions import caller_discards_awaited_value

from .....actors.turn import set_turn
from ..history.format import NOTE_ORDER
from ..history.records import LOCK, StepRecord
from ..replay.as_turn import AsTurn
from ..replay.execution import Execution
from ..replay.idleness import QUIET
from ..replay.lock_blocks import LockBlock, reentered_blocks

RETRY = 1.0
"""Seconds between two tries to take a lock back, if each ends with the lock's own ``timeout``."""

SLOT_PAUSE_MAX = 1.0
"""Seconds for which a run's other tasks stand still for a slot of a semaphore."""

LOCK_PAUSE_MAX = 30.0
"""The same for a lock, if the run holds something else."""

RELEASE_AFTER = 2.0
"""The least seconds for which a run that needs a new fence keeps the locks and slots of its other tasks."""


class Reacquisition:
    """Takes back the lock of one block, in a task of its own that keeps its place in the lock's queue."""

    def __init__(self, execution: Execution, block: LockBlock, acquire: Callable[[], Awaitable[int]]) -> None:
        """`acquire` really takes the lock for the block's task, and returns its fence."""
        self._execution = execution
        self._block = block
        self._acquire = acquire
        self._outer_blocks = reentered_blocks.get()
        self._is_pausing = True
        self._is_first = not execution.lock_blocks.holds_lock
        self._record = StepRecord(f"{block.name} again", LOCK).timed(unix_time(), is_over=False)
        """Shows the wait to operators. Its order is that of a note, so no replay waits for it."""
        shown = execution.run.records.get(self._record.name)
        self._is_shown = shown is not None and shown.is_open

    async def enter(self, recorded_fence: int) -> int:
        """Pause the replay for as long as it may, and return the new fence, unless the handler ignores it."""
        execution = self._execution
        scheduler = execution.scheduler
        block = self._block
        execution.actor.log.warning(
            "a run takes its lock again after a move or a crash; another may have held it meanwhile",
            actor=execution.actor.name,
            method=execution.message.name,
            lock=block.what,
        )
        needs_fence = not caller_discards_awaited_value()
        scheduler.locks_awaited += 1
        try:
            with AsTurn(execution.engine_turn):  # Otherwise the task and the timers would be the workflow's own.
                context = Context()
                context.run(set_turn, execution.engine_turn)
                task = block.reacquiring = execution.actor.loop.create_task(self._take(), context=context)
                execution.run.began_waiting()
                if needs_fence:
                    await self._wait_or_release(task)
                seconds = 0.0
                while not task.done() and seconds < self._pause_limit():
                    await asyncio.wait([task], timeout=SLOT_PAUSE_MAX)
                    seconds += SLOT_PAUSE_MAX
            # The event loop has woken this task. If it went on from there, its next `asyncio.sleep(0)` would bypass the
            # ready queue, and recorded outcomes could overtake it.
            await scheduler.ready_queue.enter()
        finally:
            self._is_pausing = False
            scheduler.locks_awaited -= 1
            scheduler.check_soon()
        if task.done():
            return task.result()
        execution.lock_blocks.has_entered_early = True
        reentered_blocks.set((*self._outer_blocks, block))
        return recorded_fence

    async def _wait_or_release(self, task: asyncio.Task[int]) -> None:
        """Wait for the task that takes the lock. If that may be a deadlock, end this execution and start another."""
        execution = self._execution
        while not task.done():
            await asyncio.wait([task], timeout=self._backoff())
            # An eviction would cut off a step that a deployment has inserted.
            is_replaceable = not (execution.is_shutting_down or execution.scheduler.runs_inserted_step)
            if not task.done() and self._holds_up_others and is_replaceable:
                execution.evict()
                execution.run.handover.lock_releases += 1
                execution.run.restart()
                raise asyncio.CancelledError

    def _backoff(self) -> float:
        """Return seconds that double with each release, so that a run also outlasts long holders of the lock."""
        execution = self._execution
        return RELEASE_AFTER * 2.0**execution.run.handover.lock_releases * execution.actor.rng.uniform(1, 2)

    @property
    def _holds_up_others(self) -> bool:
        """Whether another task of the run holds a lock or a slot, or is about to."""
        own_task = self._block.task
        return any(
            block.reacquiring is not None and block.task is not own_task for block in self._execution.lock_blocks
        )

    def _pause_limit(self) -> float:
        """Return the seconds for which the whole run may stand still, if the handler ignores the fence."""
        execution = self._execution
        if self._block.is_lock:
            return LOCK_PAUSE_MAX if self._holds_up_others else math.inf
        if execution.lock_blocks.has_entered_early:
            return 0.0  # Or a run with a hundred slots would pause a hundred times.
        is_alone = len(execution.scheduler.tasks.alive) == 1
        return math.inf if is_alone and not execution.scheduler.has_undelivered_cancellation else SLOT_PAUSE_MAX

    async def _take(self) -> int:
        """Take the lock and return its fence. The end of the block cancels this."""
        execution = self._execution
        timer = execution.actor.loop.call_later(QUIET, self._show_wait)
        try:
            if execution.run.handover.lock_releases and self._is_first:
                # Let a rival collect all its slots. Runs that all came back at once would deadlock again.
                await asyncio.sleep(self._backoff())
            for outer in self._outer_blocks:  # Another order than the program's could deadlock.
                await outer.reacquired()
            while True:
                # The workflow has already acted on having got the lock, so it must not see a timeout now.
                with contextlib.suppress(TimeoutError):
                    return await self._acquire()
                await asyncio.sleep(RETRY)
        except Exception as error:
            if execution.is_shutting_down or not execution.actor.is_sound:
                await execution.wait_for_eviction()
            if not self._is_pausing:  # The handler is past the place at which this could be raised.
                await execution.block(f"it cannot take {self._block.what} again: {error}")
            raise
        finally:
            timer.cancel()
            if self._is_shown:
                # This also ends the status "waiting", so that a crash counts against the run again.
                self._save(self._record.done(None))

    def _show_wait(self) -> None:
        if not self._is_shown:
            self._is_shown = True
            self._save(self._record)

    def _save(self, record: StepRecord) -> None:
        run = self._execution.run
        if not self._execution.is_evicted:
            run.save_soon(partial(run.stage_record, record, NOTE_ORDER))
