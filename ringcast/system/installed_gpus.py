"""Asks the machine which GPUs it has, without initializing CUDA in this process."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

ANSWER_SECONDS = 3.0
"""How long ``nvidia-smi`` may take."""

_LISTED = re.compile(r"^GPU (\d+):|\(UUID: ([^)\s]+)\)", re.MULTILINE)

_DRIVER_FILES = ("nvidia*", "kfd", "dri/renderD*", "dxg", "nvhost-gpu", "accel/*")
"""Under ``/dev``, the files of NVIDIA's, AMD's and other drivers, and of Windows' and Jetson's."""


def installed_gpus(root: Path = Path("/")) -> list[str] | None:
    """Return the numbers and UUIDs of the GPUs that this process could use, or None if there is no way to tell.

    This may block for `ANSWER_SECONDS`.
    """
    devices = root / "dev"
    # Other vendors' cards have the same numbers.
    if (program := shutil.which("nvidia-smi")) is not None and not (devices / "kfd").exists():
        try:
            answer = subprocess.run([program, "-L"], capture_output=True, timeout=ANSWER_SECONDS, check=False)
        except OSError, subprocess.TimeoutExpired:
            return None
        if listed := _LISTED.findall(answer.stdout.decode(errors="replace")):
            return [number or uuid for number, uuid in listed]
    if sys.platform == "linux" and not any(any(devices.glob(pattern)) for pattern in _DRIVER_FILES):
        return []
    return None
