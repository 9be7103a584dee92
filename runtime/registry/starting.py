"""Both ends of the "begin" request, with which a leader starts spawned actors on their host.

The host limits the rate of restarts, so a restarted actor's messages do not wait behind thousands of other starts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from ringcast.clock import monotonic
from ringcast.errors import (
    NOT_SENT,
    CallError,
    CodecError,
    RingcastError,
)

from ...actors.ref import SPAWNED
from .class_fetch import ClassFetcher
from .decisions import (
    LEAVES,
    Begin,
    Effect,
)
from .leader import Leader
from .rows import Row, row_from_wire

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..routing.node_calls import NodeCalls

RETRY = 0.5
"""Seconds until an unanswered request is retried. A new view ends the wait early."""

STARTS = 200
"""The most actors that a node restarts in `STARTS_EVERY` seconds."""
STARTS_EVERY = 0.1
LAG = 0.05
"""Seconds of event loop lag above which the restart rate is halved."""
STARTS_MIN = 50
"""The floor for the restart rate: an overloaded machine lags anyway, and the lost actors are still needed."""


class Starter(Protocol):
    """Starts and stops spawned actors on this node, as the registry orders."""

    async def begin(self, row: Row, children: Sequence[Row], *, is_held: bool) -> None:
        """Create the cell of a spawned actor at the request of its row's leader."""
        ...

    async def stop(self, ref: Any, *how: Any) -> None:
        """Stop an actor permanently and wait until it has ended. A keyed actor is deactivated."""
        ...


class Starts:
    """Executes the `Begin` effects of this node's `Leader`, and starts the actors that leaders assign to this node."""

    def __init__(
        self,
        host: Host,
        system: NodeCalls,
        leader: Leader,
        execute: Callable[[Iterable[Effect]], None],
        classes: ClassFetcher,
    ) -> None:
        """Install the request handler. Follow-up effects go to `execute`. The caller must set `starter`."""
        self.starter: Starter
        self._host = host
        self._system = system
        self._leader = leader
        self._execute = execute
        self._classes = classes
        self._limit = STARTS
        self._pace = asyncio.Lock()
        self._window: tuple[float, int] = (0.0, 0)
        system.verbs["begin"] = self._on_begin

    async def send(self, order: Begin) -> None:
        """Tell a host to start actors, and report the results to the leader."""
        rows = [row.to_wire() for row in order.rows]
        children = [[*row_id, [child.to_wire() for child in group]] for row_id, group in order.children.items()]
        held = [[*row_id] for row_id in sorted(order.held)]
        view = self._leader.replicas.view
        number = 0 if view is None else view.number
        try:
            outcomes = await self._system.call(
                order.host[0], "begin", self._host.node_id, number, rows, children, held, order.is_restart
            )
        except CallError as error:
            self._host.log.debug("a request to start actors failed", peer=order.host[0], error=str(error))
            await self._host.wait_for_view(RETRY)
            self._leader.unanswered(order.host)
            self._execute(())
            return
        done = {(name, path): why for name, path, why in outcomes}
        self._execute(self._leader.begun(order.host, done, monotonic()))

    async def _on_begin(
        self, sender: str, view: int, rows: list[Any], children: list[Any], held: list[Any], is_restart: bool
    ) -> list[list[Any]]:
        """Start actors for their leader. Return each row id with None, or with the reason for its failure."""
        known = self._leader.replicas.view
        if known is None or view < known.number:
            raise CallError(f"node {self._host.node_id} has another view", certainty=NOT_SENT)
        children_by_parent = {(name, path): [row_from_wire(child) for child in group] for name, path, group in children}
        down = {(name, path) for name, path in held}
        outcomes: list[list[Any]] = []
        for parts in rows:
            row = row_from_wire(parts)
            if is_restart:
                await self._throttle()
            await self._classes.ensure(row.type_name, sender)
            cells = self._host.kinds.named(row.type_name).cells
            # A leaving node confirms the actors that it already has, and hands them over when it stops them.
            why = None if not self._host.is_leaving or (SPAWNED, row.path) in cells else LEAVES
            if why is None:
                try:
                    await self.starter.begin(row, children_by_parent.get(row.id, []), is_held=row.id in down)
                except (RingcastError, CodecError) as error:
                    why = str(error)
            outcomes.append([*row.id, why])
        return outcomes

    async def _throttle(self) -> None:
        """Wait until the rate limit allows another restart."""
        async with self._pace:
            now = monotonic()
            since, count = self._window
            if now - since >= STARTS_EVERY:
                self._window = now, 1
                return
            if count < self._limit:
                self._window = since, count + 1
                return
            pause = since + STARTS_EVERY - now
            await asyncio.sleep(pause)
            late = monotonic() - now - pause
            self._limit = max(self._limit // 2, STARTS_MIN) if late > LAG else min(self._limit * 2, STARTS)
            self._window = monotonic(), 1
