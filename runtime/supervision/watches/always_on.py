"""Starts the keyed actors that keep running (`Context.keep_running`) again, without a message.

After a failure the cell does that by itself. When a cell is removed, its node follows the actor: it activates it anew,
or hands it to its owner. If that node is lost, a durable actor is found by its row, which a reminder keeps due. Any
other has a record on two backups, which hand it over as they do a watch (`WatchBackups`).

Such a record has a negative ``since``. Earlier releases store it and pass it on like any other, and as its last
receiver take it for a watch that has ended. It encodes the view in which the actor asked to keep running, so that an
owner which has seen the actor end in a later view ignores a handover that comes late or twice. Its ``hint`` is the
`StartOrigin` of the request, by which a node that rejoins learns whether the actor was stopped meanwhile (`revival`).
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ...activation.lifecycle.life import FENCED, STOPPED_REASONS
from ...routing.node_calls import NodeCalls, TryAgain
from ...transport import rpc
from ..rejoining.stop_log import STOPS_MAX, StartOrigin, Target, origin_in

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ..lifecycle import ActorLifecycle

KEPT: Target = "ringcast:keep-running", 0
"""Stands for the watched actor in a record. It names no class."""

RETRY_DELAY = 0.5
"""Seconds until an unanswered handover is repeated."""


@dataclass(frozen=True, slots=True, eq=False)
class _Duty:
    """This node's duty to have an actor run. Each handover makes a new one, so two that cross cannot both end it.

    Attributes:
        view: The number of the view in which the actor asked to keep running.
        origin: Identifies that request; None for a durable actor, whose row decides.
    """

    view: int
    origin: StartOrigin | None

    @property
    def hint(self) -> str | None:
        return None if self.origin is None else str(self.origin)

    @property
    def since(self) -> int:
        return -1 - self.view


class AlwaysOnActors:
    """The actors that one node must keep running, or hand over. A durable one counts only until it has its row."""

    def __init__(self, host: Host, system: NodeCalls, lifecycle: ActorLifecycle) -> None:
        """Start with none."""
        self._host, self._system, self._lifecycle = host, system, lifecycle
        self._duties: dict[Target, _Duty] = {}
        self._requests = itertools.count()
        self._ends: dict[Target, int] = {}  # an OrderedDict would take twice the memory
        """The view in which each actor was last stopped here or ceased to keep running, unless it has begun again."""

    def keeps(self, cell: Cell) -> bool:
        """Return whether this node has the duty to keep a cell's actor running."""
        return bool(self._duties) and (cell.kind.name, cell.key) in self._duties

    async def keep(self, cell: Cell) -> None:
        """Keep an actor that is not durable running, and wait until the backups know."""
        actor = cell.kind.name, cell.key
        self._ends.pop(actor, None)
        if actor not in self._duties:
            self._duties[actor] = _Duty(self._host.view_number, self._new_origin(actor))
        await self._back_up(actor)

    def _new_origin(self, actor: Target) -> StartOrigin | None:
        if self._host.kinds.named(actor[0]).is_durable:
            return None
        node, incarnation = self._lifecycle.registry.me or (self._host.node_id, 0)
        return self._lifecycle.stop_exchange.new_origin(actor, f"{node} {incarnation:x} {next(self._requests):x}")

    def origin_of(self, actor: Target) -> StartOrigin | None:
        """Return the origin of this node's duty to keep an actor running, if it has one."""
        duty = self._duties.get(actor)
        return None if duty is None else duty.origin

    def end(self, actor: Target) -> None:
        """Note that a keyed actor was stopped, or no longer keeps running."""
        if (origin := self.origin_of(actor)) is not None:
            self._lifecycle.stop_exchange.record(actor, origin)
        self._drop(actor)
        self._ends.pop(actor, None)
        self._ends[actor] = self._host.view_number
        if len(self._ends) > STOPS_MAX:
            del self._ends[next(iter(self._ends))]

    def has_ended(self, cell: Cell) -> bool:
        """Return whether a durable actor was stopped in this view, and has not run since."""
        return self._ends.get((cell.kind.name, cell.key)) == self._host.view_number

    def leave_to_row(self, cell: Cell) -> None:
        """Forget a durable actor, because its row now says whether it keeps running."""
        self._duties.pop((cell.kind.name, cell.key), None)
        self._ends.pop((cell.kind.name, cell.key), None)

    def allow_start(self, actor: Target) -> None:
        """Forget an end that has only carried out an earlier stop, so that it refuses no later request."""
        self._ends.pop(actor, None)

    def removed(self, cell: Cell, reason: str) -> None:
        """Follow a keyed actor whose cell was removed, if it keeps running."""
        actor = cell.kind.name, cell.key
        if reason not in STOPPED_REASONS and reason != FENCED and cell.is_always_on:
            self._follow(actor, self._duties.get(actor) or _Duty(self._host.view_number, None))

    async def take_over(self, actor: Target, since: int, origin: StartOrigin | None) -> None:
        """Accept a handover unless the actor was stopped since, and wait until the backups know."""
        if (duty := self._accepted(actor, -1 - since, origin)) is not None:
            self._follow(actor, duty)
            await self._back_up(actor)

    def revive(self, actor: Target, origin: StartOrigin | None, rejoined_in: int) -> None:
        """Start an actor that kept running before a fence, unless it was stopped in the view `rejoined_in` or later."""
        if (duty := self._accepted(actor, max(rejoined_in - 1, 0), origin)) is not None:
            # Only the owner may back it up. Another node's record would replace the owner's, and then be withdrawn.
            self._follow(actor, duty, backs_up_if_here=True)

    def _accepted(self, actor: Target, view: int, origin: StartOrigin | None) -> _Duty | None:
        """Return the duty for a request from the view with this number; None if the actor was stopped since."""
        stop_exchange = self._lifecycle.stop_exchange
        if stop_exchange.is_stopped(actor, origin):
            return None
        if self._ends.get(actor, -1) > view:
            if origin is not None:  # the stop came before this handover, so no other node has heard of it
                stop_exchange.record(actor, origin)
            return None
        # A message may have started the actor here meanwhile. Nodes that are away know only the older origin.
        origins = [one for one in (origin, self.origin_of(actor)) if one is not None]
        oldest = min(origins, key=lambda one: one.at_ms, default=None)
        return _Duty(view, oldest or self._new_origin(actor))

    def always_on(self) -> dict[Target, StartOrigin | None]:
        """Return the actors without a row that this node keeps running, or is a backup for."""
        actors = {record.watcher: origin_in(record.hint) for record in self._lifecycle.watch_backups.backed_up(KEPT)}
        actors.update((actor, duty.origin) for actor, duty in self._duties.items() if duty.origin is not None)
        return actors

    def fenced(self) -> None:
        """Drop all duties, because this node's incarnation has ended. `revival` has noted them."""
        self._duties.clear()
        self._ends.clear()

    async def _back_up(self, actor: Target) -> None:
        duty = self._duties.get(actor)
        if duty is not None and not self._host.kinds.named(actor[0]).is_durable:
            await self._lifecycle.watch_backups.store(actor, KEPT, duty.hint, None, duty.since)

    def _drop(self, actor: Target) -> None:
        if self._duties.pop(actor, None) is not None:
            self._lifecycle.watch_backups.withdraw(actor, KEPT)

    def _follow(self, actor: Target, duty: _Duty, *, backs_up_if_here: bool = False) -> None:
        """Activate an actor or hand it over. A node that leaves waits for that."""
        host, kind, key = self._host, self._host.kinds.named(actor[0]), actor[1]
        self._duties[actor] = duty = _Duty(duty.view, duty.origin)

        async def attempt() -> TryAgain | None:
            owner, cell = host.kinds.owner_or_none(kind, key), kind.cells.get(key)
            if cell is None and owner == host.node_id and not host.is_leaving:
                cell = host.activate(kind, key)
            if cell is not None:  # its removal comes here again
                if cell.actor is None and cell.task is None and not cell.life.is_ending:
                    cell.start()
                elif kind.is_durable and cell.actor is not None and self._duties.get(actor) is duty:
                    del self._duties[actor]
                if backs_up_if_here:
                    await self._back_up(actor)
                return None
            if owner is None or owner == host.node_id:
                me = host.kinds.members.get(host.node_id)
                return None if me is not None and me.leaving else TryAgain()  # the backups wait for a host
            if not await self._system.call(owner, rpc.REWATCH(actor, KEPT, duty.hint, None, duty.since, None)):
                return TryAgain()
            if self._duties.get(actor) is duty and key not in kind.cells:
                self._drop(actor)
            return None

        async def follow() -> None:
            await self._system.repeat(attempt, RETRY_DELAY, while_=lambda: self._duties.get(actor) is duty)

        self._lifecycle.watchers.start_handing(follow())
