"""Nodes in other processes, each with its own working folder, temporary folder and environment, as machines have."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
import pytest

from ringcast import Executor, NodeConfig, Seeds
from ringcast.system import processes
from tests.unit.runtime.places import new_cluster

NODE = """
import sys, ringcast, ringcast.system.processes
ringcast.system.processes.FORKS = sys.argv[4] == "True"
config = ringcast.NodeConfig(task_slots=1, task_memory=int(sys.argv[2]) or None, profile=sys.argv[3])
with ringcast.Executor(cluster=sys.argv[1], discovery=[], labels={"place": "far"}, config=config) as pool:
    print(pool.node.id, pool.node.address, flush=True)
    sys.stdin.read()
"""


def both_ways() -> object:
    """Return a fixture with which a file's tests run once for each way in which this system can start workers."""
    ways = ["fork", pytest.param("spawn", marks=pytest.mark.slow)] if processes.FORKS else ["spawn"]

    def starting(request: pytest.FixtureRequest) -> Iterator[None]:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(processes, "FORKS", request.param == "fork")
            yield

    return pytest.fixture(starting, scope="module", autouse=True, params=ways)


@dataclass(frozen=True)
class Machine:
    cluster: str
    node: str
    address: str
    folder: Path
    process: subprocess.Popen[str]
    profile: Any

    def executor(self, task_slots: int = 0, **options: Any) -> Executor:
        """Join the machine's cluster from this process."""
        config = NodeConfig(task_slots=task_slots, profile=self.profile)
        return Executor(cluster=self.cluster, discovery=[Seeds([self.address])], hosts=[], config=config, **options)


@contextlib.contextmanager
def machine(
    folder: Path, task_memory: int = 0, profile: Any = "wan", prelude: str = "", **variables: str
) -> Iterator[Machine]:
    (folder / "tmp").mkdir(parents=True)
    cluster, environment = new_cluster(), {**os.environ, "TMPDIR": str(folder / "tmp"), **variables}
    command = [sys.executable, "-c", prelude + NODE, cluster, str(task_memory), profile, str(processes.FORKS)]
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, cwd=folder, env=environment, text=True, **pipes) as process:
        assert process.stdout is not None
        node, address = process.stdout.readline().split()
        yield Machine(cluster, node, address, folder, process, profile)


def has_ended(process: psutil.Process) -> bool:
    try:
        return bool(process.status() == psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return True


def script(text: str) -> dict[str, Any]:
    """Return the globals of a script or a notebook with this text."""
    namespace: dict[str, Any] = {"__name__": "__main__"}
    exec(text, namespace)
    return namespace
