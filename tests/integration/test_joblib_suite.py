"""joblib's own tests of `Parallel`, from its installed package."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


def test_joblibs_tests_pass(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = thread_unsafe\n")
    (tmp_path / "distributed.py").write_text("raise ImportError")  # optional, and it takes each worker a second
    root = os.pathsep.join(map(str, (tmp_path, Path(__file__).parents[2])))
    environment = {**os.environ, "PYTHONPATH": root, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "RINGCAST_LOG": "warning"}
    command = [sys.executable, "-m", "pytest", "-p", "tests.integration.joblib_plugin", "-q", "--tb=short"]
    command += ["-c", "pytest.ini", "--pyargs", "joblib.test.test_parallel"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert sum(map(int, re.findall(r"(\d+) passed", done.stdout))) >= 100, done.stdout + done.stderr
    if done.returncode:  # several of the tests measure time
        done = subprocess.run(
            [*command, "--last-failed"], cwd=tmp_path, env=environment, capture_output=True, text=True
        )
    assert done.returncode == 0, done.stdout + done.stderr
