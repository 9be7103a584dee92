"""On the watcher's node: begins and ends watches for users' code, and checks all watches against each new view.

A watch of application code stays on its node. If the cluster removes that node, the watch asks all members for the
stops that it has missed, once the node has rejoined.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast._timing.cancellation import shielded
from ringcast._timing.clock import monotonic
from ringcast.errors import CallError

from ....actors.ref import ActorRef, require_ref
from ...activation.context.activation_context import open_transaction
from ...activation.lifecycle.life import FENCED, STOPPED_REASONS, EndReason
from ...flow.slices import CHECK, TASK, SlicedWork, consume, run_to_end
from ...transport import rpc
from ..spawn_state import WatchedActors, require_spawn_state
from .notices import NoticeDelivery
from .registration import STALE_DELAY, STALE_DELAY_MAX, WatchRegistration
from .watch_table import Watch, WatchTable
from .watcher_moves import WatcherMoves

if TYPE_CHECKING:
    from ....discovery.member import Identity, View
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls
    from ..actor_ids import ActorId
    from ..supervision import Supervision

REVIEW_DELAY = 0.1
"""Seconds for which moves by pins are collected, because a review checks all watches of the node."""

type _WatchChange = Callable[[Cell, ActorRef], Awaitable[None]]


class WatcherSide:
    """The watches that one node holds, and the parts that work on them."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._supervision = supervision
        self._registry = supervision.registry
        self._node_calls = node_calls
        self.table = WatchTable(host, node_calls, supervision)
        self.notices = NoticeDelivery(host, node_calls, supervision, self.table)
        self.registration = WatchRegistration(host, node_calls, supervision, self.table, self.notices)
        self.moves = WatcherMoves(host, node_calls, supervision, self)
        self._unpinned: set[ActorId] = set()
        """The keyed actors that have moved, since the last review, from a node on which they were finishing long work.

        They are not lost if that node is gone.
        """
        self._review: SlicedWork = self._review_watches([], set(), set())
        """The job that checks the watches against the current view."""
        self._is_review_scheduled = False

    # ---- the calls of users ----------------------------------------------------------------------

    async def watch(self, ref: ActorRef, notice: Callable[[str], None]) -> Callable[[], None]:
        """Call `notice` once with the reason when an actor ends. Return a function that cancels the watch."""
        watch = Watch(self.table.next_number(), ref, callback=notice)
        await self.registration.begin(watch)
        return lambda: self.table.cancel(watch)

    async def watch_for(self, cell: Cell, ref: Any) -> None:
        """Call the `on_terminated` of `cell`'s actor when `ref` ends, even if the watcher has moved by then."""
        await self._after_spawn(self._watch_for, cell, require_ref(ref, "watch"))

    async def _after_spawn(self, change: _WatchChange, cell: Cell, ref: ActorRef) -> None:
        """Begin or end a watch. If a durable turn spawns the target, do that after the save, like the spawn."""
        transaction = open_transaction()
        if transaction is not None and ref in self._supervision.spawner.unfinished:
            transaction.defer(partial(change, cell, ref))
        else:
            await change(cell, ref)

    async def _watch_for(self, cell: Cell, target_ref: ActorRef) -> None:
        table = self.table
        watcher = cell.actor_class.name, cell.key
        target = target_ref._type_name, target_ref._key
        existing = table.find(watcher, target)
        if existing is not None and await self._has_successor(existing):
            await self._turn_to_successor(existing)
        if table.find(watcher, target) is None:
            await self.registration.begin(Watch(table.next_number(), target_ref, watcher=watcher))
        # A spawned watcher keeps the watch in its row, unless it has had the notice already.
        state = cell.spawn_state
        if state is not None and table.find(watcher, target) is not None:
            if state.watching is None:
                state.watching = WatchedActors()
            state.watching.add(target, target_ref._node)
            await self._supervision.row_writer.write(state)

    async def _has_successor(self, watch: Watch) -> bool:
        """Return whether a watch has fired, and another actor has its target's name now."""
        with contextlib.suppress(CallError):
            if watch.end_reason is None and watch.target_node is not None:
                # A notice may be on its way. The reply to any call to that node arrives after it.
                await self._node_calls.call(watch.target_node, rpc.LOAD())  # a trivial request, whose result is unused
                await asyncio.sleep(0)
            if watch.end_reason is None:
                return False
            if watch.has_keyed_target:
                return True  # its next message starts it again
            host, _ = await self._registry.find(*watch.target)
            return host is not None
        return False

    async def _turn_to_successor(self, watch: Watch) -> None:
        """Reuse a watch whose notice is still in the mailbox for the next actor of that name. The notice stays due."""
        if not self.table.is_current(watch) or watch.end_reason is None or watch.is_being_handed_over:
            return
        self.table.remove_fired(watch)
        watch.earlier_end_reasons += (watch.end_reason,)
        watch.number = self.table.next_number()
        watch.began_in_view = self.table.view_number
        watch.is_resumed = False
        watch.end_reason = None
        watch.target_claim = ""
        watch.target_host = None
        watch.former_hosts = ()
        watch.unasked_owners = ()
        await self.registration.begin(watch)

    async def unwatch_for(self, cell: Cell, ref: Any) -> None:
        """End the watch that `cell`'s actor has on `ref`, even one that is still on its way from a former node."""
        await self._after_spawn(self._unwatch_for, cell, require_ref(ref, "unwatch"))

    async def _unwatch_for(self, cell: Cell, target_ref: ActorRef) -> None:
        watcher = cell.actor_class.name, cell.key
        target = target_ref._type_name, target_ref._key
        watch = self.table.find(watcher, target)
        if watch is not None:
            self.table.cancel(watch)
        state = cell.spawn_state
        if state is None:
            self._supervision.ended_watches.add(watcher, target, [] if watch is None else [watch])
        elif state.watching and target in state.watching.nodes:
            state.watching.discard(target)
            await self._supervision.row_writer.write(state)

    # ---- watchers that arrive or leave -----------------------------------------------------------

    def resume(self, cell: Cell) -> None:
        """Restore the watches of a spawned actor that restarts on this node, from what its row had."""
        watcher = cell.actor_class.name, cell.key
        watching = require_spawn_state(cell).watching or WatchedActors()
        for (type_name, key), node_hint in watching.nodes.items():
            ref = self._host.classes.ref_by_name(type_name, key, node_hint)
            watch = Watch(self.table.next_number(), ref, watcher=watcher, is_resumed=True)
            self.table.add(watch)
            self.registration.register_in_background(watch)

    def cell_removed(self, cell: Cell, reason: EndReason) -> None:
        """End the watches of an actor whose cell was removed. A keyed watcher that goes idle or moves keeps them."""
        watcher = cell.actor_class.name, cell.key
        if cell.spawn_state is None and reason in STOPPED_REASONS:
            self.keyed_actor_stopped(watcher)
            return
        if watcher not in self.table.by_watcher:
            return
        if cell.spawn_state is None:
            if reason != FENCED and self.table.owner_of(watcher) != self._host.node_id:
                self._host.run_in_slices(self._hand_over_all(list(self.table.by_watcher[watcher].values())))
        elif reason == "leaving" and require_spawn_state(cell).outlives_its_node:
            left_behind = list(self.table.by_watcher[watcher].values())
            self.moves.run_handover(self.moves.follow_spawned_watcher(cell.me, watcher, left_behind))
        else:
            watches = self.table.by_watcher.pop(watcher)
            self._host.run_in_slices(self.moves.end_watches(watcher, watches, reason))

    def keyed_actor_stopped(self, watcher: ActorId) -> None:
        """End a keyed actor's watches, even those on their way from a former node."""
        watches = self.table.by_watcher.pop(watcher, {})
        self._supervision.ended_watches.add(watcher, None, watches.values())
        if watches:
            self._host.run_in_slices(self.moves.end_watches(watcher, watches, "stopped"))

    def _hand_over_all(self, watches: list[Watch]) -> SlicedWork:
        """Hand over the watches that have waited for the last turn of their keyed watcher."""
        for watch in consume(watches):
            if self._has_watcher_moved(watch):
                self.moves.hand_over(watch)
            yield TASK

    async def wait_for_handover(self, seconds: float) -> None:
        """Wait up to `seconds` until this leaving node has sent its notices, and other members have its watches."""
        deadline = monotonic() + seconds
        view = self._host.view
        if view is not None:
            self.view_changed(view)  # for the watchers that were finishing long work here until now
        await run_to_end(self._review)
        while not self._supervision.watched.has_sent_all_notices and monotonic() < deadline:
            await self._host.wait_for_view(STALE_DELAY)
        await self.moves.wait_for_handovers(deadline)

    # ---- fences ----------------------------------------------------------------------------------

    def fenced(self) -> None:
        """Handle the end of this incarnation: drop actors' watches, and mark the others for registering again."""
        self._finish_review()
        keyed_target_hosts: dict[Watch, Identity | None] = {}
        for watch in list(self.table.by_number.values()):
            if watch.watcher is not None:
                self.table.drop(watch)
            elif watch.has_keyed_target:
                keyed_target_hosts[watch] = watch.target_host
            watch.target_host = None
        me = self._registry.me
        if keyed_target_hosts and me is not None:
            self._host.background(self._catch_up(me, self.table.view_number, keyed_target_hosts))

    async def _catch_up(self, fenced: Identity, last_view: int, target_hosts: dict[Watch, Identity | None]) -> None:
        """After rejoining, fire the watches whose keyed targets were stopped or lost while this node was no member.

        Args:
            fenced: The incarnation of this node that has ended.
            last_view: The number of its last view.
            target_hosts: For each watch, the node on which its target ran then.
        """
        while not self._registry.has_view:
            await self._host.wait_for_view(STALE_DELAY_MAX)
        # Let the review register them first, so that no stop can fall between the question and the registration.
        await run_to_end(self._review)
        for watch in target_hosts:
            if watch.registering is not None:
                await shielded(watch.registering)
        targets = [watch.target for watch in target_hosts]
        members = list(self._host.members)
        stops = await self._supervision.recent_stops.ask_for_missed(fenced, last_view, targets, members)
        for watch, last_host in target_hosts.items():
            if watch.target in stops:
                self.notices.fire_and_unregister(watch, stops[watch.target])
            elif last_host is not None and self.moves.is_lost(watch.target, last_host):
                self.notices.fire_and_unregister(watch, "lost")

    # ---- views -----------------------------------------------------------------------------------

    def view_changed(self, view: View) -> None:
        """Fire the watches on lost targets, and follow the targets and watchers that have moved."""
        self._finish_review()
        self._supervision.ended_watches.expect_copies()
        members = {member.identity for member in view.members}
        unpinned = self._unpinned
        self._unpinned = set()
        self._review = self._review_watches(list(self.table.by_number.values()), members, unpinned)
        self._host.run_in_slices(self._review)

    def _finish_review(self) -> None:
        """Finish with the previous view. A watch that missed its target's move would report the target as lost."""
        for _ in self._review:
            pass

    def _review_watches(self, watches: list[Watch], members: set[Identity], unpinned: set[ActorId]) -> SlicedWork:
        """Check both ends of each watch against a view with these `members`."""
        for watch in consume(watches):
            if self._has_watcher_moved(watch):
                self.moves.hand_over(watch)
                yield TASK
            has_acted = self._follow_target(watch, members, unpinned)
            yield TASK if has_acted else 2 * CHECK

    def _has_watcher_moved(self, watch: Watch) -> bool:
        """Return whether a watch needs a handover, because its keyed watcher has left for another node."""
        if not self.table.is_current(watch) or not watch.has_keyed_watcher or watch.is_being_handed_over:
            return False
        assert watch.watcher is not None, "its watcher is keyed"
        return not self.table.is_watcher_owned_here(watch) and self._supervision.local_cell(*watch.watcher) is None

    def _follow_target(self, watch: Watch, members: set[Identity], unpinned: set[ActorId]) -> bool:
        """Fire a watch if its target is lost, or register it again if that has moved. Return whether either was so."""
        if not self.table.is_current(watch) or watch.end_reason is not None:
            return False  # it has ended, or its notice is on the way
        node = watch.target_node
        owner = self.table.owner_of(watch.target) if watch.has_keyed_target else None
        if owner is not None and owner != node and owner not in watch.unasked_owners:
            watch.unasked_owners += (owner,)  # the target may be stopped there before the watch has followed it
        if watch.registering is not None:
            return False

        if node is not None and watch.target_host in members:
            if owner is None or owner == node:
                return False  # the target is where it was
            if node not in watch.former_hosts:
                watch.former_hosts += (node,)  # it still reports an end during the target's last turn there
        elif node is not None and watch.has_keyed_target:
            # Its node is gone. The registry tells the fate of a spawned target, but a keyed one has lost its memory.
            is_durable = self._host.classes.named(watch.ref._type_name).is_durable
            if not is_durable and watch.target not in unpinned:
                self.notices.fire(watch, "lost")
                return True
        self.registration.register_in_background(watch)
        return True

    # ---- keyed actors whose owners change by a pin, and not by a new view ------------------------

    def on_pins_moved(self, moved: Iterable[ActorId]) -> None:
        """Review the watches soon, if one may concern an actor whose owner has changed."""
        if not self._is_review_scheduled and any(map(self._may_be_in_watch, moved)):
            self._is_review_scheduled = True
            self._host.loop.call_later(REVIEW_DELAY, self._review_after_pins)

    def on_pins_released(self, released: Iterable[ActorId]) -> None:
        """Note for the next review that another member has released these keys."""
        self._unpinned.update(filter(self._may_be_in_watch, released))

    def _may_be_in_watch(self, actor: ActorId) -> bool:
        """Return False if no watch can concern an actor. Its pin then needs no review."""
        type_name, _ = actor
        return type_name in self.table.class_names

    def _review_after_pins(self) -> None:
        """Have all watches check where their actors are, as they do in a new view."""
        self._is_review_scheduled = False
        view = self._host.view
        if self._host.ended is None and self._host.pins.identity is not None and view is not None:
            self.view_changed(view)
