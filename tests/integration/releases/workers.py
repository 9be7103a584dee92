"""Real workers of ``ringcast up --code`` on the loopback, each in a folder of its own, and a laptop that deploys."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any

import psutil

from ringcast.security.secret import Secret, new_key

RINGCAST = [sys.executable, "-P", "-m", "ringcast"]


def until[T](condition: Callable[[], T], seconds: float = 90) -> T:
    end = time.monotonic() + seconds
    while not (value := condition()):
        assert time.monotonic() < end, "the condition has not come true"
        time.sleep(0.1)
    return value


def kill_family(process: subprocess.Popen[Any]) -> None:
    """End a process and its descendants at once, as a power cut does."""
    if process.poll() is None:
        for one in [psutil.Process(process.pid), *psutil.Process(process.pid).children(recursive=True)]:
            with contextlib.suppress(psutil.NoSuchProcess):
                one.kill()
    process.wait()


class WorkerMachine:
    """One ``ringcast up --code``. Its name is in the variable ``MACHINE``."""

    def __init__(self, site: Site, name: str, options: tuple[str, ...], variables: dict[str, str]) -> None:
        self.home = site.folder / name
        self.home.mkdir(exist_ok=True)
        self._site = site
        self._options = options
        self._environment = site.environment | {"MACHINE": name} | variables

    def start(self) -> None:
        seeds = [f"--seed={one.address}" for one in self._site.workers if one is not self and one.is_on][:1]
        command = [*RINGCAST, "up", "--code", "code", "--json", *(seeds or ["--alone"]), *self._options]
        earlier = len(self.starts)
        with (self.home / "out").open("a") as out, (self.home / "log").open("a") as log:
            self.process = subprocess.Popen(command, cwd=self.home, env=self._environment, stdout=out, stderr=log)
        until(lambda: len(self.starts) > earlier or not self.is_on)
        assert self.is_on, self.log

    @property
    def is_on(self) -> bool:
        return hasattr(self, "process") and self.process.poll() is None

    @property
    def starts(self) -> list[dict[str, Any]]:
        out = self.home / "out"
        return [json.loads(line) for line in out.read_text().splitlines()] if out.exists() else []

    @property
    def address(self) -> str:
        return str(self.starts[-1]["address"])

    @property
    def pid(self) -> int:
        """That of the node, which is a child of `process`."""
        return int(self.starts[-1]["pid"])

    @property
    def log(self) -> str:
        return (self.home / "log").read_text()


class Site:
    """The workers of one cluster, and the folder in which the code is edited."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.laptop = folder / "laptop"
        self.laptop.mkdir()
        self.secret = folder / "secret"
        self.secret.touch(0o600)
        self.secret.write_text(Secret((new_key(time.time()),)).render())
        self.workers: list[WorkerMachine] = []
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGCAST_")}
        self.environment |= {
            "RINGCAST_SECRET_FILE": str(self.secret),
            "RINGCAST_LISTEN": "127.0.0.1:0",
            "RINGCAST_CONFIG": "profile=lan,job_workers=2",
            "RINGCAST_AUDIT_LOG": str(folder / "audit"),
            "SITE": str(folder),
        }

    def worker(self, name: str, *options: str, **variables: str) -> WorkerMachine:
        worker = WorkerMachine(self, name, options, variables)
        self.workers.append(worker)
        worker.start()
        return worker

    def edit(self, **modules: str) -> None:
        for name, source in modules.items():
            path = self.laptop / f"{name}.py"
            path.parent.mkdir(exist_ok=True)
            path.write_text(source)

    @property
    def address(self) -> str:
        return next(worker.address for worker in self.workers if worker.is_on)

    def begin(self, *words: str) -> subprocess.Popen[str]:
        command = [*RINGCAST, *words, "--node", self.address]
        pipe = subprocess.PIPE
        return subprocess.Popen(command, cwd=self.laptop, env=self.environment, stdout=pipe, stderr=pipe, text=True)

    def ringcast(self, *words: str, code: int = 0) -> str:
        with self.begin(*words) as process:
            out, errors = process.communicate()
        assert process.returncode == code, out + errors
        return out if "--json" in words else out + errors

    def python(self, body: str) -> Any:
        """Run the body of an async function on a node that only makes calls, and return its result."""
        program = (
            "import json, app, ringcast\n"
            "async def main():\n"
            f"  seeds = ringcast.Seeds([{self.address!r}])\n"
            "  config = ringcast.NodeConfig(task_slots=0)\n"
            "  async with ringcast.Node(hosts=[], config=config, discovery=[seeds], bootstrap='join') as node:\n"
            f"    {body}\n"
            "print(json.dumps(ringcast.run(main())))"
        )
        command = [sys.executable, "-B", "-c", program]
        done = subprocess.run(command, cwd=self.laptop, env=self.environment, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def releases(self) -> list[str | None]:
        with self.begin("status", "--json") as process:
            return [node["release"] for node in json.loads(process.communicate()[0])["nodes"]]

    def lines(self, name: str) -> list[str]:
        path = self.folder / name
        return path.read_text().splitlines() if path.exists() else []


@contextlib.contextmanager
def running_site(folder: Path) -> Generator[Site]:
    site = Site(folder)
    try:
        yield site
    finally:
        for worker in site.workers:
            kill_family(worker.process)
            print(f"---- {worker.home.name}\n{worker.log}")
