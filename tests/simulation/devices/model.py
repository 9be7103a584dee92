"""A model of simulated machines' devices, which knows only what the application's own code tells it.

Work calls `begin_use` with the ids that it was given. The model notes a fault if those have no room for it.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ringcast import Device
from ringcast.runtime.workers.own_node.node_line import current_line
from ringcast.testing import Cluster, ClusterNode

SLACK = 0.001
"""Seconds by which a machine's clock may show a use's end too late."""


class Need(NamedTuple):
    """The arguments of a `Device` of the kind ``gpu``."""

    size: int | None = None
    number: int = 1

    @property
    def placement(self) -> Device:
        return Device("gpu", size=self.size, count=self.number)


@dataclass(eq=False)
class Use:
    """Work on some devices. `until` is on its machine's clock, and `line` is that of its worker, if it has one."""

    who: str
    node: ClusterNode
    start: int
    units: dict[str, int]
    until: float
    line: Any = None

    @property
    def is_on_living_process(self) -> bool:
        is_killed = self.line is not None and self.line._is_killed
        return self.node.is_running and self.node.starts == self.start and not is_killed

    def end(self) -> None:
        self.until = -math.inf


@dataclass
class DeviceModel:
    """The uses of one story. `sizes` has each node's devices by its name."""

    cluster: Cluster
    sizes: Mapping[str, Mapping[str, int]]
    uses: list[Use] = field(default_factory=list[Use])
    faults: list[str] = field(default_factory=list[str])

    def begin_use(self, who: str, ids: str | None, need: Need, seconds: float = math.inf) -> Use:
        """Record that the calling code uses some devices from now on."""
        node = self.cluster.here()
        assert isinstance(node, ClusterNode)
        sizes = self.sizes[node.name]
        devices = {f"gpu:{id}" for id in (ids or "").split(",")} & sizes.keys()
        units = {device: need.size or sizes[device] for device in devices}
        use = Use(who, node, node.starts, units, time.monotonic() + seconds, current_line.get(None))
        if len(devices) != need.number:
            self.faults.append(f"{who} needs {need}, and runs on {node.name} with {ids!r}")
        self.uses.append(use)
        now = time.monotonic() + SLACK
        beside = [one for one in self.uses if one.node is node and one.is_on_living_process and one.until > now]
        for device in devices:
            holders = [one for one in beside if device in one.units]
            if sum(one.units[device] for one in holders) > sizes[device]:
                names = ", ".join(one.who for one in holders)
                self.faults.append(f"at {self.cluster.now:.3f}, {device} of {node.name} is overfull with {names}")
        return use

    def work(self, who: str, need: Need, seconds: float) -> None:
        """Use the devices in the variables for a while, as a task or a job."""
        self.begin_use(who, os.environ.get("RINGCAST_DEVICE"), need, seconds)
        time.sleep(seconds)

    def actors(self) -> list[Use]:
        """Return the uses of the actors that run now."""
        return [use for use in self.uses if use.until == math.inf and use.is_on_living_process]

    def has_room(self, node: ClusterNode, need: Need) -> bool:
        """Return whether the running actors leave room on a node for one more."""
        fitting = 0
        for device, size in self.sizes[node.name].items():
            held = sum(use.units.get(device, 0) for use in self.actors() if use.node is node)
            fitting += size - held >= (need.size or size)
        return fitting >= need.number
