"""Cancels a drawn saga, up to three times, and holds what follows against the promise of cancellation.

The promise: a cancelled run always ends, its compensation always finishes, and ``children=True`` stops each child.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from random import Random
from typing import Any

from ringcast import RunHandle, start, using
from tests.simulation.workflows.actors import Log, Saga
from tests.simulation.workflows.handles import Violation, insist
from tests.simulation.workflows.programs import Node


class CancelledSaga:
    """One run of a `Saga`, and the user who cancels it."""

    def __init__(self, log: Log, program: Node, rng: Random) -> None:
        self.log, self.program, self.rng = log, program, rng

    def _method(self) -> Any:
        return using(self.log.c.ref(Saga, self.program.name), idempotency_key="k").run

    async def play(self) -> None:
        """Start the run, and cancel it. Further clicks fall into its compensation."""
        rng = self.rng
        await insist(lambda: start(self._method(), self.program.name))
        await asyncio.sleep(rng.choice([0, 0.002, 0.7, 1.2, 3, 6, 12]))
        for _ in range(rng.choice([1, 1, 2, 3])):
            await insist(lambda: RunHandle(self._method(), "k").cancel(children=True))
            self.log.cancelled.add(self.program.name)
            await asyncio.sleep(rng.choice([0, 0.01, 0.3, 1, 3]))

    async def violations(self) -> list[Violation]:
        """Return the promises that were broken."""
        status = await RunHandle(self._method(), "k").status()
        if status != "cancelled":
            return [("cancelled-run-goes-on", f"{self.program.name}: {status}")]
        return [*self._children(), *self._compensations()]

    def _children(self) -> Iterator[Violation]:
        for (name, _), passes in self.log.passes.items():
            if name.startswith(f"{self.program.name}.") and not passes[-1].has_ended:
                yield "child-goes-on", name

    def _compensations(self) -> Iterator[Violation]:
        """Each compensation that has begun ends. So does that of each step which was under way."""
        log = self.log
        unfinished = {name for passes in log.passes.values() for name in passes[-1].unfinished}
        for node in self.program.walk():
            if node.name in log.compensated:
                continue
            if node.name in log.compensating:
                yield "compensation-cut-off", node.name
            elif node.name in unfinished and node.parts[0].kind in ("function", "sleep", "child"):
                yield "compensation-missed", node.name
