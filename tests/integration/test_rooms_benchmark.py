"""The benchmarks of live rooms run, in a small form and without the libraries that they compare with."""

import subprocess
import sys

import pytest

from tests.servers import program

pytestmark = pytest.mark.slow


def table_of(*arguments: str) -> list[list[str]]:
    """Return the cells of each row below the table's heading."""
    command = [sys.executable, "-m", "benchmarks.rooms", *arguments, "--rounds", "1", "--scale", "0.02"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=240, check=True)
    return [line.strip("| ").split(" | ") for line in done.stdout.splitlines() if line.startswith("|")][2:]


def test_deliveries_are_measured() -> None:
    program("redis-server")
    rows = table_of("deliveries", "--systems", "redis", "topic", "follow")
    assert [row[0] for row in rows] == ["One room of 20", "20 rooms of 5"]
    assert all(len(row) == 4 and all(map(str.isdigit, row[1:])) for row in rows)


def test_every_reader_of_a_presence_gets_every_entry() -> None:
    assert [row[1] for row in table_of("presence")] == ["60", "600", "25", "400"]
