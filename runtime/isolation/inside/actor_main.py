"""`ActorMain`: answers the requests of an isolated actor's node, on the event loop of its process.

Each turn is a task with a context of its own, as on a node. The constructor, `on_start` and `on_stop` share one task,
because a task group must be left in the task that has entered it.
"""

import asyncio
import contextlib
import os
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextvars import copy_context
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.errors import CodecError
from ringcast.system.processes import free_shared_memory_at_exit, renew_sigterm_guard
from ringcast.system.standard_streams import flush_streams

from ....actors.actor import Actor, ActorType, type_of_copy
from ....actors.context import Context
from ....actors.methods import current_function
from ...workers.dedicated.requests import PackedCall, reason_of
from ...workers.own_node.node_line import ForwardedTurn, forwarded_turn
from ...workers.packing.packer import Packer, travelled_classes
from ...workers.packing.variables import import_variables, setting_values
from ...workers.payloads import Payload
from ...workers.worker_main import WorkerMain
from .. import actor_protocol as protocol
from .holding import HeldManagers, hold_until
from .process_caller import ProcessCaller
from .process_context import ProcessContext

TASKS_SECONDS = 5.0
"""How long the end of an activation waits for the tasks that it has cancelled, as on a node."""


class ActorMain:
    """The state of an isolated actor's process."""

    def __init__(self, packer: Packer, send: Callable[[tuple[Any, ...]], None]) -> None:
        """Use `send`, which is thread-safe, for all messages to the node."""
        self._send = send
        self._pid = os.getpid()
        self._caller = ProcessCaller(packer, self._send_note)
        self._packer = self._caller.packer
        self._held = HeldManagers(lambda: send((protocol.GROUP_FAILED,)))
        self._clean_context = copy_context()
        self._actor: Actor | None = None
        self._type: ActorType
        self._name = ""
        self._hooks_task: asyncio.Task[None] | None = None
        self._turn_task: asyncio.Task[None] | None = None
        """The task of the latest handler. The loop keeps only a weak reference to it."""
        self._running: asyncio.Task[Any] | None = None
        """The task that works on the node's request."""
        self._is_cancelled = False
        """Whether the node has cancelled that."""
        self._stop_reason: asyncio.Future[str | None]
        self._is_item_wanted: asyncio.Future[bool] | None = None

    def __call__(self, message: tuple[Any, ...]) -> None:
        """Act on a message of the node."""
        kind = message[0]
        if kind == protocol.ASK or kind == protocol.TELL or kind == protocol.STREAM:
            _, call, name, caller, carried, enter_span = message
            work = self._handle(kind, call, name, carried, enter_span)
            self._turn_task = self._start_task(self._answer(work, caller))
        elif kind == protocol.ANSWER:
            self._caller.on_reply(message[1])
        elif kind == protocol.NEXT:
            assert self._is_item_wanted is not None
            self._is_item_wanted.set_result(message[1])
        elif kind == protocol.CANCEL:
            self._cancel()
        elif kind == protocol.START:
            self._stop_reason = asyncio.get_running_loop().create_future()
            self._hooks_task = self._start_task(self._run_hooks(message[1]))
        elif kind == protocol.STOP:
            self._stop_reason.set_result(message[2])
        else:
            self._turn_task = self._start_task(self._answer(self._exit()))

    def _start_task(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        loop = asyncio.get_running_loop()
        return asyncio.Task(work, loop=loop, context=self._clean_context.copy(), eager_start=True)

    def _cancel(self) -> None:
        self._send((protocol.YIELDED,))
        # Between two items of a stream, this has crossed the first one. The node then closes the stream.
        is_between_items = self._is_item_wanted is not None and not self._is_item_wanted.done()
        if self._running is not None and not is_between_items:
            self._is_cancelled = True
            self._running.cancel()

    def _send_note(self, note: tuple[Any, ...]) -> None:
        if os.getpid() != self._pid:
            raise RuntimeError(
                f"a process that {self._name} has forked cannot use its refs or its context: "
                "return the values to the actor, or use ringcast.connect()"
            )
        self._send(note)

    # ---- requests --------------------------------------------------------------------------------

    async def _answer(self, work: Coroutine[Any, Any, Payload], caller: Any = None) -> None:
        """Run a request as a turn, and send its reply."""
        turn = ForwardedTurn(caller)
        forwarded_turn.set(turn)
        loop = asyncio.get_running_loop()
        task = self._running = asyncio.current_task(loop)
        began = monotonic()
        try:
            payload = await work
            is_quick = monotonic() - began < protocol.QUICK_SECONDS
            reply = protocol.RETURNED_QUICKLY if is_quick else protocol.RETURNED, payload
        except BaseException as error:
            if isinstance(error, GeneratorExit) and asyncio.current_task(loop) is not task:
                raise  # This coroutine is being closed, as when a simulation kills the process.
            reply = self._failure(error)
        turn.is_running = False
        self._running = None
        if self._is_cancelled and task is not None:
            self._is_cancelled = False
            task.uncancel()
        renew_sigterm_guard()
        self._reply(reply)

    def _failure(self, error: BaseException) -> tuple[str, Payload]:
        if isinstance(error, asyncio.CancelledError) and self._is_cancelled:
            return protocol.CANCELLED, None
        payload = self._packer.dump_error(error)
        is_exit = isinstance(error, SystemExit | BaseExceptionGroup) and not isinstance(error, Exception)
        return protocol.EXITED if is_exit else protocol.RAISED, payload

    def _reply(self, reply: tuple[str, Payload]) -> None:
        flush_streams()
        if os.getpid() != self._pid:  # A child that the handler has forked would answer for its parent.
            os._exit(reply[0] in (protocol.RAISED, protocol.EXITED))
        self._send(reply)

    async def _handle(
        self, kind: str, call: PackedCall, name: str, carried: bytes, enter_span: Callable[[], object] | None
    ) -> Payload:
        if enter_span is not None:
            enter_span()
        packer = self._packer
        args = packer.load(call[2]) or ()
        kwargs: dict[str, Any] = packer.load(call[3]) or {}
        if carried:
            values = packer.load(carried)
            import_variables(address for address, _ in values)
            setting_values(values)  # They end with the turn's context.

        cls = self._type.cls
        message = self._type.messages.get(name)
        function: Any = getattr(cls, name)
        if message is not None and function is not message.function:
            function = current_function(cls, message)
        running = function(self._actor, *args, **kwargs)
        if kind == protocol.STREAM:
            return await self._stream(running)
        result = await running
        try:
            return None if kind == protocol.TELL else self._pack(result)
        except CodecError as error:
            from ...links.calls import unencodable_reply  # late: it imports much of a node

            raise unencodable_reply(self._name, name, packer.node, error) from error

    async def _stream(self, items: AsyncGenerator[object]) -> None:
        async with contextlib.aclosing(items):
            async for item in items:
                self._reply((protocol.ITEM, self._pack(item)))
                self._is_item_wanted = asyncio.get_running_loop().create_future()
                # A timeout of the generator's own may cancel this task, but only the node's request may end the wait.
                was_cancelled = await hold_until(self._is_item_wanted)
                if was_cancelled:
                    raise asyncio.CancelledError
                if not self._is_item_wanted.result():
                    break

    def _pack(self, result: object) -> Payload:
        try:
            return self._packer.dump(result, is_result=True).payload
        except CodecError as error:
            raise CodecError(
                f"a result cannot be pickled to leave the process of {self._name}: {reason_of(error)}; "
                "keep that value in the actor, and return plain data"
            ) from None

    # ---- the start and the end -------------------------------------------------------------------

    async def _run_hooks(self, call: PackedCall) -> None:
        await self._answer(self._start(call))
        del call  # Its arguments may be large.
        await hold_until(self._stop_reason, self._held.on_cancelled)
        if (reason := self._stop_reason.result()) is not None:
            await self._answer(self._stop(reason))

    async def _start(self, call: PackedCall) -> None:
        packer = self._packer
        if WorkerMain.is_this_process:  # A simulation runs this in the node's own process.
            free_shared_memory_at_exit()
        # What the actor puts into the globals of a script lasts as long as the process.
        with contextlib.nullcontext() if packer.scripts is None else packer.scripts.initializing():
            cls: type[Actor] = packer.load(call[1])
            self._type = type_of_copy(cls)
            facts, *args = packer.load(call[2])
            kwargs: dict[str, Any] = packer.load(call[3]) or {}
        packer.classes = {}
        packer.classes_of_node = frozenset(travelled_classes())
        self._name = facts.name
        self._caller.start(facts.carried_names)

        actor = cls.__new__(cls)
        actor.context = Context(ProcessContext(facts, self._type, actor, self._caller, self._held, self._send_note))
        actor.__init__(*args, **kwargs)  # type: ignore[misc]
        self._actor = actor
        await actor.on_start()

    async def _stop(self, reason: str) -> None:
        try:
            if self._actor is not None:
                await self._actor.on_stop(reason)
        finally:
            # This cannot wait for the exit, because the node ends the calls of these tasks before that.
            for task in self._tasks_of_turns():
                task.cancel()

    async def _exit(self) -> None:
        tasks = self._tasks_of_turns()
        if not self._stop_reason.done():  # The start has failed.
            self._stop_reason.set_result(None)
            for task in tasks:
                task.cancel()
        if tasks:
            await asyncio.wait(tasks, timeout=TASKS_SECONDS)
        await self._held.exit_all()

    def _tasks_of_turns(self) -> list[asyncio.Task[Any]]:
        """Return the tasks that hooks and handlers have started. Those of a context manager end with its exit."""
        own = (asyncio.current_task(), self._hooks_task)
        others = asyncio.all_tasks().difference(own)
        tasks = [task for task in others if task.get_context().get(forwarded_turn) is not None]
        # A set's order would differ between the runs of a simulation. Names such as "Task-9" give that of creation.
        return sorted(tasks, key=lambda task: (len(task.get_name()), task.get_name()))
