"""A secret on its way to processes that this one starts, which is not to stand in their environment.

Whoever may look at a process sees the environment that it was started with, for as long as it lives, whatever it takes
out of it. A file can be shown to this user alone. Where the system has files that are in memory only, it is one: it
ends with this process, however that ends.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .private import create_private

__all__ = ["handed"]


@contextmanager
def handed(secret: bytes) -> Iterator[Path]:
    """Lay a secret into a file that only this user can read; return its path, which is good until the end."""
    if hasattr(os, "memfd_create"):
        with os.fdopen(os.memfd_create("ringcast secret"), "wb") as file:
            os.fchmod(file.fileno(), 0o600)
            file.write(secret)
            file.flush()
            path = Path(f"/proc/{os.getpid()}/fd/{file.fileno()}")
            if os.access(path, os.R_OK):
                yield path
                return
    with tempfile.TemporaryDirectory(prefix="ringcast-") as folder:
        path = Path(folder) / "secret"
        create_private(path, secret.decode("utf-8", "surrogateescape"))
        yield path
