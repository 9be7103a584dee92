"""`ringcast up` as a platform runs it: with signals to every process, and with ``preload_jobs`` and real libraries."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Generator
from pathlib import Path

import psutil
import pytest

from tests.integration.isolation.test_blocking_faults import until
from tests.integration.isolation.workshop import state_of

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="only Linux preloads")]

SECRET = os.urandom(32).hex()

START = """
import os, pathlib, sys, time
from ringcast import Every, job

IMPORTED_BY = os.getpid()
IS_SERVER = "serve" in " ".join(pathlib.Path("/proc/self/cmdline").read_text().split("\\0")[:3])

def note(name, text=""):
    with open(name, "a") as file:
        print(text, file=file)
"""


@contextlib.contextmanager
def worker(folder: Path, source: str, *options: str) -> Generator[subprocess.Popen[bytes]]:
    (folder / "shop.py").write_text(START + source)
    variables = {
        "RINGCAST_SECRET": SECRET,
        "RINGCAST_CLUSTER": "whole",
        "RINGCAST_DISCOVERY": "none",
        "RINGCAST_LISTEN": "127.0.0.1:0",
        "RINGCAST_STORE": f"sqlite:///{folder}/store.db",
    }
    command = [sys.executable, "-m", "ringcast", "up", "shop", *options]
    with (
        (folder / "log").open("w") as log,
        subprocess.Popen(command, cwd=folder, env=os.environ | variables, stdout=log, stderr=log) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


def lines(path: Path) -> list[str]:
    return path.read_text().splitlines() if path.exists() else []


def stop_every_process(process: subprocess.Popen[bytes]) -> None:
    top = psutil.Process(process.pid)
    for member in [top, *top.children(recursive=True)]:
        with contextlib.suppress(psutil.NoSuchProcess):
            member.send_signal(signal.SIGTERM)
        time.sleep(0.1)
    assert process.wait(60) == 0


@pytest.mark.parametrize("options", [(), ("--workers", "1"), ("--config", "preload_jobs=true")], ids=" ".join)
def test_a_job_finishes_in_the_drain_after_a_signal_to_every_process(tmp_path: Path, options: tuple[str, ...]) -> None:
    source = "@job(schedule=Every(1))\ndef export():\n    note('began')\n    time.sleep(4)\n    note('ended')\n"
    with worker(tmp_path, source, *options) as process:
        until(lambda: lines(tmp_path / "began"))
        stop_every_process(process)
    assert len(lines(tmp_path / "ended")) == len(lines(tmp_path / "began")) == 1


def test_a_job_whose_subprocess_dies_in_the_drain_starts_again_after_the_restart(tmp_path: Path) -> None:
    source = """
import subprocess
from ringcast import current_job

@job(schedule=Every(1))
def export():
    child = subprocess.Popen(["sleep", "100"])
    note("began", f"{current_job().id} {current_job().attempt}")
    assert child.wait() == 0
"""
    with worker(tmp_path, source, "--config", "drain_timeout=300") as process:
        until(lambda: lines(tmp_path / "began"))
        stop_every_process(process)
    [first] = lines(tmp_path / "began")
    with worker(tmp_path, source):
        until(lambda: len(lines(tmp_path / "began")) > 1)
    assert lines(tmp_path / "began") == [first, first]


def test_a_server_whose_import_hangs_ends_with_its_killed_node(tmp_path: Path) -> None:
    source = """
if IS_SERVER:
    note("server", os.getpid())
    sum(range(10**15))  # This keeps the interpreter lock.

@job(schedule=Every(1))
def export(): ...
"""
    with worker(tmp_path, source, "--config", "preload_jobs=true") as process:
        until(lambda: lines(tmp_path / "server"))
        process.kill()
    until(lambda: state_of(int(lines(tmp_path / "server")[0])) == "gone")


def test_sentry_works_in_a_fork(tmp_path: Path) -> None:
    source = """
import sentry_sdk

class ToFile(sentry_sdk.transport.HttpTransport):
    def _send_envelope(self, envelope):  # in the transport's thread
        if event := envelope.get_event():
            note("events", event["message"])

sentry_sdk.init("http://key@127.0.0.1:9/1", transport=ToFile, auto_enabling_integrations=False)

@job(schedule=Every(1))
def export():
    sentry_sdk.capture_message(f"preloaded: {IMPORTED_BY == os.getppid()}")
"""
    with worker(tmp_path, source, "--config", "preload_jobs=true"):
        until(lambda: lines(tmp_path / "events"))
    assert lines(tmp_path / "events")[0] == "preloaded: True"


def test_an_exporter_with_a_thread_works_as_without_the_option_and_doctor_says_why(tmp_path: Path) -> None:
    source = """
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

provider = TracerProvider()
exporter = ConsoleSpanExporter(out=open("spans", "a"), formatter=lambda span: span.name + "\\n")
provider.add_span_processor(BatchSpanProcessor(exporter, schedule_delay_millis=50))

@job(schedule=Every(1))
def export():
    provider.get_tracer("shop").start_span(f"preloaded: {IMPORTED_BY == os.getppid()}").end()
"""
    with worker(tmp_path, source, "--config", "preload_jobs=true") as process:
        until(lambda: lines(tmp_path / "spans"))
        sockets = psutil.Process(process.pid).net_connections("tcp")
        [port] = {socket.laddr[-1] for socket in sockets if socket.status == psutil.CONN_LISTEN}
        options = ["--node", f"127.0.0.1:{port}", "--cluster", "whole", "--interface", "127.0.0.1", "--seconds", "0"]
        doctor = subprocess.run(
            [sys.executable, "-m", "ringcast", "doctor", *options],
            env=os.environ | {"RINGCAST_SECRET": SECRET, "COLUMNS": "500"},
            capture_output=True,
            text=True,
            check=False,
        )
    assert lines(tmp_path / "spans")[0] == "preloaded: False"
    assert "preload_jobs has no effect, because the jobs' imports have started a thread" in doctor.stdout
    assert sum("preload_jobs has no effect" in line for line in lines(tmp_path / "log")) == 1
