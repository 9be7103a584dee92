"""On Windows, whose lack of Unix modules is imitated, applications can be imported and tested, but start no node."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

WINDOWS = """
import asyncio, signal, sys, click, pytest, structlog, zeroconf, zoneinfo
sys.modules.update(fcntl=None, resource=None, termios=None, tty=None)
del signal.SIGUSR1, signal.SIGCHLD
sys.platform = "win32"
sys.exit(pytest.main(["-q", "--capture=sys", "-p", "no:cacheprovider", "-p", "ringcast.pytest_plugin"]))
"""

TESTS = """
import pytest
from ringcast import *

class Cart(DurableActor[int]):
    async def add(self): ...

@pytest.mark.parametrize("make", [Node, Executor])
def test_refusal(make):
    with pytest.raises(ConfigError, match="Windows.*WSL"):
        make()
"""


@pytest.mark.slow
def test_tests_run_and_a_node_says_what_to_use_instead(tmp_path: Path) -> None:
    (tmp_path / "test_own.py").write_text(TESTS)
    env = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-c", WINDOWS]
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=60, check=False)
    assert "2 passed" in done.stdout, done.stdout + done.stderr
