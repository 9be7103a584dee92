"""`Meter`: measures the durations of handlers, asks and saves on one node, while reports are being requested."""

from __future__ import annotations

import asyncio
import heapq
import random
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic

from ...actors.actor import ActorType, imported_types
from .sampling import Estimate, Probe, Samples
from .shapes import BusyActor
from .timed import HANDLERS, ClassOverrides, LoopClock, Override, TimedTurn
from .wording import clipped

if TYPE_CHECKING:
    from ...actors.messages import Message
    from ...actors.ref import ActorRef
    from ..activation.cell import Cell
    from ..activation.host import Host
    from ..activation.kinds import Kind
    from ..durable.node_store import NodeStore
    from ..links.calls import Call

LINGER = 65.0
"""Seconds of measuring after the last request. It exceeds Prometheus' default scrape interval of one minute."""
WINDOW = 0.02
"""Seconds, at a random moment of each second, in which frequent events are measured."""
WINDOW_SAMPLES = 200
"""A window closes early after this many samples, which bounds its cost."""
TURNS_BUDGET, CALLS_BUDGET = 20, 100
"""How many turns of each method, and how many asks and saves, are measured each second outside the window."""
SAMPLED_ACTORS_MAX, BUSIEST = 1000, 20

SAVE = "save"
"""The only series of `Meter.saves`."""


class Meter:
    """Switches a node's probes on and off; see `sampling`."""

    def __init__(self, host: Host, store: NodeStore) -> None:
        """Create a meter that measures nothing until `keep_on` is called."""
        self.handlers: defaultdict[str, Estimate] = defaultdict(Estimate)
        """By class, with a series for each method."""
        self.calls, self.saves = Estimate(), Estimate()
        self._host = host
        router = ClassOverrides(host.router)
        self._clock = LoopClock(router)
        self._asks = self.calls.probes["ask"] = _probe(router.add("ask", self._ask))
        self._writes = self.saves.probes[SAVE] = _probe(
            Override(store, "write", self._write).switch, Override(store, "begin", self._begin_write).switch
        )
        self._sampled: dict[tuple[Kind, Any], tuple[float, int]] = {}
        self._in_window: list[Probe] = []
        self._window_left = 0
        self._until = 0.0
        self._task: asyncio.Task[None] | None = None
        self._random = random.Random(host.node_id)

    def keep_on(self) -> None:
        """Measure from now until `LINGER` seconds after the last call."""
        self._until = monotonic() + LINGER
        if self._task is None and self._host.ended is None:
            me = self._host.kinds.members.get(self._host.node_id)
            for actor in imported_types():
                if me is not None and actor.name in me.hosts:
                    self._add_probes(actor)
            self._start_second()
            self._task = self._host.background(self._run())

    def stop(self) -> None:
        """Restore everything that was replaced."""
        self._task = None
        for probe in self._probes():
            probe.switch(False)
        for estimate in (self.calls, self.saves, *self.handlers.values()):
            estimate.counted = None
        self._sampled.clear()

    def mean_seconds(self, class_name: str) -> float | None:
        """Return the mean duration of a class's measured turns, preferring the latest; None if there are none."""
        estimate = self.handlers[class_name]
        latest = [tally for probe in estimate.probes.values() for tally in probe.first.values()]
        tallies = latest or list(estimate.totals.values())
        turns = sum(sum(tally.counts) for tally in tallies)
        return sum(tally.seconds for tally in tallies) / turns if turns else None

    def take_busiest(self) -> list[BusyActor]:
        """Return the actors whose exclusive turns took longest among the samples since the last call."""
        sampled, self._sampled = self._sampled, {}
        return [
            {"actor": clipped(cell.name), "turns": cell.number, "turn_seconds": seconds / turns}
            for (kind, key), (seconds, turns) in heapq.nlargest(BUSIEST, sampled.items(), key=lambda item: item[1])
            if (cell := kind.cells.get(key)) is not None
        ]

    # ---- the schedule ----------------------------------------------------------------------------

    def _probes(self) -> Iterator[Probe]:
        for estimate in (self.calls, self.saves, *self.handlers.values()):
            yield from estimate.probes.values()

    def _add_probes(self, actor: ActorType) -> None:
        probes = self.handlers[actor.name].probes
        for message in actor.messages.values():
            if message not in probes and not message.streams:
                probes[message] = Probe(TURNS_BUDGET, partial(self._switch_handler, message))

    async def _run(self) -> None:
        mine = self._task
        try:
            while monotonic() < self._until:
                offset = self._random.uniform(0, 1 - WINDOW)
                await asyncio.sleep(offset)
                if self._task is not mine:
                    return
                self._open_window()
                await asyncio.sleep(WINDOW)
                self._close_window()
                await asyncio.sleep(1 - WINDOW - offset)
                if self._task is not mine:
                    return
                self._start_second()
        finally:
            if self._task is mine:  # otherwise `stop` was called meanwhile
                self.stop()

    def _start_second(self) -> None:
        for kind in self._host.kinds.by_name.values():
            if kind.cells:
                self._add_probes(kind.actor)
        for probe in self._probes():
            probe.renew()

    def _open_window(self) -> None:
        self._in_window = [probe for probe in self._probes() if not probe.left]
        self._window_left = WINDOW_SAMPLES
        for probe in self._in_window:
            probe.switch(True)

    def _close_window(self) -> None:
        while self._in_window:
            self._in_window.pop().switch(False)

    def _begin(self, probe: Probe) -> Samples:
        self._window_left -= 1
        if not self._window_left:
            self._close_window()
        return probe.begin()

    # ---- what is measured ------------------------------------------------------------------------

    def _switch_handler(self, message: Message, probe: Probe, on: bool) -> None:
        if on:
            HANDLERS.add(message, self._host, partial(self._turn, message, probe))
        else:
            HANDLERS.remove(message, self._host)

    def _turn(self, message: Message, probe: Probe, cell: Cell, running: Any) -> TimedTurn:
        return TimedTurn(running, self._clock, partial(self._turn_done, message, self._begin(probe), cell))

    def _turn_done(self, message: Message, samples: Samples, cell: Cell, seconds: float, on_loop: float) -> None:
        samples[message.name].add(seconds, on_loop)
        total, turns = self._sampled.get((cell.kind, cell.key), (0.0, 0))
        if not message.options.read_only and (turns or len(self._sampled) < SAMPLED_ACTORS_MAX):
            self._sampled[cell.kind, cell.key] = total + seconds, turns + 1

    def _stopwatch(self, probe: Probe, series: str) -> Callable[..., None]:
        """Start timing an event, and return the function that ends it."""
        samples, began = self._begin(probe), monotonic()

        def stop(*_: object) -> None:
            samples[series].add(monotonic() - began, 0.0)

        return stop

    def _ask(self, ask: Callable[..., Call | tuple[Any]], ref: ActorRef, *args: Any) -> Call | tuple[Any]:
        stop = self._stopwatch(self._asks, ref._type_name)
        call = ask(ref, *args)
        if isinstance(call, tuple):
            stop()
        else:
            call.add_done_callback(stop)
        return call

    async def _write(self, commit: Callable[..., Any], write: object, first: object = None) -> Any:
        if first is not None:  # `_begin_write` has seen this save
            return await commit(write, first)
        stop = self._stopwatch(self._writes, SAVE)
        try:
            return await commit(write)
        finally:
            stop()

    def _begin_write(self, begin: Callable[..., None], write: object, told: Callable[..., None]) -> None:
        stop = self._stopwatch(self._writes, SAVE)

        def done(*outcome: object) -> None:
            stop()
            told(*outcome)

        begin(write, done)


def _probe(*overrides: Callable[[bool], None]) -> Probe:
    def switch(_: Probe, on: bool) -> None:
        for override in overrides:
            override(on)

    return Probe(CALLS_BUDGET, switch)
