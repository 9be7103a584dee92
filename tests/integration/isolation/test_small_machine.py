"""A burst of large jobs on an imitated machine with 16 cores and 512 MiB, without any option."""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="it needs the proportional size")]

MEMORY = 512 << 20

PROGRAM = f"""
import asyncio, os, time
from ringcast import Node, NodeConfig, job

sysconf = os.sysconf
os.sysconf = lambda name: {MEMORY} // sysconf("SC_PAGE_SIZE") if name == "SC_PHYS_PAGES" else sysconf(name)
os.sched_getaffinity = lambda pid: set(range(16))

@job(name="thumbnail", concurrency=None)
def thumbnail():
    picture = b"x" * (40 << 20)
    time.sleep(1)
    return os.getpid()

async def main():
    async with Node(discovery=[], store="memory:", config=NodeConfig(profile="wan")) as node:
        runs = [await node.enqueue(thumbnail) for _ in range(60)]
        print(len({{await run.result() for run in runs}}))

asyncio.run(main())
"""


def size_of(process: psutil.Process) -> int:
    try:
        return int(process.memory_full_info().pss)
    except psutil.Error:
        return 0


def test_the_pool_grows_beyond_four_and_stays_within_the_memory(tmp_path: Path) -> None:
    (tmp_path / "burst.py").write_text(PROGRAM)
    peak = 0
    with (
        (tmp_path / "log").open("w") as log,
        subprocess.Popen([sys.executable, "burst.py"], cwd=tmp_path, stdout=subprocess.PIPE, stderr=log) as node,
    ):
        top = psutil.Process(node.pid)
        while node.poll() is None:
            peak = max(peak, sum(map(size_of, [top, *top.children(recursive=True)])))
            time.sleep(0.1)
        processes, _ = node.communicate()
    assert 4 < int(processes) <= 8
    assert peak < MEMORY
    assert (tmp_path / "log").read_text().count("job processes are held back") == 1
