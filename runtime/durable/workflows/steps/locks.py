"""`RunLocks`: the cluster's locks, semaphores and limiters, when a run uses them between its steps.

Entering one is a step, and so is leaving a lock. So each has its place in the order, and a later pass neither pays a
limiter again nor takes a lock whose block is over. A run stays in memory while it holds a lock. If a move or a crash
ends the activation all the same, the next pass takes the lock again before it does anything else.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from ...rows.printable import printable
from ..history.records import INTERNAL, LOCK, StepStatus
from ..replay.active_step import ActiveStep
from ..replay.as_turn import AsTurn
from ..replay.lock_blocks import LockBlock
from ..replay.step_driver import run_step

if TYPE_CHECKING:
    from ..replay.execution import Execution

RETRY = 1.0
"""Seconds between two tries to take a lock again whose ``timeout`` is short."""


class RunLocks:
    """The blocks of one pass."""

    __slots__ = ("_blocks", "_entered", "_execution")

    def __init__(self, execution: Execution) -> None:
        """Start outside any block."""
        self._execution = execution
        self._blocks = execution.lock_blocks
        self._entered: Counter[str] | None = None

    async def pay(self, what: str, enter: Callable[[], Awaitable[None]]) -> None:
        """Enter a limiter, unless an earlier pass has."""
        await self._step(self._name(what), enter)

    async def take(self, what: str, enter: Callable[[], Awaitable[int]]) -> int:
        """Enter a lock, and return its fence. `release` must follow in any case."""
        execution, task = self._execution, asyncio.current_task()
        assert task is not None
        self._blocks.append(block := LockBlock(what, self._name(what), task))

        async def acquire() -> int:
            fence = await enter()
            block.is_held = True
            return fence

        fence: int = await self._step(block.name, acquire)
        if (end := execution.run.records.get(f"{block.name} end")) is not None:
            block.is_lost = end.status == StepStatus.FAILED
        elif not block.is_held:
            fence = await self._take_again(what, acquire)
        return fence

    async def _take_again(self, what: str, acquire: Callable[[], Awaitable[int]]) -> int:
        execution, scheduler = self._execution, self._execution.scheduler
        event = "a run takes its lock again after a move or a crash; another may have held it meanwhile"
        execution.actor.log.warning(event, actor=execution.actor.name, method=execution.message.name, lock=what)
        scheduler.locks_awaited += 1
        try:
            with AsTurn(execution.engine_turn):
                while True:
                    try:
                        return await acquire()
                    except TimeoutError:  # the run has acted on having got it
                        await asyncio.sleep(RETRY)
        finally:
            scheduler.locks_awaited -= 1
            scheduler.check_soon()

    async def release(self, what: str, leave: Callable[[], Awaitable[None]], *, has_entered: bool = True) -> None:
        """Leave the innermost block of a lock, or the one that `take` has failed to enter."""
        mine = [block for block in self._blocks if block.what == what]
        block = next((one for one in reversed(mine) if one.task is asyncio.current_task()), mine[-1])
        self._blocks.remove(block)

        async def let_go() -> None:
            if block.is_held:
                block.is_held = False
                await leave()

        try:
            if block.has_cancelled:
                block.task.uncancel()
            if has_entered:
                await self._step(f"{block.name} end", let_go, must_run=True)
        finally:
            with AsTurn(self._execution.engine_turn):
                await let_go()

    def _name(self, what: str) -> str:
        entered = self._entered = self._entered or Counter[str]()
        entered[what] += 1
        return printable(f"{INTERNAL}{what} {entered[what]}")

    def _step(self, name: str, call: Callable[[], Awaitable[Any]], *, must_run: bool = False) -> Awaitable[Any]:
        execution = self._execution

        async def work(step: ActiveStep) -> None:
            try:
                outcome = step.record.done(execution.encode_result(step.record, await call()))
            except Exception as error:
                if execution.is_shutting_down or not execution.actor.is_sound:  # the node is going, which is no outcome
                    await execution.wait_for_eviction()
                outcome = execution.failed_record(step.record, error)
            await execution.finish(step, outcome)

        return run_step(execution, name, LOCK, work, must_run=must_run)
