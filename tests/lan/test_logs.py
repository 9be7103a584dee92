"""`ringcast logs` with real nodes in network namespaces, each with a host name of its own."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.lan.test_namespaces import START, Lab, machines
from tests.released.check import RELEASES, extract

pytestmark = pytest.mark.slow

APPLICATION = """
import logging, subprocess
from ringcast import job

logging.basicConfig(level=logging.INFO)

@job(name="lab.transcribe", tries=1)
def transcribe(clip):
    print("loading", clip)
    subprocess.run(["echo", "ffmpeg says hello"])
    logging.getLogger("lab").warning("the clip is silent")
    raise ValueError(f"no speech in {clip}")

@job(name="lab.babble")
def babble():
    while True:
        print("and so on " * 10)

@job(name="lab.add")
def add(one, other):
    return one + other
"""

SCRIPT = """
import asyncio, sys, app
from ringcast import Node

async def main():
    async with Node(hosts=[]) as node:
        {}

asyncio.run(main())
"""


class Workshop:
    """A hub that hosts nothing, and a machine for jobs. They share a folder, and so a store."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.variables = {
            "RINGCAST_LISTEN": "0.0.0.0:7400-7409",
            "RINGCAST_SECRET_FILE": "lab.secret",
            "RINGCAST_STORE": "sqlite:///jobs.db",
            "RINGCAST_SPLIT_BRAIN": "continue",
        }
        (lab.folder / "app.py").write_text(APPLICATION)

    def start(self, number: int, name: str, *words: str, then: str = "", **variables: str) -> None:
        through = ["unshare", "--uts", "sh", "-c", f'hostname {name} && exec "$@" {then}', "sh"]
        self.lab.run(number, "-m", "ringcast", "up", *words, through=through, **self.variables, **variables)

    def command(self, *words: str) -> list[str]:
        return self.lab.hosts[0].command(sys.executable, *words)

    def on_hub(self, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self.command(*words), cwd=self.lab.folder, env=self.environment, capture_output=True, text=True, timeout=120
        )

    @property
    def environment(self) -> dict[str, str]:
        return os.environ | self.variables | {"XDG_DATA_HOME": str(self.lab.folder / "home-0")}

    def script(self, line: str) -> str:
        done = self.on_hub("-c", SCRIPT.format(line))
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def logs(self, *words: str) -> subprocess.CompletedProcess[str]:
        return self.on_hub("-m", "ringcast", "logs", *words)

    def wait_for_members(self, count: int) -> None:
        def are_there() -> bool:
            listed = self.on_hub("-m", "ringcast", "members", "--json").stdout
            return bool(listed) and len(json.loads(listed)["members"]) == count

        self.lab.within(START, f"{count} members", are_there)


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Workshop]:
    with machines(3, tmp_path) as lab:
        made = Workshop(lab)
        made.start(0, "hub")
        yield made


def objects_in(text: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in text.splitlines(keepends=True) if line.endswith("\n")]


def test_the_hub_prints_what_a_failed_job_wrote_on_another_machine(shop: Workshop) -> None:
    shop.start(1, "gpu-1", "app")
    shop.wait_for_members(2)
    id = shop.script("print((await node.enqueue(app.transcribe, 'a.wav')).id)")
    shop.lab.within(START, "the failure", lambda: "Traceback" in shop.logs("--run", id).stdout)

    done = shop.logs("--run", id)
    assert (done.returncode, done.stderr) == (0, "")
    lines = done.stdout.splitlines()
    assert all(" gpu-1 " in line and id in line for line in lines)
    texts = [line.partition(" | ")[2] for line in lines]
    assert sorted(texts[:3]) == ["ffmpeg says hello", "loading a.wav", "the clip is silent"]
    assert texts.count("Traceback (most recent call last):") == 1
    assert any('app.py", line 12, in transcribe' in text for text in texts)
    assert "ValueError: no speech in a.wav" in texts
    warnings = objects_in(shop.logs("--run", id, "--level=warning", "--json").stdout)
    assert [(one["level"], one["run"]) for one in warnings] == [("warning", id), ("error", id)]
    assert "loading a.wav\nffmpeg says hello\n" in shop.lab.output(1)
    assert shop.lab.output(1).count("WARNING:lab:the clip is silent") == 1


def test_following_goes_on_through_a_join_a_halt_and_a_restart(shop: Workshop, tmp_path: Path) -> None:
    shop.wait_for_members(1)
    out, err = tmp_path / "follow.out", tmp_path / "follow.err"

    def starts() -> list[str]:
        return sorted(one["host"] for one in objects_in(out.read_text()) if one["text"].startswith("node has joined"))

    with out.open("w") as stdout, err.open("w") as stderr:
        command = shop.command("-m", "ringcast", "logs", "--follow", "--json")
        follower = subprocess.Popen(command, cwd=tmp_path, env=shop.environment, stdout=stdout, stderr=stderr)
    try:
        shop.start(1, "gpu-1", "app", RINGCAST_DATA_DIR="gpu-data")
        shop.lab.within(START, "the join", lambda: starts() == ["gpu-1", "hub"])
        shop.lab.processes[1].send_signal(signal.SIGSTOP)
        shop.lab.within(START, "the notice", lambda: "on gpu-1" in err.read_text())
        shop.lab.processes[1].kill()
        shop.lab.processes[1].wait()
        shop.start(1, "gpu-1", "app", RINGCAST_DATA_DIR="gpu-data")
        shop.lab.within(START, "the restart", lambda: starts() == ["gpu-1", "gpu-1", "hub"])
        follower.send_signal(signal.SIGINT)
        assert follower.wait(30) == 0
    finally:
        follower.kill()
        follower.wait()
    assert "Traceback" not in err.read_text()


def test_a_job_that_prints_into_a_stalled_pipe_holds_up_no_other(shop: Workshop, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "stalled")
    shop.start(1, "gpu-1", "app", "--config", "job_workers=2", then="1<>stalled")
    shop.wait_for_members(2)
    id = shop.script("print((await node.enqueue(app.babble)).id)")
    shop.lab.within(START, "its lines", lambda: "and so on" in shop.logs("--run", id).stdout)
    assert shop.script("print(await (await node.enqueue(app.add, 1, 2)).result())") == "3"

    with (tmp_path / "stalled").open("rb") as pipe:
        pipe.readline()  # The node's own line says that it is ready.
        printed = [pipe.readline() for _ in range(50_000)]
    assert set(printed[5:]) == {b"and so on " * 10 + b"\n"}
    assert "has dropped" in shop.logs("--run", id).stderr


def test_a_member_of_the_release_before_is_read(shop: Workshop, tmp_path: Path) -> None:
    shop.wait_for_members(1)
    shop.start(2, "old", PYTHONPATH=str(extract(RELEASES[-1], tmp_path / "release")))
    shop.wait_for_members(2)
    done = shop.logs()
    assert done.returncode == 0
    assert " hub " in done.stdout
    assert " old " in done.stdout
