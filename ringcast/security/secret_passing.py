"""Passes a secret to child processes through a private file instead of the environment.

A process's initial environment stays visible for its whole life, even after it unsets a variable. A file can be
restricted to the current user. Where possible the file is in memory, so it disappears even if this process is killed.
"""

from contextlib import AbstractContextManager
from pathlib import Path

from ringcast.system.private import temporary_file


def secret_file(secret: bytes) -> AbstractContextManager[Path]:
    """Write a secret to a private file and yield its path, which is valid until the context exits."""
    return temporary_file(secret, is_for_children=True)
