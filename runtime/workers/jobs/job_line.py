"""`JobLine`: the plain-function jobs of one node that have a turn in a process, or wait for one.

`JobTurns` decides their order. A runner gets its places first, and then asks its ledger for a job for each turn.
A job with a `Device` waits for that instead, in the `DeviceLine`, and takes none of the turns.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ringcast._device_needs import DeviceNeed
from ringcast._timing.clock import monotonic
from ringcast.system.hardware import hardware

from ....actors.placement import rules_of
from .device_line import DeviceLine
from .job_turns import JobTurns
from .pool_size import PROCESSES_MIN

if TYPE_CHECKING:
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
        since: When it joined the line.
        need: What it needs of a device, if anything.
        on_turn: Called when its turn comes.
        hold: That device, once it has its turn.
        began: When its process was ready to call the function.
    """

    function: str
    since: float
    need: DeviceNeed | None = None
    on_turn: Callable[[], object] | None = None
    has_turn: bool = False
    hold: DeviceHold | None = None
    began: float | None = None
    has_left: bool = False

    def give_turn(self) -> None:
        """End its wait."""
        self.has_turn = True
        on_turn = self.on_turn
        self.on_turn = None
        if on_turn is not None:
            on_turn()

    async def wait_for_turn(self) -> None:
        """Return once it has its turn."""
        if not self.has_turn:
            has_come = asyncio.Event()
            self.on_turn = has_come.set
            await has_come.wait()


class JobLine:
    """The places of one node's jobs.

    Attributes:
        limit: The most jobs that may run without an extra process.
        is_paused: Whether the node begins no job, not even an async one; see `pause`.
        on_turns: Called when the number of running jobs may have changed.
        on_pause_changed: Called after `pause` and `resume`.
        mean_seconds: For how long the recent jobs of each function have run.
    """

    def __init__(self, processes: int, devices: NodeDevices) -> None:
        self.limit = processes
        self.is_paused = False
        self.on_turns: Callable[[], None] = lambda: None
        self.on_pause_changed: Callable[[], None] = lambda: None
        self.mean_seconds: dict[str, float] = {}
        self._turns = JobTurns[PlaceInLine](processes)
        self._device_line = DeviceLine(devices)
        devices.listeners.append(self._give_devices)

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

    def pause(self) -> None:
        """Give no further turns, so that other nodes take the jobs."""
        self.is_paused = True
        self.on_pause_changed()

    def resume(self) -> None:
        """Undo `pause`."""
        if self.is_paused:
            self.is_paused = False
            self._give_turns()
            self.on_pause_changed()

    @property
    def waiting(self) -> Mapping[str, Collection[PlaceInLine]]:
        """The waiting places of each function that has any, the oldest first."""
        for_devices = self._device_line.waiting
        return {**self._turns.waiting, **for_devices} if for_devices else self._turns.waiting

    @property
    def waiting_for_process(self) -> Mapping[str, Collection[PlaceInLine]]:
        """The part of `waiting` that a further process would help."""
        return self._turns.waiting

    def add(
        self, function: str, need: DeviceNeed | None = None, on_turn: Callable[[], object] | None = None
    ) -> PlaceInLine:
        """Add a place at the back. It must `leave` again.

        It has its turn at once if a process is `free`. Otherwise `on_turn` is called when that comes.
        """
        place = PlaceInLine(function, monotonic(), need)
        if need is None:
            self._turns.add(function, place)
        else:
            self._device_line.add(place)
        self._give_turns()
        if not place.has_turn:
            place.on_turn = on_turn
        return place

    def leave(self, place: PlaceInLine) -> None:
        """End a wait or a turn. It is safe to call this repeatedly."""
        if place.has_left:
            return
        place.has_left = True
        if place.began is not None:
            seconds = monotonic() - place.began
            mean = self.mean_seconds.get(place.function, seconds)
            self.mean_seconds[place.function] = mean + LATEST_WEIGHT * (seconds - mean)
        if place.need is None:
            self._turns.remove(place.function, place)
        else:
            self._device_line.remove(place)
        self._give_turns()

    def _give_turns(self) -> None:
        """Give each free process or device to the waiting job that is next."""
        if self._device_line.waiting:
            self._give_devices()
        now = monotonic()
        while not self.is_paused and (place := self._turns.start_next(now)) is not None:
            place.give_turn()
        self.on_turns()

    def _give_devices(self) -> None:
        for place in () if self.is_paused else self._device_line.start_ready():
            place.give_turn()
