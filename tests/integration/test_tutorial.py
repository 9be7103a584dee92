"""The shell commands of the README and the tutorial print what their comments say."""

import contextlib
import json
import os
import shlex
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ringcast import start
from ringcast.testing import cluster, simulated
from tests.project.test_docs import DOCS, LIMIT, ROOT, Block, Session, blocks, fits
from tests.servers import NoServer, free_port, postgresql_server, program

pytestmark = pytest.mark.slow

PAGE = blocks(DOCS / "guides/tutorial.md")
SECOND_MACHINE = next(i for i, block in enumerate(PAGE) if block.text.startswith("ringcast secret new"))


def wait_until(condition: Callable[[], bool], explain: Callable[[], str]) -> None:
    end = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < end, explain()
        time.sleep(0.05)


def has_printed(log: Path, text: str) -> bool:
    return text in log.read_text()


class Terminal(contextlib.ExitStack):
    """A reader's shell, which stays on the loopback and has a port of its own."""

    def __init__(self, folder: Path, cluster: str, database: str = "") -> None:
        super().__init__()
        self._session = Session(folder)
        self._session.environment |= {
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "XDG_DATA_HOME": str(folder / "data"),
            "no_proxy": "*",
        }
        port = free_port()
        self._instead = {
            "localhost:8000": f"127.0.0.1:{port}",
            "--port 8000": f"--port {port}",
            "0.0.0.0:7400-7419": "127.0.0.1:0",
            "RINGCAST_CLUSTER=shop": f"RINGCAST_CLUSTER={cluster}",
            "cluster shop": f"cluster {cluster}",
            "postgresql://shop@db.example/shop": database,
        }
        self._jobs: list[subprocess.Popen[bytes]] = []
        self._expected_in_logs: dict[Path, str] = {}
        self.outputs: list[str] = []

    def follow(self, block: Block) -> None:
        if block.language == "python":
            self._session.save(block)
        elif block.language == "sh":
            for line in block.text.splitlines():
                self.enter(line)

    def paste(self, lines: str, *, until: str = "") -> str:
        """Give lines to a shell all at once. Return the output when the last has ended and `until` was printed."""
        for shown, used in self._instead.items():
            lines = lines.replace(shown, used)
        folder, environment = self._session.folder, self._session.environment
        with (log := folder / "pasted.log").open("wb") as file:
            script = ["sh", "-c", f"{lines}\necho ENDED; wait"]
            shell = subprocess.Popen(
                script, cwd=folder, env=environment, stdout=file, stderr=file, start_new_session=True
            )
        self.callback(self._end, shell)
        wait_until(lambda: "ENDED" in log.read_text(), log.read_text)
        wait_until(lambda: until in log.read_text(), log.read_text)
        return log.read_text()

    def enter(self, line: str) -> None:
        for shown, used in self._instead.items():
            line = line.replace(shown, used)
        command, _, expected = (part.strip() for part in line.partition(" # "))
        match shlex.split(command):
            case ["export", *variables]:
                for variable in variables:
                    name, _, value = variable.partition("=")
                    self._session.environment[name] = value
            case ["kill", *numbers, "&&", "wait"]:
                self.expect_output_of_jobs()
                jobs, self._jobs = self._jobs, []
                for number in numbers:
                    jobs[int(number.removeprefix("%")) - 1].terminate()
                assert {job.wait(LIMIT) for job in jobs} <= {0, -signal.SIGTERM}  # uvicorn raises the signal again
            case [*words, "&"]:
                self._start(words, expected)
            case _:
                self._run(command, expected or "…")

    def expect_output_of_jobs(self) -> None:
        """Wait until each job has printed what its comment shows."""
        for log, expected in self._expected_in_logs.items():
            wait_until(partial(has_printed, log, expected), log.read_text)

    def _run(self, command: str, expected: str) -> None:
        """Run a command once, as a reader who pastes it does. If it has to wait for something, the page must say so."""
        folder, environment = self._session.folder, self._session.environment
        done = subprocess.run(
            ["sh", "-c", command], cwd=folder, env=environment, capture_output=True, text=True, timeout=LIMIT
        )
        assert done.returncode == 0, f"$ {command}\n{done.stdout}{done.stderr}"
        assert fits(expected, done.stdout), f"$ {command}\n{done.stdout}{done.stderr}"
        self.outputs.append(done.stdout)

    def _start(self, words: list[str], expected: str) -> None:
        """Start a job. Like a shell, do not wait for it."""
        folder, environment = self._session.folder, self._session.environment
        log = folder / f"{uuid.uuid4().hex}.log"
        with log.open("wb") as file:
            job = subprocess.Popen(words, cwd=folder, env=environment, stdout=file, stderr=file, start_new_session=True)
        self.callback(self._end, job)
        self._jobs.append(job)
        self._expected_in_logs[log] = expected.removeprefix("…")

    @staticmethod
    def _end(job: subprocess.Popen[bytes]) -> None:
        if job.poll() is None:
            os.killpg(job.pid, signal.SIGKILL)
        job.wait()


@pytest.fixture(autouse=True)
def _curl() -> None:
    try:
        program("curl")
    except NoServer as error:
        pytest.skip(str(error))


@pytest.fixture
def database() -> Iterator[str]:
    try:
        with postgresql_server() as server:
            yield server.address
    except NoServer as error:
        pytest.skip(str(error))


def block_of(page: str, beginning: str) -> Block:
    [block] = [block for block in blocks(ROOT / page) if block.text.startswith(beginning)]
    return block


def readme_block(beginning: str) -> Block:
    return block_of("README.md", beginning)


@pytest.mark.smoke
def test_the_front_page_loses_nothing_when_a_worker_is_killed(tmp_path: Path) -> None:
    source, commands = readme_block("# bank.py"), readme_block("uvicorn bank:app")
    with Terminal(tmp_path, "bank") as terminal:
        terminal.follow(source)
        # uvicorn's report proves the kill. It comes five seconds late if a health check of the worker was under way.
        printed = terminal.paste(commands.text, until="died")
    assert '{"balance":750,' in printed, printed
    assert "died" in printed, "uvicorn reports the killed worker"


@simulated
async def test_the_first_workflow_of_the_guide_goes_on_after_a_kill() -> None:
    done: list[object] = []

    async def act(_: str, argument: object) -> None:
        done.append(argument)

    names: dict[str, Any] = {"__name__": __name__, "print": act}
    exec(block_of("docs/guides/workflows.md", "# orders.py").text, names)
    globals()["Order"] = names["Order"]  # where the nodes look for the class
    async with cluster(3, hosts=[__name__]) as c:
        order = c.ref(names["Order"], "book")
        placed = await start(order.place, 950)
        await c.kill(c.owner(order))
        await c.settled()
        await order.approve()
        assert (await placed.result(), done) == ("shipped", [950, "book"])


@pytest.mark.smoke
def test_the_first_actor_of_the_front_page_runs_as_printed(tmp_path: Path) -> None:
    with Terminal(tmp_path, "counter") as terminal:
        terminal.follow(readme_block("# counter.py"))
        printed = terminal.paste("python counter.py 2>log")
    assert printed.startswith("1 2\n")


def test_the_job_of_the_front_page_runs_as_printed(tmp_path: Path) -> None:
    with Terminal(tmp_path, "exports") as terminal:
        terminal.follow(readme_block("# exports.py"))
        printed = terminal.paste("python exports.py 2>log")
    assert printed.startswith("acme.csv\n")


def test_one_machine_from_the_first_route_to_the_killed_worker_and_the_supervisor(tmp_path: Path) -> None:
    with Terminal(tmp_path, f"shop-{uuid.uuid4().hex[:8]}") as terminal:
        for block in PAGE[:SECOND_MACHINE]:
            terminal.follow(block)
    before, after = [json.loads(output)["pid"] for output in terminal.outputs if '"pid"' in output]
    assert before != after, "another worker has the cart after the kill"


def test_a_cart_that_is_filled_on_one_machine_is_seen_on_the_other(tmp_path: Path, database: str) -> None:
    secret, begin, use = PAGE[SECOND_MACHINE:]
    cluster = f"shop-{uuid.uuid4().hex[:8]}"
    with Terminal(tmp_path, cluster, database) as one, Terminal(tmp_path, cluster, database) as other:
        for block in PAGE:
            if block.language == "python":
                one.follow(block)
        one.follow(secret)
        one.follow(begin)
        other.follow(begin)
        *on_one, on_the_other = use.text.splitlines()
        for line in on_one:
            one.enter(line)
        other.enter(on_the_other)
        one.expect_output_of_jobs()
        other.expect_output_of_jobs()
