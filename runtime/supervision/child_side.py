"""Executes a supervisor's requests on the node of the child.

A supervisor on another node sends them through `NodeCalls`. It repeats unanswered requests, so each may arrive twice.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic

from ...actors.ref import ActorRef
from ..activation.ownership import FENCED
from .spawn_state import require_spawn_state, spawn_state_of

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..activation.host import Host
    from ..routing.node_calls import NodeCalls
    from .lifecycle import Lifecycle


class ChildSide:
    """Starts, halts and ends the spawned actors of one node."""

    def __init__(self, host: Host, system: NodeCalls, lifecycle: Lifecycle, patience: float) -> None:
        """Install the request handlers. A stopping actor's turns are cancelled after `patience` seconds."""
        self._host = host
        self._lifecycle = lifecycle
        self._patience = patience
        system.verbs["start"] = self._on_start
        system.verbs["halt"] = self._on_halt
        system.verbs["take_over"] = self._on_take_over
        system.verbs["end"] = self._on_end
        system.verbs["stop"] = self._on_stop

    async def _on_start(
        self, name: str, key: Any, delay: float, cause: ActorRef | None, restarts: int, is_failing: bool
    ) -> bool | None:
        cell = self._host.kinds.named(name).cells.get(key)
        if cell is not None and cell.spawn_state is not None:
            self._lifecycle.supervisors.adopt(cell)  # the request shows that the actor has a supervisor again
        return self.revive(name, key, delay, cause, restarts, is_failing) or None

    def revive(
        self, name: str, key: Any, delay: float, cause: ActorRef | None, restarts: int, is_failing: bool
    ) -> bool:
        """Start an actor in its existing cell; return False if it has ended or is moving. See `directives.Start`."""
        cell = self._host.kinds.named(name).cells.get(key)
        if cell is None or cell.spawn_state is None or cell.is_going:
            return False
        spawn_state = require_spawn_state(cell)
        if cause is not None:
            spawn_state.restarts += 1
            self._host.restarts += 1
            keeps_failing = is_failing and not spawn_state.is_failing
            log = self._host.log.error if keeps_failing else self._host.log.warning
            log(
                "actor keeps failing: it is retried at the backoff's limit" if keeps_failing else "actor starts again",
                actor=cell.name,
                supervisor=supervisor_of(cell),
                why=spawn_state.why if cause == cell.me else f"together with {cause!r}",
                restarts_in_window=restarts,
                delay=round(delay, 3),
            )
        spawn_state.is_failing = is_failing
        if cell.actor is not None and cell.retiring is None and not spawn_state.is_down:
            self._lifecycle.supervisors.started(cell)  # the registry has already started the actor
            return True
        cell.revive_at(monotonic() + delay)
        return True

    async def _on_halt(self, name: str, key: Any) -> bool | None:
        """End an activation but keep its cell. Return None if the actor has ended or moved."""
        cells = self._host.kinds.named(name).cells
        cell = cells.get(key)
        if cell is None:
            return None
        spawn_state = require_spawn_state(cell)
        if spawn_state.is_down and cell.actor is None:
            cell.not_before = math.inf  # cancel the scheduled restart
        else:
            cell.retire("restarting")
            self._cancel_turns_later(cell)
        while cells.get(key) is cell and not (spawn_state.is_down and cell.retiring is None):
            await self._host.retired(cell)
        return cells.get(key) is cell or None

    async def _on_take_over(self, name: str, key: Any) -> str | None:
        """Return an actor's state, as a report event, to a starting supervisor; None if the actor is not here.

        The previous supervisor's requests are completed or cancelled first. The actor then stays down until the new
        supervisor starts it, or stays up until its next report.
        """
        cells = self._host.kinds.named(name).cells
        cell = cells.get(key)
        while cell is not None and cells.get(key) is cell and cell.retiring == "restarting":
            await self._host.retired(cell)
        if cell is None or cells.get(key) is not cell or cell.is_going:
            return None
        self._lifecycle.supervisors.adopt(cell)
        spawn_state = require_spawn_state(cell)
        if not spawn_state.is_down or cell.actor is not None:
            return "up"
        cell.not_before = math.inf
        spawn_state.is_taken_over = True
        return spawn_state.event

    async def _on_end(self, name: str, key: Any) -> bool:
        self.end(name, key)
        return True

    def end(self, name: str, key: Any) -> None:
        """Remove an actor that is down and is not going to restart."""
        cell = self._host.kinds.named(name).cells.get(key)
        if cell is not None and cell.spawn_state is not None:
            spawn_state = require_spawn_state(cell)
            spawn_state.is_over = True
            cell.retire("ended" if spawn_state.why == "ended" else "failed")

    async def _on_stop(self, name: str, key: Any, reason: str = "stopped", is_supervised: bool = False) -> bool | None:
        """Stop an actor permanently, or deactivate a keyed actor, and wait. Return None if it is not here."""
        kind = self._host.kinds.named(name)
        cell = kind.cells.get(key)
        if cell is None:
            return None
        cell.retire(reason)
        if is_supervised:
            self._cancel_turns_later(cell)
        while kind.cells.get(key) is cell:
            await self._host.retired(cell)
        await self._lifecycle.spawner.reported(name, key)
        goes_on = (
            cell.spawn_state is not None and cell.spawn_state.outlives_its_node and cell.retiring in ("leaving", FENCED)
        )
        return None if goes_on and reason != "leaving" else True  # None: the caller retries on the new host

    def _cancel_turns_later(self, cell: Cell) -> None:
        """Cancel the running turns of a stopping actor unless they finish in time."""
        epoch = cell.epoch

        def give_up() -> None:
            running = [envelope for envelope, *_ in cell.side_turns]
            if cell.current is not None:
                running.append(cell.current)
            if running and cell.epoch == epoch and cell.retiring is not None:
                methods = ", ".join(envelope[0].name for envelope in running)
                what = "turns are cancelled because their actor must stop"
                self._host.log.warning(what, actor=cell.name, methods=methods, after=self._patience)
                cell.cancel_turns()

        if cell.current is not None or cell.side:
            self._host.loop.call_later(self._patience, give_up)


def supervisor_of(cell: Cell) -> str | None:
    """Return the name of an actor's supervisor; None for a keyed actor, which has no supervisor."""
    spawn_state = spawn_state_of(cell)
    if spawn_state is None:
        return None
    return "root" if spawn_state.parent is None or spawn_state.is_orphan else repr(spawn_state.parent)[5:-1]
