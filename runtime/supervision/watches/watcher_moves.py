"""Makes watches follow their watchers to other nodes. This module has both the former node's part and the new one's.

A keyed watcher's watches are handed over to its new owner, one by one. That begins when its activation has ended,
because its last turn may still begin or end watches. A limited node may not watch remote actors, so if the watcher
moves to one, the watch stays behind and is handed over only once it has fired.

A spawned watcher restores its watches from its row. Its leaving node only passes on the ends of keyed targets that
happen during the move, which nobody else remembers.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

from ringcast._timing.cancellation import shielded
from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast.errors import CallError

from ...activation.lifecycle.life import FENCED
from ...flow.slices import TASK, SlicedWork, run_to_end
from ...routing.node_calls import AT_ONCE, NodeCalls, TryAgain
from ...transport import rpc
from .handover_format import AlwaysOnHandover, WatchHandover, handover_from_wire, handover_request
from .registration import RETRY_DELAY, STALE_DELAY
from .watch_table import Watch

if TYPE_CHECKING:
    from ....actors.ref import ActorRef
    from ....discovery.member import Identity
    from ...activation.host import Host
    from ..actor_ids import ActorId
    from ..supervision import Supervision
    from .watcher_side import WatcherSide

FOLLOW_ATTEMPTS = 4
"""How often a leaving node asks for a spawned watcher's new node. It must not wait for ever."""


class WatcherMoves:
    """Sends the watches of the watchers that leave one node, and receives those of the watchers that arrive."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision, watchers: WatcherSide) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._registry = supervision.registry
        self._table = watchers.table
        self._notices = watchers.notices
        self._registration = watchers.registration
        self._handovers: set[asyncio.Task[Any]] = set()
        node_calls.serve(rpc.REWATCH, self._on_handover)
        node_calls.serve(rpc.RESUMED, self._on_resumed)

    def run_handover(self, handover: Coroutine[Any, Any, None]) -> None:
        """Run a handover in the background. This node waits for it before it leaves."""
        task = self._host.background(handover)
        self._handovers.add(task)
        task.add_done_callback(self._handovers.discard)

    async def wait_for_handovers(self, deadline: float) -> None:
        """Wait until all handovers are done, no member can take them any more, or the monotonic `deadline` has come."""
        departures = self._supervision.departures
        while self._handovers and departures.can_hand_over() and (left := deadline - monotonic()) > 0:
            await asyncio.wait(list(self._handovers), timeout=min(left, RETRY_DELAY))

    # ---- watchers that end, and spawned watchers that move ---------------------------------------

    def end_watches(self, watcher: ActorId, watches: dict[ActorId, Watch], reason: str) -> SlicedWork:
        """End the watches of an actor whose cell was removed for `reason`. They have been taken out of `by_watcher`."""
        while watches:
            target, watch = watches.popitem()
            if self._table.find(watcher, target) is None:  # a new activation may watch the same target again
                self._supervision.watch_backups.withdraw((watcher, target))
            if reason == FENCED:
                self._table.drop(watch)  # the targets' nodes drop them with this node's incarnation
            else:
                self._table.cancel(watch)
            yield TASK

    async def follow_spawned_watcher(self, ref: ActorRef, watcher: ActorId, left_behind: list[Watch]) -> None:
        """Keep a spawned watcher's watches on keyed actors until its new node has them, and pass on their ends."""
        departures = self._supervision.departures
        watches = [watch for watch in left_behind if watch.has_keyed_target]
        passed_on: list[list[Any]] = []

        async def pass_on_ends() -> TryAgain | None:
            nonlocal passed_on
            ends = [[watch.target, watch.end_reason] for watch in watches]
            if ends == passed_on:
                return None
            new_node = await self._registry.locate(ref, afresh=True)
            if not await self._node_calls.call(new_node, rpc.RESUMED(watcher, ends)):
                return TryAgain()
            passed_on = ends
            return AT_ONCE  # a target may have ended during the call

        await departures.wait_until_reported(*watcher)
        pauses = itertools.islice(delays(STALE_DELAY, RETRY_DELAY), FOLLOW_ATTEMPTS)
        if watcher not in departures.without_host:  # Otherwise its next node may be this one, after a restart.
            await self._node_calls.repeat(pass_on_ends, pauses, while_=departures.has_successors)
        # Only these: a rebalanced watcher may have returned by now, and has new watches here.
        await run_to_end(self.end_watches(watcher, {watch.target: watch for watch in left_behind}, "leaving"))

    async def _on_resumed(self, watcher: ActorId, ends: list[list[Any]]) -> bool:
        """Fire the resumed watches whose targets have ended, and wait until the others are registered.

        Args:
            watcher: A spawned actor that has moved here. Return False if it has not.
            ends: Each keyed actor that it watches, with the reason why that has ended, or None.
        """
        type_name, key = watcher
        if self._supervision.local_cell(type_name, key) is None:
            return False
        for (target_type, target_key), end_reason in ends:
            watch = self._table.find((type_name, key), (target_type, target_key))
            if watch is None or not watch.is_resumed:
                continue  # the watcher has had its notice here
            if end_reason is not None:
                self._notices.fire(watch, end_reason)
            elif watch.registering is not None:
                await shielded(watch.registering)
        return True

    # ---- keyed watchers: on the former node ------------------------------------------------------

    def hand_over(self, watch: Watch) -> None:
        """Begin to hand a watch to the node that owns its keyed watcher now."""
        watch.is_being_handed_over = True
        self.run_handover(self._hand_to_owner(watch))

    async def _hand_to_owner(self, watch: Watch) -> None:
        """Repeat a handover until it is accepted, or the watcher belongs to this node again."""
        table = self._table

        def is_due() -> bool:
            return table.is_current(watch) and not table.is_watcher_owned_here(watch)

        await self._node_calls.repeat(lambda: self._try_handover(watch), RETRY_DELAY, while_=is_due)
        watch.is_being_handed_over = False
        if table.is_current(watch) and watch.end_reason is not None:
            self._notices.deliver(watch, watch.end_reason)  # it has fired meanwhile, and stays here after all

    async def _try_handover(self, watch: Watch) -> TryAgain:
        """Offer a watch once to its watcher's owner, and end it here if that has taken it in its current state."""
        handover = watch.as_handover()  # anew each time, because the target may move between the attempts
        if self._supervision.ended_watches.covers(handover):  # on a node that has had the watcher meanwhile
            self._table.cancel(watch)
            return AT_ONCE
        end_reason = watch.end_reason
        owner = self._table.owner_of(handover.actor)
        if owner is None:
            return TryAgain()
        may_take_it = end_reason is not None or await self._registry.hosts.is_unrestricted(owner)
        if may_take_it and await self._node_calls.call(owner, handover_request(handover, end_reason)):
            # During the call the watch may have fired, which needs another handover, or been handed back.
            if watch.end_reason == end_reason and not self._table.is_watcher_owned_here(watch):
                self._table.cancel(watch)
            return AT_ONCE
        task = asyncio.current_task()
        if end_reason is None and task is not None:
            self._handovers.discard(task)  # do not delay this node's leaving: the backups have the watch
        return TryAgain()

    # ---- keyed watchers: on the new node ---------------------------------------------------------

    async def _on_handover(
        self,
        watcher: ActorId,
        target: ActorId,
        hint: str | None,
        host: list[Any] | None,
        since: float,
        end_reason: str | None,
    ) -> bool:
        """Take over a keyed actor's watch, or the duty to keep it running. `handover_format` describes the arguments.

        Returns:
            True once it is registered and backed up; False if the sender must try again.
        """
        if not self._registry.has_view:
            return False  # this node has been fenced, and its view is that of its former incarnation
        handover = handover_from_wire(watcher, target, hint, host, since)
        if isinstance(handover, AlwaysOnHandover):
            await self._supervision.always_on.take_over(handover)
            return True
        return await self._take_over_watch(handover, end_reason)

    async def _take_over_watch(self, handover: WatchHandover, end_reason: str | None) -> bool:
        """Continue a watch here, or fire it if its target has ended. Return False if this node cannot tell yet."""
        table = self._table
        ended_watches = self._supervision.ended_watches
        ended_watches.expect_copies()
        if ended_watches.covers(handover):
            return True
        watch = table.find(handover.actor, handover.target)
        # If this very watch is here already, it has followed its target since, and the handover's host is outdated.
        is_repeated = watch is not None and watch.began_in_view == handover.began_in_view
        last_host = None if is_repeated else handover.target_host
        is_keyed = handover.target_node_hint is None
        if end_reason is None and is_keyed and last_host is not None and self.is_lost(handover.target, last_host):
            if not await self._is_responsible_for(handover.actor):
                return False  # this node's view is behind, and may lack the target's node because that has just joined
            if ended_watches.covers(handover):  # it may have ended during that wait, or begun
                return True
            end_reason = "lost"
            watch = table.find(handover.actor, handover.target)

        if watch is None:
            ref = self._host.classes.ref_by_name(*handover.target, handover.target_node_hint)
            watch = Watch(table.next_number(), ref, watcher=handover.actor, began_in_view=handover.began_in_view)
            table.add(watch)
        watch.arrived_in_view = ended_watches.view_if_owner(handover.actor) or watch.arrived_in_view
        if end_reason is not None:
            await self._registration.back_up(watch)
            self._notices.fire_and_unregister(watch, end_reason)
        elif watch.target_host is None and watch.end_reason is None:
            registering = self._registration.register_in_background(watch)
            if is_keyed and last_host is not None and last_host[0] != table.owner_of(handover.target):
                await self._register_with_former_host(watch, last_host[0])
            await shielded(registering)

        # The watcher may have moved on meanwhile, or belong to a limited node.
        is_active = not watch.is_being_handed_over and watch.number in table.by_number
        if is_active and not table.is_watcher_owned_here(watch):
            self.hand_over(watch)
        return True

    async def _is_responsible_for(self, watcher: ActorId) -> bool:
        """Return whether this node's view says that it should have a keyed actor's watches.

        It should if it owns the actor, or stands in for an owner that is limited.
        """
        owner = self._table.owner_of(watcher)
        if owner == self._host.node_id:
            return True
        return owner is not None and not await self._registry.hosts.is_unrestricted(owner)

    async def _register_with_former_host(self, watch: Watch, node: str) -> None:
        """Register a watch with the node that its keyed target is leaving, where it may end during its last turn."""
        me = self._registry.me
        if node in self._host.members and me is not None:
            watch.former_hosts += (node,)
            with contextlib.suppress(CallError):
                await self._node_calls.call(node, rpc.WATCH(*watch.target, self._host.node_id, watch.number, list(me)))

    def is_lost(self, keyed_target: ActorId, last_host: Identity) -> bool:
        """Return whether a keyed actor has ended with the node that last ran it. A durable one continues elsewhere."""
        node, _ = last_host
        type_name, _ = keyed_target
        has_host_left = self._registry.identity_of(node) != last_host
        return has_host_left and not self._host.classes.named(type_name).is_durable
