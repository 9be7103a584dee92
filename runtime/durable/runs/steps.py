"""`Pass`: takes a run through its handler once, from the first line. Recorded steps return their outcome, others run.

A pass is a task of its own, and no call of its actor, so a run that waits keeps the actor neither active nor from
moving. Only while a step runs is it a background call, which a move waits for. An activation that ends begins no
further step, and then *puts the pass away*: it cancels the task, and nothing that the handler still does is recorded.

Each outcome is what its record decodes to, also the first time, so every pass sees the same values.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextvars import Context
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, NoReturn

from ringcast.clock import monotonic
from ringcast.errors import (
    MAYBE_EXECUTED,
    CodecError,
    RunCancelled,
)

from ....actors.messages import BackgroundOptions, Message
from ....actors.turn import BetweenSteps, Turn, running_turn, set_turn
from ...activation.conditions import Condition, conditions_of, tried
from ...activation.envelope import Envelope
from ..awaited_calls import AwaitedCalls
from .calls import AsTurn, StepCall
from .failures import explain_lost_attribute, raised_again, stored_error
from .interruption import Interrupted, Interruptible
from .plain_timeouts import has_plain_timeout
from .records import Record, Status, step_id
from .table import SMALL, Run

if TYPE_CHECKING:
    from .runs import Runs

NAME_MAX = 1000

QUIET = 1.0
"""Seconds for which a run must have only waited to count as resting. Until then it may be between two steps."""

REPLAY_PATIENCE = 5.0
"""Seconds that a pass waits for its handler to do what it did before. A release may have removed that."""

REPLAYED_AT_ONCE = 256
"""The recorded steps that a pass goes through before it lets the event loop run."""

RAISED_KEPT = 64
"""The most exceptions of steps that a pass remembers, to tell which steps have ended its run."""

_PLAIN = frozenset({type(None), bool, int, float, str})

Work = Callable[[Record], Awaitable[Record]]
"""Takes a step from its last record to its end, and returns the saved record of that."""


@lru_cache(256)
def _variants(message: Message) -> tuple[Message, Message]:
    """Return a handler as a background handler, and as a pass calls it: without the timeout, which is for each step."""
    function, options = partial(_between_steps, message.function), replace(message.options, timeout=None)
    background = replace(message, options=BackgroundOptions(message.options.timeout))
    return background, replace(message, function=function, options=options)


@dataclass(slots=True, eq=False)
class _AroundHandler(Turn):
    """The middleware of a pass, which may call actors."""

    steps: Pass


async def _between_steps(function: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Run the handler itself under the rule for runs."""
    outer = running_turn()
    if not isinstance(outer, _AroundHandler):
        raise RuntimeError(
            "a middleware has called a resumable handler inside context.turn(), but a run holds no turn: "
            "call the handler before or after that block"
        )
    with AsTurn(BetweenSteps(outer.cell, outer.number, outer.envelope, outer.steps)):
        return await function(*args, **kwargs)


class Pass:
    """One run in one activation.

    Attributes:
        run: The run.
        cell: The activation.
        envelope: The run's call.
        message: Its handler, as a background handler.
        tasks: The task of each step that has not returned.
        calling: The steps that are making a try, with its number.
        is_put_away: Whether it is over, so that its steps raise `CancelledError`.
        waits: The deadline and the condition of each step that waits. They stay when the pass is put away.
        raised: The latest exceptions that the handler has got, by step.
    """

    def __init__(self, runs: Runs, run: Run, envelope: Envelope) -> None:
        """Prepare a pass with the handler and the arguments in `envelope`."""
        self._runs, self.run, self.cell = runs, run, runs.cell
        self.envelope = envelope
        self.message, self._called = _variants(envelope.message)
        self.is_put_away = False
        self.waits: dict[str, tuple[float | None, Condition | None]] = {}
        self.calling: dict[str, int] = {}
        self.raised: dict[str, BaseException] = {}
        self._visited: set[str] = set()
        self._calls = AwaitedCalls()
        self.tasks: dict[str, asyncio.Task[Any]] = {}
        self._scopes: dict[str, tuple[Record, Interruptible]] = {}
        """The steps that a cancellation of the run would still interrupt."""
        self._finishing: dict[str, tuple[Record, Interruptible]] = {}
        """The steps whose ends the open transaction has."""
        self._interruption: asyncio.Future[None] | None = None
        self._has_raised_cancel = any(record.status == Status.CANCELLED for record in run.records.values())
        self._stirred = monotonic()
        self._was_resting = False
        self._looked: tuple[float, bool] = math.nan, False
        """The value of `_stirred` at the last look for timeouts of asyncio, and whether there was one."""
        self._task: asyncio.Task[None] | None = None
        self._plain: tuple[bytes, object] = b"", None
        """The latest result that decodes to itself, with its encoding."""

    # ---- the handler -----------------------------------------------------------------------------

    def start(self) -> None:
        """Call the handler in a task of its own."""
        cell, context = self.cell, Context()
        cell.number += 1
        context.run(set_turn, _AroundHandler(cell, cell.number, self.envelope, self))
        self._task = cell.host.loop.create_task(self._live(), context=context)

    async def _live(self) -> None:
        cell, message = self.cell, self.envelope.message
        call = self.envelope.copy()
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
            for failure in self.raised.values():
                explain_lost_attribute(error, failure)
        if not self.is_put_away:
            self._task = None
            self.put_away()
            self._was_resting = False
            if unvisited := sorted(self.run.records.keys() - self._visited):
                what = "a run has ended without steps that it had recorded: has a release dropped or renamed them?"
                cell.host.log.warning(what, actor=cell.name, method=message.name, steps=unvisited[:20])
            self._runs.returned(self.run, value, error)

    def put_away(self) -> None:
        """Cancel the handler and its steps."""
        if not self.is_put_away:
            self._was_resting, self.is_put_away = self.is_resting, True
            for task in {self._task, *self.tasks.values()}:
                if task is not None and not task.cancelling():
                    task.cancel()

    @property
    def is_resting(self) -> bool:
        """Whether the run only waits for conditions and deadlines, or did so when it was put away."""
        if self.is_put_away:
            return self._was_resting
        is_quiet = 0 < len(self.waits) == len(self.tasks) and monotonic() - self._stirred >= QUIET
        return is_quiet and not self._has_plain_timeout()

    def _has_plain_timeout(self) -> bool:
        """Return whether the run needs its task for a timeout, and warn of that."""
        if self._looked[0] != self._stirred:
            had_one, has_one = self._looked[1], any(map(has_plain_timeout, {self._task, *self.tasks.values()}))
            self._looked = self._stirred, has_one
            if has_one and not had_one:
                what = "a run waits under a timeout of asyncio, which keeps it in memory and starts again at each move"
                self.cell.host.log.warning(what, actor=self.cell.name, advice="use context.until(…, timeout=…)")
        return self._looked[1]

    def has_step(self, id: str | None) -> bool:
        """Return whether the step of this id has not returned."""
        return id is not None and any(step_id(self.run.id, name) == id for name in self.tasks)

    @property
    def is_cut_off(self) -> bool:
        """Whether a cancellation comes from the end of the activation, rather than from the handler."""
        return self.is_put_away or not self.cell.life.is_serving or self.cell.host.runners.is_closed

    @property
    def name(self) -> str:
        """The actor and the handler, for errors."""
        return f"{self.cell.name}.{self.message.name}"

    def _unawaited(self) -> RuntimeError:
        self._calls.refuse()
        return RuntimeError(f"{self.name} has called a step, until or sleep, and did not wait for that: add `await`")

    # ---- what the context offers -----------------------------------------------------------------

    def step(self, name: str, call: Callable[[], Any], tries: int, once: bool) -> Coroutine[Any, Any, Any]:
        """See `Context.step`. `call` has its arguments."""
        return self._begin(name, "step", StepCall(self, call, tries, once).perform)

    def wait(self, name: str, seconds: float | None, condition: Condition | None) -> Coroutine[Any, Any, Any]:
        """See `Context.until`, or without a condition `Context.sleep`."""
        return self._begin(name, "sleep" if condition is None else "until", partial(self._wait, seconds, condition))

    def interrupt(self) -> None:
        """Have the steps that run or wait raise `RunCancelled`. Their records are saved together."""
        scopes, self._scopes = self._scopes, {}
        for record, scope in scopes.values():
            self._interruption = self.save(record._replace(status=Status.CANCELLED))
            scope.interrupt()

    # ---- any step --------------------------------------------------------------------------------

    def _begin(self, name: str, kind: str, work: Work) -> Coroutine[Any, Any, Any]:
        if not isinstance(name, str) or not 0 < len(name) <= NAME_MAX:
            raise TypeError(f"{self.name}: a {kind} takes a name of 1 to {NAME_MAX} characters, not {name!r:.100}")
        name = name.encode("utf-8", "backslashreplace").decode()  # no store takes a lone surrogate
        if name in self._visited:
            raise RuntimeError(
                f"{self.name} uses the name {name!r} twice, and a step is found by its name: in a loop, add the "
                f'item or the round, as in f"{name} {{n}}"'
            )
        if self._calls.has_dropped_call:
            raise self._unawaited()
        self._visited.add(name)
        self._calls.add(visit := self._visit(name, kind, work))
        return visit

    async def _visit(self, name: str, kind: str, work: Work) -> Any:
        if self.is_put_away:
            raise asyncio.CancelledError
        task = asyncio.current_task(self.cell.host.loop)
        assert task is not None
        self.tasks[name] = task
        try:
            record = self.run.records.get(name) or Record(name, kind)
            if is_abandoned := record.status == Status.ABANDONED:
                await asyncio.sleep(record.ran + REPLAY_PATIENCE)  # the handler should cancel it again
                what = "a step runs after all, although an earlier pass has cancelled it: has a release changed that?"
                self.cell.host.log.warning(what, actor=self.cell.name, method=self.message.name, step=name)
            if is_abandoned or record.is_open:
                record = await self._perform(record, work)
            elif record.status != Status.DONE and task is not self._task:
                await self._let_others_catch_up(record)
            elif not len(self._visited) % REPLAYED_AT_ONCE:
                await asyncio.sleep(0)
            if record.status != Status.DONE:
                raise self._failure(record)
            packed, value = self._plain
            try:
                if record.outcome is not packed:
                    value = self.cell.store.codec.unpack_stored(record.outcome, value_at=0)[0]
            except (CodecError, TypeError, ValueError) as error:  # the handler must not take that for a failed step
                self._runs.hold(self.run, f"the result of its step {name!r} does not load: {error}")
                await self.stay()
            self.run.records[name] = self.run.records[name].done(None)
            return value
        finally:
            del self.tasks[name]
            self._stirred = monotonic()

    async def _let_others_catch_up(self, failed: Record) -> None:
        """Hold a recorded failure back until other tasks of the run have the results that they had before it."""
        records = self.run.records
        earlier = [one.name for one in records.values() if one.status == Status.DONE and one.order < failed.order]
        while earlier and monotonic() - self._stirred < REPLAY_PATIENCE:
            await asyncio.sleep(0.01)
            earlier = [name for name in earlier if name not in self._visited]

    async def _perform(self, record: Record, work: Work) -> Record:
        """Take an open step to its end, unless the run is cancelled."""
        name = record.name
        if self.run.head.is_cancelled and not self._has_raised_cancel:
            await self.save(record._replace(status=Status.CANCELLED))
        else:
            scope, began = Interruptible(self.tasks[name]), monotonic()
            try:
                with scope:
                    self._scopes[name] = record, scope
                    return await work(record)
            except Interrupted:
                assert self._interruption is not None
            except asyncio.CancelledError:
                if self.is_cut_off:
                    self.put_away()
                elif name in self._scopes:
                    last = self.run.records.get(name, record)
                    self.save(last._replace(status=Status.ABANDONED, ran=monotonic() - began))
                raise
            finally:
                self._scopes.pop(name, None)
            await asyncio.shield(self._interruption)
        self._has_raised_cancel = True
        return record._replace(status=Status.CANCELLED)

    def _failure(self, record: Record) -> BaseException:
        """Return the exception of a step that has ended without a result."""
        if record.status == Status.CANCELLED:
            what = f"{self.name} was cancelled by its actor, at the {record.kind} {record.name!r}"
            return self.cell.error(RunCancelled, self.message, what, MAYBE_EXECUTED)
        failure = self.raised[record.name] = raised_again(record.outcome, self.cell.store.codec)
        if len(self.raised) > RAISED_KEPT:
            del self.raised[next(iter(self.raised))]
        return failure

    # ---- for the work of a step ------------------------------------------------------------------

    def save(self, record: Record) -> asyncio.Future[None]:
        """Save a record; see `Journal.write`."""
        return self._runs.journal.write(partial(self._runs.table.stage_record, self.run, record))

    def check_open(self, name: str) -> None:
        """End the work of a step whose pass is put away, or that a cancellation has interrupted."""
        if self.is_put_away:
            raise asyncio.CancelledError
        if name not in self._scopes:
            raise Interrupted

    async def finish(self, record: Record) -> Record:
        """Save the end of a step."""
        self.check_open(record.name)
        del self._scopes[record.name]
        await self.save(record)
        return record

    def stage_finish(self, record: Record) -> None:
        """Add the end of a step to the open transaction. It must stand in `finishing`."""
        self.check_open(record.name)
        self._runs.table.stage_record(self.run, record)
        self._finishing[record.name] = self._scopes.pop(record.name)

    @contextlib.contextmanager
    def finishing(self, name: str) -> Generator[None]:
        """Open a step again if the block fails after `stage_finish`, so that its end was not saved."""
        try:
            yield
        except Exception:
            if name in self._finishing:
                self._scopes[name] = self._finishing[name]
            raise
        finally:
            self._finishing.pop(name, None)

    def packed(self, record: Record, value: object) -> bytes:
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
        raise CodecError(f"{self.name}: the result of its {record.kind} {record.name!r} {why}")

    def failed(self, record: Record, error: BaseException) -> Record:
        """Return the record of a step that has ended with an exception."""
        failure = stored_error(error, self.cell.host.node_id, self.cell.store.codec)
        return record._replace(status=Status.FAILED, outcome=failure)

    async def stay(self) -> NoReturn:
        """Wait to be cancelled."""
        await self.cell.host.loop.create_future()
        raise AssertionError("nothing completes that future")

    # ---- waiting ---------------------------------------------------------------------------------

    async def _wait(self, seconds: float | None, condition: Condition | None, record: Record) -> Record:
        if is_new := record.name not in self.run.records:
            record = record._replace(due=None if seconds is None else self.cell.host.dates.now() + seconds)
        packed = None if condition is None else lambda: (value := tried(condition)) and self.packed(record, value)
        try:
            outcome = await self.rest(record, packed, is_new=is_new) or self.packed(record, None)
        except Exception as error:
            return await self.finish(self.failed(record, error))
        return await self.finish(record.done(outcome))

    async def rest(self, record: Record, condition: Condition | None, *, is_new: bool) -> Any:
        """Wait for a condition's first true value, or until the record is due. Save a record that `is_new`."""
        cell, due = self.cell, record.due
        conditions = None if condition is None else conditions_of(cell)
        waiter = cell.host.loop.create_future() if conditions is None or not condition else conditions.add(condition)

        def ring() -> None:
            if due is not None and cell.host.dates.now() < due:  # also after the date was taken back
                cell.store.alarms.call_at(due, ring)
            elif conditions is not None:
                conditions.expire(waiter)
            elif not waiter.done():
                waiter.set_result(None)

        def woken(_: object) -> None:
            if not self.is_put_away:
                self._stirred = monotonic()

        try:
            if due is not None:
                ring()
            if not waiter.done():
                if is_new:
                    self.save(record)
                self.waits[record.name], self._stirred = (due, condition), monotonic()
                waiter.add_done_callback(woken)
                self._runs.settling.note_wait()
            return await waiter
        finally:
            cell.store.alarms.cancel(ring)
            if conditions is not None:
                conditions.remove(waiter)
            if not self.is_put_away:
                self.waits.pop(record.name, None)
