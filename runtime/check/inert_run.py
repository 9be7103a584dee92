"""Subclasses of `ActorHost` and `RunHost` on which the real engine can replay a run, but cannot act.

Before a step calls anything, the engine waits for the node's lease. This host never has one. No alarm rings, and no
wait ends. What the engine records stays in memory, and a new outcome of a step is never confirmed as saved, so the
handler never gets one. The base classes document each member.
"""

import asyncio
import random
import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import Context
from typing import Any, cast

from ringcast._timing.clock import unix_time
from ringcast.errors import CallError, Certainty

from ...actors.messages import Message
from ...actors.step_policy import StepPolicy
from ...actors.turn import Turn
from ..activation.context.conditions import Condition, evaluate_condition
from ..activation.messages.envelope import Envelope
from ..durable.rows.printable import printable
from ..durable.workflows.actor_host import ActorHost
from ..durable.workflows.history.records import STEP, RunExtras, StepRecord, StepStatus, StoredRun
from ..durable.workflows.history.unsaved_steps import UnsavedSteps
from ..durable.workflows.replay.execution import Execution
from ..durable.workflows.replay.run_host import Change, DeviationKind, ExecutionHandover, RunHost
from ..durable.workflows.steps.calls import StepCall
from ..durable.workflows.steps.locks import RunLocks
from ..durable.workflows.steps.workflow_api import WorkflowApi
from .declared_types import result_problems
from .inert_actor import InertCell
from .report import CheckProblem

_JITTER = random.Random(0)


class InertWaits:
    """Stands in for the node's alarms and the actor's conditions. It evaluates each condition once, and ends no wait.

    Attributes:
        error: The exception of a condition, if one has raised.
    """

    def __init__(self) -> None:
        self.error: Exception | None = None

    def add(self, condition: Condition) -> asyncio.Future[Any]:
        try:
            Context().run(evaluate_condition, condition)  # outside any turn, where the state may be read
        except Exception as error:
            self.error = error
        return asyncio.get_running_loop().create_future()

    def _ignore(self, *args: object) -> None:
        pass

    expire = remove = call_at = cancel = _ignore


class InertActorHost(ActorHost):
    """The `ActorHost` of one execution.

    Attributes:
        waits: Its alarms and conditions.
        handler_error: The exception with which the handler has ended, if any.
    """

    epoch: Any = 0
    row_name: Any = ""
    is_serving: Any = True
    is_shutting_down: Any = False
    is_sound: Any = True
    has_failed: Any = False
    is_ready: Any = False

    def __init__(self, cell: InertCell) -> None:
        self.loop = asyncio.get_running_loop()
        self.log = cell.host.log
        self.rng = _JITTER
        self.waits = InertWaits()
        self.store: Any = cell.host.store
        self.alarms: Any = self.waits
        self.handler_error: Exception | None = None
        self._cell: Any = cell  # It lacks all that only a step which executes would need.

    async def wait_for_lease(self) -> bool:
        never: asyncio.Future[bool] = self.loop.create_future()
        return await never

    def background(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        work.close()
        return self.loop.create_task(asyncio.sleep(0), context=Context())

    def invoke(self, call: Envelope) -> Awaitable[Any]:
        """Call the handler with its carried variables, but without middleware, which may have effects."""
        carry = self._cell.host.carry
        invoke = self._call_handler if carry is None else carry.around(self._call_handler)
        return cast("Awaitable[Any]", invoke(self._cell, call))

    async def _call_handler(self, cell: object, call: Envelope, /) -> Any:
        assert call.message.function is not None
        try:
            return await call.message.function(self.instance, *call.args, **(call.kwargs or {}))
        except Exception as error:
            self.handler_error = error
            raise

    def now(self) -> float:
        return unix_time()

    def error[ErrorT: CallError](self, kind: type[ErrorT], handler: Message, text: str, certainty: Certainty) -> ErrorT:
        return kind(text, certainty=certainty, actor=self.name, method=handler.name, node=self.node_id)

    def new_turn[TurnT: Turn](self, kind: type[TurnT], envelope: Envelope, *fields: Any) -> TurnT:
        return kind(self._cell, 0, envelope, *fields)

    def conditions(self) -> Any:
        return self.waits

    def wake(self) -> None:
        pass


class InertRunHost(RunHost):
    """The `RunHost` of one execution.

    Attributes:
        execution: The execution that uses this host. It must be set before the handler starts.
        unsaved_count: How many changes have yet to be applied to the history in memory.
        wants_restart: Whether the engine has asked for a new execution, as it does after a look-ahead.
        has_ended: Whether the handler has returned, raised or continued as new.
        error: The exception with which the run would end, if any.
        blocked_reason: Why the run would be blocked, if it would.
        deviations: Where the code has departed from the history, each with the name of the step.
    """

    execution: Execution
    may_continue: Any = True
    has_events: Any = False
    can_be_woken_by_child: Any = False

    def __init__(self, run: StoredRun, handover: ExecutionHandover) -> None:
        self.id = run.id
        self.records = dict(run.records)
        self.unsaved_steps = UnsavedSteps()
        self.forces_replay = False
        self._handover = handover
        self._extras = run.extras
        self._last_order = run.last_order
        self.wants_restart = False
        self.unsaved_count = 0
        self.has_ended = False
        self.error: BaseException | None = None
        self.blocked_reason: str | None = None
        self.deviations: list[tuple[DeviationKind, str]] = []

    @property
    def handover(self) -> ExecutionHandover:
        return self._handover

    @property
    def extras(self) -> RunExtras:
        return self._extras

    def save_soon(self, change: Change) -> None:
        self.save(change)

    def save(self, change: Change) -> asyncio.Future[None]:
        loop = asyncio.get_running_loop()
        saved: asyncio.Future[None] = loop.create_future()

        def apply() -> None:
            self.unsaved_count -= 1
            change()
            if not saved.done():
                saved.set_result(None)

        self.unsaved_count += 1
        loop.call_soon(apply, context=Context())
        return saved

    def stage_record(self, record: StepRecord, order: float | None = None) -> None:
        # The replay ends at a new outcome of a step. Timers, locks and notes may lie on its way through the history.
        if not (record.is_open or record.is_internal):
            return
        if order is None:
            self._last_order += 1
            order = self._last_order
        record = record.numbered(order)
        self.records[record.name] = record
        if not record.is_open:
            self.execution.outcome_saved(record)

    def stage_extras(self, *, need: str | None = None, **changes: Any) -> None:
        self._extras = self._extras._replace(**changes)

    def record_key(self, name: str) -> str:
        return self.step_id(name)

    def finish(self, result: Any, error: BaseException | None) -> None:
        self.has_ended = True
        self.error = error

    def continue_as_new(self, call: bytes, delivered_until: float, *, is_cancellation_pending: bool) -> None:
        self.has_ended = True

    def block(self, reason: str) -> None:
        self.blocked_reason = reason
        self.execution.evict()

    def restart(self) -> None:
        self.wants_restart = True

    def report_deviation(self, kind: DeviationKind, step: str) -> None:
        self.deviations.append((kind, step))

    def is_first_warning(self, topic: str) -> bool:
        return False

    def began_waiting(self) -> None:
        pass

    def release_streams(self) -> None:
        pass


class InertWorkflowApi(WorkflowApi):
    """The workflow operations that a handler can call during ``ringcast check``.

    Attributes:
        handled_errors: For each step without a record that was reached in an ``except`` or a ``finally``, the
            exception that was being handled. So a saga that would start to compensate shows its reason.
        result_problems: The recorded results that differ from the annotations of their steps' functions.
    """

    def __init__(self, execution: Execution) -> None:
        super().__init__(execution)
        self.locks = _InertLocks(execution)
        self.handled_errors: dict[str, BaseException] = {}
        self.result_problems: list[CheckProblem] = []

    def step(
        self, name: str, call: Callable[[], Any], policy: StepPolicy, kind: type[StepCall] = StepCall
    ) -> Coroutine[Any, Any, Any]:
        error = sys.exception()
        if isinstance(error, Exception) and printable(name) not in self._execution.run.records:
            self.handled_errors[name] = error
        step = super().step(name, call, policy, kind)
        execution = self._execution
        record = execution.run.records.get(name)
        if record is not None and record.kind == STEP and record.status == StepStatus.DONE:
            self.result_problems += result_problems(call, lambda: execution.decode_result(record.outcome), name)
        return step


class _InertLocks(RunLocks):
    """Grants each lock and limiter at once, without asking the cluster."""

    async def pay(self, what: str, enter: object) -> None:
        await super().pay(what, _do_nothing)

    async def take(self, what: str, enter: object, *, is_lock: bool = True) -> int:
        return await super().take(what, _first_fence, is_lock=is_lock)

    async def release(self, what: str, leave: object, *, has_entered: bool = True) -> None:
        await super().release(what, _do_nothing, has_entered=has_entered)


async def _do_nothing() -> None:
    pass


async def _first_fence() -> int:
    return 1
