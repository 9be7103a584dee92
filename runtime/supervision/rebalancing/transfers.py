"""Moves a spawned actor to a chosen node, and returns it if it cannot start there.

The activation ends as on a node that leaves, with the internal reason "leaving". Only when its cell is removed, and so
its context managers and worker processes have ended, is the row's leader asked to start it on the target.

There the actor is *on trial*. If its start fails, it moves back with its mailbox, and its supervisor hears of no
failure. The return is no trial, so an actor that can start nowhere fails in the usual way.
"""

import asyncio
from contextvars import Context
from dataclasses import replace
from typing import TYPE_CHECKING

from ringcast._device_needs import carries
from ringcast._timing.clock import monotonic
from ringcast.errors import CodecError, NodeStopped
from ringcast.interpreter.frames import clear_locals

from ....actors.placement import rules_of
from ....actors.ref import display
from ...registry.host_choice import NODE_LABEL
from ...registry.move_marks import MoveMark, mark_in
from ...registry.specs import placement_in
from ..spawn_state import SpawnState, require_spawn_state

if TYPE_CHECKING:
    from ....discovery.member import Identity
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...registry.rows import RegistryRow, RowId
    from ..supervision import Supervision

START_TIMEOUT = 300.0
"""Seconds after which a start on trial counts as failed."""

TASK_TRIAL = 10.0
"""Seconds after the start in which a failed task counts as a failed start. Many actors open their device in a task."""


class ActorTransfers:
    """The actors that rebalancing moves from and to one node.

    Attributes:
        refused: The classes that have failed a trial here. Rebalancing sends this node no more of them.
    """

    def __init__(self, host: Host, supervision: Supervision) -> None:
        self.refused: set[str] = set()
        self._host = host
        self._supervision = supervision
        self._registry = supervision.registry
        self._stopping: set[Cell] = set()
        self._in_transit: dict[RowId, tuple[RegistryRow, MoveMark]] = {}
        """The actors that have left, until their leader has answered or they have come back."""
        self._trials: dict[Cell, asyncio.TimerHandle] = {}
        """The actors on trial, each with the timer for `START_TIMEOUT`."""

    @property
    def is_busy(self) -> bool:
        """Whether an actor is on its way from this node."""
        return bool(self._stopping or self._in_transit)

    def rows_in_transit(self) -> list[RegistryRow]:
        """Return the rows of the actors that have left this node, and may not have arrived."""
        return [row for row, _ in self._in_transit.values()]

    def cell_removed(self, cell: Cell) -> None:
        """Forget a spawned actor's cell."""
        self._stopping.discard(cell)
        timer = self._trials.pop(cell, None)
        if timer is not None:
            timer.cancel()

    # ---- leaving ---------------------------------------------------------------------------------

    def send(self, cell: Cell, target: Identity) -> None:
        """Begin to move an actor that runs no turn."""
        self._host.log.info("an actor moves to a node that has fewer", actor=cell.name, to=target[0])
        self._retire(cell, target, self._registry.me)

    def place_again(self, cell: Cell) -> None:
        """End an actor's activation, so that it gets the device and the labels that it needs now, here or elsewhere."""
        me = self._registry.me
        if me is not None and require_spawn_state(cell).next_move is None and not self._host.is_leaving:
            self._host.log.info("an actor restarts, because it needs another device or other labels", actor=cell.name)
            self._retire(cell, me, None)

    def fits_here(self, spec: bytes) -> bool:
        """Return whether this node has the labels that a spec asks for."""
        try:
            wanted = dict(rules_of(placement_in(self._host.codec, spec)).labels)
        except CodecError:
            return True  # Only a `Near` can be unreadable.
        me = self._host.members.get(self._host.node_id)
        return me is None or carries({**me.placement_labels, NODE_LABEL: me.id}, wanted.items())

    def _retire(self, cell: Cell, target: Identity, fallback: Identity | None) -> None:
        """End an actor's activation for a move to `target`. If it cannot start there, it goes to `fallback`."""
        state = require_spawn_state(cell)
        number = 1 if state.last_move is None else state.last_move.number + 1
        state.next_move = MoveMark(number, target, fallback)
        self._stopping.add(cell)
        cell.retire("leaving")

    def begin_transit(self, row: RegistryRow, move: MoveMark) -> None:
        """Record that a moving actor's cell was removed. `hand_over` must follow."""
        self._in_transit[row.id] = row, move

    async def hand_over(self, state: SpawnState, move: MoveMark, me: Identity) -> None:
        """Have the registry carry out a move, and wait until the actor has a cell again, or has ended."""
        await self._supervision.row_writer.write(state)
        row = state.row
        assert row is not None, "an actor that moves has a row"
        try:
            if move.target == me and not self.fits_here(row.spec):
                await self._registry.released(row.id, me)
                return
            new_host = await self._registry.moved(row.id, me, move)
        finally:
            _, pending_move = self._in_transit.get(row.id, (row, None))
            if pending_move is move:
                del self._in_transit[row.id]
        if new_host == me and pending_move is move:
            # The actor is to run here again, but `has_left` took the order for an outdated one.
            row = replace(row, notes=move.added_to(row.notes))
            try:
                await self._supervision.hosting.begin(row, None, is_held=False, is_restart=True)
            except NodeStopped:
                await self._registry.released(row.id, me)

    def has_left(self, row: RegistryRow) -> bool:
        """Return whether an order to start this row is from before its actor's move. A new leader repeats those."""
        if row.id not in self._in_transit:
            return False
        left, move = self._in_transit[row.id]
        return (left.claim, left.host) == (row.claim, row.host) and not move.is_recorded_in(row.notes)

    # ---- arriving --------------------------------------------------------------------------------

    def cell_added(self, cell: Cell, row: RegistryRow) -> None:
        """Begin the trial of an actor that has just got a cell, if rebalancing has sent it."""
        self._in_transit.pop(row.id, None)
        if self._is_trial(require_spawn_state(cell).last_move):
            self._schedule_check(cell, START_TIMEOUT)

    def cell_refused(self, row: RegistryRow, error: Exception) -> None:
        """Record that this node lacks a row's class, or cannot decode its arguments. The leader returns the actor."""
        if self._is_trial(mark_in(row.notes)):
            self._refuse_class(row.type_name, display(*row.actor), error)

    def return_if_on_trial(self, cell: Cell, error: BaseException) -> bool:
        """Move an actor back because its start or a task has failed. Return False if that is an ordinary failure."""
        if cell not in self._trials:
            return False
        state = require_spawn_state(cell)
        if state.next_move is not None:
            return True  # it is on its way already
        has_passed = state.started_at > 0 and monotonic() > state.started_at + TASK_TRIAL
        if has_passed or cell.life.is_ending_permanently or not state.outlives_its_node:
            return False
        fallback = None if state.last_move is None else state.last_move.fallback
        if fallback is None or self._registry.identity_of(fallback[0]) != fallback:
            return False  # its former node is gone, so it would have had to move anyway
        self._refuse_class(cell.actor_class.name, cell.name, error)
        clear_locals(error)  # they may hold a half-loaded model
        self._retire(cell, fallback, None)
        return True

    def _is_trial(self, move: MoveMark | None) -> bool:
        """Return whether a move has brought its actor to this node, and allows it to return."""
        return move is not None and move.fallback is not None and move.target == self._registry.me

    def _refuse_class(self, type_name: str, actor: str, error: BaseException) -> None:
        self.refused.add(type_name)
        self._host.log.warning(
            "a rebalanced actor cannot start on this node, and returns",
            actor=actor,
            advice="fix the cause and restart this node; until then, rebalancing sends it no more actors of this class",
            exc_info=error,
        )

    def _schedule_check(self, cell: Cell, seconds: float) -> None:
        self._trials[cell] = self._host.loop.call_later(seconds, self._check_start, cell, context=Context())

    def _check_start(self, cell: Cell) -> None:
        """End the trial of an actor that has started, and return one whose start hangs."""
        if require_spawn_state(cell).started_at or self._host.ended is not None:
            del self._trials[cell]
            return
        # Without a current turn, it still waits for its supervisor's order.
        seconds_left = START_TIMEOUT if cell.current is None else cell.since + START_TIMEOUT - monotonic()
        if seconds_left > 0:
            self._schedule_check(cell, max(seconds_left, 1.0))
        elif self.return_if_on_trial(cell, TimeoutError(f"its start has taken more than {START_TIMEOUT:g} s")):
            self._host.cancel_overdue_turns(cell)
