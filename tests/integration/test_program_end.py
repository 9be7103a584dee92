"""A program with a node ends when it should, whatever happens to its log."""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Generator

import pytest

from tests.integration.shops import Shop, Up
from tests.unit.runtime.places import eventually, new_cluster

pytestmark = pytest.mark.slow

LIMIT = 45
PROGRAM = """
import asyncio, ringcast
from ringcast import DurableActor, Node, NodeConfig, Seeds, tell

class Slow(DurableActor[list[int]], name="end.Slow"):
    async def work(self):
        print("working", flush=True)
        began.set()
        await asyncio.sleep(1000)

    async def interrupt(self):
        raise KeyboardInterrupt

    async def talk(self):
        for _ in range(100):
            self.context.log.error("x" * 5000)

began = asyncio.Event()
node = Node(discovery=[], config=NodeConfig(drain_timeout=1000))
slow = node.ref(Slow, "a")

async def never_leave():
    await node.start()
    await tell(slow.work)
    await tell(slow.work)
    await began.wait()
    await Node(discovery=[Seeds([node.address])], hosts=[]).start()

async def send(method, seconds):
    async with node:
        await tell(method)
        await asyncio.sleep(seconds)
"""


@contextlib.contextmanager
def running(last_line: str, stderr: int = subprocess.PIPE) -> Generator[subprocess.Popen[str]]:
    ctrl_c = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"  # background jobs ignore it
    command = [sys.executable, "-c", ctrl_c + PROGRAM + last_line]
    env = {**os.environ, "RINGCAST_CLUSTER": new_cluster(), "RINGCAST_LOG": "warning"}
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stderr, text=True, env=env) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("runner", ["asyncio", "ringcast"])
def test_nodes_that_never_leave_end_with_the_program(runner: str) -> None:
    with running(f"{runner}.run(never_leave())") as process:
        _, log = process.communicate(timeout=LIMIT)
    assert process.returncode == 0, log
    assert "Traceback" not in log, log


def test_ctrl_c_names_what_is_awaited_and_a_second_one_ends_the_program() -> None:
    with running("asyncio.run(send(slow.work, 1000))") as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.readline() == "working\n"
        process.send_signal(signal.SIGINT)
        assert "['a'].work" in next(line for line in process.stderr if "second Ctrl-C" in line)
        process.send_signal(signal.SIGINT)
        assert process.wait(LIMIT) == -signal.SIGINT


def test_keyboard_interrupt_in_a_told_handler_ends_the_program() -> None:
    with running("asyncio.run(send(slow.interrupt, 1000))") as process:
        process.communicate(timeout=LIMIT)
    assert process.returncode == -signal.SIGINT


@pytest.mark.parametrize("is_closed", [True, False], ids=["closed", "never read"])
def test_a_pipe_that_takes_no_log_harms_nothing(is_closed: bool) -> None:
    with running("asyncio.run(send(slow.talk, 0))") as process:
        assert process.stderr is not None
        if is_closed:
            process.stderr.close()
        assert process.wait(LIMIT) == 0


MAILS = """
import pathlib
from ringcast import Actor, ChildSpec, Supervisor, props

class Mailer(Actor):
    async def on_start(self):
        pathlib.Path("started").write_text(repr(self.context.parent))

class Post(Supervisor):
    def children(self):
        return [ChildSpec(props(Mailer))]
"""


async def test_up_starts_a_supervisor(shop: Shop) -> None:
    (shop.folder / "mails.py").write_text(MAILS)
    code, _, error = await shop.say("up", "--alone", "--supervise", "mails:Mailer")
    assert (code, "no subclass of Supervisor" in error) == (2, True)
    up = Up(await shop.start("up", "--alone", "--json", "--supervise", "mails:Post=office"))
    try:
        await up.ready()
        await eventually((shop.folder / "started").exists, LIMIT)
    finally:
        up.process.terminate()
        await up.process.communicate()
    assert await up.code() == 0
    assert "office" in (shop.folder / "started").read_text()
