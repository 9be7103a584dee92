"""Starts always-on keyed actors again, without a message.

An actor is always on while it has a *reason*: a call of `Context.keep_running`, or a subscription to a topic. Reasons
are texts, which move with the actor. A message may reach its new owner before they do. So that node remembers which
reasons the actor has withdrawn, and merges the others with those that it has given since.

One node at a time has the *duty* to keep such an actor running. After a failure, the cell restarts the actor by itself.
When the cell is removed, its node follows the actor: it activates it anew, or hands the duty to the actor's owner.

If that node is lost, a durable actor is found by its row in the store, which a reminder keeps due. Any other has a
record on two backups, which hand it over as they do a watch (`backups`).

A request's *origin* identifies it in the log of deliberate stops, so that a stop can cancel it on every node.
"""

import itertools
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from ...activation.lifecycle.life import FENCED, STOPPED_REASONS, EndReason
from ...registry.claim_ids import new_claim_id
from ...routing.node_calls import NodeCalls, TryAgain
from ..rejoining.stop_log import STOPS_MAX, StartOrigin
from .handover_format import KEEP, AlwaysOnHandover, always_on_id, handover_request

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ..actor_ids import ActorId
    from ..supervision import Supervision


RETRY_DELAY = 0.5
"""Seconds until an unanswered handover is repeated."""

WITHDRAWALS_MAX = 32
"""The most withdrawals that are remembered of one actor. Only those just after a move matter."""


class AlwaysOnActors:
    """The actors that one node must keep running, or hand over. A durable one counts only until its row says so."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._duties: dict[ActorId, AlwaysOnHandover] = {}
        """They are compared by identity. Each handover makes a new one, so two that cross cannot both end the duty."""
        self._request_numbers = itertools.count()
        self._ended_in_view: dict[ActorId, int] = {}  # an OrderedDict would take twice the memory
        """The view in which each actor was last stopped here, unless it has begun again."""
        self._withdrawn_in_view: dict[ActorId, dict[str, int]] = {}
        """The prefixes of the reasons that each actor has withdrawn here, each with the view in which it did."""

    # ---- the requests of actors ------------------------------------------------------------------

    def keeps(self, cell: Cell) -> bool:
        """Return whether this node has the duty to keep a cell's actor running."""
        return bool(self._duties) and (cell.actor_class.name, cell.key) in self._duties

    def reasons(self, cell: Cell) -> tuple[str, ...]:
        """Return why this node keeps a cell's actor running; nothing if it does not."""
        duty = self._duties.get((cell.actor_class.name, cell.key))
        return () if duty is None else duty.reasons

    def keeps_on_request(self, cell: Cell) -> bool:
        """Return whether `Context.keep_running` is among the reasons to keep a cell's actor running."""
        return KEEP in self.reasons(cell)

    async def keep(self, cell: Cell, is_wanted: bool) -> None:
        """Carry out `Context.keep_running` for an actor that is not durable."""
        await self.change(cell, without=KEEP, adding=[KEEP] if is_wanted else [])

    async def change(self, cell: Cell, *, without: str | None = None, adding: Iterable[str] = ()) -> None:
        """Change the reasons of an actor that is not durable, and wait until the backups know any that remain.

        Args:
            cell: Its activation.
            without: The reasons that begin with this text are withdrawn first.
            adding: The new reasons.
        """
        actor = cell.actor_class.name, cell.key
        view_number = self._host.view_number
        remaining = self.reasons(cell)
        if without is not None:
            remaining = tuple(reason for reason in remaining if not reason.startswith(without))
            withdrawn = self._withdrawn_in_view.get(actor, {})
            _remember(withdrawn, without, view_number, WITHDRAWALS_MAX)
            _remember(self._withdrawn_in_view, actor, withdrawn, STOPS_MAX)
        reasons = tuple(sorted({*remaining, *adding}))
        if not reasons:
            self._cancel_duty(actor)
            return

        self._ended_in_view.pop(actor, None)
        if reasons != self.reasons(cell):
            origin = self.origin_of(actor) or self._new_origin(actor)
            self._duties[actor] = AlwaysOnHandover(actor, view_number, origin, reasons)
        await self._back_up(actor)

    def renew_subscriptions(self, cell: Cell) -> None:
        """Have an actor that has started, or has just got its reasons, subscribe as they say."""
        if self._duties and self.reasons(cell) not in ((), (KEEP,)):
            self._host.shared.open("subscriptions", cell).renew()

    def end(self, actor: ActorId) -> None:
        """Record that a keyed actor was stopped, so that no node starts it again."""
        self._cancel_duty(actor)
        _remember(self._ended_in_view, actor, self._host.view_number, STOPS_MAX)

    def _cancel_duty(self, actor: ActorId) -> None:
        """Drop a duty, and have the nodes that still know its request ignore that."""
        origin = self.origin_of(actor)
        if origin is not None:
            self._supervision.stop_exchange.record(actor, origin)
        self._drop_duty(actor)

    def has_ended(self, cell: Cell) -> bool:
        """Return whether a durable actor was stopped in this view, and has not run since."""
        return self._ended_in_view.get((cell.actor_class.name, cell.key)) == self._host.view_number

    def leave_to_row(self, cell: Cell) -> None:
        """Forget a durable actor, because its row in the store now says whether it is always on."""
        actor = cell.actor_class.name, cell.key
        self._duties.pop(actor, None)
        self._ended_in_view.pop(actor, None)

    def allow_start(self, actor: ActorId) -> None:
        """Forget an end that has only carried out an earlier stop, so that it refuses no later request."""
        self._ended_in_view.pop(actor, None)

    def origin_of(self, actor: ActorId) -> StartOrigin | None:
        """Return the origin of the request for which this node keeps an actor running, if there is one."""
        duty = self._duties.get(actor)
        return None if duty is None else duty.origin

    def _new_origin(self, actor: ActorId) -> StartOrigin | None:
        """Return the id for a new request, by which a later stop cancels it. A durable actor's row decides instead."""
        if self._is_durable(actor):
            return None
        me = self._supervision.registry.me or (self._host.node_id, 0)
        call = new_claim_id(me, next(self._request_numbers))
        return self._supervision.stop_exchange.new_origin(actor, call)

    def _is_durable(self, actor: ActorId) -> bool:
        type_name, _ = actor
        return self._host.classes.named(type_name).is_durable

    # ---- getting a duty --------------------------------------------------------------------------

    def cell_removed(self, cell: Cell, reason: EndReason) -> None:
        """Follow an always-on actor whose cell was removed, unless it was stopped or this node was fenced."""
        if reason in STOPPED_REASONS or reason == FENCED or not cell.is_always_on:
            return
        actor = cell.actor_class.name, cell.key
        duty = self._duties.get(actor)
        if duty is None:  # a durable actor, which was left to its row
            duty = AlwaysOnHandover(actor, self._host.view_number, None)
        self._follow(duty)

    async def take_over(self, handover: AlwaysOnHandover) -> None:
        """Accept a handover unless the actor was stopped since its request, and wait until the backups know."""
        duty = self._duty_unless_stopped(handover)
        if duty is not None:
            self._follow(duty)
            await self._back_up(duty.actor)

    def revive(self, request: AlwaysOnHandover, rejoined_in: int) -> None:
        """Start an actor that was always on before a fence, unless it was stopped in view `rejoined_in` or later."""
        duty = self._duty_unless_stopped(replace(request, requested_in_view=max(rejoined_in - 1, 0)))
        if duty is not None:
            # Only the owner may back it up.
            self._follow(duty, backs_up_if_here=True)

    def _duty_unless_stopped(self, request: AlwaysOnHandover) -> AlwaysOnHandover | None:
        """Return the duty that results from an earlier request; None if the actor was stopped after that."""
        stop_exchange = self._supervision.stop_exchange
        actor = request.actor
        if stop_exchange.is_stopped(actor, request.origin):
            return None
        # A message may have started the actor here meanwhile.
        request = self._with_changes_since(request)
        if not request.reasons or self._ended_in_view.get(actor, -1) > request.requested_in_view:
            if request.origin is not None:  # the stop came before this handover, so no other node has heard of it
                stop_exchange.record(actor, request.origin)
            return None
        # Nodes that are away know only the older origin.
        origins = [origin for origin in (request.origin, self.origin_of(actor)) if origin is not None]
        if not origins:
            return replace(request, origin=self._new_origin(actor))
        return replace(request, origin=min(origins, key=lambda origin: origin.at_ms))

    def _with_changes_since(self, request: AlwaysOnHandover) -> AlwaysOnHandover:
        """Return a request without the reasons that were withdrawn here after it, and with those that hold here."""
        withdrawals = self._withdrawn_in_view.get(request.actor, {})
        withdrawn = tuple(prefix for prefix, view in withdrawals.items() if view > request.requested_in_view)
        reasons = {reason for reason in request.reasons if not reason.startswith(withdrawn)}
        here = self._duties.get(request.actor)
        if here is None:
            return replace(request, reasons=tuple(sorted(reasons)))
        latest_view = max(request.requested_in_view, here.requested_in_view)
        return replace(request, requested_in_view=latest_view, reasons=tuple(sorted({*reasons, *here.reasons})))

    # ---- fulfilling it ---------------------------------------------------------------------------

    def _follow(self, request: AlwaysOnHandover, *, backs_up_if_here: bool = False) -> None:
        """Take on a duty, and activate its actor or hand it over in the background. A leaving node waits for that."""
        duty = replace(request)  # a new object, which ends any earlier attempt for this actor
        self._duties[duty.actor] = duty
        type_name, key = duty.actor
        cell = self._host.classes.named(type_name).cells.get(key)
        if cell is not None and _has_started(cell):  # otherwise it subscribes when it has
            self.renew_subscriptions(cell)

        async def follow() -> None:
            attempt = partial(self._activate_or_hand_over, duty, backs_up_if_here)
            await self._node_calls.repeat(attempt, RETRY_DELAY, while_=partial(self._is_current, duty))

        self._supervision.watchers.moves.run_handover(follow())

    async def _activate_or_hand_over(self, duty: AlwaysOnHandover, backs_up_if_here: bool) -> TryAgain | None:
        """Try once to have an actor run: here if this node owns it or still has its cell, otherwise on its owner."""
        host = self._host
        type_name, key = duty.actor
        actor_class = host.classes.named(type_name)
        owner = host.classes.owner_or_none(actor_class, key)
        cell = actor_class.cells.get(key)
        if cell is None and owner == host.node_id and not host.is_leaving:
            cell = host.activate(actor_class, key)

        if cell is not None:  # if it is removed again, `cell_removed` follows the actor anew
            if cell.actor is None and cell.task is None and not cell.life.is_ending:
                cell.start()
            elif actor_class.is_durable and cell.actor is not None and self._is_current(duty):
                del self._duties[duty.actor]  # it runs, and so its row has taken over
            if backs_up_if_here:
                await self._back_up(duty.actor)
            return None

        if owner is None or owner == host.node_id or not await self._can_take(owner, duty):
            # No node can run it now. If this one is leaving, the backups wait for a host in its place.
            me = host.members.get(host.node_id)
            return None if me is not None and me.leaving else TryAgain()
        if not await self._node_calls.call(owner, handover_request(duty)):
            return TryAgain()
        if self._is_current(duty) and key not in actor_class.cells:
            self._drop_duty(duty.actor)
        return None

    async def _can_take(self, owner: str, duty: AlwaysOnHandover) -> bool:
        """Return whether a node can fulfil a duty. A limited one could neither subscribe, nor hand the duty on."""
        return KEEP in duty.reasons or await self._supervision.registry.hosts.is_unrestricted(owner)

    def _is_current(self, duty: AlwaysOnHandover) -> bool:
        return self._duties.get(duty.actor) is duty

    async def _back_up(self, actor: ActorId) -> None:
        """Wait until the backups have this node's duty for an actor. A durable actor's row is its backup."""
        duty = self._duties.get(actor)
        if duty is not None and not self._is_durable(actor):
            await self._supervision.watch_backups.store(duty)

    def _drop_duty(self, actor: ActorId) -> None:
        if self._duties.pop(actor, None) is not None:
            self._supervision.watch_backups.withdraw(always_on_id(actor))

    # ---- fences ----------------------------------------------------------------------------------

    def known_requests(self) -> dict[ActorId, AlwaysOnHandover]:
        """Return the always-on actors that are not durable, and that this node keeps running or is a backup for."""
        requests = {stored.actor: stored for stored in self._supervision.watch_backups.stored_always_on()}
        requests.update((actor, duty) for actor, duty in self._duties.items() if duty.origin is not None)
        return requests

    def fenced(self) -> None:
        """Drop all duties, because this node's incarnation has ended. They were saved for its rejoining."""
        self._duties.clear()
        self._ended_in_view.clear()
        self._withdrawn_in_view.clear()


def _has_started(cell: Cell) -> bool:
    """Return whether an activation has finished its `on_start`, and is not about to end."""
    return cell.actor is not None and cell.life.is_serving and not cell.is_in_on_start


def _remember[K, V](table: dict[K, V], key: K, value: V, most: int) -> None:
    """Make an entry the newest of a table, and drop the oldest if there are more than `most`."""
    table.pop(key, None)
    table[key] = value
    if len(table) > most:
        del table[next(iter(table))]
