"""Checks of devices. The simulation itself checks each node's ledger after each change."""

from __future__ import annotations

from collections.abc import Iterator

from ..record import record
from ..workload.devices import SIZES
from .promises import Violation

SLACK = 0.001


def holders() -> Iterator[Violation]:
    for use in record.device_uses:
        if len(use.units) != use.count:
            yield Violation("device-missing", use)
        beside = [
            other
            for other in record.device_uses
            if other is not use
            and other.process == use.process
            and other.ended is not None
            and other.began <= use.began < other.ended - SLACK
        ]
        for device, units in use.units.items():
            if units + sum(other.units.get(device, 0) for other in beside) > SIZES[device]:
                yield Violation("device-overfull", f"{use} beside {beside}")


CHECKS = (holders,)
