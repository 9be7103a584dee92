"""CPU quotas for the processes of a scenario: a real cgroup where the machine allows one, or an imitation."""

from __future__ import annotations

import asyncio
import os
import signal
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Protocol

__all__ = ["Cgroup", "DutyCycle", "Quota", "cpu_quota"]

CGROUPS = Path("/sys/fs/cgroup")
PERIOD = 0.1
"""Seconds in which a quota is used and renewed. Docker and Kubernetes have the same."""


class Quota(Protocol):
    """A number of cores that some processes share. `how` says in words what enforces it."""

    how: str

    def add(self, pid: int) -> None:
        """Put a process under the quota."""


class Cgroup:
    """A new cgroup with a quota, of version 1 or 2.

    It has the highest weight, so that its processes get their quota also on a busy machine.
    """

    def __init__(self, cores: float) -> None:
        """Create the cgroup.

        Raises:
            OSError: If the machine has no cgroups with the CPU controller, or this user may not create one.
        """
        name = f"ringcast-chaos-{uuid.uuid4().hex[:8]}"
        quota, period = round(cores * PERIOD * 1e6), round(PERIOD * 1e6)
        if (CGROUPS / "cgroup.controllers").exists():
            self.how = "a cgroup of version 2"
            self._folder = CGROUPS / name
            settings = {"cpu.max": f"{quota} {period}", "cpu.weight": "10000"}
        else:
            self.how = "a cgroup of version 1"
            self._folder = CGROUPS / "cpu" / name
            settings = {"cpu.cfs_period_us": str(period), "cpu.cfs_quota_us": str(quota), "cpu.shares": "262144"}
        self._folder.mkdir()
        try:
            for setting, value in settings.items():
                with (self._folder / setting).open("r+") as file:  # fails unless the kernel has made the file
                    file.write(value)
        except OSError:
            self._folder.rmdir()
            raise

    def add(self, pid: int) -> None:
        """See `Quota`."""
        (self._folder / "cgroup.procs").write_text(str(pid))

    def remove(self) -> None:
        """Remove the cgroup. Its processes must have ended."""
        self._folder.rmdir()


class DutyCycle:
    """Imitates a quota by stopping processes for the rest of each period.

    It is harsher than a cgroup, since it also stops a process that has not used its share. And it is milder for several
    processes, which can each use a core while they run.
    """

    how = "SIGSTOP and SIGCONT, as no cgroup can be made here"

    def __init__(self, cores: float) -> None:
        """Prepare to let processes run for this fraction of the time."""
        self._share = min(cores, 1.0)
        self._pids: set[int] = set()

    def add(self, pid: int) -> None:
        """See `Quota`."""
        self._pids.add(pid)

    async def run(self) -> None:
        """Stop and continue the processes until this task is cancelled."""
        while True:
            await asyncio.sleep(PERIOD * self._share)
            self._send(signal.SIGSTOP)
            try:
                await asyncio.sleep(PERIOD * (1 - self._share))
            finally:
                self._send(signal.SIGCONT)

    def _send(self, number: signal.Signals) -> None:
        for pid in list(self._pids):
            try:
                os.kill(pid, number)
            except ProcessLookupError:
                self._pids.remove(pid)


@asynccontextmanager
async def cpu_quota(cores: float) -> AsyncIterator[Quota]:
    """Provide a quota of so many cores. The processes that are added to it must end within the block."""
    cgroup = None
    with suppress(OSError):
        cgroup = Cgroup(cores)
    if cgroup is not None:
        try:
            yield cgroup
        finally:
            cgroup.remove()
        return
    cycle = DutyCycle(cores)
    cycling = asyncio.create_task(cycle.run())
    try:
        yield cycle
    finally:
        cycling.cancel()
        await asyncio.wait([cycling])
