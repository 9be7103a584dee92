"""The processes of the application, and what they cost."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import select
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, cast

import asyncpg

from tests.large.size import ApplicationSize
from tests.released.check import CHECKOUT
from tests.servers import free_port

PATIENCE = 120.0
"""Seconds for anything that takes a moment on an idle machine."""

ORDER_TIMEOUT = 1200.0

IDLE_STATEMENTS = 12
"""How many statements a node may run in each second without being asked for anything."""

_STATEMENTS = "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements WHERE query NOT LIKE '%pg_stat_statements%'"


def eventually[T](look: Callable[[], T], what: str) -> T:
    """Return the first true result."""
    deadline = time.monotonic() + PATIENCE
    while not (found := look()):
        assert time.monotonic() < deadline, f"it never happened that {what}"
        time.sleep(0.2)
    return found


class Program:
    """A Python process that imports ringcast from the folder `code`, and prints lines of JSON."""

    def __init__(self, code: Path, log: Path, *arguments: str) -> None:
        self.log = log
        environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(code), str(CHECKOUT)])}
        with log.open("wb") as errors:
            self.process = subprocess.Popen(
                [sys.executable, "-m", *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                cwd=log.parent,
                env=environment,
                bufsize=0,
            )

    def read(self) -> Any:
        assert self.process.stdout is not None
        is_readable, _, _ = select.select([self.process.stdout], [], [], ORDER_TIMEOUT)
        line = self.process.stdout.readline() if is_readable else b""
        assert line, f"{self.log.stem} does not answer:\n{self.log.read_text()[-3000:]}"
        return json.loads(line)

    def wait(self) -> None:
        """Close its input, and wait until it has ended well."""
        self.process.communicate(timeout=PATIENCE)
        assert self.process.returncode == 0, f"{self.log.stem} has failed:\n{self.log.read_text()[-3000:]}"


class MemberProgram(Program):
    """A node; see `member`."""

    def __init__(self, code: Path, log: Path, seeds: list[str]) -> None:
        self.code = code
        self.address = f"127.0.0.1:{free_port()}"
        self.id = ""
        self.http = ""
        super().__init__(code, log, "tests.large.member", self.address, *seeds)

    def wait_for_start(self) -> None:
        greeting = self.read()
        assert Path(greeting["code"]).is_relative_to(self.code), f"the node runs {greeting['code']}"
        self.id = greeting["id"]
        self.http = greeting["http"]

    def order(self, name: str) -> Any:
        assert self.process.stdin is not None
        self.process.stdin.write(f"{name}\n".encode())
        return self.read()


class Deployment:
    """The nodes on one store, oldest first. `close` kills every process that is left."""

    def __init__(self, size: ApplicationSize, folder: Path, store: str) -> None:
        self.size = size
        self.folder = folder
        self.store = store
        self.members: list[MemberProgram] = []
        self._programs: list[Program] = []
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._connection: Any = None

    def add(self, code: Path) -> MemberProgram:
        """Start a node, and wait until all nodes serve."""
        log = self.folder / f"node-{len(self._programs)}.log"
        member = MemberProgram(code, log, [one.address for one in self.members])
        self._programs.append(member)
        member.wait_for_start()
        self.members.append(member)
        self.settle()
        return member

    def remove(self, member: MemberProgram) -> None:
        self.members.remove(member)
        member.wait()
        self.settle()

    def settle(self, *, has_traffic: bool = False) -> None:
        """Wait until the nodes have done what a change of the members calls for."""

        def serves(member: MemberProgram) -> bool:
            stats = member.order("stats")
            is_moving = stats["partitions_opening"] or stats["partitions_draining"]
            return bool(stats["ready"] and stats["members"] == len(self.members) and not is_moving)

        def is_quiet() -> bool:
            before = self.costs()["statements"]
            time.sleep(0.5)
            return self.costs()["statements"] - before <= IDLE_STATEMENTS * len(self.members)

        eventually(lambda: all(map(serves, self.members)), "all nodes serve")
        if not has_traffic:
            eventually(is_quiet, "the nodes leave the store alone")

    @contextlib.contextmanager
    def background(self, *words: str) -> Iterator[Program]:
        """Run a command of this checkout in a process of its own, and stop it at the end."""
        command = Program(CHECKOUT, self.folder / f"{words[0]}-{len(self._programs)}.log", "ringcast", *words)
        self._programs.append(command)
        try:
            yield command
        finally:
            command.process.terminate()
            command.process.communicate(timeout=PATIENCE)

    def sql(self, statement: str) -> Any:
        """Run a statement on PostgreSQL, and return its first value."""
        if self._connection is None:
            self._connection = self._runner.run(cast("Any", asyncpg).connect(self.store))
        return self._runner.run(self._connection.fetchval(statement))

    def costs(self) -> Counter[str]:
        """Return the running totals of the present nodes: ``statements``, ``requests``, ``bytes``, ``cpu_seconds``."""
        totals = Counter[str]()
        for member in self.members:
            totals.update(member.order("counts"))
        if self.store.startswith("postgresql"):
            totals["statements"] = int(self.sql(_STATEMENTS))
        return totals

    def close(self) -> None:
        for one in self._programs:
            if one.process.poll() is None:
                one.process.kill()
                one.process.communicate()
        if self._connection is not None:
            self._connection.terminate()
        self._runner.close()
