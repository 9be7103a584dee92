"""`DaskHost`: a node's part in Dask clusters. Dask itself is imported only in worker processes.

The node that opens a cluster owns it: it runs the scheduler, and asks each member for a Dask worker. Both run in
processes of the `WorkerPool`, so they end with their node. A member ends its worker when the owner asks or is lost.
All get the owner's modules when they start, and again when the owner imports or reloads one. The
scheduler pauses until they have arrived, because Dask's tasks take another way and could overtake them.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import sys
import tempfile
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast._timing.delays import delays
from ringcast.discovery.address import join_address, split_address
from ringcast.errors import ConfigError, NodeStopped, WorkerLost

from ..application.sources import wanted
from ..packing import Packer
from ..peers.channels import Channels
from ..peers.programs import Programs
from ..peers.roster import Roster
from ..workers.execution import Death, Notice, Order, Report, Scope
from ..workers.output import show
from ..workers.pool import WorkerPool
from ..workers.process_worker import ProcessWorker
from .dask_server import pause, resume, start_server

if TYPE_CHECKING:
    from ...activation.host import Host

START_SECONDS = 30.0
STOP_SECONDS = 5.0
"""How long the owner waits for the members' workers to start, and to end or take new modules."""

RESTART_SECONDS = 0.5
RESTART_SECONDS_MAX = 30.0
"""The pause before a process is started again. It doubles with each start that fails."""


@dataclass
class _Cluster:
    """A cluster that this node owns. `workers` has the state of each member that was sent `request`."""

    request: tuple[str, str, str, int | None]
    workers: dict[str, str] = field(default_factory=dict[str, str])
    is_open: bool = True


class _Server:
    """A process that runs a Dask scheduler or worker for `owner`. Its main thread is free for calls."""

    def __init__(self, process: ProcessWorker, owner: str, kind: str, packer: Packer) -> None:
        self.process = process
        self.owner = owner
        self.kind = kind
        self._packer = packer
        self.is_started = False
        self._calls: deque[asyncio.Event] = deque()

    def send(self, function: Callable[..., object], *args: object) -> None:
        call = self._packer.pack((function, args, dict[str, Any]()))
        self.process.start(Order(f"Dask {self.kind}", None, "", False, False, False, False, None, [call]))

    def call(self, function: Callable[[], object]) -> asyncio.Event:
        """Call a function behind what was sent before. The event is set when it has returned, or the process ended."""
        self.send(function)
        self._calls.append(asyncio.Event())
        return self._calls[-1]

    async def ended(self) -> object:
        try:
            while not isinstance(event := await self.process.next_event(), Death):
                if isinstance(event, Report):
                    self._calls.popleft().set()
            return event
        finally:
            while self._calls:
                self._calls.pop().set()


class _ImportWatch:
    """An entry of `sys.meta_path` that finds nothing, and calls `on_import` on the loop after imports have begun."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_import: Callable[[], None]) -> None:
        self._loop = loop
        self._on_import = on_import
        self._is_due = False

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        wanted.add(name)  # on another thread, the import may not have got further when the loop looks
        if not self._is_due:
            self._is_due = True
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._call)

    def _call(self) -> None:
        self._is_due = False
        self._on_import()


class DaskHost:
    """Owns the Dask clusters that this node opens, and runs this node's workers for all clusters."""

    def __init__(
        self,
        host: Host,
        channels: Channels,
        roster: Roster,
        packer: Packer,
        programs: Programs,
        pool: WorkerPool,
        reserve: Callable[[int | None], AbstractAsyncContextManager[int]],
    ) -> None:
        self._host = host
        self._channels = channels
        self._roster = roster
        self._packer = packer
        self._pool = pool
        self._reserve = reserve
        self._programs = programs
        programs.on_received = self._follow
        self._servers: list[_Server] = []
        self._shared: object = None
        self._behind: dict[int, set[str]] = {}
        """For each change of the modules, the members whose workers do not have it yet."""
        self._numbers = itertools.count()
        self._clusters: dict[int, _Cluster] = {}
        self._workers: dict[tuple[str, int], asyncio.Task[None]] = {}
        self._schedulers: set[asyncio.Task[None]] = set()
        self._changed = asyncio.Event()
        channels.handlers.update(dask_start=self._on_start, dask_stop=self._on_stop, dask_state=self._on_state)
        channels.handlers.update(dask_sync=self._on_sync, dask_synced=self._on_synced)

    @contextlib.asynccontextmanager
    async def cluster(self, certificate: str, key: str, slots: int | None) -> AsyncIterator[str]:
        """Own a cluster for the duration of a block, which is given the scheduler's address."""
        async with self._scheduler(certificate, key) as address:
            number = next(self._numbers)
            cluster = self._clusters[number] = _Cluster((address, certificate, key, slots))
            states = cluster.workers.values()
            sys.meta_path.insert(0, watch := _ImportWatch(self._host.loop, self._on_import))
            try:
                self.members_changed()
                self._on_import()
                await self._until(lambda: not self._roster.awaited and "starting" not in states, START_SECONDS)
                if "running" not in states:
                    self._host.log.warning("Dask has no worker yet: no member has Dask and a free slot")
                yield address
            finally:
                cluster.is_open = False
                sys.meta_path.remove(watch)
                try:
                    for node in list(cluster.workers):
                        self._channels.send(node, "dask_stop", number)
                    await self._until(lambda: set(states) <= {"ended"}, STOP_SECONDS)
                finally:
                    del self._clusters[number]

    def members_changed(self) -> None:
        """Ask new members for a worker. Only those that may run this node's code learn the key."""
        for (number, cluster), node in itertools.product(self._clusters.items(), self._roster.capacities):
            has_slots = self._roster.capacities[node].resources.slots > 0
            if cluster.is_open and node not in cluster.workers and has_slots and self._roster.pickles_with(node):
                cluster.workers[node] = "starting"
                self._programs.send(node)
                self._channels.send(node, "dask_start", number, *cluster.request)
        self._changed.set()

    def lost(self, node: str) -> None:
        """Forget a member's workers, and end those that this node runs for it."""
        for cluster in self._clusters.values():
            cluster.workers.pop(node, None)
        for owner, number in self._workers:
            if owner == node:
                self._on_stop(owner, number)

    async def stop(self) -> None:
        """End this node's schedulers and workers."""
        for cluster in self._clusters.values():
            cluster.workers.clear()
        self._changed.set()
        tasks = [*self._workers.values(), *self._schedulers]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _until(self, condition: Callable[[], bool], seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not condition():
                    self._changed.clear()
                    await self._changed.wait()

    def _on_import(self) -> None:
        modules = self._programs.own().modules
        if modules is not self._shared and self._host.ended is None:
            self._shared = modules
            schedulers = [server for server in self._servers if server.kind == "Scheduler" and server.is_started]
            for scheduler in schedulers:
                scheduler.call(pause)
            self._follow(self._roster.me)
            self._host.background(self._share(schedulers))

    async def _share(self, paused: list[_Server]) -> None:
        members = {node for cluster in self._clusters.values() for node in cluster.workers}
        behind = self._behind[number := next(self._numbers)] = set(filter(self._roster.is_current, members))
        try:
            for node in sorted(behind):
                self._programs.send(node)
                self._channels.send(node, "dask_sync", number)
            await self._until(lambda: behind.isdisjoint(self._roster.hellos), STOP_SECONDS)
        finally:
            del self._behind[number]
            for scheduler in paused:
                scheduler.call(resume)

    def _on_sync(self, owner: str, number: int) -> None:
        calls = [server.call(int) for server in self._servers if server.owner == owner and server.is_started]

        async def answer() -> None:
            for call in calls:
                await call.wait()
            self._channels.send(owner, "dask_synced", number)

        self._host.background(answer())

    def _on_synced(self, node: str, number: int) -> None:
        self._behind.get(number, set()).discard(node)
        self._changed.set()

    def _follow(self, owner: str) -> None:
        """Give the processes of an owner's clusters its current modules."""
        for server in self._servers:
            if server.owner == owner:
                server.process.enter(self._scope(owner))

    def _scope(self, owner: str) -> Scope:
        program = self._programs.of(owner)  # without levels, because Dask configures logging itself
        return Scope(owner, program and program._replace(levels=None), "Dask", False, False, partial(show, None))

    def _on_state(self, node: str, number: int, state: str, why: str = "") -> None:
        if why:
            self._host.log.warning("a node runs no Dask worker", peer=node, reason=why)
        if number in self._clusters:
            self._clusters[number].workers[node] = state
            self._changed.set()

    def _on_start(self, owner: str, number: int, *request: Any) -> None:
        report = partial(self._channels.send, owner, "dask_state", number)
        if not self._roster.pickles_with(owner):
            report("ended", "the node runs no code of other nodes")
            return

        def on_done(task: asyncio.Task[None]) -> None:
            if self._workers.get((owner, number)) is task:
                del self._workers[owner, number]
                if self._host.ended is None and owner in self._roster.hellos:
                    report("ended", "" if task.cancelled() else repr(task.exception()))

        task = self._workers[owner, number] = self._host.background(self._run_worker(owner, report, *request))
        task.add_done_callback(on_done)

    def _on_stop(self, owner: str, number: int) -> None:
        if (owner, number) in self._workers:
            self._workers[owner, number].cancel()

    async def _run_worker(
        self, owner: str, report: Callable[[str], None], scheduler: str, certificate: str, key: str, slots: int | None
    ) -> None:
        async with self._reserve(slots) as count:
            if not count:
                raise ConfigError("another Dask cluster has all of its slots")
            rest = self._roster.capacities[self._roster.me].resources
            options = {"scheduler_ip": scheduler, "nthreads": count, "name": self._roster.me}
            options["memory_limit"] = rest.memory * count // (count + rest.slots)
            start = partial(self._process, owner, "Worker", certificate, key, options)
            await self._supervise("worker", start, lambda _: report("running"))

    @contextlib.asynccontextmanager
    async def _scheduler(self, certificate: str, key: str) -> AsyncIterator[str]:
        options = {"port": 0}
        started: asyncio.Future[str] = self._host.loop.create_future()

        def on_started(address: str) -> None:
            options["port"] = int(address.rpartition(":")[2])  # clients reconnect to it after a restart
            started.set_result(address)

        start = partial(self._process, self._roster.me, "Scheduler", certificate, key, options)
        task = self._host.background(self._supervise("scheduler", start, on_started))
        self._schedulers.add(task)
        task.add_done_callback(self._schedulers.discard)
        try:
            either: list[asyncio.Future[Any]] = [started, task]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if task.cancelled():
                raise NodeStopped("the node stopped while Dask's scheduler was starting", node=self._roster.me)
            if task.done():
                task.result()
            yield started.result()
        finally:
            task.cancel()
            await asyncio.wait([task])

    async def _supervise(
        self,
        role: str,
        start: Callable[[], AbstractAsyncContextManager[tuple[str, Callable[[], Awaitable[object]]]]],
        on_started: Callable[[str], None],
    ) -> None:
        """Keep a process running. Only a failure of its first start is raised."""
        pauses: Iterator[float] | None = None
        while True:
            try:
                async with start() as (address, ended):
                    if pauses is None:
                        on_started(address)
                    pauses = delays(RESTART_SECONDS, RESTART_SECONDS_MAX)
                    reason = await ended()
            except Exception as error:
                if pauses is None:
                    raise
                reason = error
            await asyncio.sleep(next(pauses))
            how = f"it {reason.how}" if isinstance(reason, Death) else repr(reason)
            self._host.log.warning("a Dask process has ended and is started again", role=role, reason=how)

    @contextlib.asynccontextmanager
    async def _process(
        self, owner: str, kind: str, certificate: str, key: str, options: dict[str, Any]
    ) -> AsyncIterator[tuple[str, Callable[[], Awaitable[object]]]]:
        """Run a Dask server. The block is given its address, and a function that waits for its end."""
        me = self._roster.me
        packer = self._packer
        worker = await self._pool.acquire(1, 1, is_for_dask=True, scope=self._scope(owner))
        if not isinstance(worker, ProcessWorker):
            raise ConfigError("Dask needs real processes, so it does not run in a simulated cluster")
        self._servers.append(server := _Server(worker, owner, kind, packer))
        with contextlib.ExitStack() as stack:
            try:
                self._follow(owner)
                folder = tempfile.TemporaryDirectory(dir=self._pool.disk_folder, ignore_cleanup_errors=True)
                host = join_address(split_address(self._roster.address)[0], 0).removesuffix(":0")
                options = {**options, "host": host, "local_directory": stack.enter_context(folder)}
                server.send(start_server, kind, certificate, key, options)
                while isinstance(event := await worker.next_event(), Notice):
                    self._channels.send(owner, "notice", *event)
                if not isinstance(event, Report):
                    raise WorkerLost(f"Dask's {kind.lower()} ended while it was starting: {event}", node=me)
                if not isinstance(outcome := event.results[0], str):
                    raise packer.load_error(outcome)
                server.is_started = True
                yield outcome, server.ended
            finally:
                self._servers.remove(server)
                self._pool.release(worker, is_usable=False)
