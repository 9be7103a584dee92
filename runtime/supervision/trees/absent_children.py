"""On a supervisor's node: notices the children that have lost their node or are about to, and follows their fate.

Such a child is *away*. The registry either finds it another node, from which it reports, or ends it. Its later siblings
may *expect* it for a short while, so that children which move together start in order.

A parent `orders_children` if it declares them or restarts them in groups.
"""

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING, cast

from ringcast.errors import CallError

from ...flow.slices import CHECK, TASK, SlicedWork
from ...routing.node_calls import AT_ONCE, NodeCalls, TryAgain
from ..child_events import ChildEvent
from .moved_children import orders_children

if TYPE_CHECKING:
    from ....actors.ref import ActorRef
    from ....discovery.member import Identity
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ..rules.children import SupervisedChildren
    from ..supervision import Supervision

RETRY_DELAY = 1.0
"""Seconds until a child is looked up again whose spawn is still running. A new view ends the wait early."""

LEADER_DELAY = 0.1
"""Seconds until a row's leader is asked again that has named a node which is no member."""

RETURN_WAIT = 2.0
"""Seconds for which the starts of later siblings wait for a child that is moving."""


class AbsentChildren:
    """Tracks the children that are away, for the supervisors on one node."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        """Create the tracker. Its `view_changed` must be called for each view."""
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._registry = supervision.registry
        self._members: set[Identity] = set()
        """The members of the last view."""
        self._leaving: set[str] = set()
        """The ids of the members that are leaving in the last view."""
        self._expectations: dict[tuple[SupervisedChildren, ActorRef], asyncio.TimerHandle] = {}
        """The timer that ends each wait for a moving child."""

    def view_changed(self) -> None:
        """Mark the children on lost nodes as away, and check that actors that are down still have a supervisor."""
        members = self._host.members.values()
        former_members = self._members
        were_leaving = self._leaving
        self._members = {member.identity for member in members}
        self._leaving = {member.id for member in members if member.leaving}
        newly_leaving = self._leaving - were_leaving
        has_lost_members = not former_members <= self._members
        self._host.run_in_slices(self._review_cells(newly_leaving, has_lost_members=has_lost_members))

    def _review_cells(self, newly_leaving: set[str], *, has_lost_members: bool) -> SlicedWork:
        """Check each local actor against the new view, both as a parent and as a child."""
        for cell in self._host.walk():
            children = cell.children
            if children is not None and (has_lost_members or (newly_leaving and orders_children(cell.actor_class))):
                yield from self._review_children(cell, children, newly_leaving)
            # An actor that is down waits for its supervisor's order, which never comes if that was lost for good.
            state = cell.spawn_state
            waits_for_parent = state is not None and state.is_down and state.parent is not None and not state.is_orphan
            if waits_for_parent and cell.is_registered:
                self._supervision.child_reports.report(cell, ChildEvent.PROBE)  # only asks whether it is still known
                yield TASK
            yield CHECK

    def _review_children(self, parent: Cell, children: SupervisedChildren, newly_leaving: set[str]) -> SlicedWork:
        """Mark a parent's children as away if their nodes are gone, and expect those whose nodes begin to leave."""
        locations = self._registry.locations
        for child in cast("Iterable[ActorRef]", children):
            type_name = child._type_name
            # A lost child's ref may still name a member. So the ref counts only if nothing else is known.
            node_hint = None if locations.was_learned(type_name, child._key) else child._node
            node = locations.node_of(type_name, child._key, node_hint or "")
            if children is parent.children:  # the parent may have ended between two slices
                if node is None:
                    self.mark_away(parent, child)
                elif node in newly_leaving and self._host.node_id not in self._leaving:
                    self.expect(parent, children, child)
            yield TASK if node is None or node in newly_leaving else CHECK

    def mark_away(self, parent: Cell, child: ActorRef, *, is_expected: bool = True) -> None:
        """Tell a supervisor that a child has lost its node or waits for one, unless the child is on this node by now.

        If it `is_expected` back soon, the starts of its later siblings wait for it.
        """
        children = parent.children
        if children is None or self._supervision.relatives.is_here(child):
            return
        if is_expected:
            self.expect(parent, children, child)
        self._supervision.executor.execute(parent, children, children.moved(child))
        self._host.background(self._remove_if_ended(parent, children, child))

    def expect(self, parent: Cell, children: SupervisedChildren, child: ActorRef) -> None:
        """Let a child's later siblings wait up to `RETURN_WAIT` seconds for its return, if their order matters."""
        if not orders_children(parent.actor_class) or children.is_closing:
            return
        children.expect(child)
        earlier_timer = self._expectations.get((children, child))
        if earlier_timer is not None:
            earlier_timer.cancel()
        timer = self._host.loop.call_later(RETURN_WAIT, self._stop_expecting, parent, children, child)
        self._expectations[children, child] = timer

    def _stop_expecting(self, parent: Cell, children: SupervisedChildren, child: ActorRef) -> None:
        del self._expectations[children, child]
        if self._host.ended is None:
            self._supervision.executor.execute(parent, children, children.expect_no_more(child))

    async def _remove_if_ended(self, parent: Cell, children: SupervisedChildren, child: ActorRef) -> None:
        """Remove an absent child if the registry says that it has ended. A restarted child reports by itself."""
        unfinished_spawns = self._supervision.spawner.unfinished

        async def look_up() -> tuple[Identity | None, str | None] | TryAgain:
            if child in unfinished_spawns:  # the registry would say that it has no such actor, and then create it
                return TryAgain()
            try:
                host, reason = await self._registry.find(child._type_name, child._key)
            except CallError:
                host = None
                reason = None
            if host is not None and self._registry.identity_of(host[0]) != host:
                return TryAgain(LEADER_DELAY)  # the leader has another view, and may not know of the loss yet
            if child in unfinished_spawns:  # it was spawned again during the lookup
                return AT_ONCE
            return host, reason

        host, reason = await self._node_calls.repeat(look_up, RETRY_DELAY)
        # A pending stop reports the end itself, and only once the child's own children have ended too.
        if host is None and children.stopping != child:
            self._supervision.report_handler.handle_event(parent, children, child, ChildEvent.GONE, reason or "lost")
