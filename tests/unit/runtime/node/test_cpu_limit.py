"""Under a CPU limit, the log, the findings and a store's timeout name the true cause of a delay."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from ringcast import Actor
from ringcast.runtime.node import watchdog
from ringcast.runtime.node.watchdog import CpuLimit
from ringcast.runtime.stores.postgresql.store import PostgreSQLStore
from ringcast.system.hardware import cpu_quota
from ringcast.testing import cluster, simulated
from tests.faults.chaos.quota import Cgroup


class Mill(Actor):
    async def grind(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


VERSION_1 = {
    "proc/self/cgroup": "4:cpu,cpuacct:/pod/app\n0::/",
    "sys/fs/cgroup/cpu/pod/cpu.cfs_quota_us": "25000",
    "sys/fs/cgroup/cpu/pod/cpu.cfs_period_us": "100000",
    "sys/fs/cgroup/cpu/pod/app/cpu.cfs_quota_us": "-1",
    "sys/fs/cgroup/cpu/pod/app/cpu.cfs_period_us": "100000",
}
VERSION_2 = {
    "proc/self/cgroup": "0::/pod/app",
    "sys/fs/cgroup/pod/cpu.max": "25000 100000",
    "sys/fs/cgroup/pod/app/cpu.max": "200000 100000",
}


@pytest.mark.parametrize(("files", "group"), [(VERSION_1, "cpu/pod"), (VERSION_2, "pod")])
def test_the_last_minute_of_the_lowest_limit_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, files: dict[str, str], group: str
) -> None:
    monkeypatch.setattr(watchdog, "cpu_quota", lambda: cpu_quota(tmp_path))
    write(tmp_path, files)
    stat = tmp_path / "sys/fs/cgroup" / group / "cpu.stat"
    limit = CpuLimit()
    seen: dict[int, float] = {}
    for second in range(0, 130, 5):
        periods = 5000 + 8 * min(second, 60)  # eight of ten periods, for one minute
        stat.write_text(f"nr_periods 9999\nnr_throttled {periods}\nthrottled_usec 1\n")
        limit.sample(second)
        seen[second] = limit.throttled
    assert limit.cores == 0.25
    assert [seen[0], seen[5], seen[60], seen[90], seen[125]] == pytest.approx([0, 0.4, 0.8, 0.4, 0])

    stat.unlink()
    limit.sample(130)
    assert (limit.throttled, limit.throttled_since_sample()) == (0, 0)


def test_a_machine_without_cgroups_has_no_limit(tmp_path: Path) -> None:
    assert cpu_quota(tmp_path) is None


@simulated
async def test_a_timeout_of_the_store_blames_the_loop_only_while_that_is_slow() -> None:
    store = PostgreSQLStore("postgresql://localhost/shop")

    async def timeout_text(_: object) -> str:
        return store._describe(TimeoutError())

    async with cluster(1) as c:
        assert "standby" in await c.node(0).run(timeout_text)
        for _ in range(12):
            await c.ref(Mill, 1).grind(0.8)
        text = await c.node(0).run(timeout_text)
        assert "event loop was held up" in text
        assert "standby" not in text
        await asyncio.sleep(10)
        assert "standby" in await c.node(0).run(timeout_text)


PROGRAM = """
import asyncio, json, sys, threading, time
import ringcast

def holds_the_gil():
    began = time.process_time()
    sum(range(1_000_000))
    sum(range(int(1_000_000 * 0.5 / (time.process_time() - began))))

def compute(begin, end):
    begin.wait()
    while not end.is_set():
        pass

async def command(node, *words):
    line = [sys.executable, "-m", "ringcast", *words, "--json", "--node", node.address, "--timeout", "60"]
    print(json.dumps(line), flush=True)
    await asyncio.to_thread(input)

async def main():
    async with ringcast.Node(discovery=[], config=ringcast.NodeConfig(profile="wan")) as node:
        await asyncio.sleep(1)
        print("native", file=sys.stderr, flush=True)
        for _ in range(5):
            holds_the_gil()
            await asyncio.sleep(1)
        print("threads", file=sys.stderr, flush=True)
        begin, end = threading.Event(), threading.Event()
        for _ in range(100):
            threading.Thread(target=compute, args=(begin, end)).start()
        begin.set()
        await asyncio.sleep(10)
        end.set()
        await command(node, "status")
        await command(node, "doctor", "--interface", "127.0.0.1", "--seconds", "0")

input()
asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.alone  # on a busy machine, its threads do not get even their quarter of a core
def test_a_real_limit_is_diagnosed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    try:
        cgroup = Cgroup(0.25)
    except OSError as error:
        pytest.skip(f"no cgroup can be made here: {error}")
    monkeypatch.setenv("RINGCAST_LOG", "warning")
    monkeypatch.setenv("RINGCAST_LOG_FORMAT", "json")
    monkeypatch.setenv("RINGCAST_CLUSTER", tmp_path.parent.name)
    (tmp_path / "limited.py").write_text(PROGRAM)
    answers: list[Any] = []
    try:
        with (
            (tmp_path / "log").open("w") as log,
            subprocess.Popen(
                [sys.executable, tmp_path / "limited.py"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            ) as process,
        ):
            assert process.stdin is not None
            assert process.stdout is not None
            cgroup.add(process.pid)
            print(file=process.stdin, flush=True)
            for line in process.stdout:  # the commands run outside the limit
                answers.append(json.loads(subprocess.run(json.loads(line), capture_output=True, check=False).stdout))
                print(file=process.stdin, flush=True)
    finally:
        cgroup.remove()

    status, doctor = answers
    native, threads = (tmp_path / "log").read_text().split("\nthreads\n")
    assert "this process did not run" not in native + threads
    stalls = [json.loads(line) for line in native.partition("native\n")[2].splitlines() if "the event loop" in line]
    assert [stall["cpu_limit"] for stall in stalls] == [0.25] * 5
    # After about one stall in six, the operating system gives the GIL to the loop before the watchdog. The loop has
    # then left the handler, and the log must not blame another one.
    located = [stall for stall in stalls if not re.search("at an unknown place|in no handler now", stall["event"])]
    assert located
    assert all("a handler blocks it" in stall["event"] and "holds_the_gil" in stall["stack"] for stall in located)
    assert "other threads compute" in threads
    [throttled] = [one["what"] for one in status["attention"] if one["rule"] == "throttled"]
    assert "CPU limit of 0.25 cores" in throttled
    assert [one["level"] for one in doctor["findings"] if "CPU limit" in one["found"]] == ["warning"]
