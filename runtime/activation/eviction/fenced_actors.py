"""Keeps an actor from starting while its fenced activation on the same node is still stopping.

A fence removes a cell at once, and runs its `on_stop` afterwards. The node may rejoin and start the same actor within
that time. If both drive one device, the old `on_stop` would undo the new `on_start`.

The wait is limited by the stop timeout. Only a process that is allowed to finish its call extends it.
"""

import asyncio
from collections import Counter
from collections.abc import Hashable
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic

from ....actors.actor import Actor

if TYPE_CHECKING:
    from ..cell import Cell

CANCELLATION_GRACE = 0.25
"""Seconds after the stop timeout in which a cancelled `on_stop` can run its ``finally`` blocks."""

PROCESS_POLL_SECONDS = 0.05
"""How often an actor that waits for its predecessor's process checks whether that has ended."""


class FencedActors:
    """The fenced activations of one node that have not stopped yet."""

    def __init__(self) -> None:
        self.stopping: dict[tuple[str, Any], tuple[int, float]] = {}
        """By class name and key: the activation's epoch, and the monotonic time until which it is waited for."""
        self.processes: Counter[Hashable] = Counter()
        """By the `_role` of an actor: how many processes must end before it starts."""

    def add(self, cell: Cell) -> None:
        """Record that a cell with a running actor was fenced."""
        cls = cell.actor_class.actor.cls
        has_cleanup = cls.on_stop is not Actor.on_stop or cell.lifespan is not None or bool(cell.processes)
        # A task or a handler may release what `on_start` has opened. A durable actor's saves are refused anyway.
        may_own_device = not cell.actor_class.is_durable and cls.on_start is not Actor.on_start
        if not has_cleanup and not may_own_device:
            # A handler that hangs on a dead connection must not delay the next start.
            return
        deadline = monotonic() + cell.host.supervision.stop_timeout_of(cell) + CANCELLATION_GRACE
        self.stopping[cell.actor_class.name, cell.key] = cell.epoch, deadline

    def stopped(self, cell: Cell) -> None:
        """Record that the actor of a fenced cell has stopped, and wake its successor."""
        epoch, _ = self.stopping.get((cell.actor_class.name, cell.key), (None, 0.0))
        if epoch != cell.epoch:
            return  # the record is about another activation of this actor
        del self.stopping[cell.actor_class.name, cell.key]
        successor = cell.actor_class.cells.get(cell.key)
        if successor is not None:
            successor.wake()

    def wait_for_process(self, cell: Cell, gone: asyncio.Future[None]) -> None:
        """Keep a cell's successor from starting until a process is `gone`, even if a fence removes that cell."""
        role = _role(cell)
        self.processes[role] += 1
        gone.add_done_callback(partial(self._on_process_gone, cell, role))

    def _on_process_gone(self, cell: Cell, role: Hashable, _: object) -> None:
        self.processes[role] -= 1
        if not self.processes[role]:
            del self.processes[role]
        epoch, _ = self.stopping.get((cell.actor_class.name, cell.key), (None, 0.0))
        if epoch == cell.epoch:
            self.add(cell)  # its `on_stop` has waited for the process's call, and may begin only now

    def earliest_start(self, cell: Cell) -> float:
        """Return the monotonic time until which a new cell waits for its predecessor; 0 if there is none."""
        if self.processes and _role(cell) in self.processes:
            return monotonic() + PROCESS_POLL_SECONDS
        _, deadline = self.stopping.get((cell.actor_class.name, cell.key), (None, 0.0))
        return deadline


def _role(cell: Cell) -> Hashable:
    """Return what an activation has in common with the one that replaces it on this node after a fence."""
    state = cell.spawn_state
    # An unnamed child is replaced under a new key, and a pool may give this node another number.
    if state is not None and state.parent is not None and (not state.is_named or state.pool is not None):
        return cell.actor_class.name, state.parent._type_name, state.parent._key
    return cell.actor_class.name, cell.key
