"""Executes a supervisor's requests on the node of the child.

A supervisor on another node sends them through `NodeCalls`. It repeats unanswered requests, so each may arrive twice.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, Unreachable

from ....actors.ref import SPAWNED, ActorRef, is_spawned
from ...activation.lifecycle.life import FENCED
from ...transport import rpc
from ..spawn_state import require_spawn_state, spawn_state_of

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.messages.envelope import Envelope
    from ...routing.node_calls import NodeCalls
    from ..lifecycle import ActorLifecycle

SIBLINGS_LOGGED = 100
"""The most restarts of healthy siblings that a node logs one by one in a second. Further ones are counted."""


class ChildSide:
    """Starts, halts and ends the spawned actors of one node."""

    def __init__(self, host: Host, system: NodeCalls, lifecycle: ActorLifecycle) -> None:
        """Install the request handlers."""
        self._host = host
        self._lifecycle = lifecycle
        self._orders = 0
        """Counts the requests that start, stop or take over an actor. Each ends the runs that are in progress."""
        self._siblings = 0
        self.in_run: set[Cell] = set()
        """The starting actors that need not report being up, because the reply to a run says so."""
        system.serve(rpc.START_RUN, self._on_start_run)
        system.serve(rpc.HALT_RUN, self._on_halt_run)
        system.serve(rpc.START, self._on_start)
        system.serve(rpc.HALT, self.halt)
        system.serve(rpc.TAKE_OVER, self._on_take_over)
        system.serve(rpc.END, self._on_end)
        system.serve(rpc.STOP, self._on_stop)
        system.serve(rpc.STOP_CHILD, self._on_stop)

    async def _on_start(
        self, name: str, key: Any, delay: float, cause: ActorRef | None, restarts: int, is_failing: bool
    ) -> bool | None:
        self._orders += 1
        cell = self._host.kinds.named(name).cells.get(key)
        if cell is not None and cell.spawn_state is not None:
            self._lifecycle.supervisors.adopt(cell)  # the request shows that the actor has a supervisor again
        return self.revive(name, key, delay, cause, restarts, is_failing) or None

    async def _on_start_run(
        self, names: list[str], paths: list[str], cause: list[str] | None, restarts: int
    ) -> list[int]:
        """Start actors in order while each comes up at once. Return how many are up, and how many were started."""
        kinds, up = self._host.kinds, 0
        failed = None if cause is None else kinds.ref_by_name(cause[0], (SPAWNED, cause[1]), "")
        for name, path in zip(names, paths, strict=True):
            cell = kinds.named(name).cells.get((SPAWNED, path))
            if cell is None or not await self._on_start(name, cell.key, 0.0, failed, restarts, False):
                break
            orders = self._orders
            self.in_run.add(cell)
            await asyncio.sleep(0)
            self.in_run.discard(cell)
            if require_spawn_state(cell).is_down or cell.actor is None:
                return [up, up + 1]
            up += 1
            if orders != self._orders:
                break
        return [up, up]

    async def _on_halt_run(self, names: list[str], paths: list[str]) -> int:
        """Halt actors in order, and return how many were halted."""
        count, orders = 0, self._orders
        for name, path in zip(names, paths, strict=True):
            if self._orders != orders + count or not await self.halt(name, (SPAWNED, path)):
                break
            count += 1
        return count

    def revive(
        self, name: str, key: Any, delay: float, cause: ActorRef | None, restarts: int, is_failing: bool
    ) -> bool:
        """Start an actor in its existing cell; return False if it has ended or is moving. See `directives.Start`."""
        cell = self._host.kinds.named(name).cells.get(key)
        if cell is None or cell.spawn_state is None or cell.life.is_ending_permanently:
            return False
        spawn_state = require_spawn_state(cell)
        self._lifecycle.returns.ordered(cell)
        if cause is not None:
            spawn_state.restarts += 1
            self._host.restarts += 1
        if cause is not None and (cause._key == key or self._may_log_sibling()):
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
        if cell.actor is not None and not cell.life.is_ending and not spawn_state.is_down:
            self._lifecycle.supervisors.started(cell)  # the registry has already started the actor
            return True
        cell.revive_at(monotonic() + delay)
        return True

    def _may_log_sibling(self) -> bool:
        if not self._siblings:
            self._host.loop.call_later(1.0, self._log_further_siblings)
        self._siblings += 1
        return self._siblings <= SIBLINGS_LOGGED

    def _log_further_siblings(self) -> None:
        count, self._siblings = self._siblings - SIBLINGS_LOGGED, 0
        if count > 0:
            self._host.log.warning("more actors start again together with a failed sibling", count=count)

    def halt_now(self, name: str, key: Any) -> bool:
        """Halt a local actor if that needs no waiting: it is idle, and has no `on_stop`, children or tasks."""
        cell = self._host.kinds.named(name).cells.get(key)
        if cell is None or cell.actor is None or not cell.can_end_at_once:
            return False
        if not cell.is_idle or not cell.life.is_serving or cell.children is not None:
            return False
        cell.actor = cell.remembered = None
        self._lifecycle.supervisors.report_down(cell, "halted", "restarting")
        return True

    async def halt(self, name: str, key: Any) -> bool | None:
        """End an activation but keep its cell. Return None if the actor has ended or moved."""
        self._orders += 1
        if self.halt_now(name, key):
            return True
        cells = self._host.kinds.named(name).cells
        cell = cells.get(key)
        if cell is None:
            return None
        spawn_state = require_spawn_state(cell)
        self._lifecycle.returns.ordered(cell)
        if spawn_state.is_down and cell.actor is None:
            cell.life.stay_down()  # cancel the scheduled restart
        else:
            cell.retire("restarting")
            self._cancel_turns_later(cell)
        while cells.get(key) is cell and (cell.life.is_ending or not spawn_state.is_down):
            await self._host.wait_until_retired(cell)
        return cells.get(key) is cell or None

    async def _on_take_over(self, name: str, key: Any) -> str | None:
        """Return an actor's state, as a report event, to a starting supervisor; None if the actor is not here.

        The previous supervisor's requests are completed or cancelled first. The actor then stays down until the new
        supervisor starts it, or stays up until its next report.
        """
        self._orders += 1
        cells = self._host.kinds.named(name).cells
        cell = cells.get(key)
        while cell is not None and cells.get(key) is cell and cell.life.reason == "restarting":
            await self._host.wait_until_retired(cell)
        if cell is None or cells.get(key) is not cell or cell.life.is_ending_permanently:
            return None
        self._lifecycle.supervisors.adopt(cell)
        self._lifecycle.returns.taken(cell)
        spawn_state = require_spawn_state(cell)
        if not spawn_state.is_down or cell.actor is not None:
            return "up"
        cell.life.stay_down()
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
            cell.life.give_up()
            is_unused = spawn_state.event == "halted" and not spawn_state.since  # it has only waited here
            cell.retire("stopped" if is_unused else "ended" if spawn_state.why == "ended" else "failed")

    async def _on_stop(self, name: str, key: Any, reason: str = "stopped", is_supervised: bool = False) -> bool | None:
        """Stop an actor permanently, or deactivate a keyed actor, and wait. Return None if it is not here."""
        self._orders += 1
        kind = self._host.kinds.named(name)
        cell = kind.cells.get(key)
        if cell is None:
            if not is_spawned(key):
                self._lifecycle.watched.ended(name, key, reason)  # to its watchers, an idle actor is alive
                await self._lifecycle.stop_exchange.announced()
            return None
        me, was_ending = self._lifecycle.registry.me, cell.life.is_ending
        cell.retire(reason)
        if cell.spawn_state is not None:
            require_spawn_state(cell).is_stopped_by_parent |= is_supervised
            self._cancel_turns_later(cell)
        elif cell.current is not None and not was_ending:
            self._host.loop.call_later(self._lifecycle.stop_timeout, self._warn_of_turn, cell, cell.current)
        while kind.cells.get(key) is cell:
            await self._host.wait_until_retired(cell)
        if cell.spawn_state is None and cell.life.is_fenced:  # its next owner and its watchers know of no stop
            node = self._host.node_id
            what = f"the stop of {cell.name} was cut short, because node {node} was declared lost: stop it again"
            raise Unreachable(what, certainty=MAYBE_EXECUTED, actor=cell.name, node=node)
        if cell.spawn_state is None:
            await self._lifecycle.stop_exchange.announced()
        is_recorded = await self._lifecycle.spawner.reported(name, key) and me == self._lifecycle.registry.me
        if cell.spawn_state is None or not cell.spawn_state.outlives_its_node:
            return True
        if not (is_recorded or is_supervised):
            return None  # this node is cut off, and the others may start the actor again: the caller asks the registry
        goes_on = cell.life.reason in ("leaving", FENCED)
        return None if goes_on and reason != "leaving" else True  # None: the caller retries on the new host

    def _warn_of_turn(self, cell: Cell, turn: Envelope) -> None:
        """Name the turn for which the stop of a keyed actor still waits. It may be long work that must finish."""
        if cell.current is turn and cell.is_registered:
            what = "the stop of a keyed actor still waits for its turn: `ringcast restart` cancels one that hangs"
            self._host.log.warning(what, actor=cell.name, method=turn.message.name, after=self._lifecycle.stop_timeout)

    def _cancel_turns_later(self, cell: Cell) -> None:
        """Cancel the running turns of a stopping actor unless they finish in time."""
        epoch, stop_timeout = cell.epoch, self._lifecycle.stop_timeout_of(cell)

        def give_up() -> None:
            running = [envelope for envelope, *_ in cell.side_turns]
            if cell.current is not None:
                running.append(cell.current)
            if running and cell.epoch == epoch and cell.life.is_ending and not cell.life.is_deactivating:
                methods = ", ".join(envelope.message.name for envelope in running)
                what = "turns are cancelled because their actor must stop"
                self._host.log.warning(what, actor=cell.name, methods=methods, after=stop_timeout)
                self._host.cancel_overdue_turns(cell)
                self._host.loop.call_later(max(stop_timeout, 1.0), give_up)  # a turn may catch its cancellation

        if cell.current is not None or cell.side:
            self._host.loop.call_later(stop_timeout, give_up)


def supervisor_of(cell: Cell) -> str | None:
    """Return the name of an actor's supervisor; None for a keyed actor, which has no supervisor."""
    spawn_state = spawn_state_of(cell)
    if spawn_state is None:
        return None
    return "root" if spawn_state.parent is None or spawn_state.is_orphan else repr(spawn_state.parent)[5:-1]
