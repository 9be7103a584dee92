"""Real processes in network namespaces, with the default timing: how soon all is back after each event on a LAN."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from tests import namespaces
from tests.namespaces import Host
from tests.servers import program

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]

START = 90.0
"""Seconds in which processes must have started, on a busy machine."""


class Lab:
    """The machines of one test."""

    def __init__(self, hosts: Sequence[Host], folder: Path, undo: contextlib.ExitStack) -> None:
        self.hosts = hosts
        self.addresses = [host.address for host in hosts]
        self.processes: list[subprocess.Popen[bytes]] = []
        self.folder = folder
        self._undo = undo
        subprocess.run([sys.executable, "-m", "ringcast", "secret", "new", "lab.secret"], cwd=folder, check=True)

    def run(self, number: int, *words: str, through: Sequence[str] = (), **variables: str) -> None:
        """Start Python on a machine, with its output in a file."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGCAST_")}
        environment |= {"XDG_DATA_HOME": str(self.folder / f"home-{number}"), **variables}
        output = self._undo.enter_context((self.folder / f"{number}.log").open("wb"))
        command = self.hosts[number].command(*through, sys.executable, "-u", *words)
        process = subprocess.Popen(
            command, cwd=self.folder, env=environment, stdout=output, stderr=output, process_group=0
        )
        self._undo.callback(process.wait)
        self._undo.callback(_end, process)
        self.processes.append(process)

    def start_all(self, split_brain: str) -> None:
        for number in range(len(self.hosts)):
            self.start(number, {"RINGCAST_SPLIT_BRAIN": split_brain})

    def start(self, number: int, variables: dict[str, str], through: Sequence[str] = ()) -> None:
        variables = variables | {"RINGCAST_LISTEN": "0.0.0.0:7400", "RINGCAST_SECRET_FILE": "lab.secret"}
        script = str(Path(__file__).with_name("machine.py"))
        self.run(number, script, f"{number}.json", str(number), through=through, **variables)

    def power_off(self, number: int) -> None:
        self.hosts[number].set_cable(is_in=False)  # first, so that nobody sees its connections close
        self.processes[number].kill()

    def set_address(self, number: int, address: str, prefix: int = 24) -> None:
        self.hosts[number].set_address(f"{address}/{prefix}")
        self.addresses[number] = address

    def output(self, number: int) -> str:
        return (self.folder / f"{number}.log").read_text()

    def serve_as_one(self, side: Sequence[int]) -> bool:
        """Return whether these machines are one cluster, in which all answers and each actor runs once."""
        files = [self.folder / f"{number}.json" for number in side]
        if not all(file.exists() for file in files):
            return False
        reports = [json.loads(file.read_text()) for file in files]
        members = sorted(f"{self.addresses[number]}:7400" for number in side)
        wanted = sorted(["child", "kept", "named", "pool", *(f"own {number}" for number in side)])
        return sorted(name for report in reports for name in report["runs"]) == wanted and all(
            report["answers"] and report["members"] == members and time.monotonic() - report["at"] < 1
            for report in reports
        )

    def within(self, seconds: float, what: str, condition: Callable[[], bool]) -> None:
        began = time.monotonic()
        while not condition():
            if time.monotonic() - began > seconds:
                logs = [self.output(number) for number in range(len(self.processes))]
                reports = [file.read_text() for file in sorted(self.folder.glob("*.json"))]
                pytest.fail("\n".join([f"not within {seconds:g} s: {what}", *reports, *logs]), pytrace=False)
            time.sleep(0.05)
        print(f"{time.monotonic() - began:.1f} s: {what}")

    def are_one_within(self, seconds: float, what: str) -> None:
        self.within(seconds, what, lambda: self.serve_as_one(range(len(self.hosts))))


def _end(process: subprocess.Popen[bytes]) -> None:
    """Kill a process with its children."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


@contextlib.contextmanager
def machines(count: int, folder: Path) -> Iterator[Lab]:
    program("ip")
    if why := namespaces.why_not():
        pytest.skip(why)
    with namespaces.lan(count) as hosts, contextlib.ExitStack() as undo:
        yield Lab(hosts, folder, undo)


@pytest.mark.alone
def test_two_machines_go_on_without_their_cable_and_without_each_other(tmp_path: Path) -> None:
    with machines(2, tmp_path) as lab:
        lab.start_all("continue")
        lab.are_one_within(START, "the start")
        lab.hosts[1].set_cable(is_in=False)
        lab.within(10, "both serve", lambda: lab.serve_as_one([0]) and lab.serve_as_one([1]))
        time.sleep(20)  # until any backoff has grown
        lab.hosts[1].set_cable(is_in=True)
        lab.are_one_within(10, "the repair")
        lost = 0 if "child" in json.loads((tmp_path / "0.json").read_text())["runs"] else 1
        lab.power_off(lost)
        lab.within(10, "the survivor serves", lambda: lab.serve_as_one([1 - lost]))


@pytest.mark.alone
def test_a_driver_finishes_its_call_when_the_other_machine_loses_power(tmp_path: Path) -> None:
    log = tmp_path / "valve.log"
    log.touch()

    def events() -> list[str]:
        return log.read_text().splitlines()

    with machines(2, tmp_path) as lab:
        for number, bench in enumerate(["valve", "idle"]):
            lab.run(number, str(Path(__file__).with_name("valve.py")), bench)
        lab.within(START, "the valve is open", lambda: "open" in events())
        lab.power_off(1)
        lab.within(30, "the actor has restarted", lambda: events().count("enter") == 2)

    assert events() == ["enter", "open", "lease lost", "finally", "on_stop", "exit with WorkerLost", "enter"]


@pytest.mark.alone
@pytest.mark.parametrize(("count", "split_brain"), [(2, "majority"), (2, "continue"), (3, "majority"), (4, "majority")])
def test_all_is_back_after_a_late_switch_and_new_addresses(tmp_path: Path, count: int, split_brain: str) -> None:
    with machines(count, tmp_path) as lab:
        for host in lab.hosts:
            host.unplug()
        lab.start_all(split_brain)
        lab.within(START, "the start", lambda: all(lab.serve_as_one([number]) for number in range(count)))
        time.sleep(10)  # until the first questions of multicast discovery are over
        for host in lab.hosts:
            host.plug_in()
        lab.are_one_within(15, "the late switch")
        lab.set_address(0, "10.77.0.99")
        lab.are_one_within(15, "one new address")
        for number in range(count):
            lab.set_address(number, f"10.88.0.{number + 1}")
        lab.are_one_within(15, "a new router")


def test_machines_without_dhcp_meet(tmp_path: Path) -> None:
    with machines(2, tmp_path) as lab:
        for number in range(2):
            lab.set_address(number, f"169.254.7.{number + 1}", 16)
        lab.start_all("majority")
        lab.are_one_within(START, "the start")


def test_only_machines_that_may_serve_alone_start_before_their_router(tmp_path: Path) -> None:
    with machines(3, tmp_path) as lab:
        for number, split_brain in enumerate(["continue", "continue", "majority"]):
            subprocess.run(lab.hosts[number].command("ip", "address", "flush", "dev", "eth0"), check=True)
            lab.addresses[number] = "127.0.0.1"
            lab.start(number, {"RINGCAST_SPLIT_BRAIN": split_brain})
        lab.within(START, "two serve on the loopback", lambda: lab.serve_as_one([0]) and lab.serve_as_one([1]))
        assert lab.processes[2].wait(START) == 1
        assert "no address beyond the loopback" in lab.output(2)
        for number in range(2):
            lab.set_address(number, f"10.77.0.{number + 1}")
        lab.within(START, "they meet", lambda: lab.serve_as_one([0, 1]))


def test_both_logs_name_the_clock_of_a_board_that_is_days_behind(tmp_path: Path) -> None:
    days_behind = [program("faketime"), "-m", "--exclude-monotonic", "-f", "-3d"]
    with machines(2, tmp_path) as lab:
        lab.start(0, {})
        lab.start(1, {}, through=days_behind)
        lab.within(START, "both logs advise", lambda: all("Set the clocks" in lab.output(number) for number in (0, 1)))
        assert "same secret" not in lab.output(0) + lab.output(1)


@pytest.mark.smoke
def test_the_actor_of_the_readme_continues_its_count_on_the_survivor(tmp_path: Path) -> None:
    [source] = re.findall(r"```python\n(# lab\.py\n.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    (tmp_path / "lab.py").write_text(source)
    with machines(2, tmp_path) as lab:

        def ticks(number: int) -> int:
            return lab.output(number).count("tick on")

        lab.run(0, "lab.py")
        lab.within(START, "the first machine ticks", lambda: ticks(0) > 0)
        lab.run(1, "lab.py")
        lab.within(START, "the second machine joins", lambda: "node has joined" in lab.output(1))
        before = ticks(0)
        lab.within(START, "the first goes on", lambda: ticks(0) > before + 1)
        assert not ticks(1)
        lab.power_off(0)
        lab.within(START, "the survivor ticks", lambda: ticks(1) > 1)
        lost, survivor = ([int(count) for count in re.findall(r"tick on \S+ (\d+)", lab.output(one))] for one in (0, 1))
        assert survivor[0] - lost[-1] in (1, 2)  # the power may fail between a checkpoint and its line
        lab.processes[1].terminate()
        assert lab.processes[1].wait(START) == 0
        assert "node has left" in lab.output(1)
        assert "Traceback" not in lab.output(1)
