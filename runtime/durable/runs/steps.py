"""`Pass`: takes a run through its handler once, from the first line. Recorded steps return their outcome, others run.

A pass is a task of its own, and no call of its actor, so a run that waits keeps the actor neither active nor from
moving. Only while a step runs is it a background call, which a move waits for. An activation that ends begins no
further step, and then *puts the pass away*: it cancels the task, and nothing that the handler still does is recorded.

Each outcome is decoded from its record, also the first time, so every pass sees the same values.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextvars import Context
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

from ringcast.clock import monotonic
from ringcast.errors import (
    MAYBE_EXECUTED,
    CallTimeout,
    CodecError,
    MailboxFull,
    NodeStopped,
    RunCancelled,
    StepInterrupted,
    StoreError,
    Unreachable,
)

from ....actors.messages import BackgroundOptions, Message
from ....actors.method_names import own_message
from ....actors.ref import ActorRef, display
from ....actors.turn import BetweenSteps, Turn, running_turn, set_turn
from ....actors.verbs import using
from ...activation.conditions import Condition, conditions_of, tried
from ...activation.delivery import Unanswered
from ...activation.envelope import Envelope
from ...activation.explicit_turn import ExplicitTurn
from ...codec.exceptions import error_from_wire, error_to_wire
from ..awaited_calls import AwaitedCalls
from .records import Record, Status, step_id

if TYPE_CHECKING:
    from .runs import Run, Runs

NAME_MAX = 1000

QUIET = 1.0
"""Seconds for which a run must have only waited to count as resting. Until then it may be between two steps."""

REPLAYED_AT_ONCE = 256
"""The recorded steps that a pass goes through before it lets the event loop run."""

LONGEST_PAUSE = 2.0
"""Seconds at most before a try is repeated that its actor's node or the store has cut short."""

Work = Callable[[Record], Awaitable[Record]]
"""Takes a step from its last record to its end, and returns the saved record of that."""


class _Interrupted(BaseException):
    """Ends the work of a step whose run was cancelled, if its call has swallowed the cancellation."""


class Pass:
    """One run in one activation.

    Attributes:
        is_put_away: Whether it is over, so that its steps raise `CancelledError`.
        waits: The deadline and the condition of each step that waits. They stay when the pass is put away.
        raised_by: The last step whose exception the handler has got, with that exception.
    """

    def __init__(self, runs: Runs, run: Run, envelope: Envelope) -> None:
        """Prepare a pass with the handler and the arguments in `envelope`."""
        self._runs, self._run, self._cell = runs, run, runs.cell
        self._envelope = envelope
        self._message = replace(envelope.message, options=BackgroundOptions(envelope.message.options.timeout))
        self.is_put_away = False
        self.waits: dict[str, tuple[float | None, Condition | None]] = {}
        self.raised_by: tuple[str, BaseException] | None = None
        self._visited: set[str] = set()
        self._calls = AwaitedCalls()
        self._tasks: dict[str, asyncio.Task[Any] | None] = {}
        """The task of each step that has not returned."""
        self._scopes: dict[str, tuple[Record, asyncio.Timeout]] = {}
        """The steps that a cancellation of the run would still interrupt."""
        self._interruption: asyncio.Future[None] | None = None
        self._has_raised_cancel = any(record.status == Status.CANCELLED for record in run.records.values())
        self._stirred = monotonic()
        self._was_resting = False
        self._task: asyncio.Task[None] | None = None

    # ---- the handler -----------------------------------------------------------------------------

    def start(self) -> None:
        """Call the handler in a task of its own."""
        cell, context = self._cell, Context()
        cell.number += 1
        context.run(set_turn, Turn(cell, cell.number, self._envelope))
        self._task = cell.host.loop.create_task(self._live(), context=context)

    async def _live(self) -> None:
        cell, message = self._cell, self._envelope.message
        unbounded = replace(message.options, timeout=None)
        guarded = replace(message, function=partial(self._between_steps, message.function), options=unbounded)
        value, error = None, None
        try:
            value = await cell.host.invoke(cell, replace(self._envelope, message=guarded))
            if self._calls.lack_await:
                raise self._unawaited()
        except asyncio.CancelledError as cancelled:
            if self._is_cut_off:
                raise
            error = RuntimeError(f"{self._name} was cancelled by something other than context.cancel()")
            error.__cause__ = cancelled
        except (Exception, SystemExit, BaseExceptionGroup) as raised:
            error = raised
        if not self.is_put_away:
            self._task = None
            self.put_away()
            self._was_resting = False
            if unvisited := sorted(self._run.records.keys() - self._visited):
                what = "a run has ended without steps that it had recorded: has a release dropped or renamed them?"
                cell.host.log.warning(what, actor=cell.name, method=message.name, steps=unvisited[:20])
            self._runs.returned(self._run, value, error)

    async def _between_steps(self, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Run the handler itself under the rule for runs. Middleware stays outside, and may call actors."""
        outer = running_turn()
        assert outer is not None
        with _as_turn(BetweenSteps(outer.cell, outer.number, outer.envelope, self)):
            return await function(*args, **kwargs)

    def put_away(self) -> None:
        """Cancel the handler and its steps."""
        if not self.is_put_away:
            self._was_resting, self.is_put_away = self.is_resting, True
            for task in {self._task, *self._tasks.values()}:
                if task is not None and not task.cancelling():
                    task.cancel()

    @property
    def is_resting(self) -> bool:
        """Whether the run only waits for conditions and deadlines, or did so when it was put away."""
        if self.is_put_away:
            return self._was_resting
        return 0 < len(self.waits) == len(self._tasks) and monotonic() - self._stirred >= QUIET

    def has_step(self, id: str | None) -> bool:
        """Return whether the step of this id has not returned."""
        return id is not None and any(step_id(self._run.id, name) == id for name in self._tasks)

    @property
    def _is_cut_off(self) -> bool:
        """Whether a cancellation comes from the end of the activation, rather than from the handler."""
        return self.is_put_away or not self._cell.life.is_serving or self._cell.host.runners.is_closed

    @property
    def _name(self) -> str:
        return f"{self._cell.name}.{self._message.name}"

    def _unawaited(self) -> RuntimeError:
        self._calls.refuse()
        return RuntimeError(f"{self._name} has called a step, until or sleep, and did not wait for that: add `await`")

    # ---- what the context offers -----------------------------------------------------------------

    def step(self, name: str, call: Callable[[], Any], tries: int, once: bool) -> Coroutine[Any, Any, Any]:
        """See `Context.step`. `call` has its arguments."""
        return self._begin(name, "step", partial(self._try_often, call, tries, once))

    def wait(self, name: str, seconds: float | None, condition: Condition | None) -> Coroutine[Any, Any, Any]:
        """See `Context.until`, or without a condition `Context.sleep`."""
        return self._begin(name, "sleep" if condition is None else "until", partial(self._wait, seconds, condition))

    def interrupt(self) -> None:
        """Have the steps that run or wait raise `RunCancelled`. Their records are saved together."""
        scopes, self._scopes = self._scopes, {}
        for record, scope in scopes.values():
            self._interruption = self._record(record._replace(status=Status.CANCELLED))
            scope.reschedule(0)

    # ---- any step --------------------------------------------------------------------------------

    def _begin(self, name: str, kind: str, work: Work) -> Coroutine[Any, Any, Any]:
        if not isinstance(name, str) or not 0 < len(name) <= NAME_MAX or not name.isprintable():
            raise TypeError(
                f"{self._name}: a {kind} takes a name of 1 to {NAME_MAX} printable characters, not {name!r}"
            )
        if name in self._visited:
            raise RuntimeError(
                f"{self._name} uses the name {name!r} twice, and a step is found by its name: in a loop, add the "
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
        self._tasks[name] = asyncio.current_task()
        try:
            record = self._run.records.get(name) or Record(name, kind)
            if record.is_open:
                record = await self._perform(record, work)
            elif record.status == Status.ABANDONED:
                await self._stay()  # until the handler cancels it again
            elif not len(self._visited) % REPLAYED_AT_ONCE:
                await asyncio.sleep(0)
            return await self._outcome(record)
        finally:
            del self._tasks[name]
            self._stirred = monotonic()

    async def _perform(self, record: Record, work: Work) -> Record:
        """Take an open step to its end, unless the run is cancelled."""
        name, cancelled = record.name, record._replace(status=Status.CANCELLED)
        if self._run.head.is_cancelled and not self._has_raised_cancel:
            await self._record(cancelled)
        else:
            scope = asyncio.timeout(None)
            try:
                async with scope:
                    self._scopes[name] = record, scope
                    return await work(record)
            except (TimeoutError, _Interrupted):
                assert self._interruption is not None, "`work` records the exceptions of its call"
            except asyncio.CancelledError:
                if self._is_cut_off:
                    self.put_away()
                elif name in self._scopes:
                    self._record(record._replace(status=Status.ABANDONED))
                raise
            finally:
                self._scopes.pop(name, None)
            await asyncio.shield(self._interruption)
        self._has_raised_cancel = True
        return cancelled

    async def _outcome(self, record: Record) -> Any:
        cell, codec = self._cell, self._cell.store.codec
        if record.status == Status.DONE:
            try:
                value = codec.unpack_stored(record.outcome, value_at=0)[0]
            except (CodecError, TypeError, ValueError) as error:  # the handler must not take that for a failed step
                self._runs.hold(self._run, f"the result of its step {record.name!r} does not load: {error}")
                await self._stay()
            self._run.records[record.name] = self._run.records[record.name]._replace(outcome=None)
            return value
        if record.status == Status.CANCELLED:
            what = f"{self._name} was cancelled by its actor, at the {record.kind} {record.name!r}"
            raise cell.error(RunCancelled, self._message, what, MAYBE_EXECUTED)
        failure = error_from_wire(record.outcome, codec)
        self.raised_by = record.name, failure
        raise failure

    def _record(self, record: Record) -> asyncio.Future[None]:
        return self._runs.journal.write(partial(self._runs.stage_record, self._run, record))

    def _check_open(self, name: str) -> None:
        if self.is_put_away:
            raise asyncio.CancelledError
        if name not in self._scopes:
            raise _Interrupted

    async def _finish(self, record: Record) -> Record:
        """Save the end of a step."""
        self._check_open(record.name)
        del self._scopes[record.name]
        await self._record(record)
        return record

    def _packed(self, record: Record, value: object) -> bytes:
        """Encode a result, or raise an error that names the step."""
        store, what = self._cell.store, f"{self._name}: the result of its {record.kind} {record.name!r}"
        try:
            packed = store.codec.pack([value])
        except CodecError:
            why = store.codec.explain(value, "result")
            raise CodecError(f"{what} cannot be stored: {why}. Return only the data that the run needs") from None
        if len(packed) > store.max_state_bytes:
            most = f"NodeConfig(max_state_bytes={store.max_state_bytes}) is the most"
            raise CodecError(f"{what} takes {len(packed)} bytes, and {most}. Return its location instead")
        return packed

    def _failed(self, record: Record, error: BaseException) -> Record:
        failure = error_to_wire(error, self._cell.host.node_id, self._cell.store.codec)
        return record._replace(status=Status.FAILED, outcome=failure)

    async def _stay(self) -> NoReturn:
        """Wait to be cancelled."""
        await self._cell.host.loop.create_future()
        raise AssertionError("nothing completes that future")

    # ---- waiting ---------------------------------------------------------------------------------

    async def _wait(self, seconds: float | None, condition: Condition | None, record: Record) -> Record:
        if is_new := record.name not in self._run.records:
            record = record._replace(due=None if seconds is None else self._cell.host.dates.now() + seconds)
        packed = None if condition is None else lambda: (value := tried(condition)) and self._packed(record, value)
        try:
            outcome = await self._rest(record, packed, is_new=is_new) or self._packed(record, None)
        except Exception as error:
            return await self._finish(self._failed(record, error))
        return await self._finish(record._replace(status=Status.DONE, outcome=outcome))

    async def _rest(self, record: Record, condition: Condition | None, *, is_new: bool) -> Any:
        """Wait for a condition's first true value, or until the record is due. Save a record that `is_new`."""
        cell, due = self._cell, record.due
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
                    self._record(record)
                self.waits[record.name], self._stirred = (due, condition), monotonic()
                waiter.add_done_callback(woken)
                self._runs.settle_soon()
            return await waiter
        finally:
            cell.store.alarms.cancel(ring)
            if conditions is not None:
                conditions.remove(waiter)
            if not self.is_put_away:
                self.waits.pop(record.name, None)

    # ---- calling ---------------------------------------------------------------------------------

    async def _try_often(self, call: Callable[[], Any], tries: int, once: bool, record: Record) -> Record:
        cell, name = self._cell, record.name
        if record.status == Status.BEGUN:
            what = (
                f"{self._name}: its step {name!r} was cut off by a crash or a move, and may have taken effect. It has "
                f"once=True, so it does not run again: find out what happened, in a further step"
            )
            return await self._finish(
                self._failed(record, cell.error(StepInterrupted, self._message, what, MAYBE_EXECUTED))
            )
        if record.due is not None:
            await self._rest(record, None, is_new=False)
        while True:
            record = await self._try(call, record._replace(tries=record.tries + 1), tries, once)
            if not record.is_open:
                return record
            await self._rest(record, None, is_new=False)

    async def _try(self, call: Callable[[], Any], record: Record, tries: int, once: bool) -> Record:
        """Make one try, and save its outcome. The record stays open if another try is to follow."""
        cell, id = self._cell, step_id(self._run.id, record.name)
        await self._may_call()
        owner = getattr(function := _unwrapped(call), "__self__", None)
        is_turn = owner is cell.actor and not _holds_no_turn(own_message(cell.kind.actor, cell.actor, function))
        is_keyed = isinstance(owner, ActorRef) and _takes_key(getattr(function, "__ringcast_message__", None))
        with self._calling(id, holds_actor=not is_keyed):
            if once and not (is_turn or is_keyed):
                await self._record(record._replace(status=Status.BEGUN))
            try:
                if is_turn:
                    return await self._call_as_turn(call, record)
                value = await (self._ask(call, id) if is_keyed else _called(call))
            except _Unstorable as unstorable:
                ended = self._failed(record, unstorable.args[0])
            except Exception as error:
                ended = self._failed(record, error)
                if record.tries < tries:
                    return await self._plan_try(ended)
            else:
                try:
                    ended = record._replace(status=Status.DONE, outcome=self._packed(record, value))
                except CodecError as error:
                    ended = self._failed(record, error)
            return await self._finish(ended)

    async def _may_call(self) -> None:
        """Wait for the lease. Stay if the activation ends, unless an ask would not find the run again."""
        cell = self._cell
        if not cell.host.gate.is_open:
            try:
                await cell.host.lease_watch.permit()
            except Unreachable:
                cell.retire("moved")
        is_finishing = cell.life.is_graceful and self._run.head.key is None and self._run.is_awaited
        if not (cell.is_sound and cell.host.gate.is_open and (cell.life.is_serving or is_finishing)):
            await self._stay()

    @contextlib.contextmanager
    def _calling(self, id: str, *, holds_actor: bool) -> Generator[None]:
        """Run a block as the code of a step. A move waits for one that `holds_actor`."""
        cell, run = self._cell, self._envelope
        assert isinstance(run.sink, Unanswered)
        envelope = Envelope(self._message, sink=Unanswered(run.sink.peer, id, run.sink.caller), trace=run.trace)
        turn = cell.number = cell.number + 1
        if holds_actor:
            task = asyncio.current_task()
            assert task is not None
            cell.add_side_turn(turn, envelope, task)
        try:
            with _as_turn(Turn(cell, turn, envelope)):
                yield
        finally:
            if holds_actor:
                cell.end_side_turn(turn)

    async def _plan_try(self, failed: Record) -> Record:
        cell = self._cell
        self._check_open(failed.name)
        pause = cell.kind.actor.options.supervision.backoff.delay(failed.tries, cell.host.rng)
        fields = {"method": self._message.name, "step": failed.name, "tries": failed.tries, "error": failed.error}
        cell.host.log.warning("a step has failed, and is tried again", actor=cell.name, **fields)
        record = failed._replace(status=Status.WAITING, due=cell.host.dates.now() + pause)
        await self._record(record)
        return record

    async def _call_as_turn(self, call: Callable[[], Any], record: Record) -> Record:
        """Run a method of the actor in one transaction with its record. A store that is away is waited for."""
        cell, name, repeats = self._cell, record.name, 0
        while True:
            failures, entry = cell.store.failures.count, self._scopes.get(name)
            try:
                async with ExplicitTurn(cell):
                    self._check_open(name)
                    value = await _called(call)
                    try:
                        done = record._replace(status=Status.DONE, outcome=self._packed(record, value))
                    except CodecError as error:
                        raise _Unstorable(error) from None
                    self._check_open(name)
                    self._runs.stage_record(self._run, done)
                    del self._scopes[name]
                return done
            except Exception as error:
                if entry is not None and name not in self._scopes and self._interruption is None:
                    self._scopes[name] = entry  # the save has failed
                if not cell.is_sound:  # the next activation knows whether it was saved
                    self.put_away()
                    raise asyncio.CancelledError from None
                if not isinstance(error, StoreError) or cell.store.failures.count == failures:
                    raise
            await self._pause(repeats := repeats + 1)

    async def _ask(self, call: Callable[[], Any], id: str) -> Any:
        """Ask a durable actor with the step's id as the key, again and again until its handler has answered."""
        assert isinstance(call, partial)
        method: Any = call.func
        ref: ActorRef = method.__self__
        message: Message = method.__ringcast_message__
        options, target, repeats = ref._options, display(ref._type_name, ref._key), 0
        keyed = getattr(ref if options and options.idempotency_key else using(ref, idempotency_key=id), message.name)
        is_limited = bool(options and options.timeout) or bool(
            message.options.timeout and not message.options.resumable
        )
        while True:
            try:
                return await keyed(*call.args, **call.keywords)
            except (CallTimeout, MailboxFull, NodeStopped, StoreError, Unreachable) as error:
                if error.actor not in (None, target) or (isinstance(error, CallTimeout) and is_limited):
                    raise
                if not (isinstance(error, CallTimeout) and message.options.resumable):
                    what = "a step has no answer from its actor, and asks again"
                    self._cell.host.log.warning(what, actor=self._cell.name, target=target, error=str(error))
            await self._pause(repeats := repeats + 1)

    async def _pause(self, repeats: int) -> None:
        await asyncio.sleep(min(0.05 * 2 ** min(repeats, 8), LONGEST_PAUSE))
        await self._may_call()


class _Unstorable(Exception):
    """Rolls back the turn of a step whose result cannot be stored. Its argument is the error."""


@contextlib.contextmanager
def _as_turn(turn: Turn) -> Generator[None]:
    outer = running_turn()
    set_turn(turn)
    try:
        yield
    finally:
        if running_turn() is turn:  # the garbage collector closes a coroutine in another context
            set_turn(outer)


async def _called(call: Callable[[], Any]) -> Any:
    value = call()
    return await value if inspect.isawaitable(value) else value


def _unwrapped(call: Callable[[], Any]) -> Any:
    return call.func if isinstance(call, partial) else call


def _holds_no_turn(message: Message | None) -> bool:
    return message is not None and (message.options.background or message.options.resumable)


def _takes_key(message: Message | None) -> bool:
    """Return whether a message is saved with its reply, or changes nothing, so that it may be asked again."""
    return message is not None and message.is_transaction and not message.streams
