"""`Node`: one member of a cluster, where the parts of the runtime are put together.

The node has two threads: the application's, with the actors and the links, and the membership's.
What the membership finds comes over as views, events and sockets, in order.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import weakref
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from types import ModuleType, TracebackType
from typing import Any, NoReturn, Self, TypeVar, cast

from ringcast.errors import NOT_SENT, ConfigError, NodeStopped
from ringcast.logger import get_logger

from ...actors.actor import on_defined
from ...actors.placement import Placement
from ...actors.props import Props
from ...actors.ref import require_ref
from ...actors.supervision import PERMANENT, Restart
from ...discovery.address import split_address
from ...discovery.forks import leave_to_parent, notify_after_fork
from ...discovery.lease_gate import NEVER
from ...discovery.member import Event, Member, View, ViewChanged
from ...discovery.sources.source import Source
from ...security.channels import CLIENTS, CONTROL, LINKS
from ...security.material import Certificates
from ...security.secret import Where
from ..config import NodeConfig
from ..flow.dead_letters import DeadLetters
from ..links.authorization import Authorize
from ..logs.setup import set_up_logs
from ..routing.router import Router
from ..stores import Store
from .assembly import Parts
from .cluster_events import ClusterEvents
from .control import Control
from .options import hosted, options, store_option
from .rerun import renewed, reopened
from .watchdog import Watchdog

A = TypeVar("A")


GOODBYES = 1.0
"""Seconds that a leaving node waits until others have heard which of its actors have ended."""

REFRESH = 1.0
"""Seconds between two looks at the files of the secret and of certificates."""

CLASSES_SETTLE = 0.02
"""Seconds to wait after a class was defined: a module defines several."""


def _nothing() -> None:
    """There is nothing to forget."""


class Node:
    """One member of a cluster: ``async with Node() as node:``.

    It starts once in each process: in one that was forked from where it was made, too, and there it is another node,
    with its own id, keys and random numbers. So is each `lifespan`. Refs that were made of it go on.
    """

    def __init__(
        self,
        *,
        cluster: str | None = None,
        listen: str | None = None,
        advertise: str | None = None,
        discovery: Sequence[Source] | None = None,
        hosts: Sequence[str | ModuleType] | None = None,
        labels: Mapping[str, str] | None = None,
        config: NodeConfig | None = None,
        secret: Where | None = None,
        tls: Certificates | bool | None = None,
        authorize: Authorize | None = None,
        store: str | Store | Callable[[], Store] | None = None,
        data_dir: str | os.PathLike[str] | None = None,
        expect: int | None = None,
        bootstrap: str | None = None,
        split_brain: str | None = None,
        **unknown: Any,
    ) -> None:
        """Describe a node; it starts with `start`, or by ``async with``.

        Args:
            cluster: Nodes of other clusters are not seen. Default ``default``.
            listen: ``"host:port"`` for TCP and UDP, or ``"host:first-last"`` to take a free port of a
                range. Default ``127.0.0.1:0``: loopback only, any port.
            advertise: The address that others dial; found out by default.
            discovery: Where to look for other nodes: `Zeroconf()` (default), `Seeds`, `Dns`; ``[]`` is alone.
            hosts: Modules whose actor classes this node hosts; default all that are imported; ``[]`` none.
            labels: What the node says of itself, for placement.
            config: Limits and switches.
            secret: The cluster's secret, or a credential made from it: a file's path, or the secret's bytes.
                Default is what ``RINGCAST_SECRET_FILE`` names, and on the loopback one that is made for this user.
            tls: `Certificates` of an authority of your own; default is what the secret makes. False, on the
                loopback only, is connections in clear that anybody on this machine may open.
            authorize: ``authorize(caller, actor, method)`` is asked about each message that comes from clients and
                from other nodes: True lets it pass, False or a reason refuses it; see `Authorize`.
            store: Where durable actors keep their state: ``memory:``, ``sqlite:///path``, ``postgresql://…``,
                ``redis://…`` (which promises less: see docs/state.md), a `Store`, or a function that makes one when
                the first durable actor needs it. All nodes of a cluster need the
                same. Default on the loopback is a SQLite file of this user, one for each cluster's name; a node that
                listens beyond has no default, and runs durable actors only with one.
            data_dir: A folder of this node's own, in which it keeps its id and its votes. With it a node that is
                started again may vote for views as before; without it each start is another node.
            expect: How many nodes the cluster begins with: it begins when more than half of them are there.
                Default: the first node begins it when it finds no other.
            bootstrap: ``"auto"``, or ``"join"`` for a node that waits for a cluster and never begins one.
            split_brain: ``"majority"``: what has lost touch with the majority of the members serves nothing.
                ``"static:3"``: nor does anybody as long as there are fewer than 3 members.
            unknown: Anything else is refused, by its name.

        Raises:
            ConfigError: If an option is unknown or wrong.
        """
        for option in unknown:
            known = "cluster, listen, advertise, discovery, hosts, labels, config, secret, tls, authorize, store"
            more = "data_dir, expect, bootstrap, split_brain"
            raise ConfigError(f"Node has no option {option!r}; it takes {known}, {more}")
        if config is not None and not isinstance(config, NodeConfig):
            raise ConfigError(f"config={config!r}: it takes a NodeConfig(…)")
        if authorize is not None and not callable(authorize):
            raise ConfigError(f"authorize={authorize!r}: it takes a function of the caller, the actor and the method")
        set_up_logs()
        self._authorize = authorize
        self._options = options(
            cluster,
            listen,
            advertise,
            discovery,
            hosts,
            labels,
            secret,
            tls,
            data_dir=data_dir,
            expect=expect,
            bootstrap=bootstrap,
            split_brain=split_brain,
        )
        self._given_store = store
        self._store = store_option(store, self._options.cluster, self._options.is_local)
        self._trust = self._options.trust
        self._config = config if config is not None else NodeConfig()
        self._process = os.getpid()
        self.dead_letters = DeadLetters(self._config.dead_letters, self._trust.node_id)
        self._router = Router.__new__(Router)  # one for good: refs are bound to it
        self._events: weakref.WeakKeyDictionary[asyncio.Queue[Event | None], None] = weakref.WeakKeyDictionary()
        self._put_together()
        notify_after_fork(self)

    @property
    def id(self) -> str:
        """The node's id; another in each forked process and `lifespan`, unless it is kept in a `data_dir`."""
        if self._process != os.getpid() and self._state in ("new", "inherited"):
            self._renew()
        return self._trust.node_id

    def _renew(self) -> None:
        """Become another node of the same settings, which has not started."""
        if self._state == "inherited":
            self._store = reopened(self._given_store, self._options)
        self._options = renewed(self._options)
        self._trust = self._options.trust
        self._process = os.getpid()
        self._events.clear()
        self._put_together()

    def _put_together(self) -> None:
        """Make all parts; what is drawn for one run of a node is drawn here."""
        self._state = "new"
        self._left: asyncio.Future[None] | None = None
        self._first_view: asyncio.Future[None] | None = None
        self._has_membership = True
        self._changed = asyncio.Event()
        self._has_begun = asyncio.Event()
        self._has_ended = False
        self._forget_definitions: Callable[[], None] = _nothing
        self._log = get_logger("ringcast").bind(node=self.id)
        config = self._config
        self._parts = parts = Parts(
            self._options, config, self._router, self._store, self._authorize, self.dead_letters
        )
        self._host = host = parts.host
        host.kinds.is_wanted = lambda actor: self._is_running and actor.name in self._hosted()
        self._cluster_events = ClusterEvents(
            parts,
            on_view=self._changed.set,
            on_event=self._tell,
            on_connection=self._take,
            on_failure=self._membership_failed,
        )
        self._membership = self._cluster_events.membership
        self._watchdog = Watchdog(self.id, config.slow_turn, config.stuck_after, self._give_up)
        self._control = Control(self, host, parts.lifecycle, self._trust, self._membership, config)

    # ---- beginning and end -------------------------------------------------------------------------

    async def start(self) -> None:
        """Join the cluster; return when this node is a member.

        Raises:
            ConfigError: If the port is in use, or an option does not fit.
            HandshakeRefused: If a seed belongs to another cluster.
            StoreError: If the store that was named is not there.
            NodeStopped: If it was started before, or is told to leave meanwhile.
        """
        if self._process != os.getpid():
            self._renew()
        if self._state != "new":
            raise NodeStopped(
                f"node {self.id} is {self._state}: a node starts once, make a new one", certainty=NOT_SENT
            )
        self._state = "starting"
        self._loop = asyncio.get_running_loop()
        self._parts.bind(self._loop)
        self._first_view = self._loop.create_future()
        self._membership.update(hosts=self._hosted())
        self._joining = joining = asyncio.ensure_future(self._join(self._first_view))
        try:
            await joining
        except BaseException:
            await self._end(f"node {self.id} could not start")
            self._has_ended = True
            self._has_begun.set()
            task = asyncio.current_task()
            if joining.cancelled() and not (task is not None and task.cancelling()):
                what = f"node {self.id} was told to leave before it had joined"
                raise NodeStopped(what, certainty=NOT_SENT) from None
            raise
        self._forget_definitions = on_defined(self._class_defined)
        self._class_defined()  # those that came while we joined
        self._watchdog.start(self._loop)
        self._host.background(self._follow_trust())
        self._router.stopped = None
        self._state = "running"
        self._parts.store.view_changed()  # reminders that came due before actors might run here
        self._has_begun.set()
        self._log.info("node has joined", cluster=self._options.cluster, address=self.address, view=self.view.number)

    async def _join(self, first_view: asyncio.Future[None]) -> None:
        await self._parts.store.start(self._hosted())
        await self._membership.start()
        await first_view
        with contextlib.suppress(TimeoutError):  # a node whose cluster has no majority at present is a member, too
            async with asyncio.timeout(self._parts.profile.lease):
                await self._parts.lease_watch.first.wait()

    async def leave(self) -> None:
        """Hand the actors over and leave; any number of times. A start under way ends with `NodeStopped`.

        Running calls finish within `NodeConfig.drain_timeout`; new ones go to the new owners.
        """
        if self._state == "inherited":  # it is the parent's, and goes on there
            return
        if self._left is not None:  # also when it is stopped already, and not all has ended
            await asyncio.shield(self._left)
            return
        if self._state in ("new", "stopped"):
            self._state = "stopped"
            return
        if self._state == "starting":
            self._joining.cancel()
            await self._has_begun.wait()
            if not self._is_running:
                return
        if self._left is None:
            self._left = asyncio.ensure_future(self._leave())
        await asyncio.shield(self._left)

    async def _leave(self) -> None:
        self._state = "leaving"
        self._host.is_leaving = True
        self._forget_definitions()
        if self._has_membership:
            await self._hand_over(self._config.drain_timeout)
        else:  # there is no lease, and no view by which anything could be handed over
            self._parts.lease_watch.end()
            await asyncio.gather(self._host.drain(0.0), self._parts.gateway.leave(0.0))
        await self._end(f"node {self.id} has left its cluster")
        self._watchdog.stop()
        for queue in self._events:
            queue.put_nowait(None)
        self._changed.set()
        self._has_ended = True
        self._log.info("node has left")

    async def _hand_over(self, patience: float) -> None:
        """Let turns end and others take over what is here, within so many seconds; then be in no view any more."""
        with contextlib.suppress(Exception):
            await self._membership.announce_leaving()
        await asyncio.gather(self._host.drain(patience), self._parts.gateway.leave(patience))
        await self._parts.lifecycle.watchers.handed_over(patience)
        await self._parts.lifecycle.spawner.handed_over(patience)
        await self._parts.system.posted(GOODBYES)
        await self._parts.peers.pay()
        self._parts.lease_watch.end()
        await self._membership.release()
        await self._parts.peers.hear_out()

    async def _end(self, why: str) -> None:
        """Close all and leave nothing running."""
        self._state = "stopped"
        self._router.stop(why)
        self._host.end(why)
        self._parts.registry.stop()
        self._parts.gateway.stop()
        await self._parts.peers.stop()
        await self._host.stop_background()
        await self._parts.store.stop()
        await self._membership.stop()

    async def __aenter__(self) -> Self:
        """Start."""
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Leave."""
        await self.leave()

    @asynccontextmanager
    async def lifespan(self, app: object) -> AsyncIterator[None]:
        """Run the node with a service, as often as that is started: ``FastAPI(lifespan=node.lifespan)``."""
        if self._has_ended:
            self._renew()
        async with self:
            yield

    # ---- actors --------------------------------------------

    def ref(self, cls: type[A], key: Any) -> A:
        """Return the ref of a keyed actor, typed as its class.

        Args:
            cls: An actor class whose constructor needs no arguments.
            key: A str, int, bytes, UUID, or a tuple of these.

        Raises:
            TypeError: If `cls` is no actor class, needs arguments, or the key is of another type.
        """
        return cast(A, self._host.kinds.ref(cls, key))

    async def spawn(
        self,
        props: Props[A],
        name: str | None = None,
        restart: Restart = PERMANENT,
        on: Placement | None = None,
    ) -> A:
        """Start an actor with an explicit life; its supervisor is the cluster's root.

        Args:
            props: ``props(Worker, …)``.
            name: If an actor of this class and name lives, its ref is returned.
            restart: `PERMANENT`, `TRANSIENT` or `TEMPORARY`.
            on: Where it is to run; default is the class's ``placement``.

        Raises:
            CodecError: If an argument cannot travel, unless ``on=Local()``.
            Unreachable: If no member can run it.
        """
        self._require_running("spawn")
        return cast(A, await self._parts.lifecycle.spawner.spawn(props, name, restart, on, None))

    async def supervise(self, cls: type[A], name: str) -> A:
        """Start a supervisor with its children, once for the cluster; return the ref of the living one of that name.

        Args:
            cls: A subclass of `Supervisor` whose constructor needs no arguments.
            name: Its name; the same class under another name is another tree.

        Raises:
            TypeError: If `cls` is no such class.
            Unreachable: If no member hosts it.
        """
        self._require_running("supervise")
        return cast(A, await self._parts.lifecycle.spawner.supervise(cls, name))

    async def stop(self, ref: object) -> None:
        """Stop an actor for good; a keyed one is deactivated. Returns when it has ended."""
        self._require_running("stop")
        await self._parts.lifecycle.spawner.stop(ref)

    async def locate(self, ref: object) -> Member:
        """Return the member where an actor is, or would be activated.

        Raises:
            Unreachable: If no member hosts it.
        """
        self._require_running("locate")
        target = require_ref(ref, "locate")
        return self._host.kinds.members[await self._parts.lifecycle.spawner.locate(target)]

    # ---- the cluster -----------------------------------------------------------------------------

    @property
    def address(self) -> str:
        """Where others dial this node: ``"host:port"``."""
        self._require_own("address")
        return self._membership.address

    @property
    def cluster(self) -> str:
        """The name of the cluster."""
        return self._options.cluster

    @property
    def ready(self) -> bool:
        """Whether calls can be routed, which takes a lease; for readiness probes."""
        return self._is_running and self._parts.gate.is_open

    @property
    def _is_running(self) -> bool:
        return self._state == "running"

    @property
    def view(self) -> View:
        """The present view.

        Raises:
            NodeStopped: Before the node has started.
        """
        self._require_own("view")
        view = self._host.kinds.view
        if view is None:
            raise NodeStopped(f"node {self.id} has not started; use `async with node:`", certainty=NOT_SENT)
        return view

    @property
    def was_drained(self) -> bool:
        """Whether an operator has told this node to leave (`ringcast drain`)."""
        return self._control.was_told_to_leave

    @property
    def members(self) -> tuple[Member, ...]:
        """The members of the present view, most senior first."""
        return self.view.members

    async def wait_for_members(self, n: int, timeout: float | None = None) -> None:  # noqa: ASYNC109
        """Return when the cluster has at least `n` members.

        Raises:
            TimeoutError: If it has fewer after `timeout` seconds.
        """
        try:
            async with asyncio.timeout(timeout):
                while len(self.members) < n:
                    self._require_running("wait_for_members")
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            seen = ", ".join(f"{member.id} ({member.address})" for member in self.members)
            raise TimeoutError(
                f"cluster {self._options.cluster!r} has {len(self.members)} of {n} members after {timeout} s: {seen}; "
                f"`ringcast members` shows what the others see"
            ) from None

    def events(self) -> AsyncIterator[Event]:
        """Iterate over what happens to the membership from this call on, until the node leaves.

        `LeaseLost` and `LeaseRegained` say that this node itself has stopped to serve, cut off from the majority,
        and that it serves again.
        """
        queue: asyncio.Queue[Event | None] = asyncio.Queue()
        self._events[queue] = None
        return self._events_in(queue)

    async def _events_in(self, queue: asyncio.Queue[Event | None]) -> AsyncIterator[Event]:
        while (self._state != "stopped" or not queue.empty()) and (event := await queue.get()) is not None:
            yield event

    def stats(self) -> dict[str, int | float]:
        """Return counts of what happened on this node, by name."""
        return {
            **self._host.stats(),
            **self._parts.registry.stats(),
            **self._router.stats(),
            **self._parts.peers.stats(),
            **self._parts.gateway.stats(),
            **self._parts.store.stats(),
            **{f"membership_{name}": value for name, value in self._membership.stats().items()},
            "dead_letters": self.dead_letters.total,
            "forwarded": self._parts.incoming.forwarded,
            "control_refused": self._control.refused,
            "loop_lag_s_max": self._watchdog.lag_max,
        }

    def __reduce__(self) -> NoReturn:
        """Refuse to travel."""
        raise TypeError("a node stays in its process; an actor has `self.context` instead")

    def __repr__(self) -> str:
        """Show the id, the cluster and the state."""
        return f"<Node {self._trust.node_id} of cluster {self._options.cluster!r}, {self._state}>"

    # ---- from the membership ----------------------------------------------------------------------

    def _tell(self, event: Event) -> None:
        for queue in self._events:
            queue.put_nowait(event)
        # The last word of a view: so nobody who asks for events after the start hears of the start.
        if isinstance(event, ViewChanged) and self._first_view is not None and not self._first_view.done():
            self._first_view.set_result(None)

    def _take(self, sock: socket.socket, channel: bytes) -> None:
        if channel == LINKS:
            # The others may have the view that lets this node in before it has.
            self._parts.peers.incarnation = self._parts.peers.incarnation or self._membership.me.incarnation
            self._host.background(self._parts.peers.accept(sock))
        elif channel == CONTROL:
            self._host.background(self._control.serve(sock))
        else:
            assert channel == CLIENTS, "the membership passes on no other"
            self._host.background(self._parts.gateway.accept(sock))

    def _membership_failed(self, error: BaseException) -> None:
        self._log.critical("the membership has failed, so this node stops", exc_info=error)
        if self._first_view is not None and not self._first_view.done():
            self._first_view.set_exception(error)
        else:
            self._has_membership = False
            if self._state == "running":
                self._host.background(self.leave())

    def _give_up(self) -> None:
        """The loop has stood still for too long (called on the watchdog's thread): the others go on without us."""
        self._membership.give_up(f"the event loop of node {self.id} stood still for {self._config.stuck_after} s")

    # ---- forks -------------------------------------------------------------------------------

    def forked(self) -> None:
        """This is a forked child: leave what is open to the parent, and refuse to be used before another start.

        Nothing here may wait for a lock: whoever had it is no thread of the child.
        """
        if self._state in ("new", "stopped", "inherited"):
            return
        self._state = "inherited"
        self._forget_definitions()
        router, gate = self._router, self._parts.gate
        router.stopped = self._not_here
        router.routes.version += 1  # so that all refs ask whether it is
        gate.until = gate.until_monotonic = NEVER
        self._parts.lease_watch.forked(self._not_here)
        peers = {split_address(member.address) for member in self._host.kinds.members.values()}
        for link in self._parts.peers.links.values():
            transport = None if link.connection is None else link.connection.transport
            if transport is not None and (name := transport.get_extra_info("peername")):
                peers.add(name[:2])
        address = self._membership.me.address  # none before it listens
        leave_to_parent(self._loop, split_address(address)[1] if address else None, peers)
        self._membership.forked()

    @property
    def _not_here(self) -> str:
        return (
            f"node {self._trust.node_id} runs in process {self._process}, and process {os.getpid()} was forked from "
            f"that: `async with node:` makes this one a member of its own, and a new Client calls without being one"
        )

    # ---- trust -------------------------------------------------------------------------------

    async def _follow_trust(self) -> None:
        """Use what the secret's file, or a certificate's, holds now; connections that are there stay."""
        while True:
            await asyncio.sleep(REFRESH)
            self._parts.peers.recheck()
            try:
                has_changed = self._trust.refresh()
            except Exception as error:  # whatever is in a file, the node goes on with what it has
                self._log.error("a file of the secret or of a certificate could not be followed", exc_info=error)
                continue
            if has_changed:
                self._membership.refresh()
                self._parts.gateway.trust_changed()

    # ---- hosted classes, and checks of the state --------------------------------------------

    def _hosted(self) -> frozenset[str]:
        return hosted(self._options.hosts, self._options.labels)

    def _class_defined(self) -> None:
        """A class was defined, maybe on another thread: tell the others soon."""
        self._cluster_events.from_thread(lambda: self._loop.call_later(CLASSES_SETTLE, self._update_hosts))

    def _update_hosts(self) -> None:
        names = self._hosted()
        if self._state == "running" and names != self._membership.me.hosts:
            self._membership.update(hosts=names)
            self._parts.store.look(names)

    def _require_own(self, what: str) -> None:
        if self._state == "inherited":
            self._refuse(what)

    def _require_running(self, what: str) -> None:
        if self._state not in ("running", "leaving"):
            self._refuse(what)

    def _refuse(self, what: str) -> NoReturn:
        if self._state == "inherited":
            raise NodeStopped(f"{what}: {self._not_here}", certainty=NOT_SENT, node=self._trust.node_id)
        if self._state == "stopped":
            how = "has left its cluster, and a node starts once: make a new one"
        else:
            how = "has not started; use it inside `async with node:`"
        raise NodeStopped(f"{what}: node {self.id} {how}", certainty=NOT_SENT, node=self.id)
