"""A second signal makes `ringcast up --workers` kill its workers, unless it comes together with the first."""

from __future__ import annotations

import asyncio
import math
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from ringcast.runtime.cli import workers
from ringcast.runtime.cli.systemd import Systemd
from ringcast.system import signals
from tests.unit.runtime.workers.applications import until

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such signal")

WORKER = """
import pathlib, signal, sys, time
folder = pathlib.Path(sys.argv[1])
signal.signal(signal.SIGTERM, lambda *_: (folder / "draining").touch())
(folder / "ready").touch()
while not (folder / "end").exists():
    time.sleep(0.01)
(folder / "drained").touch()
"""


@pytest.mark.parametrize("is_repetition", [True, False])
async def test_a_second_signal_kills_the_workers_unless_it_comes_with_the_first(
    is_repetition: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(workers, "REPEATED_SECONDS", math.inf if is_repetition else 0)
    handlers: dict[int, Callable[[], object]] = {}
    monkeypatch.setattr(signals, "handle", handlers.__setitem__)
    supervisor = workers.WorkerProcesses(["-c", WORKER, str(tmp_path)], 1, os.environ, Systemd({}))
    running = asyncio.create_task(supervisor.run())
    try:
        await until((tmp_path / "ready").exists)
        handlers[signal.SIGTERM]()
        await until((tmp_path / "draining").exists)
        handlers[signal.SIGTERM]()
    finally:
        (tmp_path / "end").touch()
    assert await running == 0
    assert (tmp_path / "drained").exists() == is_repetition


SLOW_EXIT = """
import os, pathlib, sys, time
os.write(0, b'{"is_ready": true}\\n{"systemd": ["STATUS=leaving", "STOPPING=1"]}\\n{"is_exiting": true}\\n')
while not pathlib.Path(sys.argv[1], "end").exists():
    time.sleep(0.01)
"""


async def test_the_watchdog_is_fed_while_a_lone_worker_exits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signals, "handle", lambda number, callback: None)
    heard: list[str] = []
    systemd = Systemd({"NOTIFY_SOCKET": "@unused", "WATCHDOG_USEC": "20000"})
    monkeypatch.setattr(systemd, "notify", heard.append)
    running = asyncio.create_task(
        workers.WorkerProcesses(["-c", SLOW_EXIT, str(tmp_path)], None, os.environ, systemd).run()
    )
    try:
        await until(lambda: "READY=1" in heard and heard[heard.index("READY=1") :].count("WATCHDOG=1") > 8)
        assert "STATUS=leaving" in heard
        assert "STOPPING=1" not in heard, "the supervisor may yet start a successor"
    finally:
        (tmp_path / "end").touch()
    assert await running == 0
    assert "STOPPING=1" in heard
