"""`IdleTracker`: tells whether an execution does nothing but wait, so that its run may be suspended and evicted."""

import asyncio
import contextlib
from collections.abc import Generator, Iterable
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast._timing.clock import monotonic

from ..history.records import UNTIL, StepRecord
from .active_step import LOCK_WAIT, ActiveStep, StepWait

if TYPE_CHECKING:
    from ..actor_host import ActorHost
    from .lock_blocks import LockBlocks
    from .run_host import RunHost
    from .scheduler import ReplayScheduler

QUIET = 1.0
"""Seconds for which a run must have only waited to count as waiting. Until then it may just be between two steps."""


class Idleness(NamedTuple):
    """How idle a run is.

    Attributes:
        is_waiting: Whether none of its code runs, so that a crash now is not its fault.
        may_leave: Whether it also needs nothing in memory to continue at the right time.
    """

    is_waiting: bool = False
    may_leave: bool = False


BUSY = Idleness()


class IdleTracker:
    """Watches the waits of one execution.

    Attributes:
        last_active: The monotonic time at which the execution last did something.
    """

    def __init__(
        self,
        actor: ActorHost,
        run: RunHost,
        scheduler: ReplayScheduler,
        steps: dict[str, ActiveStep],
        lock_blocks: LockBlocks,
        open_steps: Iterable[StepRecord],
    ) -> None:
        """`steps` and `lock_blocks` are the execution's own, and change as it runs. `open_steps` are recorded ones."""
        self.last_active = monotonic()
        self._actor = actor
        self._run = run
        self._scheduler = scheduler
        self._steps = steps
        self._lock_blocks = lock_blocks
        self._unreached_conditions = {one.name for one in open_steps if one.kind == UNTIL}
        """The conditions that the run was waiting for when this execution began, and has not come back to yet."""
        self._at_eviction: tuple[Idleness, list[StepWait]] | None = None
        self._has_warned_of_timeout = False

    @property
    def waits(self) -> list[StepWait]:
        """What the steps are waiting for. After an eviction, what they were waiting for then."""
        if self._at_eviction is not None:
            return self._at_eviction[1]
        waits = [step.wait for step in self._steps.values() if step.wait is not None]
        return [*waits, LOCK_WAIT] if self._scheduler.locks_awaited else waits

    @property
    def idleness(self) -> Idleness:
        """How idle the execution is. After an eviction, how idle it was then."""
        if self._at_eviction is not None:
            return self._at_eviction[0]
        scheduler = self._scheduler
        if scheduler.locks_awaited and not scheduler.has_inserted_steps:
            # The whole replay is paused until it has a lock back.
            return Idleness(is_waiting=monotonic() - self.last_active >= QUIET)
        # The scheduler is idle if it has no callback to run, no step to start and no outcome to deliver.
        if monotonic() - self.last_active < QUIET or not scheduler.is_idle:
            return BUSY
        waits = self.waits
        if not waits or len(waits) < len(self._steps):
            return BUSY  # some step is executing, or the handler is busy with something that is no step

        timers = scheduler.timers.all
        if not all(timer.is_sleep for timer in timers) and not any(wait is LOCK_WAIT for wait in waits):
            self._warn_of_timeout()
        # A task in `asyncio.sleep` will run code again soon. A timeout that lies around a wait may never fire.
        if not scheduler.tasks.wait_only_for_workflow or any(timer.is_sleep for timer in timers):
            return BUSY
        # A timer of asyncio and a held cluster lock end with the activation. So does a wait for which nothing would
        # activate the actor again, such as that for a child which has not yet promised to wake the run.
        needs_memory = timers or self._lock_blocks.holds_lock or not all(wait.outlasts_activation for wait in waits)
        return Idleness(is_waiting=True, may_leave=not needs_memory)

    def _warn_of_timeout(self) -> None:
        if not self._has_warned_of_timeout:
            self._has_warned_of_timeout = True
            self._actor.log.warning(
                "a run waits under a timeout of asyncio, which keeps it in memory and starts again at each move",
                actor=self._actor.name,
                advice="use context.until(…, timeout=…)",
            )

    def freeze(self, *, has_ended: bool) -> None:
        """Remember the present answers. Eviction ends all waits, but the row's wake-up time is saved after that."""
        self._at_eviction = (BUSY, []) if has_ended else (self.idleness, self.waits)

    @contextlib.contextmanager
    def waiting(self, step: ActiveStep, wait: StepWait, end: asyncio.Future[Any] | None = None) -> Generator[None]:
        """Count a step as waiting during a block. The execution is active again as soon as the future `end` is done."""

        def mark_active(_: object) -> None:
            self.last_active = monotonic()

        step.wait = wait
        self.last_active = monotonic()
        if end is not None:
            end.add_done_callback(mark_active)
        if self._scheduler.has_inserted_steps:
            self._scheduler.check_soon()  # a stalled replay treats a step that waits differently from one that executes
        self._run.began_waiting()
        try:
            yield
        finally:
            step.wait = None

    # ---- catching up after an activation ----

    @property
    def is_catching_up(self) -> bool:
        """Whether the replay is still on its way back to a condition that the run was waiting for.

        The actor holds its messages back meanwhile. Otherwise one could make the condition true and the next one false
        again, and the run would miss it.
        """
        if self._at_eviction is not None or not self._unreached_conditions:
            return False
        scheduler = self._scheduler
        # If the handler has come to a halt in other steps, a deployment has removed or moved that condition.
        has_halted = bool(self._steps) and scheduler.is_idle
        # It may still get there after a step that a deployment has added, or after a wait for a thread or the like.
        return not has_halted or scheduler.has_inserted_steps or scheduler.tasks.has_outside_wait

    def reached_wait(self, name: str) -> None:
        """Record that the handler has come to a wait. If it was the last to catch up with, let the messages in."""
        if name in self._unreached_conditions:
            self._unreached_conditions.remove(name)
            if not self._unreached_conditions:
                self._actor.wake()
