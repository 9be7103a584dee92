"""SIGTERM for every process of a node, as Heroku sends it, and for one process alone."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import Node, WorkerLost
from ringcast.system import sigterm_guard
from ringcast.system.sigterm_guard import SigtermCase
from tests.unit.runtime.isolation.devices import is_running
from tests.unit.runtime.workers.applications import imported, node_for, result_of, times_warned, until

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such signal")

APPLICATION = """
import asyncio, ctypes, faulthandler, multiprocessing, os, pathlib, signal, subprocess, sys, time
from ringcast import Actor, current_job, job

FOLDER = pathlib.Path(__file__).parent

def note(*words):
    with open(FOLDER / "notes", "a") as notes:
        print(*words, file=notes)

def wait():
    while not (FOLDER / "end").exists():
        time.sleep(0.02)

def begin(*others):
    note("began", os.getppid(), os.getpid(), *others)

@job
def work(how):
    if (FOLDER / "end").exists():
        return "again", current_job().attempt
    if how == "subprocess":
        child = subprocess.Popen(["sleep", "100"])
        begin(child.pid)
        raise subprocess.CalledProcessError(child.wait(), "sleep")
    if how == "own handler":
        signal.signal(signal.SIGTERM, lambda *_: note("handled"))
    if how == "polite handler" and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, lambda *_: note("handled"))
    if how == "chaining handler":
        def handle(*arguments):
            note("handled")
            if callable(previous):
                previous(*arguments)
        previous = signal.signal(signal.SIGTERM, handle)
    if how == "exiting handler":
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    if how == "default action":
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    if how == "restored handler":
        signal.signal(signal.SIGTERM, signal.signal(signal.SIGTERM, signal.SIG_IGN))
    begin()
    if how == "interpreter lock":
        ctypes.PyDLL(None).read(os.pipe()[0], ctypes.create_string_buffer(1), 1)
    wait()
    return "first", current_job().attempt

@job(timeout=3)
def hang_once():
    if not (FOLDER / "end").exists():
        begin()
        time.sleep(100)

@job(timeout=30)
def lose_subprocess():
    subprocess.run("kill $$", shell=True, check=True)

@job
def at_once(how):
    if how == "kill":
        os.kill(os.getpid(), signal.SIGTERM)
    if how == "fail":
        note("failed")
        raise KeyError
    if how == "faulthandler":
        faulthandler.register(signal.SIGTERM, open(FOLDER / "stacks", "w"))
    if how == "asyncio":
        async def main():
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, print)
        asyncio.run(main())
    return os.getpid()

@job
def end_native_fork():
    library = ctypes.PyDLL(None)
    helper = library.fork()  # This skips Python's hooks.
    if helper == 0:
        for _ in range(60):
            library.sleep(1)
        library._exit(0)
    os.kill(helper, signal.SIGTERM)
    _, status = os.waitpid(helper, 0)
    time.sleep(2)  # A worker whose signal was meant for it alone is killed after a second.
    return os.WIFSIGNALED(status)

@job
def end_children():
    context = multiprocessing.get_context("fork")
    children = [context.Process(target=time.sleep, args=(100,)) for _ in range(5)]
    for child in children:
        child.start()
        child.terminate()
    for child in children:
        child.join()
    with context.Pool(2) as pool:
        pool.map_async(time.sleep, [100, 100])
    program = subprocess.Popen(["sleep", "100"])
    program.terminate()
    time.sleep(1.5)  # None of that counts as this process's own signal.
    return {program.wait(), *(child.exitcode for child in children)}

class Driver:
    def __enter__(self):
        begin()
    def __exit__(self, *error):
        note("exited")
    def pid(self):
        return os.getpid()
    def restore_handler(self):
        previous = signal.signal(signal.SIGTERM, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, previous)
        return previous is signal.SIG_DFL

class Station(Actor):
    async def on_start(self):
        self.driver = await self.context.isolate(Driver)
    async def pid(self) -> int:
        return await self.driver.call(Driver.pid)
    async def restore_handler(self) -> bool:
        return await self.driver.call(Driver.restore_handler)

def task():
    begin()
    wait()
"""

RUNS_AGAIN = "after a SIGTERM"


class Worker:
    """A node of that application, which does not get the signals itself, and so begins no drain."""

    def __init__(self, node: Node, app: Any) -> None:
        self.node = node
        self.app = app

    def notes(self) -> list[str]:
        with contextlib.suppress(FileNotFoundError):
            return list((self.app.FOLDER / "notes").read_text().splitlines())
        return []

    async def pids(self) -> list[int]:
        """Return the ids of the server, the worker and its subprocess, once the first work has begun."""
        await until(self.notes)
        return [int(word) for word in self.notes()[0].split()[1:]]

    def end(self) -> None:
        (self.app.FOLDER / "end").touch()


@pytest.fixture
async def worker(tmp_path: Path) -> AsyncIterator[Worker]:
    with imported(tmp_path, APPLICATION) as app:
        async with node_for(app, drain_timeout=5) as node:
            yield Worker(node, app)


async def terminate(pids: list[int], pause: float = 0.0) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
        await asyncio.sleep(pause)


# ---- every process ----


@pytest.mark.slow
@pytest.mark.parametrize(("how", "order"), [("plain", 1), ("plain", -1), ("own handler", 1)])
async def test_a_job_goes_on_if_its_server_gets_the_signal_too(worker: Worker, how: str, order: int) -> None:
    run = await worker.node.enqueue(worker.app.work, how)
    await terminate((await worker.pids())[::order], pause=0.1)
    await asyncio.sleep(2.5)
    worker.end()
    assert await run.result() == ("first", 1)
    assert ("handled" in worker.notes()) == (how == "own handler")
    assert not times_warned(worker.node, RUNS_AGAIN)


@pytest.mark.parametrize(
    ("how", "order"),
    [
        ("subprocess", 1),
        pytest.param("subprocess", -1, marks=pytest.mark.slow),
        pytest.param("exiting handler", 1, marks=pytest.mark.slow),
        pytest.param("default action", -1, marks=pytest.mark.slow),
        pytest.param("restored handler", -1, marks=pytest.mark.slow),
    ],
)
async def test_a_job_that_fails_afterwards_runs_again_without_using_a_try(worker: Worker, how: str, order: int) -> None:
    run = await worker.node.enqueue(worker.app.work, how)
    await terminate((await worker.pids())[::order], pause=0.05)
    await until(lambda: times_warned(worker.node, RUNS_AGAIN))
    await until(lambda: sum(note.startswith("began") for note in worker.notes()) == 2)
    if how == "subprocess":  # Its second run has a new process, whose failure counts.
        await terminate([int(worker.notes()[-1].split()[-1])])
        with pytest.raises(Exception, match="SIGTERM"):
            await run.result()
    else:
        worker.end()
        assert await run.result() == ("first", 1)
    assert times_warned(worker.node, RUNS_AGAIN) == 1


@pytest.mark.slow
async def test_a_timeout_afterwards_uses_no_try_either(tmp_path: Path) -> None:
    with imported(tmp_path, APPLICATION) as app:
        async with node_for(app) as node:
            worker = Worker(node, app)
            run = await node.enqueue(app.hang_once)
            await terminate(await worker.pids())
            worker.end()
            assert await run.result() is None


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows pending signals")
async def test_a_suspended_job_goes_on_although_it_takes_its_signal_late(worker: Worker) -> None:
    run = await worker.node.enqueue(worker.app.work, "plain")
    server, pid = await worker.pids()
    os.kill(pid, signal.SIGSTOP)
    await asyncio.sleep(0.5)
    await terminate([server, pid])
    await asyncio.sleep(3)
    os.kill(pid, signal.SIGCONT)
    worker.end()
    assert await run.result() == ("first", 1)


@pytest.mark.slow
async def test_an_isolated_object_goes_on_and_exits_in_the_drain(worker: Worker) -> None:
    station = worker.node.ref(worker.app.Station, 1)
    pid = await station.pid()
    await terminate(await worker.pids())
    await asyncio.sleep(2.5)
    assert await station.pid() == pid
    await worker.node.leave()
    assert worker.notes()[-1] == "exited"


@pytest.mark.slow
async def test_an_isolated_object_finds_the_default_action_and_goes_on_after_restoring_it(worker: Worker) -> None:
    station = worker.node.ref(worker.app.Station, 1)
    pid = await station.pid()
    assert await station.restore_handler()
    await terminate(await worker.pids())
    await asyncio.sleep(2.5)  # A process that is not spared is ended after about a second.
    assert await station.pid() == pid


# ---- one process ----


@pytest.mark.slow
async def test_a_signal_for_a_tasks_process_alone_ends_it(worker: Worker) -> None:
    result = asyncio.ensure_future(worker.node.tasks(retries=0).submit(worker.app.task))
    _, pid = await worker.pids()
    await terminate([pid])
    with pytest.raises(WorkerLost, match="SIGTERM"):
        await result


@pytest.mark.slow
@pytest.mark.parametrize("how", ["plain", "interpreter lock", "default action", "restored handler"])
async def test_a_signal_for_the_process_alone_ends_it(worker: Worker, how: str) -> None:
    run = await worker.node.enqueue(worker.app.work, how)
    _, pid = await worker.pids()
    await terminate([pid], pause=0.1)
    worker.end()  # too late
    with pytest.raises(WorkerLost, match=r"killed by signal 15 \(SIGTERM\)"):
        await run.result()


@pytest.mark.slow
@pytest.mark.parametrize("earlier", [1, 2], ids=["server", "both"])
async def test_a_later_signal_for_the_process_alone_still_ends_it(worker: Worker, earlier: int) -> None:
    run = await worker.node.enqueue(worker.app.work, "plain")
    server, pid = await worker.pids()
    await terminate([server, pid][:earlier])
    await asyncio.sleep(4)
    assert is_running(pid)
    await terminate([pid])
    with pytest.raises(WorkerLost, match="SIGTERM"):
        await run.result()


@pytest.mark.slow
@pytest.mark.parametrize("how", ["own handler", "polite handler", "chaining handler"])
async def test_a_jobs_own_handler_decides_by_itself(worker: Worker, how: str) -> None:
    run = await worker.node.enqueue(worker.app.work, how)
    await terminate((await worker.pids())[1:], pause=2)
    worker.end()
    assert await run.result() == ("first", 1)
    assert "handled" in worker.notes()


@pytest.mark.slow
async def test_a_handler_that_is_not_in_python_stays_for_later_jobs(worker: Worker) -> None:
    await result_of(worker.node, worker.app.at_once, "faulthandler")
    run = await worker.node.enqueue(worker.app.work, "plain")
    await terminate((await worker.pids())[1:], pause=2)
    worker.end()
    assert await run.result() == ("first", 1)
    assert "most recent call first" in (worker.app.FOLDER / "stacks").read_text()


@pytest.mark.slow
async def test_an_isolated_object_alone_is_ended(worker: Worker) -> None:
    pid = await worker.node.ref(worker.app.Station, 1).pid()
    await terminate([pid])
    await until(lambda: not is_running(pid))
    assert "exited" not in worker.notes()


@pytest.mark.slow
async def test_the_wait_for_the_servers_signal_does_not_turn_an_error_into_a_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sigterm_guard, "TOGETHER_SECONDS", 40)
    with imported(tmp_path, APPLICATION) as app:
        async with node_for(app) as node:
            with pytest.raises(subprocess.CalledProcessError):
                await result_of(node, app.lose_subprocess)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux names the sender of a report")
async def test_the_signal_for_a_fork_in_c_ends_that_fork_and_not_its_job(worker: Worker) -> None:
    assert await result_of(worker.node, worker.app.end_native_fork)


@pytest.mark.slow
async def test_the_neighbouring_cases_are_unchanged(worker: Worker) -> None:
    node, app = worker.node, worker.app
    assert await result_of(node, app.end_children) == {-signal.SIGTERM}
    with pytest.raises(WorkerLost, match="SIGTERM"):
        await result_of(node, app.at_once, "kill")

    # The next job is not given to an idle process that is about to be killed.
    pid = await result_of(node, app.at_once, "return")
    await terminate([pid], pause=0.3)
    assert await result_of(node, app.at_once, "return") != pid

    with pytest.raises(KeyError):
        await result_of(node, app.at_once, "fail")
    assert worker.notes() == ["failed"]


@pytest.mark.slow
async def test_an_earlier_job_that_has_reset_the_handler_does_not_expose_the_next(worker: Worker) -> None:
    pid = await result_of(worker.node, worker.app.at_once, "asyncio")
    run = await worker.node.enqueue(worker.app.work, "plain")
    assert (await worker.pids())[1] == pid
    await terminate(await worker.pids(), pause=0.2)
    worker.end()
    assert await run.result() == ("first", 1)


def test_an_ask_that_comes_long_after_its_traceback_is_no_second_signal() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        case = SigtermCase(ours, spared_until=0)
        case.on_received(b"Stack", now=10)
        assert case.deadline == 11
        case.on_server_signal(now=10.5)
        case.on_received(b"\0", now=100)
        assert theirs.recv(10) == b"\0"
        case.on_received(b"\0", now=200)
        assert case.deadline == 201


def test_an_ask_without_a_traceback_may_come_long_after_the_servers_signal() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        case = SigtermCase(ours, spared_until=0)
        case.on_server_signal(now=10)
        case.on_excuse_ended(is_signal_pending=False)
        case.on_received(b"\0", now=100)
        assert theirs.recv(10) == b"\0"
