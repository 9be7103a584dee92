"""`DeviceFailures`: keeps a submitter's tasks off broken devices, and their retries from waiting in vain for others."""

import asyncio
from typing import TYPE_CHECKING

from ringcast._device_needs import need_in
from ringcast._timing.clock import monotonic

from ...workers.device_room import ROOM_INTERVAL, nodes_without_room
from ..scheduling.device_rests import DevicePlace, DeviceRest, DeviceRests
from ..scheduling.slots import holder_name

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls
    from ..peers.channels import Channels
    from ..scheduling.backlog import Backlog, Lane


class DeviceFailures:
    """The part of a `Submitter` that concerns failures on devices. A request is named by its runner and its number."""

    def __init__(self, host: Host, calls: NodeCalls, channels: Channels, backlog: Backlog) -> None:
        self._host = host
        self._calls = calls
        self._channels = channels
        self._backlog = backlog
        self._rests = DeviceRests()
        self._places: dict[tuple[str, int], tuple[str, DevicePlace]] = {}
        """The function and the devices of each open request or chunk that has any."""
        self._followed: set[Lane] = set()
        channels.handlers["on_device"] = self._on_device

    def _on_device(self, node: str, number: int, function: str, devices: list[str]) -> None:
        """Note the devices that a runner has taken for its next request. `function` is its `holder_name`."""
        self._places[node, number] = function, DevicePlace(node, tuple(devices))

    def refuses(self, node: str, number: int, lane: Lane) -> bool:
        """Return whether a request gets no chunk because its device must rest. If so, tell its runner to let it."""
        if (node, number) not in self._places:
            return False
        function, place = self._places[node, number]
        if not self._rests.is_suspect(function, place):
            return False
        if self._backlog.width(lane.demand._replace(avoids=(), quota=None)) == 1:
            return False  # No other device could do the work.
        busy = [other for name, other in self._places.values() if name == function]
        rest = self._rests.rest(function, place, busy, monotonic())
        if rest is not None:
            self._send_rest(function, place, rest)
        return rest is not None

    def count(self, node: str, number: int, *, has_failed: bool) -> None:
        """Record the outcome of one task of a chunk."""
        if (node, number) in self._places:
            self._rests.count(*self._places[node, number], monotonic(), has_failed=has_failed)

    def end(self, node: str, number: int) -> None:
        """Forget a request that has got nothing, or whose chunk has ended."""
        self._places.pop((node, number), None)

    def lost(self, node: str) -> None:
        """Have the resting devices ask again, because a node that was doing their work is gone."""
        self._places = {request: entry for request, entry in self._places.items() if request[0] != node}
        for function, place in self._rests.forget(node):
            self._send_rest(function, place, DeviceRest(0.0, has_succeeded_elsewhere=False))

    def _send_rest(self, function: str, place: DevicePlace, rest: DeviceRest) -> None:
        self._channels.send(place.node, "rest", function, list(place.devices), *rest)

    def follow_retries(self) -> None:
        """Keep `Lane.without_room` up to date for each lane of retries that need a device."""
        for lane in self._backlog.lanes.values():
            if lane.demand.avoids and lane.demand.process is not None and lane not in self._followed:
                self._followed.add(lane)
                self._host.background(self._follow(lane, holder_name(lane.demand.process[0])))

    async def _follow(self, lane: Lane, who: str) -> None:
        need = need_in(lane.demand.labels)
        assert need is not None, "only tasks with a device have a process of their own"
        while lane.number in self._backlog.lanes:
            others = [node for node in self._backlog.suitable(lane.demand) if node not in lane.demand.avoids]
            lane.without_room = await nodes_without_room(self._host, self._calls, others, who, need)
            await asyncio.sleep(ROOM_INTERVAL)
        self._followed.remove(lane)
