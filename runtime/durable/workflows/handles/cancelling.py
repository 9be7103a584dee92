"""Saves the cancellation of one run, which a handle or an operator has asked for.

The request of a handle is a message, and normally gets its turn like any other. But a Stop button must not wait behind
a full mailbox while the run goes on. So at a busy actor it is saved with the runs' own records, which go first. It
still lets the earlier messages go ahead unless they take long, since one may be a signal that the run must see first.
"""

import asyncio
import math
from contextvars import Context
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, CallTimeout, NotAllowed, Unreachable

from .....actors.run_handle import ACTOR_IS_BUSY
from .....actors.run_operations import split_operation
from ....activation.messages.envelope import Envelope, key_of
from ....activation.messages.idempotency import IdempotentCall
from ...turn.transaction import transact
from ..history.format import cancellations
from ..history.records import Cancellation
from ..lifecycle.run import WorkflowRun
from .lookup import find_own_live_run
from .senders import is_from_member

if TYPE_CHECKING:
    from ..lifecycle.runner import WorkflowRunner

TOKEN_MAX = 100
"""The most characters in the token of a cancellation. It comes from the caller, and is stored."""

OVERTAKING_MAX = 100
"""The most cancellations that wait ahead of one actor's mailbox. Further ones queue, so that its bound still holds."""

EARLIER_MESSAGES_SECONDS = 10.0
"""A cancellation overtakes the earlier messages if they have taken this many seconds, or seem to need as many more."""

_SHORTEST_ESTIMATE = 0.5
"""The seconds for which those messages are watched before their pace is judged."""

_POLL = 0.01


def parse_request(arguments: Any) -> tuple[object, Cancellation] | None:
    """Return the run's id and the request from the arguments of ``cancel``, or None if they are malformed."""
    match arguments:
        case [id, bool(children), str(token)] if len(token) <= TOKEN_MAX:
            return id, Cancellation(children, token)
        case [id, bool(children), str(token), "force"] if len(token) <= TOKEN_MAX:
            return id, Cancellation(children, token, force=True)
        case _:
            return None


def refusal_of_force(runner: WorkflowRunner, call: Envelope) -> NotAllowed:
    """Return the error for a forced cancellation whose sender may not ask for that."""
    return NotAllowed(
        f"{runner.cell.name}.{call.message.name}: only a full member or an operator may cancel a run with force=True, "
        f"because that skips its compensation. Cancel it without force, or use `ringcast runs cancel --force`"
    )


def stage_cancel(runner: WorkflowRunner, run: WorkflowRun, request: Cancellation) -> bool:
    """Add the cancellation of a run to the open transaction. Return False instead if it has ended.

    A failed run that waits for an operator counts as ended, unless the request is forced.
    """
    table = runner.table
    # A handle sends its request again if the reply was lost. That must not count as a second cancellation.
    if request.token and request in cancellations(table.records(run)):
        return True
    # Its end is saved or staged, its handler has ended, or it was cancelled by force already.
    if table.header(run) is None or runner.finisher.is_ending(run) or run.is_forced:
        return False
    if run.header.error is not None and not request.force:
        return False
    table.stage_cancellation(run, request)
    if run.blocked_reason is not None and not request.force:
        runner.actor.log.warning(
            "a blocked run is cancelled, but can compensate and end only with code that fits it",
            actor=runner.cell.name,
            method=run.header.method,
            id=run.id,
            advice=f"deploy such code, or end it without compensation: `ringcast runs cancel {run.id} --force`",
        )
    return True


async def cancel_in_turn(runner: WorkflowRunner, run: WorkflowRun, request: Cancellation, call: Envelope) -> bool:
    """Save the cancellation of a run in the turn of the message `call`. Return False if the run has ended."""

    async def stage() -> bool:
        return stage_cancel(runner, run, request)

    is_cancelled: bool = await transact(runner.cell, stage(), call)
    # An ordinary cancellation reaches the handler through the history. A forced one ends the run here.
    runner.end_if_forced(run)
    return is_cancelled


def cancel_ahead_of_mailbox(runner: WorkflowRunner, run: WorkflowRun, request: Cancellation) -> asyncio.Future[bool]:
    """Save a run's cancellation as soon as the actor's present turn ends. The run gets no outcome until then.

    Returns:
        A future for what `stage_cancel` has returned. It is cancelled if the activation ends first.
    """
    answer: asyncio.Future[bool] = runner.actor.loop.create_future()
    is_cancelled = False
    # The present turn may be a step of this very run. Its next step must not slip in before the cancellation.
    scheduler = None if run.execution is None else run.execution.scheduler
    if scheduler is not None:
        # While `holds` is above 0, the scheduler starts no step and delivers no step's outcome.
        scheduler.holds += 1

    def stage() -> None:
        nonlocal is_cancelled
        is_cancelled = stage_cancel(runner, run, request)

    def after_write(saved: asyncio.Future[None]) -> None:
        if scheduler is not None:
            scheduler.holds -= 1
            scheduler.check_soon()
        if saved.cancelled():
            answer.cancel()
            return
        runner.end_if_forced(run)
        if not answer.done():
            answer.set_result(is_cancelled)

    runner.writer.save(stage, run).add_done_callback(after_write, context=Context())
    # Further methods of the run may wait for their turns already, and `holds` does not stop those.
    runner.cell.hurry_turn(runner.writer)
    if request.force and run.execution is not None:
        # A method of this very run may hang in its turn, and nothing can be saved until that ends. The step's outcome
        # is queued behind the request, so no history has the one without the other.
        run.execution.interrupt_method_steps()
    return answer


class Overtaking:
    """Takes the requests of handles to cancel a run, if they would otherwise wait in one activation's mailbox."""

    def __init__(self, runner: WorkflowRunner) -> None:
        self._runner = runner
        self._waiting = 0

    def takes(self, envelope: Envelope) -> bool:
        """If a message that has just arrived cancels a live run, handle it ahead of the mailbox and return True.

        A request whose run is not found must wait its turn, because the call that starts the run may be queued.
        """
        runner = self._runner
        cell = runner.cell
        # A handle's request is named like "place#cancel".
        name, operation = split_operation(envelope.message.name)
        parsed = parse_request(envelope.args) if operation == "cancel" else None
        if parsed is None or runner.is_closed or not cell.life.is_serving or self._waiting >= OVERTAKING_MAX:
            return False
        id, request = parsed
        # The following get an ordinary turn, which deals with the idempotency key, or refuses the forced cancellation.
        if isinstance(envelope.reply_to, IdempotentCall):
            return False
        try:
            if request.force and not is_from_member(runner, envelope):
                return False
        except Unreachable:
            return False
        run = find_own_live_run(runner, cell.actor_class.actor.messages[name], id, envelope)
        if run is None:
            return False
        self._waiting += 1
        if cell.waiting and not request.force:
            saving = self._cancel_behind_earlier_messages(run, request)
        else:
            saving = cancel_ahead_of_mailbox(runner, run, request)
        runner.actor.background(self._answer(envelope, saving))
        return True

    def _cancel_behind_earlier_messages(self, run: WorkflowRun, request: Cancellation) -> asyncio.Future[bool]:
        """Like `cancel_ahead_of_mailbox`, but give the messages that are waiting now some time to go first."""
        runner = self._runner
        cell = runner.cell
        answer: asyncio.Future[bool] = runner.actor.loop.create_future()
        if cell.parked:
            last, _ = next(reversed(cell.parked.values()))
        else:
            assert cell.queue is not None, "some message is waiting"
            last = cell.queue[-1]
        earlier = cell.waiting
        scheduler = None if run.execution is None else run.execution.scheduler
        if scheduler is not None:
            scheduler.holds += 1  # The run begins no step meanwhile.

        async def wait_and_cancel() -> None:
            try:
                await self._wait_for_message(last, earlier)
                if not runner.is_closed:
                    saving = cancel_ahead_of_mailbox(runner, run, request)
                    await asyncio.wait([saving])
                    if not saving.cancelled():
                        answer.set_result(saving.result())
            finally:
                answer.cancel()
                if scheduler is not None:
                    scheduler.holds -= 1
                    scheduler.check_soon()

        runner.actor.background(wait_and_cancel())
        return answer

    async def _wait_for_message(self, last: Envelope, earlier: int) -> None:
        """Wait until `last`, the last of `earlier` waiting messages, has been handled, unless that would take long."""
        runner = self._runner
        cell = runner.cell
        key = key_of(last)
        began = monotonic()
        while not runner.is_closed and (cell.current is last or key in (cell.parked or ()) or cell.is_queued(key)):
            waited = monotonic() - began
            left = max(min(cell.waiting, earlier), 1)  # If later messages have arrived, this is too high.
            seconds_left = waited * left / (earlier - left + 1)
            if waited >= _SHORTEST_ESTIMATE and max(seconds_left, waited) > EARLIER_MESSAGES_SECONDS:
                return
            await asyncio.sleep(_POLL)

    async def _answer(self, envelope: Envelope, saving: asyncio.Future[bool]) -> None:
        """Answer a request when it is saved, or else, in good time, with an error after which its handle asks again."""
        cell = self._runner.cell
        reply_to = envelope.reply_to
        assert reply_to is not None
        saving.add_done_callback(self._stop_counting)
        store_failures = cell.store.failures.count
        seconds_left = envelope.deadline - monotonic()
        await asyncio.wait([saving], timeout=None if seconds_left == math.inf else max(seconds_left / 2, 0))

        name = f"{cell.name}.{split_operation(envelope.message.name)[0]}"
        if saving.cancelled():
            what = f"{name}: the activation ended before the cancellation was confirmed as saved; cancel the run again"
            reply_to.fail(envelope.number, cell.error(Unreachable, envelope.message, what, MAYBE_EXECUTED))
        elif saving.done():
            reply_to.reply(envelope.number, saving.result())
        else:
            what = f"{name}: a cancellation is not saved yet. It will be, when the actor's current turn has ended"
            error = cell.error(CallTimeout, envelope.message, what, MAYBE_EXECUTED)
            # No call to the store has failed meanwhile, so tell the handle that only a long turn is in the way.
            if cell.store.failures.count == store_failures:
                vars(error)[ACTOR_IS_BUSY] = True
            reply_to.fail(envelope.number, error)

    def _stop_counting(self, _: object) -> None:
        self._waiting -= 1
