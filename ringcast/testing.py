"""Test your actors under faults: a cluster in one process, in virtual time, from one seed.

    from ringcast.testing import cluster, simulated

    @simulated
    async def test_a_cart_answers_after_its_node_was_killed() -> None:
        async with cluster(5) as c:
            cart = c.ref(Cart, "ann")
            await cart.add("apple")
            await c.kill(c.owner(cart))
            await c.settled()
            assert await cart.items() == []     # its state was in memory

The nodes are real. Time, the network, randomness and threads are simulated, so a minute takes milliseconds and a
failure is reproducible from its seed. With the bundled pytest plugin, ``pytest --ringcast-seeds=100`` runs each such
test a hundred times with different timings.

Tests can use asyncio, and also `time`, `datetime` and `random` in modules that define actors. Real sockets, other
programs' files and real threads are not simulated. See docs/guides/testing.md.
"""

from __future__ import annotations  # noqa: TID251 - It keeps the public signatures readable.

import asyncio
import functools
import inspect
import math
from collections.abc import AsyncIterator, Callable, Collection, Coroutine
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, Any, cast, overload

from .actors.actor import Actor
from .actors.approvals import PendingApproval
from .actors.durable import DurableActor
from .actors.indexes import IndexAccess
from .actors.keys import ActorKey
from .actors.placement import Placement
from .actors.props import Props
from .actors.ref import require_ref
from .actors.reminders import in_seconds
from .actors.run_handle import RunStatus
from .actors.signatures import signature
from .actors.supervision import PERMANENT, Restart
from .actors.supervisor import Supervisor
from .discovery.member import Event, Member, View
from .runtime.clients.client import Client
from .runtime.durable.enqueue.uncommitted import SentMessage, sent_messages
from .runtime.durable.workflows.handles.listing import FoundRun
from .runtime.flow.dead_letters import DeadLetters
from .runtime.jobs.access import JobAccess
from .runtime.jobs.definition import JobFunction
from .runtime.node.node import Node
from .runtime.simulation import Machine, Network, Observer, Process, ProcessGone, Quality, Simulation, Stalled
from .runtime.simulation.checks.checkers import OneViewPerNumber
from .runtime.simulation.checks.store import HEALTHY, Weather
from .runtime.simulation.sent_work import WorkSurvey, survey_from_any_loop, survey_node, wait_until_finished
from .runtime.simulation.simulation import LIMIT, PORT
from .runtime.simulation.skipping import Skip
from .runtime.simulation.story_refs import ForwardedStream, ForwardingCaller, StoryFinder
from .security.variables import variable

if TYPE_CHECKING:
    from typing_extensions import TypeForm

__all__ = [
    "Cluster",
    "ClusterClient",
    "ClusterNode",
    "Machine",
    "Network",
    "Observer",
    "Party",
    "Process",
    "ProcessGone",
    "Quality",
    "SentMessage",
    "Simulation",
    "Stalled",
    "cluster",
    "run",
    "sent_messages",
    "simulated",
    "wait_for_sent_work",
]


SETTLED = 90.0
"""The default timeout of `Cluster.settled`, in virtual seconds. Nodes retry seeds and former members every 30 s."""

CONNECT_GRACE = 1.0
"""Virtual seconds that `Cluster.settled` waits for connections between members, which a cut path may prevent."""

SKIP_MAX = 36_525 * 86_400
"""The longest `Cluster.skip` in seconds: a hundred years."""

_running: list[Simulation] = []


class ClusterNode(IndexAccess, JobAccess):
    """One node of a simulated cluster, and the process that it runs in."""

    def __init__(self, sim: Simulation, name: str, options: dict[str, Any]) -> None:
        """Represent the node on the machine `name`; `Cluster.start` starts the node."""
        self._sim = sim
        self._options = options
        self.name = name

    def __repr__(self) -> str:
        """Show the name and whether it runs."""
        return f"<{self.name}, {'running' if self.is_running else 'not running'}>"

    @property
    def is_running(self) -> bool:
        """Whether the node's process exists, even if it is paused."""
        return self.name in self._sim.nodes

    @property
    def is_paused(self) -> bool:
        """Whether the node's process is paused, or its machine suspended."""
        return self.is_running and self._sim.process(self.name).is_paused

    @property
    def starts(self) -> int:
        """The number of times that the node has been started, which distinguishes its processes."""
        return self._sim.machine(self.name).processes

    @property
    def has_lease(self) -> bool:
        """Whether the node holds a lease from a majority. Inside the node's process, use `Node.ready`."""
        return self._sim.lease_left(self.name) > 0

    @property
    def node(self) -> Node:
        """The underlying `Node`, for inspection. Use `run` to call its methods.

        Raises:
            ProcessGone: If the node is not running.
        """
        return self._sim.node(self.name)

    @property
    def id(self) -> str:
        """The node's id, which changes with each start."""
        return self.node.id

    @property
    def members(self) -> tuple[Member, ...]:
        """The members of the node's current view."""
        return self.node.members

    @property
    def view(self) -> View:
        """The node's current view."""
        return self.node.view

    @property
    def address(self) -> str:
        """The address at which other nodes connect to this node."""
        return self.node.address

    @property
    def dead_letters(self) -> DeadLetters:
        """This node's record of `tell` messages that were not handled."""
        return self.node.dead_letters

    def ref[ActorT: Actor](self, cls: type[ActorT], key: ActorKey) -> ActorT:
        """Return a ref to a keyed actor whose calls go through this node; see `Node.ref`."""
        return self._forwarder().wrap_refs(self.node.ref(cls, key))

    @property
    def _job_key_owner(self) -> str:
        return self.node._job_key_owner

    async def spawn[A](
        self,
        props: Props[A],
        name: str | None = None,
        restart: Restart = PERMANENT,
        on: Placement | None = None,
    ) -> A:
        """Start an actor from this node; see `Node.spawn`."""
        forwarder = self._forwarder()
        return forwarder.wrap_refs(await self.run(lambda node: node.spawn(props, name, restart, on)))

    async def pool[ActorT: Actor](self, props: Props[ActorT], **options: Any) -> ActorT:
        """Start a pool, and return a ref whose calls go through this node; see `Node.pool`."""
        return self._forwarder().wrap_refs(await self.run(lambda node: node.pool(props, **options)))

    async def supervise[SupervisorT: Supervisor](self, cls: type[SupervisorT], name: str | None = None) -> SupervisorT:
        """Start a supervisor with its children, once for the cluster; see `Node.supervise`."""
        forwarder = self._forwarder()
        return forwarder.wrap_refs(await self.run(lambda node: node.supervise(cls, name)))

    async def lookup[ActorT: Actor](
        self, cls: type[ActorT], name: str | None = None, *, parent: object = None
    ) -> ActorT | None:
        """Return a ref to the spawned actor of this name, whose calls go through this node; see `Node.lookup`."""
        forwarder = self._forwarder()
        return forwarder.wrap_refs(await self.run(lambda node: node.lookup(cls, name, parent=parent)))

    async def send[**P](
        self, session: object, method: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs
    ) -> str:
        """Send a message when a fake session commits, and return its id; see `Node.send`."""
        return await self.run(lambda node: node.send(session, method, *args, **kwargs))

    async def stop(self, ref: object) -> None:
        """Stop an actor permanently; see `Node.stop`."""
        await self.run(lambda node: node.stop(ref))

    async def erase(self, ref: object) -> bool:
        """Remove all of an actor's stored data; see `Node.erase`."""
        return await self.run(lambda node: node.erase(ref))

    async def locate(self, ref: object) -> Member:
        """Return the member where an actor is, or would be activated; see `Node.locate`."""
        return await self.run(lambda node: node.locate(ref))

    def keys(self, cls: type[DurableActor[Any]]) -> AsyncIterator[Any]:
        """Iterate over the stored keys of a durable class; see `Node.keys`."""
        return ForwardedStream(self._forwarder(), lambda: self.node.keys(cls))

    def runs(
        self,
        cls: type[DurableActor[Any]] | JobFunction[..., object, object],
        status: RunStatus | None = None,
        *,
        after: str | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[FoundRun]:
        """Iterate over the runs of a durable class; see `Node.runs`."""
        return ForwardedStream(self._forwarder(), lambda: self.node.runs(cls, status, after=after, limit=limit))

    def approvals(
        self, cls: type[DurableActor[Any]], *, after: str | None = None, limit: int | None = None
    ) -> AsyncIterator[PendingApproval]:
        """Iterate over the pending approvals of a durable class; see `Node.approvals`."""
        listing = self.node._parts.durable.runs.approvals(cls, self.ref)  # its handles must call from the test's side
        return ForwardedStream(self._forwarder(), lambda: listing.after(after, limit))

    def events(self) -> AsyncIterator[Event]:
        """Iterate over membership events from now on; see `Node.events`."""
        events = self.node.events()
        return ForwardedStream(self._forwarder(), lambda: events)

    def stats(self) -> dict[str, int | float]:
        """Return this node's counters; see `Node.stats`."""
        return self.node.stats()

    def provided[T](self, key: TypeForm[T]) -> T:
        """Return a dependency that this node provides; see `Node.provided`."""
        return self.node.provided(key)

    async def run[T](self, work: Callable[[Node], Coroutine[Any, Any, T]]) -> T:
        """Run `work` on this node's application loop and return its result.

        Raises:
            ProcessGone: If the process ends first.
        """
        return await self._sim.ask(self.name, work)

    def _open(self, what: str, /, *args: Any, **options: Any) -> StoryFinder:
        return StoryFinder(self._forwarder(), self.node)

    def _forwarder(self) -> ForwardingCaller:
        return ForwardingCaller(self.node, self._sim.process(self.name))


class ClusterClient(IndexAccess, JobAccess):
    """A `Client` of a simulated cluster, in a process on its own machine. Get one from `Cluster.client`.

    Attributes:
        name: The name of its machine.
        client: The underlying `Client`, for inspection. Use `run` to call its methods.
    """

    def __init__(self, sim: Simulation, name: str, client: Client) -> None:
        """Represent the connected `client` on the machine `name`."""
        self._sim = sim
        self._process = sim.process(name)
        self._forwarder = ForwardingCaller(client, self._process)
        self.name = name
        self.client = client

    def __repr__(self) -> str:
        """Show the name and whether it runs."""
        return f"<{self.name}, {'running' if self.is_running else 'not running'}>"

    @property
    def is_running(self) -> bool:
        """Whether the client's process exists, even if it is paused."""
        return not self._process.has_ended

    @property
    def is_paused(self) -> bool:
        """Whether the client's process is paused, or its machine suspended."""
        return self.is_running and self._process.is_paused

    @property
    def dead_letters(self) -> DeadLetters:
        """This client's record of `tell` messages that were not handled."""
        return self.client.dead_letters

    def ref[ActorT: Actor](self, cls: type[ActorT], key: ActorKey) -> ActorT:
        """Return a ref to a keyed actor whose calls go through this client; see `Client.ref`."""
        return self._forwarder.wrap_refs(self.client.ref(cls, key))

    async def lookup[ActorT: Actor](
        self, cls: type[ActorT], name: str | None = None, *, parent: object = None
    ) -> ActorT | None:
        """Return a ref to the spawned actor of this name, whose calls go through this client; see `Client.lookup`."""
        return self._forwarder.wrap_refs(await self.run(lambda client: client.lookup(cls, name, parent=parent)))

    @property
    def _job_key_owner(self) -> str:
        return self.client._job_key_owner

    async def run[T](self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        """Run `work` in this client's process and return its result.

        Raises:
            ProcessGone: If the process ends first.
        """
        return cast(T, await self._forwarder.do(lambda: work(self.client)))

    def _open(self, what: str, /, *args: Any, **options: Any) -> StoryFinder:
        return StoryFinder(self._forwarder, self.client)

    async def close(self) -> None:
        """Disconnect the client and end its process. Safe to call more than once."""
        if self.is_running:
            self._process.resume()
            await self.run(lambda client: client.close())
            self._sim.kill(self.name)


Party = ClusterNode | ClusterClient | int
"""The target of a fault: a node, its index, or a client."""


class Cluster(IndexAccess, JobAccess):
    """A simulated cluster, with methods that inject faults. Faults take effect at once.

    Attributes:
        nodes: All nodes, running or not.
        clients: All clients, running or not.
        sim: The simulation, which has the nodes' `log` and the `network`.
    """

    def __init__(self, sim: Simulation, count: int, options: dict[str, Any], *, replay: bool = False) -> None:
        """Prepare `count` nodes without starting them."""
        self._replay = replay
        self.sim = sim
        self.nodes = [ClusterNode(sim, f"node-{number}", options) for number in range(count)]
        self.clients: list[ClusterClient] = []
        self._options = options

    def __len__(self) -> int:
        """Return how many nodes there are, running or not."""
        return len(self.nodes)

    def node(self, number: int) -> ClusterNode:
        """Return a node, counted from 0."""
        return self.nodes[number]

    @property
    def running(self) -> list[ClusterNode]:
        """The nodes that are running and not paused."""
        return [node for node in self.nodes if node.is_running and not node.is_paused]

    def ref[ActorT: Actor](self, cls: type[ActorT], key: ActorKey) -> ActorT:
        """Return a ref to a keyed actor whose calls go through the first running node.

        The ref is bound to that node. Get a new ref after killing the node.
        """
        return self._any().ref(cls, key)

    async def send[**P](
        self, session: object, method: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs
    ) -> str:
        """Send a message when a fake session commits, through the first running node; see `Node.send`."""
        return await self._any().send(session, method, *args, **kwargs)

    async def erase(self, ref: object) -> bool:
        """Remove all of an actor's stored data, through the first running node; see `Node.erase`."""
        return await self._any().erase(ref)

    def runs(
        self,
        cls: type[DurableActor[Any]] | JobFunction[..., object, object],
        status: RunStatus | None = None,
        *,
        after: str | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[FoundRun]:
        """Iterate over the runs of a durable class, through the first running node; see `Node.runs`."""
        return self._any().runs(cls, status, after=after, limit=limit)

    def approvals(
        self, cls: type[DurableActor[Any]], *, after: str | None = None, limit: int | None = None
    ) -> AsyncIterator[PendingApproval]:
        """Iterate over the pending approvals of a class, through the first running node; see `Node.approvals`."""
        return self._any().approvals(cls, after=after, limit=limit)

    def owner(self, ref: object) -> ClusterNode:
        """Return the node that hosts or would host an actor, according to the first running node.

        Raises:
            Unreachable: If no member hosts the actor's class.
            LookupError: If the view is outdated and the owner is no longer running.
        """
        target = require_ref(ref, "owner")
        classes = self._any().node._host.classes
        if target._node is not None:  # a spawned actor may have moved from its original node
            for node in self.nodes:
                if node.is_running and target._key in node.node._host.classes.named(target._type_name).cells:
                    return node
        owner = classes.owner(classes.named(target._type_name), target._key, target._node)
        for node in self.nodes:
            if node.is_running and node.id == owner:
                return node
        raise LookupError(
            f"{ref!r} belongs to node {owner}, which is no longer running: await the cluster's settled() first"
        )

    async def add(self, **options: Any) -> ClusterNode:
        """Start one more node on a new machine, and return it once it is a member.

        Args:
            options: `Node` arguments that override the cluster's at each start of this node.
        """
        node = ClusterNode(self.sim, f"node-{len(self.nodes)}", self._options | options)
        self.nodes.append(node)
        await self.start(node)
        return node

    async def client(self, *nodes: ClusterNode | int, **options: Any) -> ClusterClient:
        """Connect a client from a new machine. The test needs ``@simulated(tls=True)``.

        Args:
            nodes: The nodes that it may connect to; by default all that the cluster has now.
            options: Arguments for `Client`, such as ``ask_timeout=1``.

        Raises:
            ConfigError: If the simulation has no TLS.
            Unreachable: If none of the nodes answers.
        """
        names = [self._named(node) for node in nodes or self.nodes]
        addresses = [f"{self.sim.machine(name).ip}:{PORT}" for name in names]
        name = f"client-{sum(name.startswith('client-') for name in self.sim.machines)}"
        client = await self.sim.connect(name, addresses, **options)
        self.clients.append(made := ClusterClient(self.sim, name, client))
        return made

    # ---- faults --------------------------------------------------------------------------------------

    async def kill(self, node: Party) -> None:
        """End a node's or client's process at once (SIGKILL); its peers see its connections close."""
        self.sim.kill(self._named(node))

    async def power_off(self, node: Party) -> None:
        """Cut the power of a node's or client's machine; its peers see no connection close."""
        self.sim.power_off(self._named(node))

    async def pause(self, node: Party) -> None:
        """Stop a node's or client's process (SIGSTOP), until `resume`."""
        self.sim.pause(self._named(node))

    async def suspend(self, node: Party) -> None:
        """Put a node's or client's machine to sleep, until `resume`.

        Its process is paused, and it sends and receives no packets. Its timers and `time.monotonic` stop, while the
        wall clock keeps running.
        """
        self.sim.suspend(self._named(node))

    async def resume(self, node: Party) -> None:
        """Continue a paused process (SIGCONT), or wake a suspended machine."""
        self.sim.resume(self._named(node))

    async def block(self, node: Party, seconds: float) -> None:
        """Block an application loop for `seconds`; a node's membership thread keeps running."""
        self.sim.stall(self._named(node), seconds)

    async def step_date(self, seconds: float, *nodes: Party) -> None:
        """Set the wall clock forwards, or back if `seconds` is negative, as an operator or a time service may.

        Timers and `time.monotonic` are not affected. The offset survives restarts, until you apply the opposite step.

        Args:
            seconds: What to add to the wall clock.
            nodes: The nodes or clients whose machines are affected; by default all of them, and the test itself.

        Raises:
            ValueError: If `seconds` is not finite.
        """
        if not math.isfinite(seconds):
            raise ValueError(f"step_date({seconds}): it takes a finite number of seconds")
        self.sim.step_date(seconds, dict.fromkeys(map(self._named, nodes)) or None)

    async def skip(self, duration: float | timedelta) -> None:
        """Advance the wall clock of all nodes and of the test, firing scheduled work in order at its due times.

        Every tick of a repeating reminder fires, as does every match of a `Cron` timer. Other timers, sleeps, timeouts
        and ``idle_after`` use `time.monotonic`, which advances only by the time that the fired work takes.

        Raises:
            ValueError: If the duration is negative, or more than a hundred years.
        """
        if not 0 <= (seconds := in_seconds(duration)) <= SKIP_MAX:
            raise ValueError(f"skip({duration!r}): it takes seconds or a timedelta, from 0 to a hundred years")
        await Skip(self.sim).run(seconds)

    async def leave(self, node: ClusterNode | int) -> None:
        """Have a node leave, as SIGTERM does; return when its process has ended."""
        await self.sim.stop(self._named(node))

    async def start(self, node: ClusterNode | int, **options: Any) -> None:
        """Start a node and wait until it is a member.

        Args:
            node: A node that is not running, or its index.
            options: `Node` arguments that override the cluster's for this start, such as ``labels={"gpu": "1"}``.
        """
        name = self._named(node)
        usual = self.nodes[[node.name for node in self.nodes].index(name)]._options
        await self.sim.start(name, **(usual | options))
        if self._replay:
            self.sim.node(name)._parts.durable.runs.replays = True

    async def partition(self, *sides: Collection[Party]) -> None:
        """Cut all paths between different sides. Unlisted nodes and clients join the last side."""
        self.sim.partition(*([self._named(node) for node in side] for side in sides))

    async def cut(self, source: Party, target: Party) -> None:
        """Drop all packets from `source` to `target`; the other direction is unaffected."""
        self.sim.cut(self._named(source), self._named(target))

    async def degrade(self, source: Party, target: Party, quality: Quality) -> None:
        """Delay or lose packets from `source` to `target` until `heal`; the other direction is unaffected."""
        self.sim.network.set_path(self.sim.machine(self._named(source)), self.sim.machine(self._named(target)), quality)

    async def reset(self, one: Party, other: Party) -> None:
        """Reset the connections between two machines, as a proxy or firewall may. They can connect again at once."""
        self.sim.reset(self._named(one), self._named(other))

    async def heal(self) -> None:
        """Restore all network paths."""
        self.sim.heal()

    async def degrade_store(self, *, delay: float = 0.0, refuses: float = 0.0, unanswered: float = 0.0) -> None:
        """Make the cluster's simulated store slow or unreliable, until `heal_store` or the next call.

        Args:
            delay: The longest time that an operation takes, in seconds.
            refuses: The probability that an operation fails without effect; 1 is an outage.
            unanswered: The probability that a write gets no answer. Half of such writes have taken effect, a quarter
                do so up to 4 s later, and the rest never.

        Raises:
            ValueError: If a number is out of range.
        """
        if not (delay >= 0 and 0 <= refuses <= 1 and 0 <= unanswered <= 1):
            raise ValueError(
                f"degrade_store({delay=}, {refuses=}, {unanswered=}): delay takes seconds, and the others take a "
                f"probability from 0 to 1"
            )
        self.sim.store.weather = Weather(delay, refuses, unanswered)

    async def cut_store(self, *nodes: ClusterNode | int) -> None:
        """Make the simulated store unreachable from these nodes, until `heal_store`."""
        self.sim.store.cut_off |= {self._named(node) for node in nodes}

    async def heal_store(self) -> None:
        """Make the store fast, reliable and reachable from every node again."""
        self.sim.store.cut_off = set()
        self.sim.store.weather = HEALTHY

    # ---- inspection ----------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """Virtual seconds since the test began. Unlike the machines' clocks, it is the same in every process."""
        return self.sim.now

    def here(self) -> ClusterNode | ClusterClient:
        """Return the node or client whose process runs the calling code, such as an actor's handler.

        Raises:
            LookupError: If the test itself calls it.
        """
        loop = self.sim.world.current
        name = None if loop is None else loop.process.machine.name
        parties: list[ClusterNode | ClusterClient] = [*self.nodes, *self.clients]
        for party in parties:
            if party.name == name:
                return party
        raise LookupError("here() was called outside the cluster's processes: call it in an actor, or inside run(…)")

    async def until(self, condition: Callable[[], bool], within: float, what: str) -> float:
        """Poll `condition` every 50 ms until it is true; return the virtual seconds waited.

        Raises:
            AssertionError: After `within` virtual seconds. The message includes `what`.
        """
        return await self.sim.until(condition, within, what)

    async def settled(self, within: float = SETTLED) -> float:
        """Wait until the running nodes hold leases and share a view of exactly these nodes.

        Return the virtual seconds waited. A cluster has not settled while it is removing a member. One without a quorum
        never settles, for example two nodes of which one is powered off, unless it has ``split_brain="store"`` or
        ``"continue"``.

        Raises:
            AssertionError: After `within` virtual seconds.
        """

        def is_removing(node: ClusterNode) -> bool:
            state = self.sim.lineage_state_of(node.name)
            return state is not None and state.is_removing(self.sim.process(node.name).app.boot_time())

        def is_settled() -> bool:
            running = self.running
            ids = sorted(node.id for node in running)
            views = [node.node.view for node in running]
            # A removal goes on although its cause has healed, and the member keeps its lease meanwhile.
            return all(self.sim.lease_left(node.name) and not is_removing(node) for node in running) and all(
                (view.lineage, view.number) == (views[0].lineage, views[0].number)
                and sorted(member.id for member in view.members) == ids
                for view in views
            )

        def is_connected() -> bool:
            return all(self.sim.watches_all(node.name) for node in self.running) or self.sim.now > until

        took = await self.sim.until(is_settled, within, "one view of all running nodes")
        # Until its peers have connected to a new node, they would detect its kill only by timeout.
        until = self.sim.now + CONNECT_GRACE
        return took + await self.sim.until(is_connected, within, "connections that prove a death")

    def _open(self, what: str, /, *args: Any, **options: Any) -> StoryFinder:
        return self._any()._open(what)

    def _any(self) -> ClusterNode:
        if not self.running:
            raise ProcessGone("no node of the simulated cluster is running: start one first")
        return self.running[0]

    def _named(self, party: Party) -> str:
        return party.name if isinstance(party, (ClusterNode, ClusterClient)) else self.nodes[party].name


@asynccontextmanager
async def cluster(count: int, *, replay: bool = False, **options: Any) -> AsyncIterator[Cluster]:
    """Start a cluster in the running simulation. When the block ends, its clients close and its nodes leave.

    Args:
        count: The number of nodes.
        replay: Whether to check that workflows are deterministic. Each run is unloaded after every step and replayed,
            as after a crash. A run that then calls different steps fails with `AssertionError`.
        options: Arguments for every `Node`, such as ``config=NodeConfig(ask_timeout=1)``.

    Raises:
        RuntimeError: If used outside `simulated` and `run`.
    """
    if not _running:
        raise RuntimeError(
            "cluster(…) works only in a simulation: "
            "decorate the test with @ringcast.testing.simulated, or run it with ringcast.testing.run(main)"
        )
    made = Cluster(_running[-1], count, options, replay=replay)
    for node in made.nodes:
        await made.start(node)
    await made.settled()
    yield made
    await made.heal()
    await made.heal_store()
    for client in made.clients:
        await client.close()
    for node in made.nodes:
        if node.is_paused:
            await made.resume(node)
    await asyncio.gather(*(made.leave(node) for node in made.running))


async def wait_for_sent_work(node: Node | Cluster, /, *others: Node, within: float = 30.0) -> None:
    """Wait until all sent messages and workflows have ended or are waiting, and raise if any of them has failed.

    This covers committed messages of ``send``, ``ringcast_send`` and ``context.send``, and all runs of workflows. A run
    is waiting if it sleeps, or waits for a condition, an approval or another waiting run. A message or step that is
    being retried has not ended yet. The consumers of queues and topics are not covered.

    It works from any event loop, so a synchronous test can call ``asyncio.run(wait_for_sent_work(node))`` while a test
    client runs the node in another thread.

    Args:
        node: A running node of this process, or a simulated cluster.
        others: The other members of that node's cluster, if it has any.
        within: The timeout in seconds.

    Raises:
        AssertionError: If the store has a failed or blocked run, a dead-lettered message, or a message for a class that
            no node hosts. The error lists them.
        TimeoutError: If work is still in progress after `within` seconds. The error lists it.
        NodeStopped: If a node is not running.
    """
    if not isinstance(node, Node | Cluster):
        raise TypeError(f"wait_for_sent_work takes the Node that does the work, and not a {type(node).__qualname__}")

    async def survey_all() -> list[WorkSurvey]:
        if isinstance(node, Cluster):
            return [await member.run(survey_node) for member in node.running]
        return [await survey_from_any_loop(member) for member in (node, *others)]

    await wait_until_finished(survey_all, within)


def run[T](main: Callable[[], Coroutine[Any, Any, T]], seed: int = 0, *, limit: float = LIMIT, **options: Any) -> T:
    """Run a coroutine in virtual time and return its result.

    Args:
        main: A coroutine function without arguments.
        seed: The source of all randomness.
        limit: The time limit, in virtual seconds.
        options: Arguments for `Simulation`.

    Raises:
        Stalled: If the coroutine exceeds the limit or deadlocks.
    """
    sim = Simulation(seed, observers=[OneViewPerNumber()], **options)
    _running.append(sim)
    try:
        return sim.run(lambda _: main(), limit)
    finally:
        _running.remove(sim)


@overload
def simulated[**P](test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]: ...


@overload
def simulated[**P](
    *, limit: float = ..., **options: Any
) -> Callable[[Callable[P, Coroutine[Any, Any, None]]], Callable[P, None]]: ...


def simulated(test: Any = None, *, limit: float = LIMIT, **options: Any) -> Any:
    """Decorate an async test so that it runs in virtual time, once for each seed.

    Seeds come from pytest's ``--ringcast-seed`` (the first) and ``--ringcast-seeds`` (how many). Without the plugin the
    only seed is the environment variable ``RINGCAST_SEED``, or 0.

    Args:
        test: The coroutine function; its parameters are fixtures, as usual.
        limit: The time limit, in virtual seconds.
        options: Arguments for `Simulation`.
    """
    if test is None:
        return functools.partial(simulated, limit=limit, **options)

    @functools.wraps(test)
    def once(*args: Any, ringcast_seed: int | None = None, **kwargs: Any) -> None:
        seed = int(variable("RINGCAST_SEED") or 0) if ringcast_seed is None else ringcast_seed
        run(lambda: test(*args, **kwargs), seed, limit=limit, **options)

    declared = signature(test)
    drawn = inspect.Parameter("ringcast_seed", inspect.Parameter.KEYWORD_ONLY)
    cast(Any, once).__signature__ = declared.replace(parameters=[*declared.parameters.values(), drawn])
    cast(Any, once).is_ringcast_simulated = True
    return once
