"""`StepCall`: makes the tries of one step, in the way that suits what it calls.

* A method of the actor runs as a turn, with copies of its arguments, and is saved with the step's record.
* A handler of a durable actor is asked so that it takes effect once; see `step_asks`.
* Anything else is called outside any turn.

The options hold for all three. With ``once``, the beginning is saved first: here, or by the actor that is asked. And a
try that ends because an actor or the store is away does not count.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic, unix_time
from ringcast.errors import (
    MAYBE_EXECUTED,
    NOT_SENT,
    CallTimeout,
    CodecError,
    MailboxFull,
    NodeStopped,
    RingcastError,
    StepInterrupted,
    StoreError,
    UnknownRun,
    Unreachable,
)

from .....actors.call_limits import LimitedCall, LimitedCalls, limited_calls
from .....actors.messages import Message
from .....actors.ref import ActorRef, display
from .....actors.run_handle import cancel_child
from .....actors.step_policy import StepPolicy
from .....actors.turn import AskingStep, Turn, running_turn
from .....actors.verbs import using
from ....activation.delivery import Unanswered
from ....activation.envelope import Envelope
from ...turn.step_receipts import StepAsk, is_parking
from ...turn.stored_errors import is_final
from ..history.format import cancellations
from ..history.records import StepRecord, StepStatus, call_key, step_id
from ..replay.active_step import ActiveStep, StepWait
from ..replay.as_turn import AsTurn
from .argument_copies import ArgumentCopies
from .waits import until_due

if TYPE_CHECKING:
    from ..replay.execution import Execution

LONGEST_PAUSE, LONGEST_PAUSE_OF_FUNCTION = 2.0, 30.0
"""Seconds at most before a try is repeated that an outage has cut short. A function may do much else before that."""

_AWAY = (CallTimeout, MailboxFull, NodeStopped, StoreError, Unreachable)


class StepCall:
    """One step of one pass."""

    __slots__ = ("_actor", "_call", "_execution", "_failing_calls", "_once", "_outages", "_policy")

    def __init__(self, execution: Execution, call: Callable[[], Any], policy: StepPolicy) -> None:
        """See `Context.step`. `call` has its arguments."""
        self._execution, self._actor, self._call, self._policy, self._once = (
            execution,
            execution.actor,
            call,
            policy,
            policy.once,
        )
        self._outages = 0
        self._failing_calls: LimitedCalls = {}
        """For each handler that is unavailable, the first call with its own time limit that has failed."""

    async def __call__(self, step: ActiveStep) -> None:
        """Take the step from its last record until its outcome is saved."""
        execution, actor, record = self._execution, self._actor, step.record
        id, function = step_id(execution.run.id, record.name), _unwrapped(self._call)
        owner = getattr(function, "__self__", None)
        is_turn = actor.is_turn_method(function)
        is_keyed = isinstance(owner, ActorRef) and self._takes_key(owner, function)
        if (unsaved := execution.run.unsaved_steps.take(id)) is not None:
            if unsaved[1]:
                await (feed := execution.run.feed()).begin_try(record.name)
                for item in unsaved[1]:
                    feed.add(record.name, item)
            await execution.finish(step, unsaved[0])
            return
        was_begun = record.status == StepStatus.BEGUN or (
            self._once and record.status == StepStatus.ABANDONED and record.tries
        )
        if was_begun and (record.status == StepStatus.BEGUN or not is_keyed):
            await execution.finish(
                step, execution.failed_record(record, self._interrupted("a crash or a move", record.name))
            )
            return
        step.record = record if record.is_open else record._replace(status=StepStatus.WAITING)
        while True:
            if step.record.due is not None:
                await until_due(execution, step, None)
            try:
                if await self._try(step, id, is_turn, is_keyed):
                    return
            except _Ending:  # the try has let go of the actor, or the end would wait for it
                await execution.wait_for_eviction()

    def _takes_key(self, ref: ActorRef, method: object) -> bool:
        """Return whether a message is saved with its reply, or changes nothing, so that it may be asked again."""
        message: Message | None = getattr(method, "__ringcast_message__", None)
        if message is None or not message.is_transaction or message.streams:
            return False
        has_own_key = bool(ref._options and ref._options.idempotency_key)
        return not (self._once and (message.options.read_only or (has_own_key and not message.options.resumable)))

    def _interrupted(self, by: str, name: str) -> Exception:
        what = (
            f"{self._execution.name}: its step {name!r} was cut off by {by}, and may have taken effect. "
            f"It has once=True, so it does not run again: find out what happened, in a further step"
        )
        return self._actor.error(StepInterrupted, self._execution.message, what, MAYBE_EXECUTED)

    async def _try(self, step: ActiveStep, id: str, is_turn: bool, is_keyed: bool) -> bool:
        """Make one try, and save what came of it. Return whether the step has ended."""
        execution, actor = self._execution, self._actor
        if not actor.is_ready:
            await self._may_call()
        if execution.run.has_events:
            await execution.run.feed().begin_try(step.record.name)
        execution.check_open(step)
        step.record = step.record.timed(unix_time(), is_over=False)
        before, store_failures = step.record, actor.store.failures.count
        record = before.tried()
        calling = _Calling(execution, step, record.tries, id, is_keyed=is_keyed)
        with calling:
            if self._once and not is_keyed:
                await execution.save_open_step(step, record._replace(status=StepStatus.BEGUN))
                execution.check_open(step)
            step.is_outside = not (is_turn or is_keyed)
            try:
                if is_turn:
                    await self._call_as_turn(step, record)
                    return True
                value = await self._limited(
                    self._ask(step, id) if is_keyed else self._called(self._call), record, is_keyed
                )
            except _Unstorable as unstorable:
                ended = execution.failed_record(record, unstorable.args[0])
            except Exception as error:
                has_store_failed = actor.store.failures.count != store_failures
                is_outage = not is_keyed and self._is_outage(error, has_store_failed=has_store_failed)
                if is_outage and not self._has_exceeded_own_limit(error, calling.limited_calls):
                    if not self._once or self._has_done_nothing(error):
                        await self._plan_repetition(step, before, error)
                        return False
                    if is_turn:
                        error = self._interrupted(f"an outage ({error})", record.name)
                record = self._spent(step, error) if is_keyed else record
                try:
                    pause, ended = (
                        self._policy.pause(error, record.tries, actor.default_backoff, actor.rng),
                        execution.failed_record(record, error),
                    )
                except Exception as of_policy:
                    pause, ended = None, execution.failed_record(record, of_policy)
                if pause is not None:
                    if ended.attempt != before.attempt and self._is_child:
                        self._warn_of_new_child(ended)
                    await self._plan_try(step, ended, pause)
                    return False
            else:
                try:
                    ended = record.done(execution.encode_result(record, value))
                except CodecError as error:
                    ended = execution.failed_record(record, error)
            await execution.finish(step, ended)
            return True

    def _limited(self, calling: Awaitable[Any], record: StepRecord, is_keyed: bool) -> Awaitable[Any]:
        """Return a try under the step's timeout, if it has one."""
        return (
            calling if self._policy.timeout is None else self._within(self._policy.timeout, calling, record, is_keyed)
        )

    async def _within(self, seconds: float, calling: Awaitable[Any], record: StepRecord, is_keyed: bool) -> Any:
        execution, scope = self._execution, asyncio.timeout(seconds)
        try:
            async with scope:
                return await calling
        except TimeoutError:
            if not scope.expired():
                raise
        if self._once and not is_keyed:  # the next try of an ask only waits for the same call
            raise self._interrupted(f"its timeout of {seconds} s", record.name)
        what = (
            f"{execution.name}: try {record.tries} of its step {record.name!r} has not ended "
            f"within its timeout of {seconds} s"
        )
        raise self._actor.error(CallTimeout, execution.message, what, MAYBE_EXECUTED)

    async def _called(self, call: Callable[[], Any]) -> Any:
        try:
            value = call()
            return await value if inspect.isawaitable(value) else value
        except asyncio.CancelledError as cancelled:
            if self._execution.is_shutting_down or (task := asyncio.current_task()) is None or task.cancelling():
                raise
            # Otherwise the step would count as given up by its handler, and each later pass would wait at it.
            what = "a step raised CancelledError, although nobody has cancelled it: did it await a cancelled task?"
            raise RuntimeError(what) from cancelled

    async def _may_call(self) -> None:
        """Wait for the lease. Raise `_Ending` if the run may not go on in this activation."""
        if not (await self._actor.wait_for_lease() and self._execution.may_continue):
            raise _Ending

    # ---- another try -----------------------------------------------------------------------------

    def _is_outage(self, error: Exception, *, has_store_failed: bool) -> bool:
        """Return whether an error says that an actor or the store is away, and nothing about the step itself."""
        if not isinstance(error, _AWAY) or is_final(error):
            return False
        if isinstance(error, StoreError):
            return error.is_transient or has_store_failed
        if isinstance(error, CallTimeout):  # a slow handler, or a limit that the step has set itself
            return False
        return error.actor is not None or error.node is not None

    def _has_exceeded_own_limit(self, error: Exception, calls: LimitedCalls) -> bool:
        """Return whether the call that has raised `error` had its own ``timeout=``, and that has run out."""
        target = getattr(error, "actor", None), getattr(error, "method", None)
        if target not in calls:
            return False
        # Some errors come at once, so the time counts from the first call that has failed.
        return _is_over(self._failing_calls.setdefault(target, calls[target]), error)

    @property
    def _is_child(self) -> bool:
        message: Message | None = getattr(_unwrapped(self._call), "__ringcast_message__", None)
        return message is not None and message.options.resumable

    def _warn_of_new_child(self, failed: StepRecord) -> None:
        """Release 0.3 gave each further try the same failure, so a program from then may not expect a new child."""
        self._actor.log.warning(
            "a step's child has failed, and the next try starts a new child, which repeats all its steps",
            actor=self._actor.name,
            method=self._execution.message.name,
            step=failed.name,
            advice="if the child must not act twice, remove tries= here, and give it to the child's own steps",
        )

    def _has_done_nothing(self, error: Exception) -> bool:
        """Return whether the step is one call of ringcast's own, which has certainly not begun."""
        owner = getattr(_unwrapped(self._call), "__self__", None)
        is_ours = isinstance(owner, ActorRef) or type(owner).__module__.startswith("ringcast.")
        return is_ours and getattr(error, "certainty", None) is NOT_SENT

    async def _plan_repetition(self, step: ActiveStep, before: StepRecord, error: Exception) -> None:
        """Have a try made again without counting it. Saving that waits for this actor's store, if that is away."""
        actor = self._actor
        self._outages += 1
        what = "a step has met an actor or a store that is away, and is called again"
        actor.log.warning(what, actor=actor.name, step=before.name, error=str(error))
        is_function = step.is_outside and not self._has_done_nothing(error)
        pause = _pause_after(self._outages, LONGEST_PAUSE_OF_FUNCTION if is_function else LONGEST_PAUSE)
        await self._save_pause(step, before, pause)

    async def _plan_try(self, step: ActiveStep, failed: StepRecord, pause: float) -> None:
        actor = self._actor
        fields = {
            "method": self._execution.message.name,
            "step": failed.name,
            "tries": failed.tries,
            "error": failed.error,
        }
        self._execution.check_open(step)
        actor.log.warning("a step has failed, and is tried again", actor=actor.name, **fields)
        await self._save_pause(step, failed, pause)

    async def _save_pause(self, step: ActiveStep, record: StepRecord, seconds: float) -> None:
        self._execution.check_open(step)
        step.is_outside = False
        self._actor.wake()
        now = self._actor.now()
        await self._execution.save_open_step(
            step, record._replace(status=StepStatus.WAITING, due=now + seconds).timed(now, is_over=True)
        )

    # ---- a method --------------------------------------------------------------------------------

    async def _call_as_turn(self, step: ActiveStep, record: StepRecord) -> None:
        """Run a method of the actor in one transaction with its record."""
        execution, actor = self._execution, self._actor
        try:
            async with actor.exclusive_turn():
                execution.check_open(step)
                if actor.has_failed:
                    raise _Ending
                copies = ArgumentCopies(self._call, actor.instance, actor.store.codec)
                value = await self._limited(self._called(copies.call), record, False)
                if copies.has_lost_change(value):
                    self._warn_of_changed_copy(record)
                try:
                    execution.stage_finish(step, record.done(execution.encode_result(record, value)))
                except CodecError as error:
                    raise _Unstorable(error) from None
        except Exception:
            if not actor.is_sound:  # the next activation knows whether it was saved
                raise _Ending from None
            raise

    def _warn_of_changed_copy(self, record: StepRecord) -> None:
        actor = self._actor
        if self._execution.run.is_first_warning(getattr(_unwrapped(self._call), "__name__", "")):
            actor.log.warning(
                "a step has changed an argument, but a method gets copies, so its workflow does not see the change",
                actor=actor.name,
                method=self._execution.message.name,
                step=record.name,
                advice="return the changed value from the step, and use the step's result",
            )

    # ---- a handler of a durable actor ------------------------------------------------------------

    def _spent(self, step: ActiveStep, error: Exception) -> StepRecord:
        """Return the record of a try whose ask has raised. The other actor may remember that under the key."""
        message: Message = _unwrapped(self._call).__ringcast_message__
        record = step.record.tried()
        return record.with_next_attempt() if (message.options.resumable or self._once) and is_final(error) else record

    async def _ask(self, step: ActiveStep, id: str) -> Any:
        """Ask a durable actor under one key, again and again until its handler has answered."""
        execution, actor, call, turn = self._execution, self._actor, self._call, running_turn()
        assert isinstance(call, partial)
        assert turn is not None
        method: Any = call.func
        ref: ActorRef = method.__self__
        message: Message = method.__ringcast_message__
        options, target, is_child = ref._options, display(ref._type_name, ref._key), message.options.resumable
        has_own_key = bool(options and options.idempotency_key)
        keyed = ref if has_own_key else using(ref, idempotency_key=call_key(id, step.record.attempt))
        is_limited = bool(options and options.timeout) or bool(message.options.timeout and not is_child)
        item = execution.run.record_key(step.record.name)
        repeats = 0
        may_park = is_child and not is_limited and self._policy.timeout is None and execution.run.can_be_woken_by_child
        own_limit = LimitedCall(monotonic(), options.timeout) if options and options.timeout else None
        while True:
            ask = StepAsk(actor.row_name, item, may_park, step.record.is_parked, self._once, is_limited)
            turn.envelope.chain = () if has_own_key else ask.as_chain()
            with execution.run.child_wakeup(item) as woken:  # before the ask, whose answer the wake may overtake
                try:
                    if not is_child:
                        return await getattr(keyed, message.name)(*call.args, **call.keywords)
                    with execution.idle_tracker.waiting(step, StepWait(is_child=True, outlasts_activation=False)):
                        return await getattr(keyed, message.name)(*call.args, **call.keywords)
                except _AWAY as error:
                    if is_parking(error):
                        await self._wait_for_child(step, woken)
                        continue
                    if not _is_worth_asking_again(error, target, is_limited=is_limited):
                        raise
                    if own_limit is not None and _is_over(own_limit, error):
                        raise
                    if not (isinstance(error, CallTimeout) and is_child):
                        what = "a step has no answer from its actor, and asks again"
                        actor.log.warning(what, actor=actor.name, target=target, error=str(error))
            await asyncio.sleep(_pause_after(repeats := repeats + 1, LONGEST_PAUSE))
            await self._may_call()

    def cancel_child(self, step: ActiveStep) -> Coroutine[Any, Any, None] | None:
        """Return what cancels the step's child, if it may have one and the run was cancelled with its children."""
        execution, method = self._execution, _unwrapped(self._call)
        ref, message = getattr(method, "__self__", None), getattr(method, "__ringcast_message__", None)
        if not (isinstance(ref, ActorRef) and message is not None and message.options.resumable):
            return None
        if not (count := sum(one.children for one in cancellations(execution.run.records.values()))):
            return None
        id = step_id(execution.run.id, step.record.name)
        key = (ref._options and ref._options.idempotency_key) or call_key(id, step.record.attempt)

        async def cancel() -> None:
            try:
                await cancel_child(method, key, f"{id} {count}")
            except UnknownRun:  # it has not begun
                pass
            except RingcastError as error:
                what = "the child of a cancelled run could not be cancelled, and goes on"
                self._actor.log.warning(what, actor=self._actor.name, step=step.record.name, error=str(error))

        return cancel()

    async def _wait_for_child(self, step: ActiveStep, woken: asyncio.Future[None]) -> None:
        execution = self._execution
        execution.check_open(step)
        if not step.record.is_parked:
            await execution.save_open_step(step, step.record.parked()._replace(due=None))
        with execution.idle_tracker.waiting(step, StepWait(is_child=True), woken):
            await woken
        await self._may_call()


class _Ending(BaseException):
    """Ends a try without an outcome, which is left to the next activation."""


class _Unstorable(Exception):
    """Rolls back the turn of a step whose result cannot be stored. Its argument is the error."""


def _pause_after(repeats: int, longest: float) -> float:
    return min(0.05 * 2.0 ** min(repeats, 10), longest)


def _is_worth_asking_again(error: Exception, target: str, *, is_limited: bool) -> bool:
    """Return whether an ask has failed to reach the handler of `target`, or to bring back its answer."""
    actor = getattr(error, "actor", None)
    if is_final(error) or (isinstance(error, CallTimeout) and (is_limited or actor not in (None, target))):
        return False
    return not isinstance(error, StoreError) or actor is None or error.is_transient  # or else its turn is refused


def _is_over(call: LimitedCall, error: Exception) -> bool:
    """Return whether a call that has raised `error` has used up its time, or was refused because it would have."""
    is_refused_early = isinstance(error, MailboxFull) and error.place is not None
    return is_refused_early or monotonic() >= call.began + call.timeout


def _unwrapped(call: Callable[[], Any]) -> Any:
    return call.func if isinstance(call, partial) else call


class _Calling(AsTurn):
    """Runs a block as the code of a step. A move waits for it, unless it is an ask that can be made again."""

    __slots__ = ("_actor", "_execution", "_step", "limited_calls")

    def __init__(self, execution: Execution, step: ActiveStep, tries: int, id: str, *, is_keyed: bool) -> None:
        actor, run = execution.actor, execution.envelope
        assert isinstance(run.sink, Unanswered)
        sink = Unanswered(run.sink.peer, id, run.sink.caller, run.sink.run_id, tries, self._emit)
        envelope = Envelope(execution.message, sink=sink, trace=run.trace)
        super().__init__(actor.new_turn(AskingStep if is_keyed else Turn, envelope))
        self._actor = actor
        self._execution: Execution | None = execution
        self._step, step.calling = step, tries
        self.limited_calls: LimitedCalls = {}
        limited_calls.set(self.limited_calls)
        if not is_keyed:
            actor.begin_background_call(self._turn, step.task)

    def _emit(self, item: object) -> None:
        execution, name = self._execution, self._step.record.name
        if execution is None or asyncio._get_running_loop() is not execution.actor.loop:
            raise RuntimeError(
                f"emit() was called from another thread, or after the try of the step {name!r} has ended: let the "
                f"step's own coroutine emit, or a task that it awaits"
            )
        execution.run.feed().emit(name, item)

    def __exit__(self, *_: object) -> None:
        AsTurn.__exit__(self)
        execution, self._execution, self._step.calling = self._execution, None, 0
        if execution is not None and not execution.actor.is_serving:
            execution.run.release_streams()
        self._step.is_outside &= not self._step.record.is_open
        if type(self._turn) is Turn:
            self._actor.end_background_call(self._turn)
