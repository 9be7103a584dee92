"""`JobLine`: the plain-function jobs of one node that have a turn in a process, or wait for one.

`JobTurns` decides their order. `jobs.moves` takes waiting jobs out of the line, and keeps turns for those that arrive.
A job with a `Device` waits for that instead, in the `DeviceLine`, and takes none of the turns.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from ringcast._device_needs import DeviceNeed
from ringcast._timing.clock import monotonic
from ringcast.system.hardware import hardware

from ....actors.placement import rules_of
from .device_line import DeviceLine, wish_of_jobs
from .job_turns import JobTurns
from .pool_size import PROCESSES_MIN

if TYPE_CHECKING:
    from ....discovery.partitions.pins import Key
    from ...activation.cell import Cell
    from ...activation.placement.hosted_classes import HostedClass
    from ...config import NodeConfig
    from ...devices.holds import DeviceHold
    from ...devices.node_devices import NodeDevices

LATEST_WEIGHT = 0.2
"""The share of the latest job in the moving average of its function's durations."""


def job_processes(config: NodeConfig) -> int:
    """Return how many plain-function jobs a node runs at once if memory allows, without its extra processes."""
    return max(2 * hardware().cores, PROCESSES_MIN) if config.job_workers is None else config.job_workers


def device_of(actor_class: HostedClass) -> DeviceNeed | None:
    """Return what each job of a class that this node has needs of a device, if anything."""
    return rules_of(actor_class.actor.options.placement).device


@dataclass(slots=True, eq=False)
class PlaceInLine:
    """One attempt's wait for a process, and then its turn. Times are monotonic.

    Attributes:
        function: The job's name.
        job: The class name and the key of its actor.
        since: When it joined the line.
        offered_until: Until when another node may be preparing to take it.
        began: When its process was ready to call the function.
        need: What it needs of a device, if anything.
        hold: That device, once it has its turn.
        group: Its group in its queue, if it waits for a device and has a `priority`.
        priority: Places of the same group with a lower one get their devices after it.
    """

    function: str
    job: Key
    since: float
    offered_until: float = -math.inf
    began: float | None = None
    has_left: bool = False
    need: DeviceNeed | None = None
    hold: DeviceHold | None = None
    group: object = None
    priority: int = 0
    has_turn: asyncio.Event = field(default_factory=asyncio.Event)


class FailureStreak(NamedTuple):
    """How many attempts of a function have failed on a node since its last success there, and when the latest did."""

    length: int
    at: float


class JobLine:
    """The places of one node's jobs.

    Attributes:
        limit: The most jobs that may run without an extra process.
        is_paused: Whether the node begins no job, not even an async one; see `pause`.
        on_turns: Called when the number of running jobs may have changed.
        on_waiting: Called with each place that gets no turn at once.
        on_free: Called when a job has left or the pool has grown, and a process is free. On a node with devices, it
            is also called whenever one of those may be.
        mean_seconds: For how long the recent jobs of each function have run.
        failures: The streak of each function whose latest attempt has failed.
    """

    def __init__(self, processes: int, devices: NodeDevices) -> None:
        self.limit = processes
        self.is_paused = False
        self.on_turns: Callable[[], None] = lambda: None
        self.on_waiting: Callable[[PlaceInLine], None] = lambda place: None
        self.on_free: Callable[[], None] = lambda: None
        self.mean_seconds: dict[str, float] = {}
        self.failures: dict[str, FailureStreak] = {}
        self._turns = JobTurns[PlaceInLine](processes)
        self._waiting: dict[Key, PlaceInLine] = {}
        self._joined: dict[Key, PlaceInLine] = {}
        """The places of the jobs that are on this node, whether they wait or have a turn."""
        self._kept: dict[Key, PlaceInLine] = {}
        """The turns of the jobs that are moving here."""
        self._resumed = asyncio.Event()
        self._devices = devices
        self._device_line = DeviceLine(devices)
        devices.listeners.append(self._on_devices_reviewed)

    @property
    def running(self) -> int:
        """The number of jobs that have a turn."""
        return self._turns.running

    @property
    def free(self) -> int:
        """How many more jobs could start without an extra process. One that is held back does not count."""
        return 0 if self.is_paused else self._turns.free

    def allow(self, processes: int) -> None:
        """Use only so many processes of the `limit`. Jobs that have a turn keep it."""
        has_grown = processes > self._turns.allowed
        self._turns.allowed = processes
        if has_grown:
            self._give_turns()
            self._report_free()

    def pause(self) -> None:
        """Give no further turns. The jobs that wait are offered to other nodes, as when all processes are busy."""
        self.is_paused = True
        self._resumed.clear()

    def resume(self) -> None:
        """Undo `pause`."""
        if self.is_paused:
            self.is_paused = False
            self._resumed.set()
            self._give_turns()
            self._report_free()

    async def wait_while_paused(self) -> None:
        """Hold back an async job, which needs no turn."""
        while self.is_paused:
            await self._resumed.wait()

    def has_turn(self, cell: Cell) -> bool:
        """Return whether the job in a cell runs in a process, or will as soon as that is ready."""
        place = self._joined.get((cell.actor_class.name, cell.key))
        return place is not None and place.has_turn.is_set()

    @property
    def waiting(self) -> Mapping[str, Collection[PlaceInLine]]:
        """The waiting places of each function that has any, the oldest first."""
        for_devices = self._device_line.waiting
        return {**self._turns.waiting, **for_devices} if for_devices else self._turns.waiting

    @property
    def waiting_for_process(self) -> Mapping[str, Collection[PlaceInLine]]:
        """The part of `waiting` that a further process would help."""
        return self._turns.waiting

    def waiting_place(self, job: Key) -> PlaceInLine | None:
        """Return a job's place, if it is still waiting."""
        return self._waiting.get(job)

    def awaited_device(self, cell: Cell) -> str | None:
        """Return which device the job in a cell waits for, and who has that. None if it waits for none."""
        place = self._waiting.get((cell.actor_class.name, cell.key))
        if place is None or place.need is None:
            return None
        return f"{place.need}: {cell.host.devices.why_not_ready(place.need)}"

    def join(self, function: str, cell: Cell) -> PlaceInLine:
        """Give the job in a cell its kept turn, or else a place at the back. It must `leave` again."""
        job = (cell.actor_class.name, cell.key)
        place = self._kept.pop(job, None) or self.add(function, job, device_of(cell.actor_class))
        self._joined[job] = place
        if not place.has_turn.is_set():
            self._waiting[job] = place
            self.on_waiting(place)
        return place

    def prioritise(self, job: Key, group: object, priority: int) -> None:
        """Give a job that has just begun to wait for a device its place by priority."""
        if (place := self._waiting.get(job)) is not None:
            place.group = group
            place.priority = priority
            self._device_line.sort_group(place)

    def leave(self, place: PlaceInLine) -> None:
        """End a wait or a turn. It is safe to call this repeatedly."""
        if place.has_left:
            return
        place.has_left = True
        if self._joined.get(place.job) is place:
            del self._joined[place.job]
        if place.began is not None:
            seconds = monotonic() - place.began
            mean = self.mean_seconds.get(place.function, seconds)
            self.mean_seconds[place.function] = mean + LATEST_WEIGHT * (seconds - mean)
        self._stop_waiting(place)
        if place.need is None:
            self._turns.remove(place.function, place)
        else:
            self._device_line.remove(place)
        self._give_turns()
        self._report_free()

    def count_outcome(self, function: str, *, has_failed: bool) -> None:
        """Record how an attempt, or the set-up of a process, has ended."""
        earlier = self.failures.pop(function, None)
        if has_failed:
            self.failures[function] = FailureStreak(1 if earlier is None else earlier.length + 1, monotonic())

    @property
    def kept(self) -> int:
        """The number of turns at processes that are kept for jobs which are moving here."""
        return sum(place.need is None for place in self._kept.values())

    def has_free_device(self, function: str, need: DeviceNeed) -> bool:
        """Return whether a further job of a function with a device would start at once."""
        return function not in self._device_line.waiting and self._devices.is_ready(wish_of_jobs(function, need))

    def keep_turn(self, function: str, job: Key, need: DeviceNeed | None = None) -> None:
        """Set a `free` process aside for a job that is moving here, or a free device."""
        self._kept[job] = self.add(function, job, need)

    def drop_kept_turn(self, job: Key) -> None:
        """Free the process that `keep_turn` has set aside for a job, unless the job has arrived and taken it."""
        place = self._kept.pop(job, None)
        if place is not None:
            self.leave(place)

    def add(self, function: str, job: Key, need: DeviceNeed | None = None) -> PlaceInLine:
        """Add a place at the back, which has its turn at once if a process is `free`. It must `leave` again."""
        place = PlaceInLine(function, job, monotonic(), need=need)
        if need is None:
            self._turns.add(function, place)
        else:
            self._device_line.add(place)
        self._give_turns()
        return place

    def _give_turns(self) -> None:
        """Give each free process or device to the waiting job that is next."""
        if self._device_line.waiting:
            self._give_devices()
        now = monotonic()
        while not self.is_paused and (place := self._turns.start_next(now)) is not None:
            self._stop_waiting(place)
            place.has_turn.set()
        self.on_turns()

    def _give_devices(self) -> None:
        if self.is_paused:
            return
        for place in self._device_line.start_ready():
            self._stop_waiting(place)
            place.has_turn.set()

    def _on_devices_reviewed(self) -> None:
        self._give_devices()
        self.on_free()

    def _report_free(self) -> None:
        if self._devices.sizes or (not self._waiting and self.free):
            self.on_free()

    def _stop_waiting(self, place: PlaceInLine) -> None:
        if self._waiting.get(place.job) is place:
            del self._waiting[place.job]
