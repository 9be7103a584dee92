"""Each process that runs the application's code ends as Python does, so that its open files are complete."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

APPLICATION = """
import os
from ringcast import Actor, job

readings = open(f"{os.getpid()}.csv", "a")

def record():
    print("220 degrees", file=readings)

class Sensor:
    def read(self):
        print("220 degrees", file=open_once())

def open_once():
    global own
    own = open(f"own-{os.getpid()}.csv", "a")
    return own

class Oven(Actor, name="lab.Oven"):
    async def record(self):
        record()

    async def isolate(self):
        sensor = await self.context.isolate(Sensor)
        await sensor.call(Sensor.read)

@job(name="lab.bake")
def bake():
    Sensor().read()
"""

SCRIPT = """
import asyncio, gc, threading
import ringcast
from ringcast import Node, NodeConfig
from oven import *

async def main():
    async with Node(discovery=[], store="memory:", config=NodeConfig({config})) as node:
        {work}

def open_log():
    global log
    log = open("log.csv", "a")
    print("220 degrees", file=log)

{start}(main())
assert threading.active_count() == 1, "a daemon thread would keep the globals from being freed"
"""


def lines_in(folder: Path) -> list[str]:
    return [line for path in folder.glob("*.csv") for line in path.read_text().splitlines()]


def environment_in(folder: Path) -> dict[str, str]:
    return os.environ | {"HOME": str(folder), "XDG_DATA_HOME": str(folder), "RINGCAST_LOG": "error"}


@pytest.mark.parametrize(
    ("start", "config", "work"),
    [
        pytest.param("ringcast.run", "", "await node.ref(Oven, 1).record()", id="run", marks=pytest.mark.smoke),
        pytest.param("asyncio.run", "", "gc.freeze(); await node.ref(Oven, 1).record()", id="the program's own freeze"),
        pytest.param("ringcast.run", "", "await node.submit(record)", id="task"),
        pytest.param("ringcast.run", "", "await node.submit(open_log)", id="task of a script"),
        pytest.param("ringcast.run", "", "await node.ref(Oven, 1).isolate()", id="isolated object"),
        pytest.param("ringcast.run", "", "await (await node.enqueue(bake)).result()", id="job"),
        pytest.param("ringcast.run", "preload_jobs=True", "await (await node.enqueue(bake)).result()", id="preloaded"),
    ],
)
def test_a_file_that_a_global_holds_is_written(start: str, config: str, work: str, tmp_path: Path) -> None:
    application = APPLICATION
    if config:  # A preloading server refuses to fork with a file that is open for writing.
        application = application.replace('readings = open(f"{os.getpid()}.csv", "a")', "")
    (tmp_path / "oven.py").write_text(application)
    (tmp_path / "script.py").write_text(SCRIPT.format(start=start, config=config, work=work))
    subprocess.run([sys.executable, "script.py"], cwd=tmp_path, env=environment_in(tmp_path), check=True)
    assert lines_in(tmp_path) == ["220 degrees"]


def test_up_writes_it_at_sigterm(tmp_path: Path) -> None:
    (tmp_path / "oven.py").write_text(f"{APPLICATION}\nrecord()")
    command = [sys.executable, "-m", "ringcast", "up", "oven", "--alone", "--json"]
    with subprocess.Popen(command, cwd=tmp_path, env=environment_in(tmp_path), stdout=subprocess.PIPE) as worker:
        assert worker.stdout is not None
        assert worker.stdout.readline()
        worker.send_signal(signal.SIGTERM)
        worker.communicate()
    assert (worker.returncode, lines_in(tmp_path)) == (0, ["220 degrees"])
