"""Describes the hardware and software of a run."""

import os
import platform
from importlib.metadata import version
from pathlib import Path


def machine() -> str:
    """Describe the hardware and software, without identifying the machine."""
    parts = [
        f"{platform.python_implementation()} {platform.python_version()}",
        *(f"{name} {version(name)}" for name in ("uvloop", "msgpack")),
        f"{platform.system()} {platform.machine()}",
        f"{os.cpu_count()} cores{_processor()}",
    ]
    return f"{', '.join(parts)}; load average {os.getloadavg()[0]:.1f}"


def _processor() -> str:
    path = Path("/proc/cpuinfo")
    lines = path.read_text().splitlines() if path.exists() else []
    return next((f" ({line.partition(':')[2].strip()})" for line in lines if line.startswith("model name")), "")
