"""A service as a container platform runs it: replicas and a PostgreSQL, each on a host of a LAN without multicast.

All processes get a raised priority if that is allowed, so that other work on the machine makes no node miss a lease.
"""

from __future__ import annotations

import asyncio
import ctypes
import json
import math
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, suppress
from itertools import product
from pathlib import Path

from benchmarks.servers import Server, postgresql_server
from ringcast.security.secret import Secret, new_key
from tests.namespaces import Host, lan
from tests.postgresql_pair import Pair, postgresql_pair, said
from tests.servers import START, redis_server, wait_until_ready

from .history import Call, History, Turn
from .network import closed_port, without_multicast
from .process import ROOT

__all__ = ["Database", "Replica", "Service", "service"]


WAIT_LIMIT = 60.0
"""Seconds after which a wait counts as failed."""

NICENESS = -10
_CLONE_NEWNET = 0x40000000


class Database:
    """A PostgreSQL on a host. The tests' servers use the loopback, so a thread that has moved there runs them."""

    def __init__(self, host: Host) -> None:
        """Start nothing yet."""
        self.host = host
        self.address = ""
        self._thread = ThreadPoolExecutor(1, initializer=self._move)
        self._undo = ExitStack()
        self._pair: Pair | None = None
        self._server: Server

    async def open(self, *, has_standby: bool) -> None:
        """Make the database and start its server, and a synchronous standby if wanted."""
        await self._there(lambda: self._open(has_standby))

    async def limit_connections(self, most: int) -> None:
        """Restart the server with so many connections at most."""
        await self.stop()
        self._server.command += ["-c", f"max_connections={most}"]
        await self.start()

    async def use_redis(self, clients: int) -> None:
        """Give the replicas a Redis on this host instead, which takes so many clients."""
        settings = {"bind": "0.0.0.0", "protected-mode": "no", "maxclients": str(clients)}
        server = await self._there(lambda: self._undo.enter_context(redis_server(settings=settings)))
        self.address = server.address.replace("127.0.0.1", self.host.address)

    async def stop(self) -> None:
        """Shut the server down."""
        await self._there(self._server.stop)

    async def start(self) -> None:
        """Start the server again, and wait until it takes connections."""
        await self._there(lambda: _start(self._server))

    async def fail_over(self) -> None:
        """Let the primary vanish without a word, and promote the standby."""
        assert self._pair is not None, "the database has a standby"
        closed_port(self.host, self._server.port)
        await self._there(self._server.kill)
        await self._there(self._pair.promote)

    async def close(self) -> None:
        """Remove the servers and their data."""
        await self._there(self._undo.close)
        self._thread.shutdown()

    async def _there[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    def _move(self) -> None:
        with Path("/run/netns", self.host.namespace).open() as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), _CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "setns")
        with suppress(PermissionError):
            os.nice(NICENESS)  # of this thread and its children

    def _open(self, has_standby: bool) -> None:
        if has_standby:
            self._pair = pair = self._undo.enter_context(postgresql_pair())
            self._server, servers, address = pair.primary, [pair.primary, pair.standby], pair.address
        else:
            self._server = self._undo.enter_context(postgresql_server())
            servers, address = [self._server], self._server.address
        for server in servers:
            server.stop()
            with Path(server.command[server.command.index("-D") + 1], "pg_hba.conf").open("a") as rules:
                rules.write("host all all samenet trust\n")
            server.command += ["-c", "listen_addresses=*"]
            _start(server)
        end = time.monotonic() + START
        while has_standby and said(self._server, "SELECT sync_state FROM pg_stat_replication") != "sync":
            assert time.monotonic() < end, "the standby does not follow"
            time.sleep(0.05)
        self.address = address.replace("127.0.0.1", self.host.address)


def _start(server: Server) -> None:
    server.start()
    wait_until_ready(Path(server.command[0]).parent, server.port)


class Replica:
    """A process of `replica.py`, as its parent sees it.

    Attributes:
        began: When the process was started.
        generation: The node's generation; empty while it is not ready.
        members: The size of its view; 0 while it is not ready.
        takeovers: How often it has taken the cluster's row over.
        links: The number of members to which it has a link.
        said: The kinds of reports that it has made.
        responses: The error of each finished request, by its number; empty for a success.
    """

    def __init__(self, process: asyncio.subprocess.Process, host: Host, log: Path, history: History) -> None:
        """Follow the reports of a process that has just been started."""
        self.host, self.pid, self.log = host, process.pid, log
        self.began = time.monotonic()
        self.generation, self.members, self.takeovers = "", 0, 0
        self.links = 0
        self.said: set[str] = set()
        self.responses: dict[int, str] = {}
        self._process = process
        self._reader = asyncio.create_task(self._read(history))

    def strain(self, how: str, seconds: float) -> None:
        """Have the replica ``block`` its event loop, ``overload`` it, or compute in ``threads``."""
        assert self._process.stdin is not None
        self._process.stdin.write(f"{how} {seconds}\n".encode())

    def request(self, number: int, cpu_seconds: float) -> None:
        """Send a request, whose route computes for so long on the event loop and then calls an actor."""
        assert self._process.stdin is not None
        self._process.stdin.write(f"request {cpu_seconds} {number}\n".encode())

    async def stop(self) -> None:
        """Send SIGTERM, and wait for a clean exit."""
        self._process.send_signal(signal.SIGTERM)
        code = await asyncio.wait_for(self._process.wait(), WAIT_LIMIT)
        await self.kill()
        if code != 0:
            raise RuntimeError(f"the replica at {self.host.address} exited with {code}: {self.log.read_text()[-300:]}")

    async def kill(self) -> None:
        """End the process if it still runs, and read its last reports."""
        if self._process.returncode is None:
            self._process.kill()
        await self._process.wait()
        await self._reader
        assert self._process.stdin is not None
        self._process.stdin.close()

    async def _read(self, history: History) -> None:
        assert self._process.stdout is not None
        async for line in self._process.stdout:
            kind, at, *words = json.loads(line)
            self.said.add(kind)
            if kind == "turn":
                history.turns.append(Turn(at, words[0], words[1], words[2], self.pid))
            elif kind == "call":
                key, sent, count, error = words
                history.calls.append(Call(at, key, sent, count, error, self.pid))
            elif kind == "links":
                [self.links] = words
            elif kind == "response":
                number, error = words
                self.responses[number] = error
            elif kind == "state":
                _, self.generation, self.members, takeovers = words
                self.takeovers = max(self.takeovers, takeovers)


class Service:
    """The replicas of one service. Created by `service`.

    Attributes:
        free: The hosts of the next replicas. No address is used twice.
        replicas: All that were ever started.
        wait_limit: Seconds after which a wait counts as failed.
    """

    def __init__(self, database: Database, hosts: Sequence[Host], folder: Path) -> None:
        """Start with no replica."""
        self.database = database
        self.free = list(hosts)
        self.replicas: list[Replica] = []
        self.history = History()
        self.wait_limit = WAIT_LIMIT
        self._folder = folder
        self._secret = Secret((new_key(time.time()),)).render()

    async def start(self, count: int = 1, changes: Mapping[str, str] = {}, *, workers: int = 1) -> list[Replica]:
        """Start replicas with the four variables of docs/operations/production.md, and return their workers at once."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGCAST_")} | {
            "RINGCAST_STORE": self.database.address,
            "RINGCAST_SECRET": self._secret,
            "RINGCAST_LISTEN": "0.0.0.0:7400-7419",
            "RINGCAST_SPLIT_BRAIN": "store",
            "PYTHONPATH": str(ROOT),
            "PYTHONDONTWRITEBYTECODE": "",  # an image has its bytecode, and compiling would count as start time
        }
        program = [sys.executable, "-m", "tests.faults.chaos.replica"]
        for number, host in product(range(workers), [self.free.pop(0) for _ in range(count)]):
            log = self._folder / f"{host.address}-{number}.log"
            with log.open("wb") as errors:
                process = await asyncio.create_subprocess_exec(
                    *("nice", "-n", str(NICENESS), *host.command(*program)),
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=errors,
                    cwd=self._folder,
                    env={**environment, "XDG_DATA_HOME": str(self._folder / host.address), **changes},
                )
            self.replicas.append(Replica(process, host, log, self.history))
        return self.replicas[-count * workers :]

    async def running(
        self, count: int, beside: Sequence[Replica] = (), changes: Mapping[str, str] = {}, *, workers: int = 1
    ) -> list[Replica]:
        """Start replicas, and return them once they serve in one cluster with the others."""
        new = await self.start(count, changes, workers=workers)
        await self.settled([*beside, *new])
        return new

    async def settled(self, replicas: Sequence[Replica]) -> None:
        """Wait until the replicas are the members of one generation, and each has had new replies of all keys."""

        def agree() -> bool:
            return {(one.generation, one.members) for one in replicas} == {(replicas[0].generation, len(replicas))}

        await self.until(agree, f"{len(replicas)} replicas form no cluster")
        await self.served(time.monotonic(), replicas)

    async def served(self, since: float, replicas: Sequence[Replica]) -> float:
        """Wait until each replica has had a reply of each key, and return how many seconds after `since` that was."""
        pids = [one.pid for one in replicas]
        await self.until(lambda: self.history.served_after(since, pids) < math.inf, "some keys are not served")
        return self.history.served_after(since, pids)

    async def until(self, is_done: Callable[[], bool], otherwise: str) -> None:
        """Wait for a condition, or raise a `TimeoutError` with the replicas' last words."""
        end = time.monotonic() + self.wait_limit
        while not is_done():
            if time.monotonic() > end:
                logs = [one.log.read_text()[-300:] for one in self.replicas]
                raise TimeoutError(f"after {self.wait_limit:.0f} s {otherwise}: {self.history.failures()[-1:]} {logs}")
            await asyncio.sleep(0.1)


@asynccontextmanager
async def service(replicas: int, *, has_standby: bool = False) -> AsyncIterator[Service]:
    """Run a database for the duration of the block, with hosts for a number of replicas.

    Raises:
        NoServer: If PostgreSQL is not installed.
    """
    with lan(replicas + 1) as (first, *hosts), tempfile.TemporaryDirectory(prefix="ringcast-chaos-") as folder:
        for host in hosts:
            without_multicast(host)
        made = Service(Database(first), hosts, Path(folder))
        try:
            await made.database.open(has_standby=has_standby)
            yield made
        finally:
            await asyncio.gather(*(one.kill() for one in made.replicas))
            await made.database.close()
