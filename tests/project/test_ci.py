"""`.ci/full` resumes without skipping a stage that has not passed, and `.ci/search` reports what its seeds find."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
import tomllib
from collections import Counter
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.search import PYTEST, Generator, all_generators, search
from tests.swarm.switches import SWITCHES, drawn

ROOT = Path(__file__).parents[2]

SCRIPT = """
source .ci/stages.sh
stages=(step-a step-b step-c)
keep_results_in results
stage_step() {
  echo "$1" >>ran
  echo attempt >>"$passed_tests"
  if [ -e "kill-$1" ]; then kill -KILL $$; fi
  unless_passed mktemp "once-$1.XXXX"
  unless_passed test ! -e "fail-$1"
  echo "This line must not hide the failure."
}
run_named "$@"
resume step-c
"""

IMITATED_TOOLS = """
chrt() { :; }
need_extra() { :; }
need_programs() { :; }
PATH=$PWD/.venv/bin:$PATH
"""

IMITATED_PROGRAM = """#!/bin/sh
echo "${0##*/} $*" >>commands
! echo "$*" | grep -qf failing
"""

OVERLAPPING_WORK = r"""
source .ci/stages.sh
keep_results_in results
"$1" -c $'import time\nwhile time.process_time() < 0.6: pass' &
computing=$!
stage_idle() { tail --follow --pid="$computing" /dev/null; }
in_turn idle
"""

COSTLY_TESTS = r"""
import subprocess, sys, threading

def test_computes():
    subprocess.run([sys.executable, "-c", "import time\nwhile time.process_time() < 0.5: pass"])

def test_waits():
    threading.Event().wait(0.5)
"""

SEEDED_TESTS = """
import pytest
seeds = lambda *values: pytest.mark.parametrize("seed", values)

@seeds(0, *(pytest.param(seed) for seed in range(1, 9)), 77)
def test_generated(seed): ...

@seeds(1, 5, 6, 7)
def test_chosen(seed): ...

def test_plain(): ...

@pytest.mark.parametrize("seed", range(2))
def test_short(seed): ...
"""

UNSTEADY_TESTS = """
import pathlib, pytest
here = pathlib.Path(__file__).parent

@pytest.fixture
def phase(request):
    assert not (request.param == "setup" and (here / "broken").exists())
    yield request.param
    assert not (request.param == "teardown" and (here / "broken").exists())

@pytest.mark.parametrize("phase", ["before", "{phase}", "after"], indirect=True)
def test_fails_in(phase):
    assert not (phase == "call" and (here / "broken").exists())
"""


class Checkout:
    """A repository with three small stages, which files in it can make fail."""

    def __init__(self, root: Path) -> None:
        self.root = root
        shutil.copytree(ROOT / ".ci", root / ".ci")
        shutil.copy(ROOT / ".python-version", root)
        self.git("init")
        self.first_commit = self.commit("first")

    def git(self, *words: str) -> str:
        settings = ["-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
        return subprocess.check_output(["git", *settings, *words], cwd=self.root, text=True)

    def commit(self, *words: str) -> str:
        self.git("commit", "--allow-empty", "--message", *words)
        return self.git("rev-parse", "HEAD")[:8]

    def run(self, *stages: str, fault: str = "none") -> str:
        """Return the letters of the stages that ran."""
        (self.root / "ran").write_text("")
        (self.root / fault).touch()
        # At idle priority, the background stage would starve on a busy machine.
        script = "chrt() { :; }" + SCRIPT
        done = subprocess.run(["bash", "-c", script, "full", *stages], cwd=self.root, capture_output=True, text=True)
        (self.root / fault).unlink()
        assert (done.returncode == 0) == (fault == "none"), done.stdout + done.stderr
        return "".join(sorted((self.root / "ran").read_text().split()))


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    if sys.platform != "linux":
        pytest.skip("the scripts in .ci/ are for Debian")
    return Checkout(tmp_path)


@pytest.mark.parametrize("failing", "abc")
def test_after_a_fix_only_the_failed_stage_runs(checkout: Checkout, failing: str) -> None:
    assert checkout.run(fault=f"fail-{failing}") == "abc"
    fix = checkout.commit("fix")
    assert checkout.run() == failing
    report = (checkout.root / "results/report.txt").read_text()
    commits = dict(re.findall(r"step-(\w) +(\w+) .* passed", report))
    assert commits == dict.fromkeys("abc", checkout.first_commit) | {failing: fix}
    assert re.findall(r"step-(\w) +(\w+) .* FAILED", report) == [(failing, checkout.first_commit)]


def test_a_stage_is_not_charged_for_a_background_process_that_ends_meanwhile(checkout: Checkout) -> None:
    subprocess.run(["bash", "-c", OVERLAPPING_WORK, "full", sys.executable], cwd=checkout.root, check=True)
    _, user, system = (checkout.root / "results/idle.times").read_text().split()
    assert float(user) + float(system) < 0.5


def test_only_a_resumed_stage_keeps_its_passed_tests(checkout: Checkout) -> None:
    def attempts_after(*stages: str, fault: str = "fail-a") -> int:
        checkout.run(*stages, fault=fault)
        return (checkout.root / "results/step-a.passed").read_text().count("attempt")

    assert attempts_after() == 1
    assert attempts_after() == 2
    assert len(list(checkout.root.glob("once-a.*"))) == 1
    assert attempts_after("step-a") == 1
    checkout.commit("another branch", "--amend")
    assert attempts_after() == 1
    assert attempts_after(fault="none") == 2
    assert attempts_after() == 1


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 2])
def test_a_resumed_stage_repeats_the_files_that_had_a_failure(tmp_path: Path, workers: int) -> None:
    failing = dict.fromkeys(["setup", "call", "teardown"], 3)
    everything = failing | {"never": 3}
    for phase in everything:
        (tmp_path / f"test_{phase}.py").write_text(UNSTEADY_TESTS.format(phase=phase))

    def run() -> tuple[int, dict[str, int]]:
        """Return the exit code, and how many tests of each file ran."""
        command = [sys.executable, "-m", "pytest", "-p", "xdist", "-p", "tests.resuming", "-v", f"-n{workers}"]
        environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        command.append("--passed=passed")
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
        tests = set(re.findall(r"test_(\w+)\.py::test_fails_in\[(\w+)\]", done.stdout))
        return done.returncode, Counter(file for file, _ in tests)

    (tmp_path / "broken").touch()
    assert run() == (1, everything)
    assert run() == (1, failing)
    (tmp_path / "broken").unlink()
    assert run() == (0, failing)
    assert run() == (0, everything), "a run that has failed without a failed test must be repeated whole"


def test_a_named_stage_counts_unless_it_was_interrupted(checkout: Checkout) -> None:
    assert checkout.run("step-a", "step-b") == "ab"
    assert checkout.run("step-b", fault="kill-b") == "b"
    assert checkout.run() == "bc"


def test_a_complete_check_is_not_resumed(checkout: Checkout) -> None:
    assert checkout.run() == "abc"
    assert checkout.run() == "abc"


def test_results_from_another_branch_do_not_count(checkout: Checkout) -> None:
    assert checkout.run("step-a") == "a"
    checkout.commit("another", "--amend")
    assert checkout.run() == "abc"


def test_results_for_another_version_do_not_count(checkout: Checkout) -> None:
    assert checkout.run(fault="fail-c") == "abc"
    (checkout.root / "ringcast").mkdir()
    shutil.copy(ROOT / "ringcast/version.py", checkout.root / "ringcast")
    checkout.git("add", "ringcast")
    checkout.commit("set the version")
    assert checkout.run() == "abc"


def run_thorough(checkout: Checkout, failing: str = "nothing") -> str:
    """Run `.ci/full thorough` with programs that fail if their arguments contain a text. Return their command lines."""
    root = checkout.root
    if not (root / ".venv").exists():
        for folder in (".venv/bin", "ringcast", "actors", "discovery", "runtime"):
            (root / folder).mkdir(parents=True)
        for name in ("make", "python", "coverage"):
            (root / ".venv/bin" / name).write_text(IMITATED_PROGRAM)
            (root / ".venv/bin" / name).chmod(0o755)
        with (root / ".ci/stages.sh").open("a") as script:
            script.write(IMITATED_TOOLS)
    (root / "commands").write_text("")
    (root / "failing").write_text(failing)
    done = subprocess.run([".ci/full", "thorough"], cwd=root, capture_output=True, text=True)
    assert (done.returncode == 0) == (failing == "nothing"), done.stdout + done.stderr
    assert done.returncode == 0 or done.stdout.endswith("run: .ci/full thorough\n")
    return (root / "commands").read_text()


def test_the_thorough_check_resumes_and_then_starts_over(checkout: Checkout) -> None:
    everything = sorted(run_thorough(checkout, failing="pyright").splitlines())
    assert run_thorough(checkout) == "make pyright\n"
    assert sorted(run_thorough(checkout).splitlines()) == everything


def test_the_thorough_check_does_not_resume_that_of_another_day(checkout: Checkout) -> None:
    everything = sorted(run_thorough(checkout, failing="pyright").splitlines())
    yesterday = time.time() - 24 * 3600
    for file in (checkout.root / "build/thorough").iterdir():
        os.utime(file, (yesterday, yesterday))
    assert sorted(run_thorough(checkout).splitlines()) == everything


def test_coverage_is_resumed_only_for_the_same_source(checkout: Checkout) -> None:
    passed = checkout.root / "build/thorough/coverage.passed"
    assert "coverage erase" in run_thorough(checkout, failing="COVER=1")
    passed.touch()
    assert "coverage erase" not in run_thorough(checkout, failing="coverage-bounds")
    assert passed.exists()
    (checkout.root / "runtime/node.py").write_text("changed = True")
    assert "coverage erase" in run_thorough(checkout)
    assert not passed.exists()


def test_the_full_check_has_each_thorough_stage_once(checkout: Checkout) -> None:
    run_thorough(checkout)
    thorough = re.findall(r"^(\S+) .* passed$", (checkout.root / "build/thorough/report.txt").read_text(), re.MULTILINE)
    stages = subprocess.check_output([".ci/full", "--list"], cwd=checkout.root, text=True).split()
    assert "coverage" in thorough
    assert {stages.count(stage) for stage in thorough} == {1}


@pytest.mark.skipif(sys.platform != "linux", reason="the pins are for Linux")
def test_each_requirement_has_a_pin_that_it_allows() -> None:
    lines = (ROOT / ".ci/pins.txt").read_text("utf-8").splitlines()
    pins = dict(line.split("==") for line in lines if not line.startswith("#"))
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    extras = settings["project"]["optional-dependencies"]
    groups = [settings["build-system"]["requires"], settings["project"]["dependencies"], *extras.values()]
    for needed in (Requirement(line) for group in groups for line in group):
        if needed.name == "ringcast" or (needed.marker and not needed.marker.evaluate()):
            continue
        pin = pins.get(canonicalize_name(needed.name))
        assert pin is not None, f"{needed} has no pin: run .ci/renew-pins"
        assert needed.specifier.contains(pin, prereleases=True), f"{needed} excludes {pin}: run .ci/renew-pins"


def test_the_fixed_swarm_seeds_turn_each_switch_on_and_off() -> None:
    [(first, count)] = re.findall(r"make swarm SEED=(\d+) SEEDS=(\d+)", (ROOT / ".ci/full").read_text("utf-8"))
    mixtures = [drawn(int(first) + offset) for offset in range(int(count))]
    for switch in SWITCHES:
        assert {switch in mixture for mixture in mixtures} == {True, False}, switch


def test_the_search_has_every_program_that_takes_seeds() -> None:
    searched = {generator.arguments.split()[0] for generator in all_generators()}
    programs: set[str] = set()
    for file in ROOT.glob("tests/*/**/*.py"):
        if re.search(r'add_argument\("--first"|seed_runs\simport', file.read_text("utf-8")):
            module = ".".join(file.relative_to(ROOT).with_suffix("").parts)
            programs.add(module.removesuffix(".__main__"))
    assert "tests.swarm" in programs
    assert programs <= searched


def test_a_search_prints_a_failing_seed_and_continues(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    generators = [
        Generator("bad", "timeit -n 1 'raise ValueError({seed})'", weight=0),
        Generator("good", "timeit -n 1 {seed}", weight=0),
    ]
    assert search(generators, 100, 1, tmp_path) == 1
    output = capsys.readouterr().out
    [log] = tmp_path.iterdir()
    [seed] = re.findall(r"FAILED after .*ValueError\((\d+)\)", output)
    assert f"ValueError: {seed}" in log.read_text()
    assert "good: 1 passed" in output


@pytest.mark.slow
def test_a_search_ends_when_its_time_is_up(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    generators = [
        Generator("endless", "timeit 'import time; time.sleep(9999)'"),
        Generator("last", "timeit", weight=0),
    ]
    assert search(generators, 2, 1, tmp_path, grace=0) == 0
    output = capsys.readouterr().out
    assert "endless: 1 unfinished" in output
    assert "last: not reached" in output
    assert output.endswith(".ci/search MINUTES endless last\n")


@pytest.mark.slow
def test_long_checks_leave_a_process_to_fresh_seeds(tmp_path: Path) -> None:
    seeded = Generator("seeded", "timeit -n 1 {seed}")
    checks = [Generator(name, "timeit 'import time; time.sleep(9999)'", weight=0) for name in ("one", "other")]
    assert search([seeded, *checks], 5, 2, tmp_path, grace=0) == 0
    assert seeded.batches > 1
    assert sum(check.batches for check in checks) == 1


@pytest.mark.slow
def test_a_check_of_the_tools_fails_if_it_selects_no_test(tmp_path: Path) -> None:
    assert search([Generator("tools", f"{PYTEST} {tmp_path.as_posix()}", weight=0)], 600, 1, tmp_path) == 1


@pytest.mark.slow
def test_hypothesis_takes_fresh_seeds_on_a_ci_server() -> None:
    source = "import hypothesis, tests.conftest; assert not hypothesis.settings().derandomize"
    subprocess.run([sys.executable, "-c", source], cwd=ROOT, env=os.environ | {"CI": "true"}, check=True)


@pytest.mark.slow
def test_only_ranges_of_seeds_are_replaced(tmp_path: Path) -> None:
    (tmp_path / "test_seeded.py").write_text(SEEDED_TESTS)

    def collect(*options: str) -> list[str]:
        command = [sys.executable, "-m", "pytest", "-p", "tests.seeds", "--collect-only", "-q", str(tmp_path)]
        output = subprocess.check_output([*command, *options], cwd=ROOT, text=True)
        return re.findall(r"::test_(\S+)", output)

    others = [*(f"chosen[{seed}]" for seed in (1, 5, 6, 7)), "plain", "short[0]", "short[1]"]
    assert collect("--few-seeds") == [*(f"generated[{seed}]" for seed in (0, 1, 2, 77)), *others]
    assert collect("--first-seed=500", "--seed-count=2") == [
        "generated[500]",
        "generated[501]",
        "short[500]",
        "short[501]",
    ]


@pytest.mark.slow
def test_the_cpu_time_of_a_test_includes_its_processes(tmp_path: Path) -> None:
    (tmp_path / "test_costs.py").write_text(COSTLY_TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "tests.cpu_times", "--cpu-times=times"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, check=True)
    lines = [line.split() for line in (tmp_path / "times").read_text().splitlines()]
    seconds = {test.partition("::")[2]: float(figure) for figure, test in lines}
    assert seconds["test_waits"] < 0.4 < seconds["test_computes"]
