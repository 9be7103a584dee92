"""Describes the hardware and software of a run, and what its servers have used."""

import os
import platform
from contextlib import suppress
from importlib.metadata import version
from pathlib import Path
from typing import Any, cast

import psutil


def machine() -> str:
    """Describe the hardware and software, without identifying the machine."""
    return f"{interpreter()}, {machine_without_interpreter()}"


def interpreter() -> str:
    return f"{platform.python_implementation()} {platform.python_version()}"


def machine_without_interpreter() -> str:
    parts = [
        *(f"{name} {version(name)}" for name in ("uvloop", "msgpack")),
        f"{platform.system()} {platform.machine()}",
        f"{os.cpu_count()} cores{_processor()}",
    ]
    return f"{', '.join(parts)}; load average {os.getloadavg()[0]:.1f}"


def seconds_used_by(server_pid: int) -> float:
    """Return the processor time of a server and of its children, also of those that have ended."""
    server = cast("Any", psutil).Process(server_pid)
    seconds = 0.0
    for process in (server, *server.children()):
        with suppress(cast("Any", psutil).NoSuchProcess):
            seconds += sum(process.cpu_times()[:4])
    return seconds


def _processor() -> str:
    path = Path("/proc/cpuinfo")
    lines = path.read_text().splitlines() if path.exists() else []
    return next((f" ({line.partition(':')[2].strip()})" for line in lines if line.startswith("model name")), "")
