"""Starts a benchmark's server process, which prints its address and exits with its parent."""

import os
import subprocess
import sys
import threading
from types import TracebackType
from typing import Self


class Child:
    """Runs ``python -m MODULE server`` until the block ends.

    Attributes:
        address: What the child gave to `ready`.
    """

    def __init__(self, module: str, *more: str) -> None:
        """Start the process. `more` holds arguments for the module."""
        command = [sys.executable, "-m", module, "server", *more]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._process.stdout
        self.address = self._process.stdout.readline().strip()
        if not self.address:
            raise RuntimeError("the server process ended before it was ready")

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, where: TracebackType | None
    ) -> None:
        with self._process as process:
            assert process.stdin
            process.stdin.close()
            try:
                process.wait(5)
            except subprocess.TimeoutExpired:
                process.kill()


def ready(address: str) -> None:
    """Send the address to the parent, and exit when the parent closes stdin. Called in the child."""

    def watch() -> None:
        sys.stdin.read()
        os._exit(0)

    print(address, flush=True)
    threading.Thread(target=watch, daemon=True).start()
