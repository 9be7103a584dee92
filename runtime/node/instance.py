"""`NodeInstance`: one life of a node, from before it joins until it has left.

An instance starts once. A node that starts again, in another `lifespan` or in a forked child, makes a new one, so
nothing here is ever reset. The order of the steps in `_join`, `hand_over` and `_end` matters.

    new ─> starting ─> running ─> leaving ─> stopped

An instance that never starts, or cannot join, goes straight to ``stopped``. In a forked child, an instance that was
under way is ``inherited``: it belongs to the parent.
"""

import asyncio
import contextlib
import functools
import os
import socket
import weakref
from collections.abc import AsyncIterator, Callable
from contextvars import Context
from typing import TYPE_CHECKING, Literal

from ringcast._timing.cancellation import shielded
from ringcast._timing.clock import real_time
from ringcast._timing.repeated_lines import repeated_lines
from ringcast.errors import NOT_SENT, ConfigError, NodeStopped, StoreError
from ringcast.interpreter.memory import finalize_exempt_objects_at_exit
from ringcast.logger import get_logger
from ringcast.security.channels import CLIENTS, CONTROL, LINKS
from ringcast.system.accepting import accepting_in_turns
from ringcast.system.forks import leave_to_parent

from ...actors.actor import on_defined
from ...actors.unpickled import serve_unpickled_refs
from ...discovery.lease_gate import NEVER
from ...discovery.member import Event, MemberLost, ViewChanged
from ...discovery.partitions.serving_hosts import NOBODY, last_to_spare
from ...discovery.transport.address import split_address
from ..activation.placement.hosted_classes import hosting_features
from ..durable.access.file_locks import Slot
from ..durable.access.store_user import NOBODY as NO_DISCOVERY
from ..logs.keeping import keeping_lines
from ..logs.records import watch_records
from ..reports.reports import Reports
from ..reports.stalls import StallServer
from ..stores.interfaces import Loss
from .assembly import Parts
from .cluster_events import ClusterEvents
from .control import Control
from .default_store import DefaultStore, checkpoint_refusal
from .handover import hand_over, reporting_pending_work, wait_out_lease_gap
from .hosting import hosted_with
from .lent_file import remember_lent_file, require_lent_file
from .node_requests import ControlledNode, NodeRequests
from .providers import Providers
from .row_use import open_row
from .start_checks import start_warnings
from .stop_signals import catching_stop_signal, on_stop_signal
from .watchdog import Watchdog

if TYPE_CHECKING:
    from ..flow.dead_letters import DeadLetters
    from ..routing.router import Router
    from ..shared.shared import Shared
    from .http_port import HttpPort
    from .options import Options

State = Literal["new", "starting", "running", "leaving", "stopped", "inherited"]

ROLLBACK_GRACE = 30.0
"""Seconds between finding the store rolled back and leaving, in which a platform can turn the traffic away."""

EXIT_TIMEOUT = 3.0
"""Seconds for the handover of a node that is still running when its event loop shuts down."""

REFRESH = 1.0
"""Seconds between checks of the secret and certificate files."""

START_GRACE = 3.0
"""Seconds for which a node that begins to serve leaves the other hosts their keys, as they may soon serve too."""

NEW_CLASS_DELAY = 0.02
"""Seconds to wait before announcing a new actor class, because a module often defines several."""


def _nothing() -> None:
    """Do nothing. Stands in for a callback that is not set."""


def _is_being_cancelled() -> bool:
    """Return whether the running task was asked to cancel, as by Ctrl-C."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


class NodeInstance:
    """The parts and the state of one life of a node.

    Attributes:
        process: The id of the process that made the instance.
        changed: Set at each view, when the lease begins, and when the node has left.
        has_ended: Whether the instance has started, and all of it has stopped again.
        has_membership: False once the membership has failed.
        on_lost: If set, called when the instance has ended although the application did not ask for it.
    """

    def __init__(
        self, node: ControlledNode, options: Options, router: Router, shared: Shared, dead_letters: DeadLetters
    ) -> None:
        """Create the parts, and start nothing.

        Args:
            node: What operators see and drain. An application's subclass may add to its `stats` or its `leave`.
            options: The settings, with this instance's identity.
            router: Outlives the instance, because refs are bound to it.
            shared: Outlives the instance, because the handles of shared objects are bound to it.
            dead_letters: Outlives the instance, because the application may read it afterwards.
        """
        self.options = options
        self.id = options.trust.node_id
        self.process = os.getpid()
        self.state: State = "new"
        self.changed = asyncio.Event()
        self.has_ended = False
        self.has_membership = True
        self.on_lost: Callable[[], None] | None = None
        self.project_slots: list[Slot] = []
        """See `join_project`. They are given up at the end."""
        self.log = get_logger("ringcast").bind(node=self.id)

        self._node = node
        self._router = router
        self._config = options.config
        self._dead_letters = dead_letters

        self.has_declared_serving = False
        self._leaving: asyncio.Task[None] | None = None
        self._first_view: asyncio.Future[None] | None = None
        self._start_finished = asyncio.Event()
        """Set when `start` has succeeded or failed."""
        self._failure: BaseException | None = None
        """The error because of which the node has stopped by itself."""
        self._stop_serving: list[asyncio.Event] = []
        """One event for each caller of `serve_forever`."""
        self._loop_changes = contextlib.ExitStack()
        """Undoes the changes that the node makes to its event loop."""
        self.forget_definitions: Callable[[], None] = _nothing
        """Ends the notifications about newly defined actor classes."""
        self._events: weakref.WeakKeyDictionary[asyncio.Queue[Event | None], None] = weakref.WeakKeyDictionary()
        """A queue for each iterator of `events` that is still referenced. None ends the iteration."""

        self.http: HttpPort | None = None if options.http is None else options.http.new_port()
        self.providers = Providers(options.provide, self.id, lambda: self.loop.call_soon(self._provider_lost))
        parts = Parts(
            options,
            router,
            shared,
            dead_letters,
            provided=self.providers.values,
            is_wanted=lambda actor: self.is_running and actor.name in self._hosted(),
        )
        self.parts = parts
        self._host = parts.host

        # The instance owns the parts, and these two report back to it.
        parts.store.failures.on_loss = self._store_lost
        parts.lease_watch.on_leased = self.changed.set

        self.watchdog = Watchdog(self.id, self._config.slow_turn, self._config.stuck_after, self.give_up)
        self.cluster_events = ClusterEvents(
            parts,
            on_view=self.changed.set,
            on_event=self._publish_event,
            on_connection=self._accept,
            on_failure=self._membership_failed,
            stalls=StallServer(options.trust, self.watchdog.stall),
        )
        self.membership = self.cluster_events.membership
        self.reports = Reports(node, parts, self.membership, self.watchdog.longest_stall, self._awaited_release)
        self._requests = NodeRequests(node, self._host, self.reports, options, self.membership)
        self.control = Control(self._requests, options.trust, self._config)

    @property
    def is_running(self) -> bool:
        """Whether the node has started, and has not begun to leave."""
        return self.state == "running"

    @property
    def is_ready(self) -> bool:
        is_serving = self.is_running and self.parts.gate.is_open and self.parts.store.failures.loss is None
        return is_serving and self.hosts_its_classes and not self.parts.store.why_unfit()

    @property
    def hosts_its_classes(self) -> bool:
        """False for a worker of ``up --code`` until its release is current, and the view lists its classes."""
        if self.options.code is None:
            return True
        listed = self._host.members.get(self.id)
        if listed is None or not self.options.code.may_host(listed.incarnation):
            return False
        return listed.hosts_by_value == self.options.hosts_by_value and bool(listed.hosts) == bool(self._hosted())

    @property
    def was_drained(self) -> bool:
        return self._requests.was_told_to_leave

    # ---- starting and leaving --------------------------------------------------------------------

    async def start(self, *, is_serving: bool = False) -> None:
        """See `Node.start`. A node that `is_serving` belongs to a service, and not to a script."""
        if self.state != "new":
            raise NodeStopped(
                f"node {self.id} is {self.state}: a node starts once and cannot be reused, so create a new Node",
                certainty=NOT_SENT,
            )

        self.state = "starting"
        self.loop = asyncio.get_running_loop()
        self._loop_changes.enter_context(real_time(self.loop))
        self._loop_changes.enter_context(accepting_in_turns())
        self._loop_changes.enter_context(keeping_lines(self.id, self._host.recent_log))
        watch_records()
        finalize_exempt_objects_at_exit()  # The manual advises applications to call `gc.freeze`.
        self.parts.bind(self.loop)
        for warning in start_warnings(self.options):
            self.log.warning(warning)
        self._judge_default_store(is_serving=is_serving)
        is_alone = self.options.describe(self.options.trust).looks == NO_DISCOVERY
        self.parts.store.may_only_read = is_alone and not self.has_declared_serving
        self._judge_checkpoint_folder(is_serving=is_serving)

        self._first_view = self.loop.create_future()
        classes = self._hosted()
        joining = asyncio.ensure_future(self._join(classes, self._first_view, is_serving=is_serving))
        self._joining = joining  # a task of its own, so that `leave` or a signal can cancel it
        try:
            with on_stop_signal(joining.cancel):
                await joining
        except BaseException:
            await self._end(f"node {self.id} could not start")
            self.has_ended = True
            self._start_finished.set()
            if joining.cancelled() and not _is_being_cancelled():
                what = (
                    f"node {self.id} was told to leave before it had joined, so its start was abandoned; "
                    "create a new Node to start again"
                )
                raise NodeStopped(what, certainty=NOT_SENT) from None
            raise

        self._begin_serving()
        self._log_start()

    def _judge_default_store(self, *, is_serving: bool) -> None:
        if isinstance(self.options.store, DefaultStore):
            self.parts.store.refusal = self.options.store.refusal(is_serving=is_serving)

    def _judge_checkpoint_folder(self, *, is_serving: bool) -> None:
        # A node on the network has members on other machines, whose copies outlast its container.
        if self.options.is_local and self.options.archive is None:
            self.parts.checkpoints.require_lasting_folder(functools.partial(checkpoint_refusal, is_serving=is_serving))

    def _require_fit_store(self) -> None:
        """Stop a service whose durable actors or jobs would all fail, before a platform takes it for healthy."""
        if why := self.parts.store.why_unfit():
            raise ConfigError(why)

    async def _join(self, classes: frozenset[str], first_view: asyncio.Future[None], *, is_serving: bool) -> None:
        """Open what actors need, and then become a member, because calls may arrive from that moment on."""
        self.membership.update(hosts=classes if self._may_host() else frozenset(), describe=hosting_features)
        if self.http is not None:  # early, so that probes are answered during the other steps
            self.http.open(self)
        await self.providers.open()
        require_lent_file(self.options)
        await self.parts.durable.start(classes)
        if is_serving:  # A script may import a durable class that it never calls.
            self._require_fit_store()
        row = await open_row(self.options, self.parts.profile, self.parts.store)
        if await self.parts.checkpoints.load():
            self.membership.wait_longer_for_address()

        await self.membership.start(row, self.parts.store.remember_lender)
        remember_lent_file(self.options)
        await first_view
        with contextlib.suppress(TimeoutError):  # the node is a member even if no majority grants a lease yet
            async with asyncio.timeout(self.parts.profile.lease):
                await self.parts.lease_watch.first.wait()

    def _begin_serving(self) -> None:
        """Start the background work of a member, and accept the application's calls."""
        host = self._host
        self.forget_definitions = on_defined(self._class_defined)
        self._class_defined()  # announce classes that were defined while joining

        self.watchdog.start(self.loop, host.runners.forget_turns, self.reports.mark, host.wall_clock.check)
        host.background(self._leave_with_loop())
        host.background(self._follow_trust())

        self._router.stopped = None
        serve_unpickled_refs(self._router, self.options.cluster, host.classes)
        self.state = "running"
        self.parts.durable.view_changed()  # fire reminders that came due before actors could run here
        self.parts.jobs.search_soon()
        self._start_finished.set()

    def _log_start(self) -> None:
        where = {"cluster": self.options.cluster, "address": self.membership.address}
        if self.parts.classes.stands_by:
            self.log.info("node stands by", **where)
        else:
            view = self._host.view
            assert view is not None, "`_join` has waited for it"
            self.log.info("node has joined", **where, view=view.number)

    def declare_serving(self) -> None:
        """Tell the cluster that this node is no passing script, so that it gets its share of the actors."""
        if self.has_declared_serving or self.state not in ("new", "running"):
            return
        self.has_declared_serving = True
        view = self._host.view
        spared_up_to = NOBODY if view is None else last_to_spare(view, self.parts.groups.hosts(view).values(), self.id)
        self.membership.declare_serving(spared_up_to)
        if spared_up_to != NOBODY:
            self._host.background(self._end_grace())

    async def _end_grace(self) -> None:
        await asyncio.sleep(START_GRACE)
        if self.is_running:
            self.membership.declare_serving()

    async def serve_forever(self) -> None:
        if self.state != "stopped":
            self._judge_default_store(is_serving=True)
            self._judge_checkpoint_folder(is_serving=True)
            self._require_fit_store()
            await self.parts.store.stop_only_reading()
            if self.parts.store.successes:  # Its first durable use is past, and active actors would go on saving.
                self.parts.store.require_lasting()
            self.declare_serving()
            stop = asyncio.Event()
            self._stop_serving.append(stop)
            try:
                with catching_stop_signal(stop.set):
                    await stop.wait()
            finally:
                self._stop_serving.remove(stop)
        if self.state == "stopped":
            await self.leave()  # waits for the rest of the cleanup

        if self._failure is not None:
            what = f"node {self.id} has failed: {self._failure}; start the process again"
            raise NodeStopped(what, certainty=NOT_SENT, node=self.id) from self._failure

    async def leave(self) -> None:
        if self.state == "inherited":  # the node belongs to the parent process, and keeps running there
            return
        if self._leaving is not None:  # the state may be "stopped" while cleanup is still running
            await shielded(self._leaving)
            return
        if self.state in ("new", "stopped"):
            self.state = "stopped"
            return

        self._router.require_loop("leave")
        if self.state == "starting":
            self._joining.cancel()
            await self._start_finished.wait()
            if not self.is_running:
                return

        if self._leaving is None:  # another caller may have begun during the wait above
            steps = self._leave(self._config.drain_timeout, is_interrupted=_is_being_cancelled())
            self._leaving = asyncio.ensure_future(steps)
        await shielded(self._leaving)

    async def _leave_with_loop(self) -> None:
        """Stop the node when all tasks are cancelled: `asyncio.run` does that at its end, and at a second Ctrl-C."""
        with contextlib.suppress(asyncio.CancelledError):
            await self.loop.create_future()

        leaving = self._leaving
        task = asyncio.current_task()
        assert task is not None
        task.uncancel()  # or `asyncio.timeout` would raise `CancelledError`
        if self.state == "stopped":
            self._host.runners.close()
        elif self.state != "inherited" and (leaving is None or leaving.cancelling()):
            self._leaving = task

            # A leave that was itself cancelled means a second Ctrl-C, so nothing more is waited for.
            await self._leave(0.0, limit=EXIT_TIMEOUT if leaving is None else 0.0)

    async def _leave(self, max_wait: float, *, limit: float | None = None, is_interrupted: bool = False) -> None:
        """Hand over and stop.

        Args:
            max_wait: Seconds for each step of the handover.
            limit: Seconds for the whole handover, or None for no such limit.
            is_interrupted: Whether the program was interrupted, so that somebody is probably waiting for it to end.
        """
        self.state = "leaving"
        if self.has_membership and max_wait:
            # Only a third, because the remaining steps are also slow while the store is unavailable.
            await wait_out_lease_gap(self.parts, max_wait / 3)

        self._host.is_leaving = True
        self._host.bursts.hurry_all()  # Told messages must not be left over when their actors are retired.
        self.forget_definitions()
        self.forget_definitions = _nothing

        if self.has_membership:
            with reporting_pending_work(self._host, max_wait, is_interrupted=is_interrupted):
                try:
                    async with asyncio.timeout(limit):
                        await hand_over(self.parts, self.membership, max_wait)
                except TimeoutError:
                    self.parts.lease_watch.end()
        else:  # membership has failed, so there is no lease or view for a handover
            self.parts.lease_watch.end()
            await asyncio.gather(self._host.drain(0.0), self.parts.client_listener.dismiss_all(0.0))

        await self._end(f"node {self.id} has left its cluster")
        self.watchdog.stop()
        for queue in self._events:
            queue.put_nowait(None)
        self.changed.set()
        self.has_ended = True

        repeated_lines.flush(self.id)
        self.log.info("node has left")
        if self.on_lost is not None and (self._failure is not None or self.was_drained):
            self.on_lost()

    async def _end(self, why: str) -> None:
        """Stop every part and background task."""
        self.state = "stopped"
        for stop in self._stop_serving:
            stop.set()

        # Refuse new work, and fail what still waits.
        self._router.stop(why)
        self._host.end(why)
        self.parts.registry.stop()
        for service in reversed(self.parts.services):
            await service.stop(why)

        # End the connections and tasks before closing what they use.
        await self.parts.peers.stop()
        await self._host.stop_background(self._config.drain_timeout)
        await self.parts.durable.stop()
        # The port closes first. If the disk hangs, that is how the other members learn that this node has gone.
        with self.membership.keeping_data_dir():
            await self.membership.stop()
            await self.parts.checkpoints.close()
        await self.providers.close(self._config.drain_timeout)
        if self.http is not None:
            await self.http.close()
        self._loop_changes.close()
        for slot in self.project_slots:
            slot.leave()

    # ---- what the application sees ---------------------------------------------------------------

    def events(self) -> AsyncIterator[Event]:
        queue: asyncio.Queue[Event | None] = asyncio.Queue()
        self._events[queue] = None
        return self._events_in(queue)

    async def _events_in(self, queue: asyncio.Queue[Event | None]) -> AsyncIterator[Event]:
        while self.state != "stopped" or not queue.empty():
            event = await queue.get()
            if event is None:
                return
            yield event

    def stats(self) -> dict[str, int | float]:
        parts = self.parts
        return {
            **self._host.stats(),
            **parts.registry.stats(),
            **parts.checkpoints.stats(),
            **self._router.stats(),
            **parts.peers.stats(),
            **parts.durable.stats(),
            **{name: value for service in parts.services for name, value in service.stats().items()},
            **{f"membership_{name}": value for name, value in self.membership.stats().items()},
            "dead_letters": self._dead_letters.total,
            "forwarded": parts.incoming.forwarded,
            "control_refused": self.control.refused,
            "loop_lag_s_max": self.watchdog.lag_max,
            "cpu_limit": self.watchdog.cpu_limit.cores,
            "cpu_throttled": self.watchdog.cpu_limit.throttled,
        }

    # ---- from the membership ----------------------------------------------------------------------

    def _publish_event(self, event: Event) -> None:
        for queue in self._events:
            queue.put_nowait(event)
        if isinstance(event, MemberLost):
            self.reports.member_lost(event.member)
        # `ViewChanged` is a view's last event, so `events()` called after `start()` yields none from the first view.
        if isinstance(event, ViewChanged) and self._first_view is not None and not self._first_view.done():
            self._first_view.set_result(None)

    def _accept(self, sock: socket.socket, channel: bytes) -> None:
        # A client would get only errors from a node that has not joined. It tries another node, or this one again.
        if self.state == "stopped" or (self.state == "starting" and channel == CLIENTS):
            sock.close()
            return
        parts = self.parts
        # Peers may receive the view that admits this node before this node does.
        if channel == LINKS:
            parts.peers.incarnation = parts.peers.incarnation or self.membership.me.incarnation
        handlers = {
            LINKS: parts.peers.accept,
            CONTROL: self.control.serve,
            CLIENTS: parts.client_listener.accept,
        }
        handle = handlers[channel]

        def close(_: object) -> None:
            sock.close()

        async def serve() -> None:
            task.remove_done_callback(close)
            await handle(sock)

        task = self._host.background(serve())
        task.add_done_callback(close)  # for a task that is cancelled before it starts

    # ---- failures that stop the node -------------------------------------------------------------

    def _membership_failed(self, error: BaseException) -> None:
        self.log.critical("the membership has failed, so this node stops", exc_info=error)
        if self._first_view is not None and not self._first_view.done():
            self._first_view.set_exception(error)
        else:
            self.has_membership = False
            self._fail(error)

    def _provider_lost(self) -> None:
        if self.state == "starting":
            self._joining.cancel()
        elif self.state == "running":
            self.log.critical("a provider has ended while its value was in use, so this node stops")
            self._fail(
                RuntimeError(
                    "a provider has ended while its value was in use, so the node has stopped: "
                    "see the log for the provider's error, and restart the process"
                )
            )

    def _store_lost(self, loss: Loss, error: StoreError) -> None:
        if loss == "replaced":  # after a restart, all nodes would serve an empty store as if nothing had happened
            self.log.critical("the store is another one, so this node is not ready", error=error.args[0])
            return

        what = f"the store has lost saves, so this node is not ready, and stops in {ROLLBACK_GRACE:.0f} s"
        self.log.critical(what, error=error.args[0])
        self.loop.call_later(ROLLBACK_GRACE, self._fail, error, context=Context())

    def _fail(self, error: BaseException) -> None:
        if self.state == "running":
            self._failure = error
            self._host.background(self._node.leave())

    def give_up(self) -> None:
        """Give up membership because the event loop is stuck. Called on the watchdog's thread."""
        self.membership.give_up(f"the event loop of node {self.id} stood still for {self._config.stuck_after} s")

    # ---- forks -------------------------------------------------------------------------------

    def forked(self) -> None:
        # Take no lock here: the thread that held it does not exist in the child.
        if self.state in ("new", "stopped", "inherited"):
            return
        self.state = "inherited"
        self.forget_definitions()

        self._router.forked(self.fork_explanation)
        self.parts.gate.until = NEVER
        self.parts.lease_watch.forked(self.fork_explanation)

        # The node's sockets are recognized by their addresses.
        peers = {split_address(member.address) for member in self._host.members.values()}
        peers |= self.parts.peers.connected_addresses()
        address = self.membership.me.address  # empty until the node listens
        own_port = split_address(address)[1] if address else None
        leave_to_parent(self.loop, own_port, peers)
        self.membership.forked()

    @property
    def fork_explanation(self) -> str:
        """Why a forked child cannot use this instance, and what to do."""
        return (
            f"node {self.id} runs in process {self.process}, and process {os.getpid()} was forked from "
            f"that: `async with node:` makes this one a member of its own, and a new Client calls without being one"
        )

    # ---- trust -------------------------------------------------------------------------------

    async def _follow_trust(self) -> None:
        """Reload the secret and certificate files periodically. Valid connections stay open."""
        while True:
            await asyncio.sleep(REFRESH)
            self.parts.peers.recheck()
            self.parts.peers.dial_out()
            try:
                has_changed = self.options.trust.refresh()
            except Exception as error:  # keep the current keys, whatever is wrong with the file
                self.log.error("the secret or certificate file could not be reloaded", exc_info=error)
                continue
            if has_changed:
                self.membership.refresh()
                self.parts.client_listener.trust_changed()

    # ---- hosted classes ----------------------------------------------------------------------

    def _hosted(self) -> frozenset[str]:
        names = hosted_with(self.options)
        return names if self.options.code is None else names - self.options.code.withheld

    def _may_host(self) -> bool:
        return self.options.code is None or self.options.code.may_host(self.membership.me.incarnation)

    def _awaited_release(self) -> str:
        """Return what the node waits for, if it has its lease and lacks only the current code."""
        code = self.options.code
        return code.waits_for if code is not None and self.parts.gate.is_open and not self.hosts_its_classes else ""

    def _class_defined(self) -> None:
        """Schedule the announcement of a newly defined actor class. May be called on any thread."""
        self.cluster_events.from_thread(lambda: self.loop.call_later(NEW_CLASS_DELAY, self.update_hosts))

    def update_hosts(self) -> None:
        """Announce the classes that the node hosts now."""
        names = self._hosted()
        if not self.is_running:
            return

        if not self._may_host():
            self.membership.update(hosts=frozenset(), describe=hosting_features, hosts_by_value=False)
        elif self.options.code is not None or names != self.membership.me.hosts:
            self._announce(names)
        else:
            self.parts.durable.class_defined()
        self.parts.jobs.search_soon()

    def _announce(self, names: frozenset[str]) -> None:
        try:
            self.membership.update(hosts=names, describe=hosting_features, hosts_by_value=self.options.hosts_by_value)
        except ConfigError as error:
            self.log.error("this node cannot host the classes that were defined after its start", error=str(error))
        else:
            self.parts.durable.look(names)
