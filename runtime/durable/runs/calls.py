"""`StepCall`: makes the tries of one step, in the way that suits what it calls.

* A method of the actor runs as a turn, and is saved with the step's record.
* A handler of another durable actor is asked with the step's id as the idempotency key.
* Anything else is called outside any turn. With ``once``, its beginning is saved first.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.errors import (
    MAYBE_EXECUTED,
    CallTimeout,
    CodecError,
    MailboxFull,
    NodeStopped,
    StepInterrupted,
    StoreError,
    Unreachable,
)

from ....actors.messages import Message
from ....actors.method_names import own_message
from ....actors.ref import ActorRef, display
from ....actors.turn import Turn, running_turn, set_turn
from ....actors.verbs import using
from ...activation.delivery import Unanswered
from ...activation.envelope import Envelope
from ...activation.explicit_turn import ExplicitTurn
from .records import Record, Status, step_id

if TYPE_CHECKING:
    from .steps import Pass

LONGEST_PAUSE = 2.0
"""Seconds at most before a try is repeated that its actor's node or the store has cut short."""


class StepCall:
    """One step of one pass."""

    __slots__ = ("_call", "_cell", "_once", "_pass", "_tries")

    def __init__(self, of: Pass, call: Callable[[], Any], tries: int, once: bool) -> None:
        """See `Context.step`. `call` has its arguments."""
        self._pass, self._cell, self._call, self._tries, self._once = of, of.cell, call, tries, once

    async def perform(self, record: Record) -> Record:
        """Take the step from its last record to its end, and return the saved record of that."""
        cell, name = self._cell, record.name
        if record.status == Status.BEGUN or (self._once and record.status == Status.ABANDONED):
            what = (
                f"{self._pass.name}: its step {name!r} was cut off by a crash or a move, and may have taken effect. "
                f"It has once=True, so it does not run again: find out what happened, in a further step"
            )
            return await self._pass.finish(
                self._pass.failed(record, cell.error(StepInterrupted, self._pass.message, what, MAYBE_EXECUTED))
            )
        if record.due is not None:
            await self._pass.rest(record, None, is_new=False)
        while True:
            try:
                record = await self._try(record.tried())
            except _Ending:  # the try has let go of the actor, or the end would wait for it
                await self._pass.stay()
            if not record.is_open:
                return record
            await self._pass.rest(record, None, is_new=False)

    async def _try(self, record: Record) -> Record:
        """Make one try, and save its outcome. The record stays open if another try is to follow."""
        cell, call, id = self._cell, self._call, step_id(self._pass.run.id, record.name)
        if not (cell.life.is_serving and cell.is_sound and cell.host.gate.is_open):
            await self._may_call()
        self._pass.check_open(record.name)
        owner = getattr(function := _unwrapped(call), "__self__", None)
        is_turn = owner is cell.actor and not _holds_no_turn(own_message(cell.kind.actor, cell.actor, function))
        is_keyed = isinstance(owner, ActorRef) and _takes_key(getattr(function, "__ringcast_message__", None))
        with _Calling(self._pass, record, id, holds_actor=not is_keyed):
            if self._once and not (is_turn or is_keyed):
                await self._pass.save(record._replace(status=Status.BEGUN))
            try:
                if is_turn:
                    return await self._call_as_turn(record)
                value = await (self._ask(id) if is_keyed else self._called())
            except _Unstorable as unstorable:
                ended = self._pass.failed(record, unstorable.args[0])
            except Exception as error:
                ended = self._pass.failed(record, error)
                if record.tries < self._tries:
                    return await self._plan_try(ended)
            else:
                try:
                    ended = record.done(self._pass.packed(record, value))
                except CodecError as error:
                    ended = self._pass.failed(record, error)
            return await self._pass.finish(ended)

    async def _called(self) -> Any:
        try:
            value = self._call()
            return await value if inspect.isawaitable(value) else value
        except asyncio.CancelledError as cancelled:
            if self._pass.is_cut_off or (task := asyncio.current_task()) is None or task.cancelling():
                raise
            # Otherwise the step would count as given up by its handler, and each later pass would wait at it.
            what = "a step raised CancelledError, although nobody has cancelled it: did it await a cancelled task?"
            raise RuntimeError(what) from cancelled

    async def _may_call(self) -> None:
        """Wait for the lease. Raise `_Ending` if the activation ends, unless an ask would not find the run again."""
        cell = self._cell
        if not cell.host.gate.is_open:
            try:
                await cell.host.lease_watch.permit()
            except Unreachable:
                cell.retire("moved")
        is_finishing = cell.life.is_graceful and self._pass.run.head.key is None and self._pass.run.is_awaited
        if not (cell.is_sound and cell.host.gate.is_open and (cell.life.is_serving or is_finishing)):
            raise _Ending

    async def _plan_try(self, failed: Record) -> Record:
        cell = self._cell
        self._pass.check_open(failed.name)
        pause = cell.kind.actor.options.supervision.backoff.delay(failed.tries, cell.host.rng)
        fields = {"method": self._pass.message.name, "step": failed.name, "tries": failed.tries, "error": failed.error}
        cell.host.log.warning("a step has failed, and is tried again", actor=cell.name, **fields)
        record = failed._replace(status=Status.WAITING, due=cell.host.dates.now() + pause)
        await self._pass.save(record)
        return record

    async def _call_as_turn(self, record: Record) -> Record:
        """Run a method of the actor in one transaction with its record. A store that is away is waited for."""
        cell, name, repeats = self._cell, record.name, 0
        while True:
            failures = cell.store.failures.count
            try:
                with self._pass.finishing(name):
                    async with ExplicitTurn(cell):
                        self._pass.check_open(name)
                        value = await self._called()
                        try:
                            done = record.done(self._pass.packed(record, value))
                        except CodecError as error:
                            raise _Unstorable(error) from None
                        self._pass.stage_finish(done)
                return done
            except Exception as error:
                if not cell.is_sound:  # the next activation knows whether it was saved
                    self._pass.put_away()
                    raise asyncio.CancelledError from None
                if not isinstance(error, StoreError) or cell.store.failures.count == failures:
                    raise
            await self._pause(repeats := repeats + 1)

    async def _ask(self, id: str) -> Any:
        """Ask a durable actor with the step's id as the key, again and again until its handler has answered."""
        call = self._call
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
                if isinstance(error, StoreError) and error.actor and not error.is_transient:  # its turn is refused
                    raise
                if not (isinstance(error, CallTimeout) and message.options.resumable):
                    what = "a step has no answer from its actor, and asks again"
                    self._cell.host.log.warning(what, actor=self._cell.name, target=target, error=str(error))
            await self._pause(repeats := repeats + 1)

    async def _pause(self, repeats: int) -> None:
        await asyncio.sleep(min(0.05 * 2 ** min(repeats, 8), LONGEST_PAUSE))
        await self._may_call()


class _Ending(BaseException):
    """Ends a try without an outcome, which is left to the next activation."""


class _Unstorable(Exception):
    """Rolls back the turn of a step whose result cannot be stored. Its argument is the error."""


def _unwrapped(call: Callable[[], Any]) -> Any:
    return call.func if isinstance(call, partial) else call


def _holds_no_turn(message: Message | None) -> bool:
    return message is not None and (message.options.background or message.options.resumable)


def _takes_key(message: Message | None) -> bool:
    """Return whether a message is saved with its reply, or changes nothing, so that it may be asked again."""
    return message is not None and message.is_transaction and not message.streams


class AsTurn:
    """Runs a block as the code of a turn."""

    __slots__ = ("_outer", "_turn")

    def __init__(self, turn: Turn) -> None:
        """Prepare to replace the running turn."""
        self._turn, self._outer = turn, running_turn()

    def __enter__(self) -> None:
        """Make the turn the running one."""
        set_turn(self._turn)

    def __exit__(self, *_: object) -> None:
        """Go back to the outer turn."""
        if running_turn() is self._turn:  # the garbage collector closes a coroutine in another context
            set_turn(self._outer)


class _Calling(AsTurn):
    """Runs a block as the code of a step. A move waits for one that `holds_actor`."""

    __slots__ = ("_holds_actor", "_name", "_pass")

    def __init__(self, of: Pass, record: Record, id: str, *, holds_actor: bool) -> None:
        cell, run = of.cell, of.envelope
        assert isinstance(run.sink, Unanswered)
        envelope = Envelope(of.message, sink=Unanswered(run.sink.peer, id, run.sink.caller), trace=run.trace)
        cell.number += 1
        self._turn, self._outer = Turn(cell, cell.number, envelope), running_turn()
        self._pass, self._name, self._holds_actor = of, record.name, holds_actor
        of.calling[record.name] = record.tries
        if holds_actor:
            cell.add_side_turn(cell.number, envelope, of.tasks[record.name])

    def __exit__(self, *_: object) -> None:
        AsTurn.__exit__(self)
        del self._pass.calling[self._name]
        if self._holds_actor:
            self._pass.cell.end_side_turn(self._turn.number)
