"""Tells which file system holds a folder.

References:
    Linux manual, proc_pid_mountinfo(5).
"""

import os
import re
from pathlib import Path, PurePosixPath
from typing import NamedTuple

_MOUNTS = Path("/proc/self/mountinfo")


class Mount(NamedTuple):
    """A mounted file system.

    Attributes:
        point: Where it is mounted.
        kind: Its type, such as ``ext4``.
        source: Which of its folders is mounted there.
    """

    point: str
    kind: str
    source: str

    @property
    def is_container_layer(self) -> bool:
        """Whether it is the writable layer over an image, which is discarded with its container."""
        return self.kind in ("overlay", "fuse.fuse-overlayfs", "aufs")

    @property
    def is_scratch(self) -> bool:
        """Whether it is in memory, or is a folder that Kubernetes deletes with its pod."""
        return self.kind in ("tmpfs", "ramfs") or "/kubernetes.io~empty-dir/" in self.source


def mount_of(folder: Path, mounts: Path = _MOUNTS) -> Mount | None:
    """Return the file system that holds a folder, or would if that existed. Off Linux, return None."""
    try:
        lines = os.fsdecode(mounts.read_bytes()).splitlines()
    except OSError:
        return None
    real = PurePosixPath(os.path.realpath(folder))
    found = None
    for line in lines:
        fields = line.split(" ")
        mount = Mount(_unescaped(fields[4]), fields[fields.index("-") + 1], fields[3])
        # Of two mounts at one point, the later hides the earlier.
        if real.is_relative_to(mount.point) and (found is None or len(mount.point) >= len(found.point)):
            found = mount
    return found


def _unescaped(text: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), text)
