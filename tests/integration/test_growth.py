"""No cost per item grows with the number of items. Lines are counted, so a busy machine does not matter."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

QUADRATIC = """
from benchmarks.growth import work as growth
from benchmarks.growth.curves import CURVES, Curve

async def scan(size, measure):
    async with measure(size):
        for item in range(size):
            any(other == item for other in range(size))

async def burst(size, measure):
    async with measure(size):
        sum(1 for _ in range(100 * size))

CURVES.update(scan=Curve(scan), burst=Curve(burst, is_sliced=True))
raise SystemExit(growth.main(["--quick", "scan", "burst"]))
"""


def python(*arguments: str) -> subprocess.CompletedProcess[str]:
    env = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE_")}  # it traces, too
    env["RINGCAST_LOG"] = "critical"
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=900, env=env)


@pytest.mark.alone  # a store whose thread waits for a core answers in larger groups, which lengthens the longest step
def test_no_curve_bends() -> None:
    done = python("-m", "benchmarks", "growth", "--quick")
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_quadratic_scan_and_a_long_step_fail_the_check() -> None:
    done = python("-c", QUADRATIC)
    assert done.returncode == 1
    assert "BENDS" in done.stdout
    assert "BLOCKS THE LOOP" in done.stdout
