"""The benchmarks run in one and in two processes, and report anything that they cannot measure."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.calls.peers import ROOT
from benchmarks.harness.page import section
from benchmarks.report import compute, streams
from benchmarks.report.command import FURTHER_RESULTS
from benchmarks.report.headlines import PAGE
from tests import namespaces, servers

pytestmark = pytest.mark.slow

TIMEOUT = 240
"""Seconds after which a benchmark counts as hung, even on a busy machine."""


def command(*args: str, **more: str) -> subprocess.CompletedProcess[str]:
    whole = [sys.executable, "-m", "benchmarks", *args]
    return subprocess.run(whole, capture_output=True, text=True, timeout=TIMEOUT, env=os.environ | more)


def verdicts(*rows: str, **more: str) -> tuple[dict[str, str], str]:
    """Return the last cell of each row that a short run of ``calls`` prints, and all of its output."""
    done = command("calls", *rows, "--rounds", "1", "--scale", "0.01", **more)
    assert done.returncode == 0, done.stderr
    lines = done.stdout.partition("\n\n")[0].splitlines()[1:]
    return {line.split()[0]: line.rpartition("  ")[2] for line in lines}, done.stdout


def is_measured(last_cell: str) -> bool:
    """Return whether a row ends with a verdict, or without a goal with its ratio."""
    return last_cell in ("yes", "NO") or float(last_cell) > 0


def test_every_kind_of_call_is_measured() -> None:
    options = ("keyword", "using", "timeout", "read_only", "second", "model")
    rows = [f"{setting}-{option}" for setting in ("local", "remote") for option in options]
    rows += ["local-suspends", "remote-hooked", "remote-hooked-single", "streams"]
    found, _ = verdicts(*rows)
    assert sorted(found) == sorted(rows)
    assert all(map(is_measured, found.values()))


def test_the_plain_call_is_compared_with_the_earlier_commit() -> None:
    found, output = verdicts("local-plain")
    if "not in this checkout's history" in output:
        pytest.skip("a shallow clone")
    assert is_measured(found["local-plain"])


def test_the_web_route_is_measured_in_each_of_its_ways() -> None:
    servers.program("postgres")
    found, _ = verdicts("web-many")
    assert list(found) == ["web-many", "web-many-elsewhere", "web-many-update"]
    assert all(map(is_measured, found.values()))


def test_a_peer_that_is_not_here_is_named_with_the_reason(tmp_path: Path) -> None:
    found, output = verdicts("peers-here", PEERS_HOME=str(tmp_path))
    assert found == {"peers-here": "not measured"}
    assert "casty was left out: it is not installed; run `python -m benchmarks peers`." in output


def test_a_peer_that_fails_fails_the_run(tmp_path: Path) -> None:
    python = tmp_path / "casty" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.write_text("#!/bin/sh\nexit 1\n")
    python.chmod(0o755)
    done = command("peers-here", "--rounds", "1", PEERS_HOME=str(tmp_path))
    assert done.returncode == 1
    assert "The local rows failed: calls.with_casty ended" in done.stdout


def test_an_unknown_row_is_refused_with_the_valid_names() -> None:
    done = command("L9")
    assert done.returncode == 2
    assert "no such row: L9; there are web-hot " in done.stderr


def saved(*rows: str, **more: str) -> tuple[list[str], subprocess.CompletedProcess[str]]:
    """Return the last cell of each row that a short run of ``durable`` prints, and the run."""
    servers.program("postgres")
    done = command("durable", *rows, "--quick", **more)
    return [line.split("|")[-2].strip() for line in done.stdout.splitlines() if line.startswith("|")][2:], done


def test_saved_calls_are_measured_beside_sql_at_a_distance_and_from_a_client() -> None:
    found, done = saved("many-far", "client")
    assert done.returncode == 0, done.stderr
    assert len(found) == 2
    assert all(float(ratio) > 0 for ratio in found)


def test_an_ordinary_state_is_measured_without_casty_too(tmp_path: Path) -> None:
    servers.program("postgres")
    done = command("state", "--quick", PEERS_HOME=str(tmp_path))
    assert done.returncode == 0, done.stderr
    verdicts = "× the time", "× the rate", "× the bytes", "not measured"
    assert [done.stdout.count(text) for text in verdicts] == [4, 6, 2, 2]
    assert done.stderr.count(" goal ") == 4


def test_a_saved_row_that_fails_leaves_the_others_measured(tmp_path: Path) -> None:
    python = tmp_path / "casty" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.write_text('#!/bin/sh\ntest "$1" = -c\n')
    python.chmod(0o755)
    found, done = saved("new", "model", PEERS_HOME=str(tmp_path))
    assert done.returncode == 1
    assert float(found[0]) > 0
    assert found[1:] == ["failed"]
    assert "model failed: calls.with_casty ended" in " ".join(done.stdout.split())


def test_a_command_that_runs_apart_sees_only_the_loopback() -> None:
    program = (
        "import psutil, sys; from tests.namespaces import is_apart; "
        "up = [name for name, one in psutil.net_if_stats().items() if one.isup]; "
        "sys.exit(7 + (up != ['lo'] or not is_apart()))"
    )
    code = namespaces.run_apart([sys.executable, "-c", program])
    if code is None:
        pytest.skip("namespaces cannot be made here")
    assert code == 7
    assert not namespaces.is_apart()


def test_start_up_is_measured_against_its_targets() -> None:
    done = command("startup", "--rounds", "1")
    assert done.returncode in (0, 1), done.stderr
    assert "| a second node, until both have it in their view |" in done.stdout
    assert "by package: ringcast" in done.stdout


def test_overload_accounts_for_every_message() -> None:
    done = command("overload", "slow receivers, told", "--seconds", "0.5")
    assert done.returncode in (0, 1), done.stderr
    rows = [line.split(" | ") for line in done.stdout.splitlines() if line.startswith("| slow receivers, told")]
    assert [row[1].split(" x ")[0] for row in rows] == ["0.5", "1", "2", "5"]
    assert [row[7] for row in rows] == ["0"] * 4, "silent"


def test_scale_draws_its_curves(tmp_path: Path) -> None:
    page = tmp_path / "bench.md"
    done = command("scale", "members", "--sizes", "2,3", "--page", str(page))
    assert done.returncode == 0, done.stderr
    assert "![members](pictures/members.svg)" in page.read_text()
    assert (tmp_path / "pictures" / "members-traffic.svg").read_text().startswith("<svg ")
    for part, sizes in (("join", "200"), ("actors", "200,400"), ("simulated", "3,4")):
        done = command("scale", part, "--sizes", sizes)
        assert done.returncode == 0, done.stderr


def test_the_page_keeps_a_table_that_fails_and_gets_the_next_one(tmp_path: Path) -> None:
    if namespaces.run_apart(["true"]) is None:
        pytest.skip("namespaces cannot be made here")
    # An environment with the right Python, but without the peer's server.
    python = tmp_path / "restate" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.symlink_to(sys.executable)
    done = command("page", "restate", "checkpoints", "--quick", "--output", str(tmp_path), PEERS_HOME=str(tmp_path))
    assert done.returncode == 1, done.stderr
    before, after = ((root / PAGE).read_text(encoding="utf-8") for root in (ROOT, tmp_path))
    assert section(after, "restate") == section(before, "restate")
    written = section((tmp_path / FURTHER_RESULTS).read_text(encoding="utf-8"), "checkpoints")
    assert written.count("× |") == 1
    assert "page checkpoints --quick`: ringcast " in written


def test_the_table_of_tasks_compares_each_row_with_both_alternatives(tmp_path: Path) -> None:
    if namespaces.run_apart(["true"]) is None:
        pytest.skip("namespaces cannot be made here")
    done = command("page", "tasks", "--quick", "--output", str(tmp_path))
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("×)") == 8


def test_each_row_of_the_comparison_with_ray_runs_on_ringcast() -> None:
    assert compute.microseconds_of("ringcast", is_quick=True).keys() == {workload for _, workload, _ in compute.ROWS}


def test_the_table_of_interfaces_times_each_value_through_each(tmp_path: Path) -> None:
    if namespaces.run_apart(["true"]) is None:
        pytest.skip("namespaces cannot be made here")
    done = command("page", "interfaces", "--quick", "--output", str(tmp_path))
    assert done.returncode == 0, done.stderr
    assert len(re.findall(r"\d [µm]?s \|", done.stdout)) == 6 * 3


@pytest.mark.parametrize("system", ["ringcast", "sql"])
def test_a_stream_consumer_reaches_the_expected_results(system: str) -> None:
    """The consumer's process fails if its states or windows are wrong."""
    servers.program("postgres")
    assert streams._microseconds_per_event(system, keys=20, count=400) > 0


def test_a_small_cluster_gets_through_all_steps() -> None:
    done = command("cluster", "4", "--quick")
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("| Real nodes | 4 |")
    assert "| A pod is replaced" in done.stdout


@pytest.mark.parametrize("load", ["jobs", "durable_tells"])
def test_a_services_requests_are_timed_beside_background_work(load: str) -> None:
    program = f"from benchmarks.overload.host import measure; print(measure({load!r}, 200, 5).per_second)"
    assert float(subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, timeout=120)) > 0


def test_the_protocols_traffic_is_counted() -> None:
    done = command("protocol", "30")
    assert done.returncode == 0, done.stderr
    rows = dict(line.strip("| ").split(" | ") for line in done.stdout.splitlines())
    # Each peer sends a renewal, a hand-off report and an acknowledgement. The voters also answer the ballot.
    assert 3 * 29 <= int(rows["Messages that this voter receives"]) < 4 * 29


def test_a_borrowed_store_is_compared_with_a_nodes_own() -> None:
    words = [sys.executable, "-m", "benchmarks.borrowed_store", "--rounds", "1", "--scale", "0.01"]
    done = subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("its own file") == 3
