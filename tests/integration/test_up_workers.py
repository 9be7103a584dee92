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
import signal, sys, threading
from ringcast.runtime.cli.commands import cli
threading.Thread(target=lambda: sys.stdin.readline() and signal.raise_signal(signal.SIGINT), daemon=True).start()
cli(sys.argv[1:])
"""


@pytest.mark.parametrize("end", ["Ctrl-C", "kill"])
def test_workers_are_replaced_and_leave_with_their_supervisor(tmp_path: Path, end: str) -> None:
    arguments = ["up", "--workers", "2", "--alone", "--json", "--cluster", new_cluster(), "--listen", "127.0.0.1:0"]
    pipe = subprocess.PIPE
    with (
        (tmp_path / "log").open("w") as log,
        subprocess.Popen([sys.executable, "-c", UP, *arguments], stdin=pipe, stdout=pipe, stderr=log, text=True) as up,
    ):
        try:
            assert up.stdin is not None
            assert up.stdout is not None
            workers = [psutil.Process(json.loads(up.stdout.readline())["pid"]) for _ in range(2)]
            workers.pop().kill()
            workers.append(psutil.Process(json.loads(up.stdout.readline())["pid"]))
            if end == "Ctrl-C":
                print(file=up.stdin, flush=True)
                assert up.wait() == 0
                assert all(map(has_ended, workers))
        finally:
            up.kill()
        assert up.stdout.read() == ""
    while not all(map(has_ended, workers)):
        time.sleep(0.01)
    assert (tmp_path / "log").read_text().count("node has left") == 2
