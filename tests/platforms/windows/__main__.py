"""Runs `steps` under Wine in a checkout without symbolic links: ``python -m tests.platforms.windows [STEP...]``."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.platforms.windows import checkout, wine

wine.install()
variables = {"WINDOWS_POSTGRESQL": "1", "WINDOWS_SECONDS": "2700", "PYTHONPATH": str(wine.ROOT)}
variables |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": wine.on_windows(wine.WHEELS)}  # Wine has only the loopback
with tempfile.TemporaryDirectory(prefix="ringcast-windows-") as name:
    plain = checkout.clone(checkout.repository(Path(name, "origin")), Path(name, "a checkout"))
    command = [
        sys.executable,
        "-P",
        "-m",
        "tests.platforms.windows.wine",
        "-m",
        "tests.platforms.windows.steps",
        *sys.argv[1:],
    ]
    sys.exit(subprocess.call(command, cwd=plain, env=os.environ | variables))
