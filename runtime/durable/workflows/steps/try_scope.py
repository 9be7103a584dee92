"""`TryScope`: what surrounds the application's code during one try of a step."""

from ringcast.interpreter.event_loop import running_loop

from .....actors.call_limits import LimitedCalls, limited_calls
from .....actors.messages import concurrency_of
from .....actors.turn import AskingStep, Turn
from ....activation.messages.delivery import WorkflowReplyTarget
from ....activation.messages.envelope import Envelope
from ..replay.active_step import SAVED, ActiveStep
from ..replay.as_turn import AsTurn
from ..replay.execution import Execution


class ActivationEnding(BaseException):
    """Ends a try without an outcome, because the activation is ending. The next activation makes the try again.

    It is no `Exception`, so that it is never recorded as a failure of the step.
    """


async def wait_until_may_call(execution: Execution) -> None:
    """Wait until the node holds its lease. Raise `ActivationEnding` if the run may not continue in this activation."""
    has_lease = await execution.actor.wait_for_lease()
    if not (has_lease and execution.may_continue):
        raise ActivationEnding


class TryScope(AsTurn):
    """A ``with`` block in which code runs as one try of a step.

    Inside it, ``context.message_id`` is the step's id, ``emit`` works, and actors may be called. A move of the actor
    waits for the block, unless the step is an ask of a durable actor, which the next activation can simply make again.

    Attributes:
        limited_calls: The calls with their own ``timeout=`` that the block has made. Refs report them through the
            context variable of the same name. A step waits out an outage, but not beyond such a call's own limit.
    """

    __slots__ = ("_actor", "_execution", "_step", "limited_calls")

    def __init__(
        self, execution: Execution, step: ActiveStep, try_number: int, *, is_durable_ask: bool, has_timeout: bool
    ) -> None:
        actor = execution.actor
        run_call = execution.envelope
        assert isinstance(run_call.reply_to, WorkflowReplyTarget)
        # Nobody waits for a reply here, so the reply target is a `WorkflowReplyTarget`, which only describes the call.
        # `context` and `current_run()` read the caller, the step's id and the number of the try from it.
        reply_to = WorkflowReplyTarget(
            run_call.reply_to.peer,
            execution.run.step_id(step.record.name),
            run_call.reply_to.caller,
            run_call.reply_to.run_id,
            try_number,
            self._emit,
            finishes_before_move=has_timeout or concurrency_of(run_call.message) is not None,
        )
        envelope = Envelope(execution.message, reply_to=reply_to, trace=run_call.trace)
        super().__init__(actor.new_turn(AskingStep if is_durable_ask else Turn, envelope))
        self._actor = actor
        self._execution: Execution | None = execution
        """None after the block. A task that the step has left behind may keep this object alive."""
        self._step = step
        step.calling = try_number
        self.limited_calls: LimitedCalls = {}
        limited_calls.set(self.limited_calls)
        if not is_durable_ask:
            actor.begin_background_call(self._turn, step.task)

    def _emit(self, item: object) -> None:
        """Give an item to the run's followers, as `Context.emit` does inside the block."""
        execution = self._execution
        name = self._step.record.name
        if execution is None or running_loop() is not execution.actor.loop:
            raise RuntimeError(
                f"emit() was called from another thread, or after the attempt of the step {name!r} has ended: "
                "let the step's own coroutine emit, or a task that it awaits"
            )
        execution.run.feed().emit(name, item)

    def __exit__(self, *_: object) -> None:
        """End the try, and stop holding up an activation that wants to end."""
        AsTurn.__exit__(self)
        execution = self._execution
        step = self._step
        self._execution = None
        step.calling = 0
        if execution is not None and not execution.actor.is_serving:
            execution.run.release_streams()  # They were left open only so that followers got this try's items.
        if step.record.is_open:
            step.is_outside = False  # The function has left no result that would be worth saving.
        # The ask of a durable actor has another class of turn, and was never counted as a call for which a move waits.
        if type(self._turn) is Turn:
            self._actor.end_background_call(self._turn)
            if execution is not None and step.phase is SAVED:
                execution.run.allow_move(self._turn.number)
        # The turn's reply target refers back to this object. Only the garbage collector would free that cycle, and the
        # step.
        del self._turn
