"""What a task prints and logs, and how it crashes, reaches its submitter."""

from __future__ import annotations

import asyncio
import contextvars
import logging
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest

from ringcast import Executor, Labels, Local, WorkerLost
from ringcast.runtime.workers.loop_output import captured
from ringcast.runtime.workers.output import BURST_BYTES, OutputAllowance
from tests.unit.runtime.tasks.machines import Machine, both_ways, machine

starting = both_ways()


@pytest.fixture(scope="module")
def far(tmp_path_factory: pytest.TempPathFactory, starting: None) -> Iterator[Machine]:
    with machine(tmp_path_factory.mktemp("far")) as made:
        yield made


@pytest.fixture(scope="module")
def pool(far: Machine) -> Iterator[Executor]:
    with far.executor(1, on=Labels(place="far"), retries=0) as executor:
        yield executor


def printed(capsys: pytest.CaptureFixture[str]) -> tuple[str, str]:
    """Return both streams without the log of this process's node, which warns when the machine is busy."""
    out, err = capsys.readouterr()
    return out, re.sub(r'(?m)^\{"node": .*\n', "", err)


def test_printed_lines_arrive_marked_before_the_result(
    pool: Executor, far: Machine, capsys: pytest.CaptureFixture[str]
) -> None:
    def talk() -> None:
        print("één\n")
        subprocess.run("echo of a command", shell=True, check=True)
        os.write(2, b"not text: \xff")

    pool.submit(talk).result()
    mark = f"[{far.node} on {socket.gethostname()}]"
    assert printed(capsys) == (f"{mark} één\n{mark} \n{mark} of a command\n", f"{mark} not text: \ufffd\n")
    pool.node.tasks(on=Local()).executor().submit(print, "as it is", end="").result()
    assert capsys.readouterr().out == "as it is"


def test_an_async_task_sends_its_own_lines_and_records_within_the_bound(
    pool: Executor, far: Machine, capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    async def talk() -> None:
        print("one", end=" ")
        await asyncio.to_thread(print, "line")
        print("unfinished \ud800", end="", file=sys.stderr)
        logger = logging.getLogger("shop.async")
        logger.addHandler(logging.NullHandler())
        logger.warning("%d left", 3)

    async def flood() -> None:
        for _ in range(3 * BURST_BYTES // 1000):
            print("x" * 999)

    _ = pool.submit(talk).result()
    mark = f"[{far.node} on {socket.gethostname()}]"
    assert printed(capsys) == (f"{mark} one line\n", f"{mark} unfinished ?\n")
    assert [record.getMessage() for record in caplog.records if record.name == "shop.async"] == [f"{mark} 3 left"]
    _ = pool.submit(flood).result()
    out, err = capsys.readouterr()
    assert len(out) < 1.5 * BURST_BYTES
    assert "were dropped" in err


def test_records_pass_through_the_submitters_levels_and_handlers(
    pool: Executor, far: Machine, caplog: pytest.LogCaptureFixture
) -> None:
    def log() -> None:
        logging.info("%d%% done", 50, extra={"order": 7})
        logging.getLogger("shop.db").debug("a query")
        try:
            raise KeyError("lost")
        except KeyError:
            logging.getLogger("shop").exception("failed")

    for levels, expected in (({}, ["failed"]), ({"": "INFO", "shop.db": "DEBUG"}, ["50% done", "a query", "failed"])):
        caplog.clear()
        for name, level in levels.items():
            caplog.set_level(level, name)
        pool.submit(log).result()
        assert caplog.messages == [f"[{far.node} on {socket.gethostname()}] {message}" for message in expected]
    assert (vars(caplog.records[0])["order"], caplog.records[0].funcName) == (7, "log")
    assert "KeyError: 'lost'" in caplog.text


def test_a_workers_own_logging_configuration_takes_effect(
    pool: Executor, caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
) -> None:
    def configure() -> None:
        logging.basicConfig(stream=sys.stdout, format="own: %(message)s", level=logging.INFO)

    with pool.node.tasks(on=Labels(place="far")).executor(initializer=configure) as executor:
        executor.submit(logging.info, "once").result()
    assert (capsys.readouterr().out.count("own: once"), caplog.messages) == (1, [])


def test_a_flood_is_cut_and_counted(pool: Executor, capsys: pytest.CaptureFixture[str]) -> None:
    with pool.node.tasks(on=Labels(place="far")).executor(max_tasks_per_child=1) as executor:
        assert executor.submit(lambda: sys.stdout.write("x" * 30 * BURST_BYTES)).result() == 30 * BURST_BYTES
    out, err = capsys.readouterr()
    assert BURST_BYTES / 2 < (kept := len(re.sub(r"(?m)^\[.*?\] |\n", "", out))) < 15 * BURST_BYTES
    assert kept + sum(map(int, re.findall(r"(\d+) bytes of a task's output were dropped", err))) == 30 * BURST_BYTES


def test_a_crash_comes_with_its_last_words_and_its_traceback(
    pool: Executor, capsys: pytest.CaptureFixture[str]
) -> None:
    def crash_here() -> None:
        print("about to crash")
        signal.raise_signal(signal.SIGABRT if sys.platform == "win32" else signal.SIGSEGV)

    how = "exit code 3" if sys.platform == "win32" else "SIGSEGV"
    with pytest.raises(WorkerLost, match=rf"(?s){how}.*retries=0\n.*test_output.py\", line \d+ in crash_here"):
        pool.submit(crash_here).result()
    assert "about to crash" in capsys.readouterr().out


async def test_capturing_takes_only_the_tasks_output_and_puts_everything_back(
    capsys: pytest.CaptureFixture[str],
) -> None:
    before, sent = (sys.stdout, sys.stderr, logging.getLogRecordFactory()), list[tuple[str, str]]()
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    async def task() -> None:
        with captured(lambda stream, text: sent.append((stream, text)), OutputAllowance()):
            sys.stdout.writelines(["of the ", "task\n"])
            has_begun.set()
            await may_end.wait()

    running = asyncio.create_task(task())
    await has_begun.wait()
    print("of the application", flush=True)
    may_end.set()
    await running
    assert sent == [("stdout", "of the task\n")]
    assert capsys.readouterr().out == "of the application\n"
    assert (sys.stdout, sys.stderr, logging.getLogRecordFactory()) == before


async def test_what_a_tasks_thread_prints_keeps_its_place_although_the_loop_has_not_run() -> None:
    def print_in_a_thread(text: str) -> None:
        thread = threading.Thread(target=contextvars.copy_context().run, args=(print, text))
        thread.start()
        thread.join()

    sent: list[str] = []
    with captured(lambda _, text: sent.append(text), OutputAllowance()):
        print("one", end=" ")
        print_in_a_thread("line")
        print("two", end=" ")
        print_in_a_thread("lines")
    assert sent == ["one line\n", "two lines\n"]
