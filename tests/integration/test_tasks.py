"""Tasks in scripts, with a killed node, and with data frame libraries."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from ringcast import Labels, Node, NodeConfig
from tests.unit.runtime.places import eventually, new_cluster
from tests.unit.runtime.tasks import work
from tests.unit.runtime.tasks.machines import has_ended

pytestmark = pytest.mark.slow

MEMBER = """
import sys, ringcast
config = ringcast.NodeConfig(task_slots=2)
seeds = [ringcast.Seeds([sys.argv[2]])]
ringcast.Executor(cluster=sys.argv[1], discovery=seeds, bootstrap="join", labels={"far": "1"}, config=config)
sys.stdin.read()
"""

FRAMES = """
import os, polars
frame = polars.DataFrame({"n": range(100_000)})
def total(_):
    return frame.group_by(polars.col("n") % 7).len()["len"].sum(), os.getpid()
total(None)
"""

TABLES = """
import numpy, pandas, polars, pyarrow, ringcast, frames

def memory(name):
    return next(int(line.split()[1]) * 1024 for line in open("/proc/self/status") if line.startswith(name))

with ringcast.Executor(discovery=[], config=ringcast.NodeConfig(task_slots=2)) as pool:
    totals, pids = zip(*pool.map(frames.total, range(4)))
    assert (set(totals), len(set(pids))) == ({100_000}, 2)
    for make in (pandas.DataFrame, pyarrow.table, polars.DataFrame):
        small = make({"n": numpy.arange(50_000), "s": [f"a longer text {n}" for n in range(50_000)]})
        for part in (small, small[10:20], small[10_000:15_000]):
            assert pool.submit(lambda table: table, part).result().equals(part)
            assert pool.put(part).size < 5000 + 100 * len(part), (make, len(part))
        table = make({name: numpy.random.random(1_250_000) for name in "abcde"})
        with open("/proc/self/clear_refs", "w") as peak:
            peak.write("5")
        before = memory("VmRSS")
        assert pool.submit(len, table).result() == 1_250_000
        grown = memory("VmHWM") - before + pool.put(table).size  # the file in shared memory counts too
        assert grown <= 1.2 * 50e6, (make, grown)
"""

INTERRUPTED = """
import contextlib, signal, sys, time, ringcast
signal.signal(signal.SIGINT, signal.default_int_handler)
pool = ringcast.Executor(cluster=sys.argv[2], discovery=[])
with pool if sys.argv[1] == "block" else contextlib.nullcontext():
    future = pool.submit(lambda: (print("begun", flush=True), time.sleep(600)))
    if sys.argv[1] != "at the exit":
        future.result()
"""

SEEDED = """
import random, sys, ringcast
random.seed(1)
with ringcast.Executor(cluster=sys.argv[1], discovery=[]):
    assert random.random() == random.Random(1).random()
"""


@pytest.mark.smoke
async def test_a_killed_node_loses_no_result_and_leaves_nothing_behind(tmp_path: Path) -> None:
    async with Node(cluster=new_cluster(), discovery=[], config=NodeConfig(task_slots=1)) as node:
        arguments, environment = ("-c", MEMBER, node.cluster, node.address), {**os.environ, "TMPDIR": str(tmp_path)}
        member = await asyncio.create_subprocess_exec(
            sys.executable, *arguments, stdin=subprocess.PIPE, env=environment
        )
        try:
            far = node.tasks(on=Labels(far="1"))
            frozen = psutil.Process(await asyncio.wait_for(far.submit(os.getpid), 60))
            stuck = far.submit(signal.raise_signal, signal.SIGSTOP)  # this worker cannot end itself
            await eventually(lambda: frozen.status() == psutil.STATUS_STOPPED, 30)
            results = node.map(work.nap, range(300))
            first = [await anext(results) for _ in range(100)]
            family = psutil.Process(member.pid).children(recursive=True)
            assert len(family) == 3
            assert os.listdir(tmp_path)
        finally:
            member.kill()
            await member.communicate()
        assert first + await asyncio.wait_for(results, 60) == list(range(300))
        await eventually(lambda: all(map(has_ended, family)), 30)
        assert not os.listdir(tmp_path)
        stuck.cancel()


@pytest.mark.skipif(not os.access("/proc/self/clear_refs", os.W_OK), reason="the peak memory cannot be reset")
def test_tables_are_copied_once_and_polars_works_in_every_worker(tmp_path: Path) -> None:
    (tmp_path / "frames.py").write_text(FRAMES)
    (tmp_path / "script.py").write_text(TABLES)
    done = subprocess.run([sys.executable, "script.py"], cwd=tmp_path, capture_output=True, text=True, timeout=180)
    assert done.returncode == 0, done.stderr


def test_an_executor_draws_nothing_from_the_applications_generator() -> None:
    subprocess.run([sys.executable, "-c", SEEDED, new_cluster()], check=True)


@pytest.mark.parametrize("where", ["block", "no block", "at the exit"])
def test_ctrl_c_ends_a_script_and_its_tasks(where: str) -> None:
    command = [sys.executable, "-c", INTERRUPTED, where, new_cluster()]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as script:
        try:
            assert script.stdout is not None
            assert script.stderr is not None
            assert script.stdout.readline() == "begun\n"
            assert where != "at the exit" or any("waits for its executor's tasks" in line for line in script.stderr)
            family = psutil.Process(script.pid).children(recursive=True)
            script.send_signal(signal.SIGINT)
            assert script.wait(60) == (0 if where == "at the exit" else -signal.SIGINT)
        finally:
            script.kill()
    assert all(map(has_ended, family))
