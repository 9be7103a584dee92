"""Jobs and isolated objects that crash or hang in five ways, crossed with six ways in which their work must end."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests import namespaces, servers
from tests.integration.isolation.workshop import CRASHES, HANGS, copies_in, state_of

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
FAULTS = (*CRASHES, *HANGS)


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


class WorkshopNode:
    def __init__(self, folder: Path, seeds: list[str], host: namespaces.Host | None) -> None:
        program = "from tests.integration.isolation.workshop import main; main()"
        command = [sys.executable, "-c", program, host.address if host else "127.0.0.1", *seeds]
        self.process = subprocess.Popen(
            host.command(*command) if host else command,
            cwd=folder,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.address = self.read()

    def send(self, *command: object) -> None:
        print(json.dumps(command), file=self.process.stdin, flush=True)

    def read(self) -> Any:
        assert self.process.stdout is not None
        return json.loads(self.process.stdout.readline())

    def ask(self, *command: object) -> Any:
        self.send(*command)
        return self.read()


class Workshop:
    """Nodes that share a folder. The first one gets the work that misbehaves."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.nodes: list[WorkshopNode] = []
        self.neighbours: dict[str, WorkshopNode] = {}
        subprocess.run([sys.executable, "-m", "ringcast", "secret", "new", "secret"], cwd=folder, check=True)

    def add(self, host: namespaces.Host | None = None) -> WorkshopNode:
        self.nodes.append(WorkshopNode(self.folder, [node.address for node in self.nodes], host))
        until(lambda: all(node.ask("members") == len(self.nodes) for node in self.nodes))
        return self.nodes[-1]

    def start_jobs(self, prefix: str = "job") -> list[str]:
        """Start a job for each fault, while there is only one node."""
        return self.start(self.nodes[0], "enqueue", [f"{prefix}-{fault}" for fault in FAULTS])

    def start_objects(self, prefix: str = "object") -> list[str]:
        node = self.nodes[0]
        return self.start(node, "call", [node.ask("local_key", f"{prefix}-{fault}") for fault in FAULTS])

    def start_neighbours(self, node: WorkshopNode) -> None:
        names = self.start(node, "call", [node.ask("local_key", "object-healthy")])
        if len(self.nodes) == 1:  # otherwise the job might run on the node that is lost
            names += self.start(node, "enqueue", ["job-healthy"])
        self.neighbours = dict.fromkeys(names, node)

    def start(self, node: WorkshopNode, command: str, names: list[str]) -> list[str]:
        for name in names:
            node.ask(command, name)
        until(lambda: all(map(self.copies, names)))
        return names

    def copies(self, name: str) -> list[dict[str, Any]]:
        return copies_in(self.folder / name)

    def states(self, names: list[str]) -> set[str]:
        """Return the states that the processes of the first copies have now."""
        return {state_of(pid) for name in names for pid in self.copies(name)[0]["pids"]}

    def crash(self) -> None:
        (self.folder / "crash").touch()

    def seen_by_replacements(self, names: list[str]) -> set[str]:
        """Wait for the second copies, and return the states in which they have found the first ones."""
        until(lambda: all(len(self.copies(name)) > 1 for name in names))
        return {state for name in names for state in self.copies(name)[1]["earlier"]}

    def check_neighbours(self) -> None:
        (self.folder / "finish").touch()
        for name, node in self.neighbours.items():
            assert (node.ask("outcome", name), len(self.copies(name))) == ("done", 1)

    def processes(self) -> list[psutil.Process]:
        """Return the nodes and all that they have started."""
        return [process for process in psutil.process_iter(["cwd"]) if process.info["cwd"] == str(self.folder)]


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Workshop]:
    (tmp_path / "shop").mkdir()
    shop = Workshop(tmp_path / "shop")
    try:
        yield shop
        shop.check_neighbours()
    finally:
        for node in shop.nodes:
            with node.process:
                node.process.kill()
    until(lambda: not shop.processes())


def hanging(names: list[str]) -> list[str]:
    return [name for name in names if name.split("-")[1] in HANGS]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows pending signals")
def test_a_suspended_process_does_not_count_as_running_while_it_is_killed() -> None:
    for _ in range(50):
        with subprocess.Popen(["sleep", "30"]) as process:
            assert state_of(process.pid) == "running"
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
            process.kill()
            assert state_of(process.pid) in ("dying", "gone")


@pytest.mark.smoke
def test_a_timeout(shop: Workshop) -> None:
    node = shop.add()
    shop.start_neighbours(node)
    shop.crash()
    jobs = shop.start_jobs("limited_job")
    objects = shop.start_objects("limited_object")
    assert [node.ask("outcome", name) for name in objects] == ["WorkerLost"] * 2 + ["CallTimeout"] * 3
    assert shop.states(objects) == {"gone"}
    node.ask("call_until_answered", objects)
    assert shop.seen_by_replacements(jobs + objects) == {"gone"}
    assert {node.ask("outcome", name) for name in jobs} == {"done"}


def test_a_cancellation(shop: Workshop) -> None:
    node = shop.add()
    shop.start_neighbours(node)
    jobs = shop.start_jobs()
    objects = shop.start_objects()
    for name in jobs + objects:
        node.ask("cancel", name)
    for name in jobs:
        assert node.ask("outcome", name) == "RunCancelled"
        assert shop.states([name]) == {"gone"}
    shop.crash()
    node.ask("call_until_answered", objects)
    assert shop.seen_by_replacements(objects) == {"gone"}
    assert [len(shop.copies(name)) for name in jobs] == [1] * len(jobs)


def test_a_join(shop: Workshop) -> None:
    shop.add()
    jobs = shop.start_jobs()
    objects = [name for number in range(4) for name in shop.start_objects(f"object{number}")]
    new = shop.add()
    shop.crash()
    moved = [name for name in objects if new.ask("is_local", name)]
    new.ask("call_until_answered", moved)
    assert shop.seen_by_replacements(moved + jobs[: len(CRASHES)]) == {"gone"}
    undisturbed = hanging([name for name in jobs + objects if name not in moved])
    assert shop.states(undisturbed) == {"running"}
    assert {len(shop.copies(name)) for name in undisturbed} == {1}


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["leave", "kill"])
def test_the_end_of_a_node(shop: Workshop, number: int) -> None:
    old = shop.add()
    jobs = shop.start_jobs()
    new = shop.add()
    objects = shop.start_objects()
    shop.start_neighbours(new)
    os.killpg(old.process.pid, number)
    shop.crash()
    new.ask("call_until_answered", objects)
    assert shop.seen_by_replacements(jobs + objects) == {"gone"}


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_to_the_whole_group_does_not_cut_the_drain_short(shop: Workshop, number: int) -> None:
    node = shop.add()
    names = shop.start(node, "enqueue", ["job-healthy"]) + shop.start(node, "call", ["object-healthy"])
    os.killpg(node.process.pid, number)
    (shop.folder / "finish").touch()
    assert node.process.wait() == 0
    assert all((shop.folder / f"{name}.finished").exists() for name in names)
    assert not shop.processes()


def test_a_partition(shop: Workshop) -> None:
    """Run this with ``-s`` to see the times."""
    servers.program("ip")
    if reason := namespaces.why_not():
        pytest.skip(reason)
    with namespaces.lan(3) as hosts:
        shop.add(hosts[0])
        jobs = shop.start_jobs()
        other, _ = map(shop.add, hosts[1:])
        objects = shop.start_objects()
        shop.start_neighbours(other)
        hung = hanging(jobs + objects)

        hosts[0].unplug()
        cut = time.monotonic()
        other.send("call_until_answered", objects)
        shop.crash()
        until(lambda: "running" not in shop.states(hung))
        suspended = time.monotonic() - cut
        until(lambda: shop.states(jobs + objects) == {"gone"})
        gone = time.monotonic() - cut
        other.read()

        assert "running" not in shop.seen_by_replacements(jobs + objects)
        replaced = min(shop.copies(name)[1]["began"] for name in hung) - cut
        print(f"suspended after {suspended:.1f} s, gone after {gone:.1f} s, first replaced after {replaced:.1f} s")
        shop.check_neighbours()


@pytest.mark.alone
def test_work_continues_after_a_late_renewal_of_the_lease(shop: Workshop) -> None:
    node = shop.add()
    jobs = shop.start(node, "enqueue", ["job-healthy"])
    other = shop.add()
    shop.start_neighbours(node)
    shop.neighbours[jobs[0]] = node
    other.process.send_signal(signal.SIGSTOP)  # one node of two is no majority
    until(lambda: shop.states(list(shop.neighbours)) == {"suspended"})
    other.process.send_signal(signal.SIGCONT)
    shop.check_neighbours()


@pytest.mark.alone
def test_suspended_processes_end_when_their_node_is_killed(shop: Workshop) -> None:
    node = shop.add()
    jobs = shop.start(node, "enqueue", ["job-subprocess"])
    other = shop.add()
    other.process.send_signal(signal.SIGSTOP)  # one node of two is no majority
    until(lambda: shop.states(jobs) == {"suspended"})
    node.process.kill()
    until(lambda: shop.states(jobs) == {"gone"})
