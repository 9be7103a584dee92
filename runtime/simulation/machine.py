"""Simulated machines and processes, and their faults.

A machine has an address, a clock and a disk. A process has event loops and sockets. The faults are:

    pause       the process is stopped (SIGSTOP); the kernel still receives packets
    suspend     the machine sleeps: the process, its timers and the monotonic clock stop, and no packet passes
    stall       one loop stops as if its code blocked; the other loops keep running
    kill        the process ends at once; the kernel closes its sockets
    power_off   the machine stops without sending a packet; unsynced data may be lost
    power_on    the machine boots; the kernel has forgotten all connections
"""

from __future__ import annotations  # noqa: TID251 - It keeps the public signatures readable.

import asyncio
import errno
import inspect
import socket
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, cast

from .disk import VirtualDisk
from .loop import VirtualLoop
from .network import Network
from .sockets import Address, DatagramSocket, StreamSocket, VirtualSocket
from .world import Timer, World

if TYPE_CHECKING:
    import random


FIRST_FREE_PORT = 32_768
CLOSINGS_MAX = 20


class ProcessGone(Exception):
    """The simulated process has ended, so a call into it cannot complete."""


@dataclass(slots=True)
class Clock:
    """A machine's clock.

    Attributes:
        origin: The monotonic time and the boot time at the start of the simulation, in seconds.
        wall: The Unix time at the start of the simulation, plus the clock jumps since.
        rate: Seconds of this clock per second of world time.
        slept: World seconds of the sleeps that have ended.
    """

    origin: float = 1000.0
    wall: float = 1_800_000_000.0
    rate: float = 1.0
    slept: float = 0.0

    def at(self, now: float) -> float:
        """Convert the world time `now` to this clock's boot time, which counts sleep."""
        return self.origin + now * self.rate


class Machine:
    """A simulated machine, which runs at most one process at a time.

    Attributes:
        name: The host name.
        ip: A loopback address, so that nodes may run without TLS.
        is_on: Whether the machine has power.
        boots: How often the machine was switched on.
        process: The current process, if any.
    """

    def __init__(
        self,
        world: World,
        network: Network,
        name: str,
        ip: str,
        clock: Clock,
        entropy: random.Random,
        on_error: Callable[[str, dict[str, Any]], None],
    ) -> None:
        """Create a machine that is switched on and runs no process."""
        self.world = world
        self.network = network
        self.name = name
        self.ip = ip
        self.clock = clock
        self.entropy = entropy
        self.on_error = on_error
        self.disk = VirtualDisk(world.random(f"disk of {name}"))
        self.is_on = True
        self.boots = 1
        self.process: Process | None = None
        self.processes = 0
        self.former: list[Process] = []
        self._ports: dict[tuple[int, int], VirtualSocket] = {}
        self._next_port = FIRST_FREE_PORT
        network.join(self)

    def __repr__(self) -> str:
        """Show the name."""
        return f"<Machine {self.name}>"

    # ---- processes ---------------------------------------------------------------------------------

    @property
    def is_running(self) -> bool:
        """Whether the machine has a process, even a paused one."""
        return self.process is not None

    def boot(self) -> Process:
        """Start a process with an idle application loop."""
        assert self.process is None, f"{self.name} runs a process already"
        if not self.is_on:
            self.power_on()
        self.process = Process(self)
        return self.process

    def kill(self) -> None:
        """End the process at once (SIGKILL); its kernel closes its sockets."""
        self._end_process(closes_sockets=True)

    def power_off(self) -> None:
        """Cut the power: crash the disk and end the process without closing its connections."""
        self.is_on = False
        self.disk.crash()
        self._end_process(closes_sockets=False)
        self._ports.clear()

    def _end_process(self, *, closes_sockets: bool) -> None:
        if self.process is not None:
            process = self.process
            self.process = None
            self.former.append(process)
            process.end(closes_sockets=closes_sockets)

    def power_on(self) -> None:
        """Switch the machine on without starting a process."""
        if not self.is_on:
            self.is_on = True
            self.boots += 1

    # ---- the kernel ----------------------------------------------------------------------------------

    def take_port(self, sock: VirtualSocket, port: int) -> int:
        """Bind a socket to `port`, or to a free port if `port` is 0; return the port.

        Raises:
            OSError: If the port is in use.
        """
        while port == 0:
            self._next_port += 1
            if (sock.type, self._next_port) not in self._ports:
                port = self._next_port
        if (sock.type, port) in self._ports:
            raise OSError(errno.EADDRINUSE, "Address already in use")
        self._ports[sock.type, port] = sock
        return port

    def drop_port(self, sock: VirtualSocket) -> None:
        """Free a socket's port."""
        if self._ports.get((sock.type, sock.local[1])) is sock:
            del self._ports[sock.type, sock.local[1]]

    def listener(self, port: int) -> StreamSocket | None:
        """Return the socket that listens on `port`, if any."""
        sock = self._ports.get((socket.SOCK_STREAM, port))
        return sock if isinstance(sock, StreamSocket) and sock.is_listening else None

    def receive_datagram(self, data: bytes, source: Address, port: int) -> None:
        """Deliver a datagram to the socket bound to `port`, if any."""
        sock = self._ports.get((socket.SOCK_DGRAM, port))
        if isinstance(sock, DatagramSocket):
            sock.receive(data, source)

    def resolve(self, host: object, port: object, kind: int = 0) -> list[Any]:
        """Resolve an IP address or a machine's name, like `socket.getaddrinfo`.

        Raises:
            socket.gaierror: If no machine has that name.
        """
        name = host.decode() if isinstance(host, bytes) else str(host)
        named = [machine.ip for machine in self.network.machines.values() if machine.name == name]
        if not named:
            try:
                named = [str(ip_address(name))]
            except ValueError:
                raise socket.gaierror(socket.EAI_NONAME, "Name or service not known") from None
        where = (named[0], int(cast(Any, port or 0)))
        return [(socket.AF_INET, kind or socket.SOCK_STREAM, 0, "", where)]


class Process:
    """A simulated process: its loops, its sockets and the pending calls into it.

    Attributes:
        app: The application's loop.
        loops: All loops, starting with `app`.
        number: The process id.
        run: 1 for the machine's first process, 2 for its second, and so on. A node that rejoins has several
            incarnations in one process.
        is_paused: Whether the process is stopped, by SIGSTOP or because its machine sleeps.
        has_ended: Whether the process has ended.
    """

    def __init__(self, machine: Machine) -> None:
        """Create a process on `machine`."""
        self.machine = machine
        self.world = machine.world
        machine.processes += 1
        self.run = machine.processes
        self.number = 1000 + machine.processes
        self.is_paused = False
        self.has_ended = False
        self.loops: list[VirtualLoop] = []
        self.app = self.open_loop("app")
        self._sockets: dict[int, VirtualSocket] = {}
        self._descriptors = 2
        self._asked: dict[asyncio.Future[Any], None] = {}
        self.unfinished: list[asyncio.Task[Any]] = []
        self._asleep_since: float | None = None
        self._stopped_timers: list[Timer] = []

    def open_loop(self, purpose: str) -> VirtualLoop:
        """Create another loop in this process."""
        loop = VirtualLoop(self, purpose)
        if self.is_paused:
            loop.pause()
        self.loops.append(loop)
        return loop

    def open_socket(
        self, family: int = socket.AF_INET, kind: int = socket.SOCK_STREAM, proto: int = 0
    ) -> VirtualSocket:
        """Return a socket, as `socket.socket` does."""
        if kind == socket.SOCK_DGRAM:
            return DatagramSocket(self, family, kind)
        if kind == socket.SOCK_STREAM:
            return StreamSocket(self, family, kind)
        raise OSError(
            errno.EPROTONOSUPPORT, f"sockets of type {kind} are not simulated: test this code with a real Node"
        )

    def take_descriptor(self, sock: VirtualSocket) -> int:
        """Register a socket and return its file descriptor."""
        self._descriptors += 1
        self._sockets[self._descriptors] = sock
        return self._descriptors

    def drop_descriptor(self, number: int) -> None:
        """Forget a socket that was closed."""
        self._sockets.pop(number, None)

    def leftovers(self) -> list[str]:
        """Describe the open sockets and unfinished tasks, to detect leaks."""
        tasks = [task.get_coro() for loop in self.loops for task in asyncio.all_tasks(loop)]
        return sorted(
            [f"a socket at {sock.local}" for sock in self._sockets.values()]
            + [f"a task in {getattr(work, '__qualname__', work)}" for work in tasks]
        )

    # ---- faults --------------------------------------------------------------------------------------

    def pause(self) -> None:
        """Stop the process (SIGSTOP)."""
        self.is_paused = True
        for loop in self.loops:
            loop.pause()

    def suspend(self) -> None:
        """Put the process's machine to sleep."""
        if self._asleep_since is None:
            self.pause()
            self._asleep_since = self.world.now
            self._stopped_timers = self.world.stop_timers(self.loops)
            self.machine.network.asleep.add(self.machine.ip)

    def resume(self) -> None:
        """Continue the process (SIGCONT), and wake its machine if that sleeps."""
        self._wake()
        self.is_paused = False
        for loop in self.loops:
            loop.resume()

    def _wake(self) -> None:
        if self._asleep_since is not None:
            seconds = self.world.now - self._asleep_since
            self._asleep_since = None
            self.machine.clock.slept += seconds
            self.world.restart_timers(self._stopped_timers, seconds)
            self._stopped_timers = []
            self.machine.network.asleep.remove(self.machine.ip)

    def stall(self, loop: VirtualLoop, seconds: float) -> None:
        """Pause one loop for `seconds`, as if its code blocked."""
        loop.pause()
        self.world.later(seconds, lambda: None if self.is_paused else loop.resume())

    def reset(self, ip: str) -> None:
        """Break all connections to `ip`, as if a middlebox had sent both ends a reset."""
        for sock in list(self._sockets.values()):
            if isinstance(sock, StreamSocket) and sock.end is not None and sock.end.remote[0] == ip:
                sock.end.out.target.was_reset()
                sock.end.was_reset()

    def end(self, *, closes_sockets: bool) -> None:
        """End the process and fail pending calls with `ProcessGone`."""
        self.has_ended = True
        self._wake()
        self.machine.disk.unlock_all()
        for loop in self.loops:
            loop.kill()
            # Keep the tasks alive: a collected task would run its `finally` blocks in a dead process.
            self.unfinished.extend(asyncio.all_tasks(loop))
        for sock in list(self._sockets.values()):
            if closes_sockets:
                sock.close()
            else:
                sock.is_closed = True
        self._sockets.clear()
        asked = self._asked
        self._asked = {}
        for answer in asked:
            if not answer.done():
                answer.set_exception(ProcessGone(f"the process on {self.machine.name} is gone"))
                answer.exception()

    # ---- calls from other processes ------------------------------------------------------------------

    def ask(self, begin: Callable[[], Any], answer: asyncio.Future[Any]) -> None:
        """Call `begin` on the application's loop and put the result, awaited if necessary, into `answer`.

        `answer` belongs to another loop. It fails with `ProcessGone` if the process ends first.
        """
        if self.has_ended:
            answer.set_exception(ProcessGone(f"the process on {self.machine.name} is gone"))
            return
        self._asked[answer] = None

        def begun() -> None:
            try:
                value = begin()
            except Exception as error:
                complete(None, error)
                return
            if not asyncio.isfuture(value) and not asyncio.iscoroutine(value):
                complete(value, None)
                return
            work: asyncio.Future[Any] = self.app.create_task(value) if asyncio.iscoroutine(value) else value
            work.add_done_callback(done)
            answer.add_done_callback(lambda _: self.app.call_soon(work.cancel) if answer.cancelled() else None)

        def done(work: asyncio.Future[Any]) -> None:
            if work.cancelled():
                complete(None, asyncio.CancelledError())
            else:
                error = work.exception()
                complete(None if error is not None else work.result(), error)

        def complete(value: Any, error: BaseException | None) -> None:
            if self._asked.pop(answer, 0) == 0:
                return
            answer.get_loop().call_soon_threadsafe(_complete, answer, value, error)

        self.app.call_soon_threadsafe(begun)

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        """Run a coroutine on the application's loop; return a future of the running loop."""
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        answer.add_done_callback(lambda _: _drop(work))
        self.ask(lambda: work, answer)
        return answer


def _complete(answer: asyncio.Future[Any], value: Any, error: BaseException | None) -> None:
    if answer.done():
        return
    if isinstance(error, asyncio.CancelledError):
        answer.cancel()
    elif error is not None:
        answer.set_exception(error)
    else:
        answer.set_result(value)


def _drop(work: Coroutine[Any, Any, Any]) -> None:
    """Close a coroutine that never started because its process ended first."""
    if inspect.getcoroutinestate(work) == inspect.CORO_CREATED:
        work.close()


def discard_tasks(process: Process) -> None:
    """Close the unfinished tasks of an ended process, suppressing their errors and warnings."""
    for task in process.unfinished:
        process.world.enter(cast(VirtualLoop, task.get_loop()))
        task._log_destroy_pending = False  # type: ignore[attr-defined]
        coroutine = cast("Coroutine[Any, Any, Any]", task.get_coro())
        for _ in range(CLOSINGS_MAX):  # once for each `finally` that awaits something
            try:
                coroutine.close()
            except RuntimeError:
                continue
            except BaseException:
                pass
            break
    process.unfinished.clear()
