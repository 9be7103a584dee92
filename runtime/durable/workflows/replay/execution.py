"""`Execution`: takes a run through its handler once. Recorded steps return their outcome, others run.

A pass is a task of its own, and no call of its actor, so a run that waits keeps the actor neither active nor from
moving. Only while a step runs is it a background call, which a move waits for. An activation that ends begins no
further step, and then *puts the pass away*: it cancels the task, and nothing that the handler still does is recorded.

Each outcome is what its record decodes to, also the first time, so every pass sees the same values. The handler gets it
when the `scheduler` says so, and nothing else ends a step. One that the handler cancels raises that in its turn too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import Context
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, NoReturn

from ringcast.clock import monotonic, unix_time
from ringcast.errors import MAYBE_EXECUTED, CodecError, RunCancelled

from .....actors.messages import BackgroundOptions, Message
from .....actors.step_policy import StepPolicy
from .....actors.turn import BetweenSteps, Turn, running_turn, set_turn
from ....activation.conditions import Condition
from ....activation.envelope import Envelope
from ...rows.printable import printable
from ...turn.awaited_calls import AwaitedCalls
from ...turn.stored_errors import causes, explain_lost_attribute, has_lost_its_class, raised_again, stored_error
from ..history.records import CANCEL, INTERNAL, REOPENED, StepRecord, StepStatus, step_id
from ..history.run_table import SMALL, WorkflowRun
from ..steps.calls import AsTurn, StepCall
from ..steps.locks import RunLocks
from ..steps.waits import Waits
from .active_step import ENDING, HELD, INTERRUPTED, OPEN, SAVED, ActiveStep
from .interruption import Interrupted, Interruptible
from .outcome_order import is_inserted
from .replay_check import is_replayed
from .scheduler import REPLAY_TIMEOUT, STALL_MAX, ReplayScheduler

if TYPE_CHECKING:
    from ..lifecycle.runner import WorkflowRunner

NAME_MAX = 1000

RAISED_KEPT = 64
"""The most exceptions of steps that a pass remembers, to tell which steps have ended its run."""

_PLAIN = frozenset({type(None), bool, int, float, str})
_DONE = StepStatus.DONE

Work = Callable[[ActiveStep], Awaitable[None]]
"""Takes a step from its last record until its outcome is saved."""


@lru_cache(256)
def _variants(message: Message) -> tuple[Message, Message]:
    """Return a handler as a background handler, and as a pass calls it: without the timeout, which is for each step."""
    function, options = partial(_between_steps, message.function), replace(message.options, timeout=None)
    background = replace(message, options=BackgroundOptions(message.options.timeout))
    return background, replace(message, function=function, options=options)


@dataclass(slots=True, eq=False)
class _AroundHandler(Turn):
    """The middleware of a pass, which may call actors, and the runtime's own part of each step."""

    steps: Execution


async def _between_steps(function: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Run the handler itself under the rule for runs."""
    outer = running_turn()
    if not isinstance(outer, _AroundHandler):
        raise RuntimeError(
            "a middleware has called a resumable handler inside context.turn(), but a run holds no turn: "
            "call the handler before or after that block"
        )
    with AsTurn(BetweenSteps(outer.cell, outer.number, outer.envelope, outer.steps)):
        return await outer.steps.branch(function(*args, **kwargs))


class Execution:
    """One run in one activation.

    Attributes:
        runner: The runs of the activation.
        run: The run.
        cell: The activation.
        envelope: The run's call.
        message: Its handler, as a background handler.
        turn: Stands for the runtime's own code, whose callbacks and timers are none of the run's.
        steps: The steps that the handler has reached, and whose outcomes it has not got.
        is_evicted: Whether it is over, so that its steps raise `CancelledError`.
        built_on: The place in the order at which the handler last began a step.
        visited: The names of the steps that the handler has reached.
        has_news: Whether it has saved an outcome.
    """

    def __init__(self, runner: WorkflowRunner, run: WorkflowRun, envelope: Envelope) -> None:
        """Prepare a pass with the handler and the arguments in `envelope`."""
        self.runner, self.run, self.envelope = runner, run, envelope
        self.cell = cell = runner.cell
        self.message, self._called = _variants(envelope.message)
        cell.number += 1
        self.turn = _AroundHandler(cell, cell.number, envelope, self)
        self.scheduler = ReplayScheduler(cell.host.loop, self, run.id, run.records)
        self.waits, self.locks = Waits(self), RunLocks(self)
        self.steps: dict[str, ActiveStep] = {}
        self.is_evicted, self.built_on, self.has_news = False, 0.0, False
        self._raised: dict[str, BaseException] = {}
        """The latest exceptions that the handler has got, by step."""
        self.visited: set[str] = set()
        self.counts: dict[str, int] = {}
        """How often `CurrentRun.numbered` has got each name."""
        self._unrecorded: dict[ActiveStep, None] = {}
        self._calls = AwaitedCalls()
        self._task: asyncio.Task[None] | None = None
        self._plain: tuple[bytes, object] = b"", None
        """The latest result that decodes to itself, with its encoding."""

    # ---- the handler -----------------------------------------------------------------------------

    def start(self) -> None:
        """Call the handler in a task of its own."""
        context = Context()
        context.run(set_turn, self.turn)
        self._task = self.cell.host.loop.create_task(self._live(), context=context)

    async def _live(self) -> None:
        cell, call = self.cell, self.envelope.copy()
        call.message = self._called
        value = None
        error: BaseException | None = None
        try:
            value = await cell.host.invoke(cell, call)
            if self._calls.lack_await:
                raise self._unawaited()
        except asyncio.CancelledError as cancelled:
            if self.is_cut_off:
                raise
            error = RuntimeError(f"{self.name} was cancelled by something other than context.cancel()")
            error.__cause__ = cancelled
        except (Exception, SystemExit, BaseExceptionGroup) as raised:
            error = raised
            for failure in self._raised.values():
                explain_lost_attribute(error, failure)
        if not self.is_evicted:
            self._task = None
            if self.runner.node.replays and is_replayed(self):
                return
            self._warn_of_loose_ends(has_returned=error is None)
            self.evict(has_ended=True)
            self.runner.finisher.returned(self.run, value, error)

    def _warn_of_loose_ends(self, *, has_returned: bool) -> None:
        log, fields = self.cell.host.log, {"actor": self.cell.name, "method": self.message.name}
        if unvisited := sorted(name for name in self.run.records.keys() - self.visited if name[0] != INTERNAL):
            what = "a run has ended without steps that it had recorded: has a release dropped or renamed them?"
            log.warning(what, **fields, steps=unvisited[:20])
        cut = [name for name, step in self.steps.items() if step.record.kind == "step" and step.phase in (HELD, OPEN)]
        if cut := [name for name in cut if has_returned and not self.steps[name].task.cancelling()]:
            what = "a run has ended while steps of it were under way, which are cancelled"
            log.warning(what, **fields, steps=cut[:20], advice="await or cancel each task that the handler starts")

    def evict(self, *, has_ended: bool = False) -> None:
        """Cancel the handler and its steps."""
        if self.is_evicted:
            return
        self.waits.freeze(has_ended=has_ended)
        self.is_evicted = True
        self.scheduler.close()
        for name, step in self.steps.items():
            if step.phase is ENDING and step.is_outside and step.record.status == _DONE and not has_ended:
                log = self.run.feed and self.run.feed.log
                self.runner.node.unsaved_steps.keep(
                    step_id(self.run.id, name), step.record, log.items_of(name) if log else []
                )
            if step.task.cancelling() <= step.cancelling:
                step.task.cancel()
            step.wake()
        if self._task is not None and not self._task.cancelling():
            self._task.cancel()

    def has_reached(self, name: str) -> bool:
        """Return whether the handler has come to a step."""
        return name in self.visited

    def has_step(self, id: str | None) -> bool:
        """Return whether the step of this id has not returned."""
        return id is not None and any(step_id(self.run.id, name) == id for name in self.steps)

    def steps_behind(self, error: BaseException) -> set[str]:
        """Return the steps whose exceptions have led to `error`."""
        behind = set(map(id, causes(error)))
        return {name for name, its in self._raised.items() if id(its) in behind}

    @property
    def is_cut_off(self) -> bool:
        """Whether a cancellation comes from the end of the activation, rather than from the handler."""
        return self.is_evicted or not self.cell.life.is_serving or self.cell.host.runners.is_closed

    @property
    def may_continue(self) -> bool:
        """Whether the activation serves, or else waits for the run, because its ask would not find it again."""
        life = self.cell.life
        return life.is_serving or (
            life.is_graceful and self.run.header.key is None and self.runner.callers.wait(self.run)
        )

    @property
    def name(self) -> str:
        """The actor and the handler, for errors."""
        return f"{self.cell.name}.{self.message.name}"

    def _unawaited(self) -> RuntimeError:
        self._calls.refuse()
        return RuntimeError(f"{self.name} has called a step, until or sleep, and did not wait for that: add `await`")

    # ---- what the code between steps gets --------------------------------------------------------

    def step(self, name: str, call: Callable[[], Any], policy: StepPolicy) -> Coroutine[Any, Any, Any]:
        """See `Context.step`. `call` has its arguments."""
        return self._begin(name, "step", StepCall(self, call, policy))

    def wait(self, name: str, seconds: float | None, condition: Condition | None) -> Coroutine[Any, Any, Any]:
        """See `Context.until`, or without a condition `Context.sleep`."""
        kind = "sleep" if condition is None else "until"
        return self._begin(name, kind, partial(self.waits.perform, condition), seconds)

    def branch(self, coro: Any) -> Any:
        """Return what a task of the run must run instead of its coroutine."""
        return self.scheduler.tasks.add(coro)

    def _begin(self, name: str, kind: str, work: Work, seconds: float | None = None) -> Coroutine[Any, Any, Any]:
        if not isinstance(name, str) or not 0 < len(name) <= NAME_MAX:
            raise TypeError(f"{self.name}: a {kind} takes a name of 1 to {NAME_MAX} characters, not {name!r:.100}")
        if (name := printable(name)) in self.visited:
            raise RuntimeError(
                f"{self.name} uses the name {name!r} twice, and a step is found by its name: in a loop, add the "
                f'item or the round, as in f"{name} {{n}}"'
            )
        if self._calls.has_dropped_call:
            raise self._unawaited()
        self.visited.add(name)
        self._calls.add(visit := self.visit(name, kind, work, seconds))
        return visit

    # ---- any step --------------------------------------------------------------------------------

    async def visit(self, name: str, kind: str, work: Work, seconds: float | None = None, is_sure: bool = False) -> Any:
        """Return or raise a step's outcome when its turn has come. One that `is_sure` begins whatever has happened."""
        if self.is_evicted:
            raise asyncio.CancelledError
        scheduler, task, stored = self.scheduler, asyncio.current_task(self.cell.host.loop), self.run.records.get(name)
        assert task is not None
        branch, due = scheduler.tasks.of(task), None if seconds is None else self.cell.host.dates.now() + seconds
        record = stored or StepRecord(name, kind, due=due, task=branch.path)
        step = self.steps[name] = ActiveStep(record, len(self.visited), task, branch)
        step.branch.is_in_step, self.built_on = True, scheduler.order.position
        step.call = work if isinstance(work, StepCall) else None
        try:
            is_new, step.phase = stored is None or is_inserted(record.order), HELD if record.is_open else SAVED
            while True:
                if step.phase is HELD:
                    if stored is None:
                        self._unrecorded[step] = None
                    if is_sure or scheduler.may_begin(step, is_new=is_new):
                        step.phase = OPEN
                    else:
                        await self._pause(step, step.take)
                    await self._perform(step, work, is_sure)
                if not scheduler.may_end(step):
                    await self._pause(step, step.take)
                if step.record.status != StepStatus.ABANDONED or await self._is_cancelled_again(step):
                    break
                is_new, step.phase = True, HELD
            if (record := step.record).status != _DONE or step.cancellation is not None:
                await self._raise_outcome(step)
            packed, value = self._plain
            try:
                if record.outcome is not packed:
                    value = self.cell.store.codec.unpack_stored(record.outcome, value_at=0)[0]
            except (CodecError, TypeError, ValueError, LookupError) as error:
                await self._block(f"the result of its step {name!r} does not load: {error}")
            self.run.records[name] = record.done(None)
            return value
        finally:
            del self.steps[name]
            self._unrecorded.pop(step, None)
            step.branch.is_in_step, self.waits.stirred = False, monotonic()

    async def _pause(self, step: ActiveStep, is_over: Callable[[], bool]) -> None:
        """Wait, and keep a cancellation by the handler for later."""
        while not (self.is_evicted or is_over()):
            try:
                await step.pause()
            except asyncio.CancelledError as cancelled:
                self._note_cancellation(step, cancelled)
        if self.is_evicted:
            raise asyncio.CancelledError

    def _note_cancellation(self, step: ActiveStep, cancelled: asyncio.CancelledError) -> None:
        if self.is_cut_off:
            self.evict()
            raise cancelled
        self.scheduler.ready_queue.is_insisting |= step.cancellation is not None
        step.cancellation = cancelled

    async def _perform(self, step: ActiveStep, work: Work, is_sure: bool) -> None:
        """Take an open step to a saved outcome."""
        if self.runner.node.replays and not is_sure and is_replayed(self):
            await self.stay()
        began, outer = monotonic(), running_turn()
        if step.call is None:
            step.record = step.record.timed(unix_time(), is_over=False)
        set_turn(self.turn)
        try:
            if not is_sure and step.branch.is_cancellation_pending:
                step.phase = INTERRUPTED
                if step.branch.has_cancelled_child:
                    self._warn_of_skipped_step(step)
            elif is_sure or (step.phase is OPEN and step.cancellation is None):
                scope = Interruptible(step.task)
                step.scope, step.phase = scope, ENDING if is_sure else OPEN
                try:
                    with scope:
                        await work(step)
                except Interrupted:
                    pass
                except asyncio.CancelledError as cancelled:
                    self._note_cancellation(step, cancelled)
            if step.phase is not SAVED:
                if step.record.is_open or step.phase is not ENDING:
                    if step.phase is INTERRUPTED and step.call is not None:
                        await self._cancel_child(step, step.call)
                    status = StepStatus.CANCELLED if step.phase is INTERRUPTED else StepStatus.ABANDONED
                    self._save_outcome(step, step.record._replace(status=status, ran=monotonic() - began))
                await self._pause(step, lambda: step.phase is SAVED)
            elif step.cancellation is None and step.task.cancelling() > step.cancelling and not step.record.ran:
                await self._take_postponed_cancellation(step)
        finally:
            if running_turn() is self.turn:  # the garbage collector closes a coroutine in another context
                set_turn(outer)

    def _warn_of_skipped_step(self, step: ActiveStep) -> None:
        """In release 0.3 the first task that got `RunCancelled` used the cancellation up, and this step ran."""
        self.cell.host.log.warning(
            "a step of a cancelled run does not run, because only the tasks that it waited for have got RunCancelled",
            actor=self.cell.name,
            method=self.message.name,
            step=step.record.name,
            advice="let those tasks raise it, and take this step in an `except RunCancelled` or a `finally`",
        )

    async def _cancel_child(self, step: ActiveStep, call: StepCall) -> None:
        """Pass a cancellation on to a step's child, if it is meant for that too. Only then may the step end."""
        if (cancelling := call.cancel_child(step)) is not None:
            task = self.cell.host.background(cancelling)
            task.add_done_callback(lambda _: step.wake(), context=Context())
            try:
                await self._pause(step, task.done)
            finally:
                task.cancel()

    async def _take_postponed_cancellation(self, step: ActiveStep) -> None:
        """Receive the cancellation that a turn has put off because it was being saved."""
        step.cancellation = asyncio.CancelledError()
        try:
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        except asyncio.CancelledError as cancelled:
            self._note_cancellation(step, cancelled)

    async def _is_cancelled_again(self, step: ActiveStep) -> bool:
        """Return whether the handler has cancelled an abandoned step in this pass too.

        It may be about to, by a timer that has no record: one that release 0.3 has fired, or that has another delay.
        """
        scheduler, loop, record = self.scheduler, self.cell.host.loop, step.record
        if step.cancellation is None and record.ran != REOPENED:
            self.locks.repeat_loss()
            now = loop.time()
            soon = [timer.when() for timer in scheduler.timers if timer.when() < now + record.ran + 2 * STALL_MAX]
            end = max([now + (record.ran + REPLAY_TIMEOUT if scheduler.tasks.has_outside_wait else 0), *soon]) + 0.01
            alarm = loop.call_at(end, step.give, context=Context())
            scheduler.holds += 1
            try:
                await self._pause(step, lambda: step.cancellation is not None or step.take())
            finally:
                alarm.cancel()
                scheduler.holds -= 1
                scheduler.ready_queue.check_soon()
            if step.cancellation is None:
                what = "a step runs after all, although an earlier pass has cancelled it: has a release changed that?"
                self.cell.host.log.warning(what, actor=self.cell.name, method=self.message.name, step=record.name)
        return step.cancellation is not None

    async def _raise_outcome(self, step: ActiveStep) -> None:
        """Raise what a step has ended with, unless it has a result although the handler had cancelled its call."""
        record = step.record
        if step.cancellation is not None and not (record.ran and record.status in (_DONE, StepStatus.FAILED)):
            cancellation, step.cancellation = step.cancellation, None
            raise cancellation
        if record.status == StepStatus.CANCELLED:
            step.branch.set_cancellation_pending(False)
            what = (
                f"{self.name} was cancelled by its actor, at the {record.kind.split()[0]} "
                f"{record.name.lstrip(INTERNAL)!r}"
            )
            raise self.cell.error(RunCancelled, self.message, what, MAYBE_EXECUTED)
        if record.status == StepStatus.FAILED:
            failure = self._raised[record.name] = raised_again(record.outcome, self.cell.store.codec)
            if has_lost_its_class(record.outcome, failure):
                why = f"the class {record.outcome[0]} of the exception of its step {record.name!r} is not there"
                await self._block(f"{why}; import it when the node starts, or keep its old name with @named")
            if len(self._raised) > RAISED_KEPT:
                del self._raised[next(iter(self._raised))]
            raise failure

    async def _block(self, why: str) -> NoReturn:
        """Stop the run, because the handler must not take this for the failure of a step."""
        self.runner.block(self.run, why)
        await self.stay()

    async def stay(self) -> NoReturn:
        """Wait to be cancelled."""
        await self.cell.host.loop.create_future()
        raise AssertionError("nothing completes that future")

    # ---- saved outcomes --------------------------------------------------------------------------

    def saved(self, record: StepRecord) -> None:
        """Note an outcome that has just been saved."""
        if self.is_evicted:
            return
        self.has_news = True
        if (step := self.steps.get(record.name)) is not None:
            step.record, step.phase = record, SAVED
            step.wake()
        self.scheduler.saved(record, step)
        if record.kind == CANCEL:  # at once, although the handler learns of it only in its turn
            self.interrupt()

    def interrupt(self) -> None:
        """Have the steps that run or wait end with `RunCancelled`."""
        for step in self.steps.values():
            if not self.scheduler.is_inserting(step):
                step.interrupt()

    def save_timer(self, record: StepRecord) -> None:
        """Save that a timer of asyncio has fired."""
        self._record_the_others()
        self.runner.writer.add(partial(self.runner.table.stage_record, self.run, record, record.order), self.run)

    def renumber(self, step: ActiveStep) -> None:
        """Save the record of an open step again, after all others."""
        self.save(step, step.record)

    def _record_the_others(self) -> None:
        """Save which steps and timers are under way beside an outcome, so that they differ from new ones."""

        def stage(step: ActiveStep) -> None:
            if step.record.is_open and step.record.name not in self.run.records:
                self._stage(step, step.record._replace(status=StepStatus.WAITING))

        steps, self._unrecorded = self._unrecorded, {}
        for step in steps:
            self.runner.writer.add(partial(stage, step), self.run)
        for record in self.scheduler.take_unrecorded_timers():
            self.runner.writer.add(partial(self.runner.table.stage_record, self.run, record), self.run)

    def _stage(self, step: ActiveStep, record: StepRecord) -> None:
        if record.status >= _DONE:
            record = record.timed(unix_time(), is_over=True)
        self.runner.table.stage_record(self.run, record, self.scheduler.number_for(step))

    def _save_outcome(self, step: ActiveStep, record: StepRecord) -> None:
        step.record, step.phase, step.wait = record, ENDING, None
        self._unrecorded.pop(step, None)
        if self._unrecorded or self.scheduler.timers:
            self._record_the_others()
        self.runner.writer.add(partial(self._stage, step, record), self.run)

    # ---- for the work of a step ------------------------------------------------------------------

    def save(self, step: ActiveStep, record: StepRecord) -> asyncio.Future[None]:
        """Save the record of a step that has not ended; see `HistoryWriter.write`."""
        step.record = record
        self._unrecorded.pop(step, None)
        return self.runner.writer.write(partial(self._stage, step, record), self.run)

    def check_open(self, step: ActiveStep) -> None:
        """End the work of a step whose pass is put away, or that a cancellation has interrupted."""
        if self.is_evicted:
            raise asyncio.CancelledError
        if step.phase is INTERRUPTED:
            raise Interrupted

    def _checked(self, step: ActiveStep, record: StepRecord) -> StepRecord:
        """Return a step's outcome, marked if its call has caught a cancellation by the handler and gone on."""
        self.check_open(step)
        return record._replace(ran=1e-6) if step.task.cancelling() > step.cancelling else record

    async def finish(self, step: ActiveStep, record: StepRecord) -> None:
        """Save the outcome of a step."""
        self._save_outcome(step, self._checked(step, record))
        if not self.cell.life.is_serving:
            self.cell.wake()  # its end may be waiting for this step
        await step.pause()
        if step.phase is not SAVED:
            await self._pause(step, lambda: step.phase is SAVED)

    def stage_finish(self, step: ActiveStep, record: StepRecord) -> None:
        """Add the outcome of a step to the open transaction. No cancellation can be saved before that ends."""
        self._stage(step, self._checked(step, record))
        self._unrecorded.pop(step, None)
        if self._unrecorded or self.scheduler.timers:
            self._record_the_others()

    def packed(self, record: StepRecord, value: object) -> bytes:
        """Encode a result, or raise an error that names the step."""
        store = self.cell.store
        try:
            packed = store.codec.pack([value])
        except CodecError:
            why = f"cannot be stored: {store.codec.explain(value, 'result')}. Return only the data that the run needs"
        else:
            if len(packed) <= store.max_state_bytes:
                if type(value) in _PLAIN and len(packed) <= SMALL:
                    self._plain = packed, value
                return packed
            most = f"NodeConfig(max_state_bytes={store.max_state_bytes}) is the most"
            why = f"takes {len(packed)} bytes, and {most}. Return its location instead"
        raise CodecError(f"{self.name}: the result of its {record.kind.split()[0]} {record.name!r} {why}")

    def failed(self, record: StepRecord, error: BaseException) -> StepRecord:
        """Return the record of a step that has ended with an exception."""
        store = self.cell.store
        failure = stored_error(error, self.cell.host.node_id, store.codec, store.max_state_bytes)
        return record._replace(status=StepStatus.FAILED, outcome=failure)
