"""Finds the blocks of shared memory that a process has, by their names."""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path

_NAME = re.compile(r"ringcast-block-\w+")


def block_descriptors(pid: int | str = "self") -> set[str]:
    """Return the blocks that a process has open."""
    targets: list[str] = []
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            targets.append(os.readlink(descriptor))
    return set(_NAME.findall(" ".join(targets)))


def block_mappings(pid: int | str = "self") -> set[str]:
    """Return the blocks that a process has mapped."""
    return set(_NAME.findall(Path(f"/proc/{pid}/maps").read_text()))


def block_behind(address: int) -> str | None:
    """Return the block in which an address of this process lies, if any."""
    for line in Path("/proc/self/maps").read_text().splitlines():
        start, end = (int(number, 16) for number in line.split()[0].split("-"))
        if start <= address < end:
            return next(iter(_NAME.findall(line)), None)
    return None
