"""`Meter`: measures the durations of handlers, asks and saves on one node, while reports are being requested."""

import asyncio
import heapq
import random
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from ringcast._timing.clock import monotonic

from ...actors.actor import ActorType, imported_types
from ...actors.messages import Message
from ..activation.cell import Cell
from ..activation.host import Host
from ..activation.placement.hosted_classes import HostedClass
from ..activation.turns.timed import LoopClock, TimedTurn
from .sampling import Estimate, Probe, Samples
from .shapes import BusyActor
from .wording import clipped

LINGER = 65.0
"""Seconds of measuring after the last request. It exceeds Prometheus' default scrape interval of one minute."""
WINDOW = 0.02
"""Seconds, at a random moment of each second, in which frequent events are measured."""
WINDOW_SAMPLES = 200
"""A window closes early after this many samples, which bounds its cost."""
TURNS_BUDGET, CALLS_BUDGET = 20, 100
"""How many turns of each method, and how many asks and saves, are measured each second outside the window."""
SAMPLED_ACTORS_MAX = 1000
BUSIEST = 20

SAVE = "save"
"""The only series of `Meter.saves`."""


class Meter:
    """The host's `instrument` while reports are requested. It switches the probes on and off; see `sampling`."""

    def __init__(self, host: Host) -> None:
        """Create a meter that measures nothing until `keep_on` is called."""
        self.handlers: defaultdict[str, Estimate] = defaultdict(Estimate)
        """By class, with a series for each method."""
        self.calls = Estimate()
        self.saves = Estimate()
        self._host = host
        self._clock = LoopClock()
        self._asks = self.calls.probes["ask"] = Probe(CALLS_BUDGET)
        self._writes = self.saves.probes[SAVE] = Probe(CALLS_BUDGET)
        self._turns: dict[int, Probe] = {}
        """The probes of `handlers`, by message number."""
        self._sampled: dict[tuple[HostedClass, Any], tuple[float, int]] = {}
        self._in_window: list[Probe] = []
        self._window_left = 0
        self._until = 0.0
        self._task: asyncio.Task[None] | None = None
        self._random = random.Random(host.node_id)

    def keep_on(self) -> None:
        """Measure from now until `LINGER` seconds after the last call."""
        self._until = monotonic() + LINGER
        if self._task is None and self._host.ended is None:
            me = self._host.members.get(self._host.node_id)
            for actor in imported_types():
                if me is not None and actor.name in me.hosts:
                    self._add_probes(actor)
            self._start_second()
            self._host.instrument = self
            self._task = self._host.background(self._run())

    def stop(self) -> None:
        """Stop measuring."""
        self._task = self._host.instrument = None
        for estimate in (self.calls, self.saves, *self.handlers.values()):
            estimate.counted = None
        self._sampled.clear()

    def mean_seconds(self, class_name: str, method: str) -> float | None:
        """Return the mean duration of a handler's latest measured turns; None if there are none."""
        estimate = self.handlers[class_name]
        sources = [estimate.latest, *(probe.first for probe in estimate.probes.values())]
        tallies = [samples[method] for samples in sources if method in samples]
        turns = sum(sum(tally.counts) for tally in tallies)
        return sum(tally.seconds for tally in tallies) / turns if turns else None

    def take_busiest(self) -> list[BusyActor]:
        """Return the actors whose exclusive turns took longest among the samples since the last call."""
        sampled = self._sampled
        self._sampled = {}
        return [
            {"actor": clipped(cell.name), "turns": cell.number, "turn_seconds": seconds / turns}
            for (actor_class, key), (seconds, turns) in heapq.nlargest(
                BUSIEST, sampled.items(), key=lambda item: item[1]
            )
            if (cell := actor_class.cells.get(key)) is not None
        ]

    # ---- the schedule ----------------------------------------------------------------------------

    def _probes(self) -> Iterator[Probe]:
        for estimate in (self.calls, self.saves, *self.handlers.values()):
            yield from estimate.probes.values()

    def _add_probes(self, actor: ActorType) -> None:
        probes = self.handlers[actor.name].probes
        for message in actor.messages.values():
            if message not in probes and not message.streams:
                probes[message] = self._turns[message.number] = Probe(TURNS_BUDGET)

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
        for actor_class in self._host.classes.by_name.values():
            has_had_jobs = actor_class.ended_turns and actor_class.is_job  # They leave no cell.
            if actor_class.cells or has_had_jobs:
                self._add_probes(actor_class.actor)
        for probe in self._probes():
            probe.renew()

    def _open_window(self) -> None:
        self._in_window = [probe for probe in self._probes() if not probe.left]
        self._window_left = WINDOW_SAMPLES
        for probe in self._in_window:
            probe.is_on = True

    def _close_window(self) -> None:
        while self._in_window:
            self._in_window.pop().is_on = False

    def _begin(self, probe: Probe) -> Samples:
        self._window_left -= 1
        if not self._window_left:
            self._close_window()
        return probe.begin()

    # ---- what is measured ------------------------------------------------------------------------

    def wrap_turn(self, cell: Cell, message: Message, running: Any) -> Any:
        """Time a turn if its probe is on, or if it runs inside a timed step; see `Instrument`."""
        probe = self._turns.get(message.number)
        if probe is not None and probe.is_on:
            return TimedTurn(running, self._clock, partial(self._turn_done, message, self._begin(probe), cell))
        return TimedTurn(running, self._clock, None) if self._clock.depth else running

    def _turn_done(self, message: Message, samples: Samples, cell: Cell, seconds: float, on_loop: float) -> None:
        samples[message.name].add(seconds, on_loop)
        total, turns = self._sampled.get((cell.actor_class, cell.key), (0.0, 0))
        if not message.options.read_only and (turns or len(self._sampled) < SAMPLED_ACTORS_MAX):
            self._sampled[cell.actor_class, cell.key] = total + seconds, turns + 1

    def call_sent(self, class_name: str, call: Any, began: float) -> None:
        """Time an ask if its probe is on; see `Instrument`."""
        if self._asks.is_on:
            stop = self._stopwatch(self._asks, class_name, began)
            if isinstance(call, tuple):
                stop()
            else:
                call.add_done_callback(stop)

    def save_began(self) -> Callable[[], None] | None:
        """Time a save if its probe is on; see `Instrument`."""
        return self._stopwatch(self._writes, SAVE, monotonic()) if self._writes.is_on else None

    def _stopwatch(self, probe: Probe, series: str, began: float) -> Callable[..., None]:
        """Count an event, and return the function that ends it."""
        samples = self._begin(probe)

        def stop(*_: object) -> None:
            samples[series].add(monotonic() - began, 0.0)

        return stop
