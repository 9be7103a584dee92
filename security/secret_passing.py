"""Passes a secret to child processes through a private file instead of the environment.

A process's initial environment stays visible for its whole life, even after it unsets a variable. A file can be
restricted to the current user. Where possible the file is in memory, so it disappears even if this process is killed.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .private import create_private

__all__ = ["secret_file"]


@contextmanager
def secret_file(secret: bytes) -> Iterator[Path]:
    """Write a secret to a private file and yield its path, which is valid until the context exits."""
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
