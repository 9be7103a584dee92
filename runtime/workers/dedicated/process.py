"""`Launcher` starts dedicated workers, and `DedicatedProcess` is the node's end of the conversation with one."""

import asyncio
import inspect
import sys
from collections.abc import Callable, Mapping
from contextvars import copy_context
from functools import partial
from types import FunctionType
from typing import TYPE_CHECKING, Any

from ringcast._timing.cancellation import finish_despite_cancellation, shielded
from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, WorkerLost
from ringcast.system.processes import WorkerStarter

from ...activation.turns.carry import variables_of
from ...codec.deferred_imports import with_imports_in_thread
from ..application.importer import Modules
from ..application.sources import Sources
from ..execution import Death, DedicatedWorker, Dedication, Program, Scope
from ..output import log_levels, show
from ..packing.carried_values import CarriedValuePacker
from ..packing.functions import is_script
from ..packing.packer import Packer
from ..payloads import Classes, Payload, kept_in
from ..pool import EXIT_SECONDS, WorkerPool
from .requests import (
    PROGRESS,
    RAISED,
    RETURNED,
    RUN_JOB,
    UNNUMBERED,
    OwnMethod,
    PackedCall,
    Reply,
    RequestHandler,
)

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...devices.holds import DeviceHold

KILL_SECONDS = 30.0
"""How long a killed process is waited for. One that is stuck in the kernel would otherwise block its actor for ever."""

_FOR_REQUESTS = Dedication(RequestHandler, RUN_JOB)


class ProcessDied(Exception):
    """The process has ended instead of replying, and is gone. Its owner raises the error that explains why."""


class Launcher:
    """Starts processes with this node's code."""

    def __init__(self, host: Host, pool: WorkerPool) -> None:
        self._host = host
        self._sources = Sources()
        self.pool = pool
        self._packer = Packer(host.node_id, self.pool.files, host.classes.ref_by_name)

    def code_version(self) -> object:
        """Return a value that changes with the application's modules or the import path, as it does in a notebook."""
        if not self.pool.has_processes:
            return None  # a simulation reads no files
        self._sources.refresh()
        return self._sources.modules, list(sys.path)

    def modules(self) -> Modules:
        """Return the node's copy of the application's modules."""
        self._sources.refresh()
        return self._sources.modules

    async def start(
        self,
        what: str,
        *,
        env: Mapping[str, str],
        limits_threads: bool,
        starter: WorkerStarter | None = None,
        hold: DeviceHold | None = None,
        actor: str | None = None,
        dedication: Dedication = _FOR_REQUESTS,
    ) -> DedicatedProcess:
        """Start a process for `what`, or raise `WorkerLost`. See `WorkerPool.dedicate` and `Scope` for the options."""
        node = self._host.node_id
        code_version = self.code_version()
        program = Program(self._sources.modules, {}, log_levels())
        is_redirected = sys.stdout is not sys.__stdout__  # as in a notebook
        scope = Scope(node, program, "", is_redirected, is_remote=False, deliver=partial(show, None), actor=actor)
        try:
            worker = await self.pool.dedicate(
                dedication,
                scope,
                env=env,
                limits_threads=limits_threads,
                starter=starter,
                hold=hold,
            )
        except OSError as error:
            message = f"node {node} could not start a process for {what}: {error}"
            raise WorkerLost(message, certainty=NOT_SENT, node=node) from error
        return DedicatedProcess(self._host, worker, self._packer, code_version)


class DedicatedProcess:
    """One process. Its owner sends a request only when the previous one has been answered.

    Attributes:
        code_version: The `Launcher.code_version` with which it was started.
        gone: Completes when the process and its subprocesses have ended.
        carried: Packs the values of the carried variables for its calls.
        is_ending: Whether it has ended, or has been told to.
        is_killed: Whether this node has killed it.
    """

    def __init__(self, host: Host, worker: DedicatedWorker, packer: Packer, code_version: object) -> None:
        self.worker = worker
        self.code_version = code_version
        self.gone: asyncio.Future[None] = host.loop.create_future()
        self.is_ending = False
        self.is_killed = False
        self._host = host
        self.packer = packer
        self.carried = CarriedValuePacker(variables_of(host.router.carry), packer.pack)
        self.classes: Classes | None = None
        """If it is set, a class that is sent by value is pickled only for the first call that has it."""
        self._numbers: dict[object, int] = {}
        """The functions that need to be sent only once."""
        self._delivered: set[int] = set()
        """The numbers of those that the process is known to have."""
        self._call: PackedCall | None = None
        """The call of the request that is being answered."""
        self._timers: list[asyncio.TimerHandle] = []
        self._suspended_at: float | None = None
        self._resumed = asyncio.Event()
        self._suspended_seconds = 0.0
        """The total length of the suspensions that have ended."""
        worker.ended.add_done_callback(self._on_ended)
        worker.calls.serve(host, packer)

    # ---- requests --------------------------------------------------------------------------------

    def pack(
        self,
        function: object,
        args: tuple[object, ...],
        kwargs: dict[str, Any] | None = None,
        *,
        loads_kept: bool = False,
    ) -> PackedCall:
        """Copy a call, or raise `CodecError`. It may have files, so it must be passed to `send` or `discard`.

        With `loads_kept`, the process gets the value of each `Kept`, and `fetch_kept` must precede `send`.
        """
        number = self._number_of(function)
        payloads: list[Payload] = []
        try:
            for value in (None if number in self._delivered else function, args, kwargs or None):
                packed = (
                    None if value is None else self.packer.dump(value, is_argument=loads_kept, classes=self.classes)
                )
                payloads.append(None if packed is None else packed.payload)
        except BaseException:
            self.discard(*payloads)
            raise
        return number, payloads[0], payloads[1], payloads[2]

    async def fetch_kept(self, call: PackedCall) -> None:
        """Bring the kept values of a call to this node, or raise `Unreachable`."""
        for payload in call:
            for handle in kept_in(payload):
                await self._host.task_service.fetch_file(handle)

    def _number_of(self, function: object) -> int:
        given = function.given if type(function) is OwnMethod else function
        if type(given) is not FunctionType:
            return UNNUMBERED
        if function not in self._numbers and _is_permanent(given):
            self._numbers[function] = len(self._numbers) + 1
        return self._numbers.get(function, UNNUMBERED)

    def discard(self, *payloads: Payload) -> None:
        """Remove the files of payloads."""
        for payload in payloads:
            if type(payload) is list:
                self.packer.discard(payload)

    def send(self, kind: str, call: PackedCall | None, *fields: object) -> None:
        """Send a request."""
        self._call = call
        self.worker.calls.context = copy_context()
        self.worker.send((kind, call, *fields))

    async def receive(self) -> Reply:
        """Wait for the next reply, or raise `ProcessDied`. After a cancellation, it can be awaited again."""
        reply = await self.worker.receive()
        if type(reply) is Death:
            await shielded(self.gone)
            self.forget_call()
            raise ProcessDied
        kind, payload = reply
        if kind == RETURNED and self._call is not None and self._call[0] != UNNUMBERED:
            self._delivered.add(self._call[0])
        if kind != PROGRESS:
            self.forget_call()
        return kind, payload

    async def unpack(self, reply: Reply) -> Any:
        """Return the value in a reply, or raise its exception. This waits only for a module's first import."""
        kind, payload = reply
        if kind == RAISED:
            raise await with_imports_in_thread(self.packer.load_error, payload)
        return await self.packer.take_off_loop(payload)

    async def run_or_kill(
        self, kind: str, call: PackedCall, *fields: object, on_item: Callable[[Any], object] | None = None
    ) -> Any:
        """Run a request, and return its result. A cancellation kills the process, and is raised when that is gone."""
        self._call = call  # so that its files are removed with the process
        try:
            await self.fetch_kept(call)
            self.send(kind, call, *fields)
            while (reply := await self.receive())[0] == PROGRESS:
                item = await self.unpack(reply)
                if on_item is not None and inspect.isawaitable(handled := on_item(item)):
                    await handled
        except Exception, asyncio.CancelledError:
            self.kill()
            await self.wait_until_gone()
            raise
        return await self.unpack(reply)

    def forget_call(self) -> None:
        """Release the files and the context of a request that has been answered."""
        self.worker.calls.context = None
        if self._call is not None:
            self.discard(*self._call)
            self._call = None

    # ---- suspension ------------------------------------------------------------------------------

    @property
    def is_suspended(self) -> bool:
        """Whether the process is suspended."""
        return self._suspended_at is not None

    async def wait_while_suspended(self) -> None:
        """Wait until the process is resumed, which also happens when it has ended."""
        while self.is_suspended:
            await self._resumed.wait()

    def suspend(self) -> None:
        """Suspend the process and its subprocesses."""
        self._resumed.clear()
        self._suspended_at = monotonic()
        self.worker.suspend(True)

    def resume(self) -> None:
        """Let a suspended process continue."""
        assert self._suspended_at is not None
        self._suspended_seconds += monotonic() - self._suspended_at
        self._suspended_at = None
        self._resumed.set()
        if not self.is_killed:
            self.worker.suspend(False)

    def clock(self) -> float:
        """Return the seconds on a monotonic clock that stands still while the process is suspended."""
        now = monotonic() if self._suspended_at is None else self._suspended_at
        return now - self._suspended_seconds

    # ---- the end ---------------------------------------------------------------------------------

    def retire(self) -> None:
        """Let an idle process exit, which runs its `atexit` functions. Kill it if that takes too long."""
        self.is_ending = True
        self.worker.close()
        self.kill_after(EXIT_SECONDS)

    def kill(self) -> None:
        """Kill the process and its subprocesses."""
        if not self.gone.done() and not self.is_killed:
            self.is_ending = True
            self.is_killed = True
            self.worker.kill()
            self._timers.append(self._host.loop.call_later(KILL_SECONDS, self._give_up))

    def kill_after(self, seconds: float) -> None:
        """Kill the process unless it ends within this time."""
        if not self.gone.done():
            self._timers.append(self._host.loop.call_later(seconds, self.kill))

    async def wait_until_gone(self) -> None:
        """Wait for a process that is ending. A cancellation is raised only afterwards."""
        await finish_despite_cancellation(self.gone)

    def loss(self, what: str, actor: str, method: str | None) -> WorkerLost:
        """Return the error that says how the process of `what` has died."""
        node = self._host.node_id
        how, _, traceback = self.worker.ended.result().partition("\n")
        message = f"the process of {what} on node {node} {how}\n{traceback}".strip()
        return WorkerLost(message, actor=actor, method=method, node=node)

    def _give_up(self) -> None:
        self._host.log.error("a killed process does not end, and is no longer waited for", pid=self.worker.pid)
        self.worker.forget("was killed, but is stuck in the operating system")

    def _on_ended(self, _: object) -> None:
        self.is_ending = True
        for timer in self._timers:
            timer.cancel()
        self._timers.clear()  # A cancelled timer keeps its context, which may lead back to this process.
        self.forget_call()
        self.worker.close()  # a process that has escaped may hold the other end open
        self.gone.set_result(None)


def _is_permanent(function: FunctionType) -> bool:
    """Return whether a function is a module's own or a method. Others carry variables, which may have changed."""
    is_method = "." in function.__qualname__
    if is_script(function.__module__) and not is_method:
        return False
    found: object = sys.modules.get(function.__module__)
    for name in function.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is function
