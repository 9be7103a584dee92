"""`DeviceLine`: the part of a node's `JobLine` in which jobs wait for a device, and not for one of its processes."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from ringcast._device_needs import DeviceNeed

from ...devices.holds import DeviceWish

if TYPE_CHECKING:
    from ...devices.node_devices import NodeDevices
    from .job_line import PlaceInLine


def wish_of_jobs(function: str, need: DeviceNeed) -> DeviceWish:
    """Return the wish of a function's jobs."""
    return DeviceWish(f"job {function}", need)


class DeviceLine:
    """The places of the jobs that need a device.

    Attributes:
        waiting: The waiting places of each function that has any, as an ordered set, the next one first.
    """

    def __init__(self, devices: NodeDevices) -> None:
        self.waiting: dict[str, dict[PlaceInLine, None]] = {}
        self._devices = devices

    def add(self, place: PlaceInLine) -> None:
        """Add a place at the back of its function's line."""
        self.waiting.setdefault(place.function, {})[place] = None

    def remove(self, place: PlaceInLine) -> None:
        """End a place's wait, or its use of a device."""
        if place.hold is None:
            self._stop_waiting(place)
        else:
            self._devices.put_back(place.hold)

    def start_ready(self) -> Iterator[PlaceInLine]:
        """Give each device that is ready to the next job of its function, and yield those places."""
        for places in list(self.waiting.values()):
            while places:
                first = next(iter(places))
                wish = _wish_of(first)
                if not self._devices.ask(wish):
                    break
                first.hold = self._devices.take(wish)
                self._stop_waiting(first)
                yield first

    def _stop_waiting(self, place: PlaceInLine) -> None:
        places = self.waiting[place.function]
        del places[place]
        if not places:
            del self.waiting[place.function]
            self._devices.withdraw(_wish_of(place))


def _wish_of(place: PlaceInLine) -> DeviceWish:
    assert place.need is not None, "only jobs with a device are in this line"
    return wish_of_jobs(place.function, place.need)
