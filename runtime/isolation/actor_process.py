"""`ActorProcess`: the node's end of the process of an isolated actor; `inside.actor_main` is the other.

A turn on the node lasts until the process has replied, even if it is cancelled. The cancellation is passed on instead,
so that the handler cleans up before the next turn begins.

A handler that blocks cannot be cancelled. Its process is killed if the handler is past its own timeout, or if the
activation has to end. The process confirms a cancellation, so one whose loop still runs gets time to clean up.

For a handler that has been answering at once, the node waits without leaving for its event loop. That costs less than
the trip through the loop, and the replies to a burst of calls then leave the node together.

Rejected: sending the queued calls ahead. That would be faster still, but they could no longer be cancelled, expire, or
outlast a failure. Killing the process whenever its call is cancelled, which would let any reader that leaves a stream
unload a model.
"""

import asyncio
import math
from collections.abc import AsyncIterator
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import CallError, CallTimeout, CodecError

from ..activation.context.activation_context import ActivationContext, caller_of
from ..activation.context.timers import CellTimer
from ..activation.lifecycle.ending import CANCEL_TIMEOUT
from ..activation.tasks.runner import SLICE
from ..activation.turns.carry import names_of
from ..codec.deferred_imports import NotImported, import_in_thread, with_imports_in_thread, without_imports
from ..workers.dedicated.links import ProcessLinks, RunningCall
from ..workers.dedicated.process import DedicatedProcess
from ..workers.dedicated.requests import UNNUMBERED, PackedCall, Reply, reason_of
from ..workers.execution import Dedication
from ..workers.own_node.call_frames import CallReply
from ..workers.packing.packer import travelled_classes
from ..workers.payloads import Payload
from . import actor_protocol as protocol
from .inside.actor_main import ActorMain
from .linked_process import LinkedProcess

if TYPE_CHECKING:
    from ...actors.reminders import Cron
    from ..activation.cell import Cell
    from ..activation.messages.envelope import Envelope

FOR_AN_ACTOR = Dedication(ActorMain, job_kind="", has_loop=True)

Cancellation = tuple[Any, ...]
"""The arguments of a `CancelledError`. The error itself would form a cycle with each frame that holds it."""

_NO_ARGUMENTS: PackedCall = (UNNUMBERED, None, None, None)

YIELD_SECONDS = 1.0
"""How long an overdue handler may keep its event loop from getting the cancellation. It then has `CANCEL_TIMEOUT`."""

QUICK_TURNS = 4
"""After so many quick turns of a handler in a row, the node waits for its next one without leaving for its loop."""

SPARE_TIMERS = 16
"""The timers that are over are forgotten when there are so many more of them than of others."""


class ContextRequests(ActivationContext):
    """Does on the node what an isolated actor has asked of its `Context`.

    The process calls the async methods as operations of `OwnActor`.
    """

    __slots__ = ("_timers", "_timers_max")

    def __init__(self, cell: Cell) -> None:
        super().__init__(cell)
        self._timers: dict[int, CellTimer] = {}
        """By the numbers that the process has given them."""
        self._timers_max = SPARE_TIMERS

    async def saved_checkpoint(self, default: object) -> tuple[Any, ...]:
        """Return a tuple with the checkpoint, or an empty one if there is none. `default` is only a copy."""
        value = await self.last_checkpoint(default)
        return () if value is default else (value,)

    async def fetch_file(self, handle: str) -> None:
        """Bring a kept value to this node, from where the process maps it."""
        await self._cell.host.task_service.fetch_file(handle)

    def set_timer(self, number: int, name: str, first: float, every: float | Cron | None, args: tuple[Any]) -> None:
        """Start a timer for the handler `name`, which the process has checked."""
        if len(self._timers) >= self._timers_max:
            self._timers = {known: timer for known, timer in self._timers.items() if not timer.is_over}
            self._timers_max = 2 * len(self._timers) + SPARE_TIMERS
        timer = CellTimer(self._cell, first, every, self._cell.actor_class.actor.messages[name], args)
        self._timers[number] = timer
        timer.start()

    def cancel_timer(self, number: int, withdraw: bool) -> None:
        if number in self._timers:
            self._timers[number].cancel(withdraw=withdraw)


class ActorProcess(LinkedProcess):
    """Runs the turns of one activation in its process."""

    def __init__(self, process: DedicatedProcess, cell: Cell, links: ProcessLinks) -> None:
        """Link a new process to an activation. `start` must be awaited next."""
        super().__init__(cell.actor_class.actor.cls.__qualname__, process, cell, links, cell.name)
        self._close_seconds = CANCEL_TIMEOUT + self._host.supervision.stop_timeout_of(cell)
        self._context = ContextRequests(cell)
        self._has_started = False
        self._sent_classes: list[type] = []
        """Keeps those of the start alive, because the process refers to them without sending them back."""
        self._reply: Reply | None = None
        self._has_news: asyncio.Future[None] | None = None
        """What the running request awaits. It completes with a reply, and with the end of the process."""
        self._overdue_at = math.inf
        """The time on the process's clock from which a cancelled request has to end."""
        self._has_yielded = False
        """Whether the process has got that cancellation."""
        self._quick_turns: dict[str, int] = {}
        """For each handler, how many of its latest turns were quick."""
        self._has_called = False
        """Whether the process has begun a call since the latest request."""
        process.worker.calls.own_actor = self._context
        process.worker.listen(self._on_message)

    # ---- turns -----------------------------------------------------------------------------------

    async def start(self) -> None:
        """Run the constructor and `on_start`."""
        cell = self._cell
        context = self._context
        facts = protocol.ActorFacts(
            cell.name,
            context.key,
            context.me,
            context.parent,
            context.node_id,
            context.epoch,
            context.replica,
            context.device,
            names_of(self._host.router.carry),
        )
        args, kwargs = ((), {}) if cell.spawn_state is None else (cell.spawn_state.args, cell.spawn_state.kwargs)
        call = self._pack("__init__", cell.actor_class.actor.cls, (facts, *args), kwargs)
        self._sent_classes = travelled_classes()
        self.process.classes = {}
        self._state = "open"  # Even after a failed start, it may have context managers to exit.
        await self._run_hook("on_start", protocol.START, call)
        if self._cause is not None or self.process.gone.done():
            raise self._error()
        self._has_started = True

    async def handle(self, envelope: Envelope, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Run a handler, and return its result or raise its exception."""
        message = envelope.message
        name = message.name
        kind = protocol.TELL if envelope.reply_to is None else protocol.ASK
        fields = self._turn_fields(envelope)
        call = self._pack(name, None, args, kwargs) if args or kwargs else _NO_ARGUMENTS
        await self._begin(name, kind, call, *fields)
        try:
            quick_turns = self._quick_turns.pop(name, 0)
            # With many busy actors, the loop has other work meanwhile, and their processes run in parallel.
            if quick_turns >= QUICK_TURNS and self._host.runners.share() == SLICE:
                self.process.worker.wait_briefly()
                if self._reply is None:
                    quick_turns = 0
            reply, cancellation = await self._receive(message.options.timeout)
            if reply[0] == protocol.RETURNED_QUICKLY and not self._has_called:
                self._quick_turns[name] = quick_turns + 1
            return await self._outcome(reply, cancellation)
        finally:
            self._finish()

    async def stream(self, envelope: Envelope, args: tuple[Any, ...], kwargs: dict[str, Any]) -> AsyncIterator[Any]:
        """Run a handler that streams. It computes each item when that is requested."""
        name = envelope.message.name
        limit = envelope.message.options.timeout
        fields = self._turn_fields(envelope)
        await self._begin(name, protocol.STREAM, self._pack(name, None, args, kwargs), *fields)
        is_open = False
        try:
            while True:
                reply, cancellation = await self._receive(limit)
                is_open = reply[0] == protocol.ITEM
                if not is_open:
                    await self._outcome(reply, cancellation)
                    return
                if cancellation is not None:
                    self.process.discard(reply[1])
                    raise asyncio.CancelledError(*cancellation)
                yield await self._outcome(reply, None)
                is_open = False
                self._continue_stream(name, is_wanted=True)
        finally:
            try:
                if is_open and not self.process.is_ending:
                    self._continue_stream(name, is_wanted=False)
                    await self._outcome(*await self._receive(limit))
            finally:
                self._finish()

    async def stop(self, reason: str) -> None:
        """Run `on_stop`, unless the process has ended."""
        if self._is_usable:
            await self._run_hook("on_stop", protocol.STOP, None, reason)

    async def _exit(self) -> None:
        try:
            if not self.process.is_ending:
                await self._run_hook(self._exit_name, protocol.EXIT, None)
        except Exception as error:
            self._host.log.error("a context manager of an actor failed", actor=self._cell.name, exc_info=error)
        self.process.retire()

    # ---- requests --------------------------------------------------------------------------------

    def _turn_fields(self, envelope: Envelope) -> tuple[object, ...]:
        """Return what follows the call in the request for a handler."""
        tracer = self._host.tracer
        enter_span = None if tracer is None else tracer.context_for_process()
        return envelope.message.name, caller_of(envelope), self.process.carried.packed(), enter_span

    def _pack(self, name: str, function: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> PackedCall:
        try:
            return self._pack_call(function, args, kwargs, loads_kept=False)
        except CodecError as error:
            what = "an argument" if function is None else "the class or an argument"
            raise CodecError(
                f"{self._cell.name}.{name} was not called, because {what} cannot be pickled for the actor's process: "
                f"{reason_of(error)}"
            ) from error

    async def _run_hook(self, name: str, kind: str, call: PackedCall | None, *fields: object) -> None:
        await self._begin(name, kind, call, *fields)
        try:
            await self._outcome(*await self._receive(None))
        finally:
            self._finish()

    async def _begin(self, name: str, kind: str, call: PackedCall | None, *fields: object) -> None:
        """Send a request. `_finish` must follow, unless this raises."""
        process = self.process
        try:
            if process.is_suspended:  # The request would count as running, so a revocation would kill the process.
                await process.wait_while_suspended()
            await self._lock.acquire()  # A middleware may run its handler twice at once.
        except BaseException:
            process.discard(*call or ())
            raise
        if not self._is_usable and (kind != protocol.EXIT or process.is_ending):
            self._lock.release()
            process.discard(*call or ())
            raise self._refusal(name)
        self.running = RunningCall(name, monotonic())
        self._has_called = False
        process.send(kind, call, *fields)

    def _continue_stream(self, name: str, *, is_wanted: bool) -> None:
        self.running = RunningCall(name, monotonic())
        self.process.worker.send((protocol.NEXT, is_wanted))

    def _finish(self) -> None:
        self._overdue_at = math.inf
        self._call_ended()
        self.process.forget_call()
        self._lock.release()

    async def _receive(self, limit: float | None) -> tuple[Reply, Cancellation | None]:
        """Wait for a reply. Return it with the cancellation that was passed on meanwhile, if any.

        `limit` is the timeout of the handler.
        """
        process = self.process
        cancellation = None
        timeout_at = math.inf if limit is None else process.clock() + limit
        is_too_early = self._has_called  # A call begins in a task, which a reply from `wait_briefly` would overtake.
        while (self._reply is None or is_too_early) and not process.gone.done():
            is_too_early = False
            self._has_news = self._host.loop.create_future()
            if self._reply is not None:
                self._host.loop.call_soon(self._wake)
            try:
                await self._has_news
            except asyncio.CancelledError as error:
                if self._host.runners.is_closed:
                    process.kill()
                    raise
                cancellation = error.args
                self._cancel(timeout_at)

        reply = self._reply
        self._reply = None
        if reply is not None:
            return reply, cancellation
        self._on_gone()  # The actor must have failed before it can take its next message.
        if cancellation is None or isinstance(self._error(), CallTimeout):
            raise self._error()
        raise asyncio.CancelledError(*cancellation)

    async def _outcome(self, reply: Reply, cancellation: Cancellation | None) -> Any:
        """Return the value in a reply, or raise what the handler has raised."""
        kind, payload = reply
        if kind in (protocol.RETURNED_QUICKLY, protocol.RETURNED, protocol.ITEM):
            return await self.process.packer.take_off_loop(payload)
        if kind == protocol.CANCELLED:
            raise asyncio.CancelledError(*cancellation or ())
        error = await with_imports_in_thread(self.process.packer.load_error, payload)
        if kind == protocol.EXITED:
            raise error.__cause__ if isinstance(error.__cause__, SystemExit) else SystemExit(str(error))
        try:
            raise error
        finally:
            del error  # Its traceback refers to this frame.

    # ---- cancellation ----------------------------------------------------------------------------

    def _cancel(self, timeout_at: float) -> None:
        """Cancel the running request, whose handler's own timeout ends at this time on the process's clock."""
        cell = self._cell
        now = self.process.clock()
        has_caller_left = cell.current is not None and cell.cancelling == cell.turn
        must_end = not cell.life.is_serving and not has_caller_left
        overdue_at = now if must_end else max(timeout_at, now)
        self.process.worker.send((protocol.CANCEL,))
        if overdue_at < self._overdue_at:
            self._overdue_at = overdue_at
            self._has_yielded = False
            self._cancel_timer()
            self._limit_call("" if must_end else "timeout", overdue_at - now + YIELD_SECONDS)

    def _time_out(self, option: str, seconds: float) -> None:
        """Kill a handler that has not ended after its cancellation. `option` is empty if its activation must end."""
        seconds_left = self._overdue_at + CANCEL_TIMEOUT - self.process.clock()
        if self._has_yielded and seconds_left > YIELD_SECONDS:
            self._limit_call(option, seconds_left)
            return
        if option and self._cause is None:
            assert self.running is not None
            actor = self._cell.name
            name = self.running.name
            what = (
                f"{actor}.{name} ran for longer than its timeout, and did not end when it was cancelled, so its "
                "process was killed; raise @handler(timeout=…) or split the work"
            )
            self._cause = partial(CallTimeout, what, actor=actor, method=name, node=self._host.node_id)
        self.process.kill()

    # ---- messages of the process -----------------------------------------------------------------

    def _on_message(self, message: tuple[Any, ...]) -> None:
        if self.process.is_killed or self.process.gone.done():
            if message[0] in protocol.REPLIES:
                self.process.discard(message[1])
            return
        if message[0] in protocol.REPLIES:
            self._reply = message
            self._wake()
            return

        calls = self.process.worker.calls
        match message:
            case (protocol.OPERATION, request):
                self._has_called = True
                calls.begin(request, self._answer)
            case (protocol.YIELDED,):
                self._has_yielded = True
            case _:
                # A log line and a timer belong to the trace of the running turn.
                (Context() if calls.context is None else calls.context.copy()).run(self._on_note, message)

    def _on_note(self, note: tuple[Any, ...]) -> None:
        cell = self._cell
        match note:
            case (protocol.SET_TIMER, number, name, payload):
                self._set_timer(number, name, payload)
            case (protocol.CANCEL_TIMER, number, withdraw):
                self._context.cancel_timer(number, withdraw)
            case (protocol.LOG, level, fields, error):
                self._log(level, fields, error)
            case _:
                if cell.lifespan is not None:
                    cell.lifespan.fail_actor()

    def _log(self, level: str, fields: dict[str, Any], error: Payload) -> None:
        """Write a line of the actor's log. If its exception needs a library, do so once a thread has imported that."""
        if error is not None:
            try:
                fields["exc_info"] = without_imports(self.process.packer.load_error, error)
            except NotImported as missing:
                import_in_thread(missing.module).add_done_callback(lambda _: self._log(level, fields, error))
                return
        getattr(self._context.log, level)(fields.pop("event", None), **fields)

    def _set_timer(self, number: int, name: str, payload: Payload) -> None:
        try:
            first, every, args = self.process.packer.take(payload)
        except (CodecError, CallError) as error:
            self._fail_actor(error)
            return
        if self._state == "open" and self._cell.is_sound and not self._cell.life.is_deactivating:
            self._context.set_timer(number, name, first, every, args)

    def _answer(self, reply: CallReply) -> None:
        self.process.worker.send((protocol.ANSWER, reply))

    def _wake(self) -> None:
        if self._has_news is not None and not self._has_news.done():
            self._has_news.set_result(None)

    def _on_gone(self, _: object = None) -> None:
        super()._on_gone()
        self._wake()

    def _fail_actor(self, error: BaseException | None = None) -> None:
        if self._has_started or error is not None:  # Otherwise `start` raises.
            super()._fail_actor(error)
