"""`Simulation`: runs a test scenario, called a *story*, against real nodes on simulated machines.

    async def story(sim: Simulation) -> None:
        for name in ("a", "b", "c"):
            await sim.start(name)
        sim.partition(["a"], ["b", "c"])
        await asyncio.sleep(10)
        sim.heal()
        await sim.until(lambda: sim.agree(3), 10, "one view of three")

    Simulation(seed=1).run(story)

The story runs on its own loop. It can read any node's state directly, and run code in a node's process with `ask`. All
randomness comes from the seed, so a failure is reproducible. The node's code contains nothing simulation-specific.

    world.py        virtual time and the scheduler
    loop.py         an event loop for each simulated thread
    network.py      packet delivery; tcp.py, sockets.py and transport.py build on it
    machine.py      machines, processes and their faults; disk.py has their disks
    substitutes.py  replaces a node's clocks, randomness, sockets and threads
    checks/         invariants that hold in every story
"""

import asyncio
import contextlib
import sys
import time
import traceback
import warnings
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator, Sequence
from contextvars import copy_context
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Protocol

from ringcast.errors import ConfigError
from ringcast.interpreter.memory import collect_garbage, pause_collections
from ringcast.security.secret import Key, Secret

from ...discovery.agreement.generation import GenerationState
from ...discovery.agreement.quorum import is_quorum
from ...discovery.member import View
from ...discovery.partitions.table import PARTITIONS
from ...discovery.profile import LAN, Profile
from ..activation.cell import Cell
from ..activation.lifecycle.life import EndReason
from ..clients.client import Client
from ..node.node import Node
from . import substitutes
from .checks.store import HEALTHY, SimulatedStore
from .machine import Clock, Machine, Process, ProcessGone, discard_tasks
from .multicast import MulticastGroup, MulticastSource
from .network import Network
from .world import World

SECRET = Secret((Key(sha256(b"simulated clusters").digest(), 1_700_000_000),)).render().encode()
"""The fixed secret of every simulated cluster; it protects nothing."""

PORT = 7400
LOG_MAX = 2000
HIDDEN_FIELDS = ("node", "cluster", "stack")
"""Log fields that are not printed: the machine's name identifies the node, and stacks show only the simulation."""

DRIFT_MAX = 0.005
"""The largest relative clock drift, which is the largest that the protocol tolerates."""

LEAVE_GRACE = 2.0
"""Seconds to wait after a node has left, because its last messages may still be in flight."""

LIMIT = 3600.0
"""Virtual seconds that a story may take."""


@dataclass(frozen=True, slots=True)
class LogEntry:
    """One entry of the log."""

    now: float
    machine: str
    level: str
    event: str
    values: dict[str, Any]

    def __str__(self) -> str:
        values = " ".join(f"{name}={value!r:.300}" for name, value in self.values.items() if name not in HIDDEN_FIELDS)
        return f"{self.now:10.6f} {self.machine:8} {self.level:8} {self.event} {values}"


class Observer(Protocol):
    """Receives the nodes' events synchronously. Checkers implement this protocol."""

    def viewed(self, now: float, machine: str, run: int, view: View, node_id: str) -> None:
        """Handle a view that a node has installed. `run` is the node's `Process.run`."""
        ...

    def activated(self, now: float, machine: str, run: int, cell: Cell) -> None:
        """Handle the activation of an actor."""
        ...

    def deactivated(self, now: float, machine: str, run: int, cell: Cell) -> None:
        """Handle the deactivation of an actor."""
        ...

    def ended(self, now: float, machine: str, run: int) -> None:
        """Handle the end of a process."""
        ...

    def check(self, now: float) -> None:
        """Raise AssertionError if an invariant was violated; called when the story has ended."""
        ...


class SimulatedNode(Node):
    """A real node that also reports its events to the simulation's observers."""

    def __init__(self, sim: Simulation, process: Process, *, _is_script: bool = False, **options: Any) -> None:
        """See `Node`. A simulated node stands for a service. `_is_script` is for ringcast's own tests."""
        self.sim = sim
        self.process = process
        self._is_script = _is_script
        super().__init__(**options)
        host = self._host
        machine = process.machine.name
        run = process.run
        started = host.started
        removed = host.remove

        def on_started(cell: Cell) -> None:
            for observer in sim.observers:
                observer.activated(sim.now, machine, run, cell)
            started(cell)

        def on_removed(cell: Cell, reason: EndReason) -> None:
            for observer in sim.observers:
                observer.deactivated(sim.now, machine, run, cell)
            removed(cell, reason)

        install = self._instance.cluster_events._install

        def on_view(view: View) -> None:
            for observer in sim.observers:
                observer.viewed(sim.now, machine, run, view, self.id)
            install(view)

        self._instance.cluster_events._install = on_view  # type: ignore[method-assign]
        host.started = on_started  # type: ignore[method-assign]
        host.remove = on_removed  # type: ignore[method-assign]
        process.app.on_rested = self._notice_renewals

    def _joins_as_serving(self) -> bool:
        return not self._is_script

    def _notice_renewals(self) -> None:
        """Resume what a blocking callback held back: it ran ahead of the world, so it saw none of the renewals."""
        if self._parts.lease_watch.is_waiting:
            self._parts.lease_watch.leased()

    def unregister(self) -> None:
        """Remove the node from global state that outlives the simulation, because its process has ended."""
        with contextlib.suppress(ValueError):  # already removed by `leave`
            self._instance.forget_definitions()


class Simulation:
    """A simulated world, with methods to start nodes, inject faults and inspect the cluster.

    Attributes:
        seed: The source of all randomness.
        rng: A random generator for the story's own choices.
        network: The network, whose `quality` may be changed at any time.
        machines: The machines by name, in order of creation.
        observers: The receivers of the nodes' events.
        log: The log entries of all nodes: the latest 2,000, or all with `keeps_log`.
        store: The store of durable actors, which outlives every process.
        errors: The uncaught exceptions that the loops have reported.
    """

    def __init__(
        self,
        seed: int | str = 0,
        *,
        profile: Profile = LAN,
        tls: bool = False,
        drifts: bool = True,
        observers: Iterable[Observer] = (),
        modules: Iterable[str] = (),
        keeps_trace: bool = False,
        keeps_log: bool = False,
    ) -> None:
        """Create a simulation without machines.

        Args:
            seed: The source of all randomness.
            profile: The membership timing of all nodes.
            tls: Whether connections use TLS. TLS uses real randomness, so two runs of a seed may then differ. Wall
                clocks then start at the real time.
            drifts: Whether the machines' clocks run fast or slow, by half a percent at most.
            observers: The receivers of the nodes' events.
            modules: Names of further modules that get simulated time, randomness and sockets. Modules of ringcast and
                modules that define actors always do.
            keeps_trace: Whether `world.trace.entries` keeps every entry.
            keeps_log: Whether `log` keeps every entry.
        """
        self.seed = seed
        self.world = World(seed, keeps_trace=keeps_trace)
        self.network = Network(self.world)
        self.rng = self.world.random("story")
        self.machines: dict[str, Machine] = {}
        self.observers: list[Observer] = list(observers)
        self.log: deque[LogEntry] = deque(maxlen=None if keeps_log else LOG_MAX)
        self.errors: list[str] = []
        self.ether = MulticastGroup(self.network)
        self.store = SimulatedStore(self.world, seed, HEALTHY)
        self.store.clock = lambda: self._wall + self.world.now
        self._nodes: dict[str, SimulatedNode] = {}
        self._drifts = drifts
        self._tls = tls
        self._wall: float = time.time() if tls else 1_800_000_000.0
        self._clocks = self.world.random("clocks")
        self._entropy = self.world.random("machines")
        self._substitutes = substitutes.Substitutes(self.world, self._record_log, profile, modules)
        self._story = Machine(
            self.world,
            self.network,
            "story",
            "127.0.255.1",
            Clock(0.0, self._wall, 1.0),
            self._entropy,
            self._record_error,
        )

    # ---- running -------------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """World time: seconds since the simulation began. Nodes see only their machine's clock."""
        return self.world.now

    def run[T](self, story: Callable[[Simulation], Coroutine[Any, Any, T]], limit: float = LIMIT) -> T:
        """Run a story, then the observers' checks, and return the story's result.

        Args:
            story: A coroutine function, called once inside the simulation.
            limit: The time limit, in virtual seconds.

        Raises:
            Stalled: If the story exceeds the limit or deadlocks.
            AssertionError: If a check fails or an exception was not caught.
        """
        substitutes.claim()
        # Garbage collection runs finalizers at times that the seed does not determine. So collect only once, at the
        # end, and only objects that the simulation has created.
        resume_collections = pause_collections()
        try:
            self._substitutes.install()
            bench = self._story.boot()
            task: asyncio.Task[T] = bench.app.create_task(self._run_story(story))
            task.add_done_callback(lambda _: self.world.stop())
            try:
                self.world.run(self.world.now + limit)
            except BaseException as error:
                self._explain(error)
                raise
            finally:
                copy_context().run(self._tear_down)  # the `finally` of a killed task may set context variables
        finally:
            self._substitutes.remove()
            substitutes.release()
            resume_collections()
        try:
            result = task.result()
            for observer in self.observers:
                observer.check(self.now)
            assert not self.errors, "exceptions that nobody caught:\n" + "\n".join(self.errors)
        except BaseException as error:
            self._explain(error)
            raise
        return result

    async def _run_story[T](self, story: Callable[[Simulation], Coroutine[Any, Any, T]]) -> T:
        return await story(self)

    def _explain(self, error: BaseException) -> None:
        entries = "\n".join(str(entry) for entry in list(self.log)[-40:])
        error.add_note(
            f"simulation of seed {self.seed!r}, after {self.now:.6f} virtual seconds; the last entries:\n{entries}"
        )

    def _tear_down(self) -> None:
        """Kill all processes and discard their tasks without warnings."""
        self._story.kill()
        for node in self._nodes.values():
            node.unregister()
        self._nodes.clear()
        machines = [*self.machines.values(), self._story]
        for machine in machines:
            machine.kill()
        hooks = sys.get_asyncgen_hooks()
        with _silence():
            for machine in machines:
                for process in machine.former:
                    discard_tasks(process)
                machine.former.clear()
            self.ether.listeners.clear()
            self.world.forget()
            sys.set_asyncgen_hooks(*hooks)  # discarding a task has installed those of its dead loop
            collect_garbage()

    def digest(self) -> str:
        """Return the hash of the trace; identical runs have the same hash."""
        return self.world.trace.digest()

    def _record_log(self, level: str, event: str, values: dict[str, Any]) -> None:
        loop = self.world.current
        machine = "?" if loop is None else loop.process.machine.name
        error = values.get("exc_info")
        if isinstance(error, BaseException):
            values["exc_info"] = "".join(traceback.format_exception_only(error)).strip()
        self.log.append(LogEntry(self.now, machine, level, event, values))

    def _record_error(self, where: str, context: dict[str, Any]) -> None:
        error = context.get("exception")
        text = "" if error is None else "".join(traceback.format_exception(error))
        self.errors.append(f"{self.now:.6f} {where}: {context.get('message')}\n{text}")

    # ---- machines and nodes ----------------------------------------------------------------------------

    def machine(self, name: str) -> Machine:
        """Return the machine called `name`, creating it on first use."""
        machine = self.machines.get(name)
        if machine is None:
            number = len(self.machines) + 1
            clock = Clock(self._clocks.uniform(100, 1e6), self._wall + self._clocks.uniform(-0.5, 0.5))
            if self._drifts:
                clock.rate = 1 + self._clocks.uniform(-DRIFT_MAX, DRIFT_MAX)
            ip = f"127.0.{number >> 8}.{number & 255}"
            machine = self.machines[name] = Machine(
                self.world, self.network, name, ip, clock, self._entropy, self._record_error
            )
        return machine

    async def start(self, name: str, **options: Any) -> Node:
        """Start a node on an idle machine, and return the node once it is a member. If that fails, its process ends.

        Args:
            name: The machine's name.
            options: Arguments for `Node`; they override the simulation's defaults.
        """
        machine = self.machine(name)
        process = machine.boot()
        self._substitutes.install()
        options = {
            "cluster": "simulated",
            "listen": f"{machine.ip}:{PORT}",
            "discovery": [MulticastSource(self.ether)],
            "secret": SECRET,
            "tls": None if self._tls else False,
            "store": lambda: self.store,
            "http": "",
            **options,
        }

        async def begin() -> None:
            node = self._nodes[name] = SimulatedNode(self, process, **options)
            await node.start()

        try:
            await process.spawn(begin())
        except Exception:
            if not process.has_ended:
                self.kill(name)
            raise
        return self._nodes[name]

    async def connect(self, name: str, nodes: Iterable[str], **options: Any) -> Client:
        """Start a client on an idle machine, and return the client once it is connected.

        Args:
            name: The machine's name.
            nodes: The addresses of the nodes that it may connect to.
            options: Arguments for `Client`; they override the simulation's defaults.

        Raises:
            ConfigError: If the simulation has no TLS.
        """
        if not self._tls:
            raise ConfigError(
                "a client needs TLS, which this simulation does not use: write @simulated(tls=True), or "
                "run(main, tls=True)"
            )
        process = self.machine(name).boot()
        self._substitutes.install()
        identity: dict[str, Any] = {} if "credential" in options else {"cluster": "simulated", "secret": SECRET}

        async def begin() -> Client:
            client = Client(list(nodes), **(identity | options))
            await client.start()
            return client

        try:
            return await process.spawn(begin())
        except BaseException:
            self.kill(name)
            raise

    async def stop(self, name: str) -> None:
        """Make a node leave and end its process. Leaked sockets and tasks fail the simulation."""
        node = self.node(name)
        process = self.process(name)
        await process.spawn(node.leave())
        await asyncio.sleep(LEAVE_GRACE)
        if process.has_ended:
            return
        left = process.leftovers()
        if left:
            self.errors.append(f"{self.now:.6f} {name}: left behind by a node that has left: {', '.join(left)}")
        self._end(name, self.machines[name].kill)

    def node(self, name: str) -> Node:
        """Return the node that runs on a machine.

        Raises:
            ProcessGone: If there is none.
        """
        self.process(name)
        return self._nodes[name]

    @property
    def nodes(self) -> dict[str, Node]:
        """The nodes with a live process, by machine name."""
        return {
            name: self._nodes[name]
            for name, machine in self.machines.items()
            if machine.is_running and name in self._nodes
        }

    def process(self, name: str) -> Process:
        """Return the process on a machine.

        Raises:
            ProcessGone: If there is none.
        """
        process = self.machine(name).process
        if process is None:
            raise ProcessGone(f"no process runs on {name}: start a node there first")
        return process

    def name_of(self, node_id: str) -> str:
        """Return the name of a running node's machine; raise KeyError if the node is not running."""
        for name, node in self.nodes.items():
            if node.id == node_id:
                return name
        raise KeyError(node_id)

    async def ask[T](self, name: str, work: Callable[[Node], Coroutine[Any, Any, T]]) -> T:
        """Run `work` in a node's process and return its result.

        Raises:
            ProcessGone: If the process ends first.
        """
        node = self.node(name)
        process = self.process(name)
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        process.ask(lambda: work(node), answer)
        return await answer

    # ---- faults ------------------------------------------------------------------------------------

    def kill(self, name: str) -> None:
        """End a machine's process at once, as SIGKILL does."""
        self._end(name, self.machine(name).kill)

    def power_off(self, name: str) -> None:
        """Cut a machine's power: peers are not notified, and unsynced data may be lost."""
        self._end(name, self.machine(name).power_off)

    def _end(self, name: str, end: Callable[[], None]) -> None:
        machine = self.machine(name)
        was_running = machine.is_running
        node = self._nodes.pop(name, None)
        end()
        if node is not None:
            node.unregister()
        if was_running:
            for observer in self.observers:
                observer.ended(self.now, name, machine.processes)

    def pause(self, name: str) -> None:
        """Stop a machine's process, as SIGSTOP does."""
        self.process(name).pause()

    def suspend(self, name: str) -> None:
        """Suspend a machine. Its process, timers and monotonic clock stop; boot time and wall clock keep running."""
        self.process(name).suspend()

    def step_date(self, seconds: float, names: Collection[str] | None = None) -> None:
        """Add `seconds` to the wall clock of these machines.

        By default, this affects the story and all machines, including those that are created later.
        """
        if names is None:
            self._wall += seconds
        for machine in (self._story, *self.machines.values()) if names is None else map(self.machine, names):
            machine.clock.wall += seconds

    def resume(self, name: str) -> None:
        """Continue a machine's paused process, as SIGCONT does, or wake a machine that sleeps."""
        self.process(name).resume()

    def stall(self, name: str, seconds: float, *, thread: str = "app") -> None:
        """Block one of a node's loops (``app`` or ``membership``) for `seconds`."""
        process = self.process(name)
        for loop in process.loops:
            if loop.name.endswith(f"/{thread}"):
                process.stall(loop, seconds)

    def partition(self, *sides: Collection[str]) -> None:
        """Cut all paths between machines on different sides. Unlisted machines join the last side."""
        named = {name for side in sides for name in side}
        rest = [name for name in self.machines if name not in named]
        groups = [[self.machine(name) for name in sorted(side)] for side in sides]
        groups[-1].extend(self.machine(name) for name in rest)
        for one in groups:
            for other in groups:
                if one is not other:
                    self.network.cut(one, other)

    def cut(self, source: str, target: str) -> None:
        """Drop all packets from `source` to `target`; the other direction is unaffected."""
        self.network.cut([self.machine(source)], [self.machine(target)])

    def block_dials(self, source: str, target: str) -> None:
        """Drop new TCP connections from `source` to `target` until `heal`, as a firewall that lets replies in does."""
        self.network.block_dials(self.machine(source), self.machine(target))

    def heal(self) -> None:
        """Restore all network paths and repeat all multicast announcements."""
        self.network.heal()
        self.ether.announce_all()

    def reset(self, one: str, other: str) -> None:
        """Reset all connections between two machines; each end sees a reset by its peer."""
        machine = self.machine(one)
        if machine.process is not None:
            machine.process.reset(self.machine(other).ip)

    # ---- inspection --------------------------------------------------------------------------------

    def lineage_of(self, name: str) -> str:
        """Return the generation on a node's membership thread, which may be ahead of the application's loop."""
        return self._nodes[name]._membership.view.lineage

    def watches_all(self, name: str) -> bool:
        """Return whether a node is connected to every member whose death it has to detect."""
        driver = self._nodes[name]._membership._driver
        participant = driver._participant if driver is not None else None
        return participant is not None and all(
            participant._agreement.death_proofs.is_connected(member.identity) for member in participant.watched
        )

    def lineage_state_of(self, name: str) -> GenerationState | None:
        """Return a node's agreement state for inspection, or None while the node belongs to no generation."""
        driver = self._nodes[name]._membership._driver
        participant = driver._participant if driver is not None else None
        return participant._agreement.generation_state if participant is not None else None

    def hopeless(self) -> list[str]:
        """Return the machines whose generation has permanently lost its quorum, which no node can know.

        The death of the missing voters can no longer be proved, so an operator has to dissolve the generation.
        """
        generation_states = {
            name: generation_state
            for name in self.nodes
            if (generation_state := self.lineage_state_of(name)) is not None
        }
        lost: list[str] = []
        for name, generation_state in generation_states.items():
            view = generation_state.view
            kin = {other: one for other, one in generation_states.items() if one.view.lineage == view.lineage}
            answering = [
                (node.id, node._membership.me.incarnation) for other, node in self.nodes.items() if other in kin
            ]
            is_behind = any(one.view.number > view.number for one in kin.values())
            if not is_behind and not is_quorum(view, answering, generation_state.voting._death_proofs.proven):
                lost.append(name)
        return lost

    def lease_left(self, name: str) -> float:
        """Return the rest of a node's lease in seconds of its own clock, or 0 without a lease."""
        node = self._nodes.get(name)
        if node is None:
            return 0.0
        return max(0.0, node._parts.gate.until - node.process.app.boot_time())

    def serves(self) -> str:
        """Return why the running nodes are not one cluster that serves all partitions, or "" if they are."""
        members = sorted((node._membership.me.id, node._membership.me.incarnation) for node in self.nodes.values())
        opened: dict[str, int] = {}
        for name, node in self.nodes.items():
            view = node._host.view
            if view is None or sorted(member.identity for member in view.members) != members:
                return f"{name} does not have the view of all: {self.views()}"
            if not self.lease_left(name):
                return f"{name} has no lease under {view.number}"
            generation_state = self.lineage_state_of(name)
            if generation_state is None or generation_state.voting.needs_view:
                return f"{name} is sealed or frozen"
            for group, share in list(node._membership.shares.items()):
                if share.draining:
                    return f"{name} still drains {share.draining.bit_count()} partitions of {group}"
                if opened.get(group, 0) & share.open:
                    return f"{name} has partitions of {group} open that another has, too"
                opened[group] = opened.get(group, 0) | share.open
        for group, bits in opened.items():
            hosted = any(group in node._membership.me.hosts for node in self.nodes.values())
            if hosted and bits.bit_count() != PARTITIONS:
                return f"{PARTITIONS - bits.bit_count()} partitions of {group} are open nowhere"
        return ""

    async def until(self, condition: Callable[[], bool], within: float, what: str, every: float = 0.05) -> float:
        """Wait until `condition` is true; return the virtual seconds waited.

        Raises:
            AssertionError: After `within` virtual seconds. The message includes `what`.
        """
        begun = self.now
        while not condition():
            if self.now - begun > within:
                raise AssertionError(f"not within {within} s: {what}; {self.views()}")
            await asyncio.sleep(every)
        return self.now - begun

    def agree(self, count: int) -> bool:
        """Return whether all running nodes have the same view, with `count` members."""
        views = [node._host.view for node in self.nodes.values()]
        first = views[0] if views else None
        return (
            first is not None
            and len(first.members) == count
            and all(view is not None and (view.lineage, view.number) == (first.lineage, first.number) for view in views)
        )

    def views(self) -> str:
        """Return all nodes' views as text."""
        names = {node.id: name for name, node in self.nodes.items()}

        def text(view: View | None) -> str:
            if view is None:
                return "none"
            members = ",".join(names.get(member.id, member.id) for member in view.members)
            return f"{view.lineage}/{view.number} [{members}]"

        return "; ".join(f"{name}: {text(node._host.view)}" for name, node in self.nodes.items())


@contextlib.contextmanager
def _silence() -> Iterator[None]:
    """Ignore warnings, and the errors of finalizers: closing a killed handler runs its ``finally`` out of place."""

    def ignore(unraisable: object) -> None: ...

    hook = sys.unraisablehook
    sys.unraisablehook = ignore
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            yield
    finally:
        sys.unraisablehook = hook


def simulate[T](story: Callable[[Simulation], Coroutine[Any, Any, T]], seeds: Sequence[int], **options: Any) -> list[T]:
    """Run a story once for each seed and return the results."""
    return [Simulation(seed, **options).run(story) for seed in seeds]
