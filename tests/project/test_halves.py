"""The two halves of the slow tests together leave no test out."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.halves import ON_EVERY_PYTHON, SHARED_BY_THREADS

ROOT = Path(__file__).parents[2]


def test_the_listed_paths_exist() -> None:
    assert [path for path in ON_EVERY_PYTHON + SHARED_BY_THREADS if not (ROOT / path).exists()] == []


@pytest.mark.slow
def test_a_divided_test_is_in_one_half_and_any_other_in_both() -> None:
    divided = "tests/simulation/test_slow_release.py"
    undivided = "tests/unit/interpreter/test_awaiting.py"

    def collect(*options: str) -> set[str]:
        command = [sys.executable, "-m", "pytest", "--collect-only", "-q", divided, undivided, *options]
        output = subprocess.check_output(command, cwd=ROOT, text=True)
        return {line for line in output.splitlines() if "::" in line}

    everything = collect()
    first = collect("--half=1")
    second = collect("--half=2")
    assert first != second
    assert first | second == everything
    assert first & second == {test for test in everything if test.startswith(undivided)}
