"""`ringcast up --workers` replaces a killed worker, and no worker outlives it. These tests also run on Windows."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.tasks.machines import has_ended

pytestmark = pytest.mark.slow

UP = """
import os, signal, sys, threading, time
from ringcast.runtime.cli.commands import cli

def press_when_told():
    while not os.path.exists("press"):
        time.sleep(0.05)
    signal.raise_signal(signal.SIGINT)

threading.Thread(target=press_when_told, daemon=True).start()
cli(sys.argv[1:])
"""


@pytest.mark.parametrize("end", ["Ctrl-C", "kill"])
def test_workers_are_replaced_and_leave_with_their_supervisor(tmp_path: Path, end: str) -> None:
    arguments = ["up", "--workers", "2", "--alone", "--json", "--cluster", new_cluster(), "--listen", "127.0.0.1:0"]
    command = [sys.executable, "-c", UP, *arguments]
    with (
        (tmp_path / "log").open("w") as log,
        subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=log, text=True) as up,
    ):
        try:
            assert up.stdout is not None
            workers = [psutil.Process(json.loads(up.stdout.readline())["pid"]) for _ in range(2)]
            workers.pop().kill()
            workers.append(psutil.Process(json.loads(up.stdout.readline())["pid"]))
            if end == "Ctrl-C":
                (tmp_path / "press").touch()
                assert up.wait() == 0
                assert all(map(has_ended, workers))
        finally:
            up.kill()
        assert up.stdout.read() == ""
    while not all(map(has_ended, workers)):
        time.sleep(0.01)
    assert (tmp_path / "log").read_text().count("node has left") == 2
