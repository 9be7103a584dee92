"""Starts the processes of the systems that save."""

import os
import subprocess
import sys
import uuid
from tempfile import TemporaryDirectory

from benchmarks.calls.peers import DURABLE_PEERS
from benchmarks.calls.stage import Absent, Process, Stage
from tests import namespaces

from .rows import RELEASED


class DurableStage(Stage):
    """Adds the settings that begin with ``saved``.

    The systems of ``saved`` are ``update``, a peer, `RELEASED`, or ringcast's kind of handler and its caller. Those of
    ``saved-tables`` are ``ringcast`` and a peer, and those of ``saved-backlog`` are numbers of messages.
    """

    async def _start_system(self, setting: str, system: str) -> list[Process]:
        if not setting.startswith("saved"):
            return await super()._start_system(setting, system)
        if peer := DURABLE_PEERS.get(system):
            if not peer.python.exists():
                raise Absent("it could not be installed")
            if not namespaces.is_apart():
                raise Absent("it runs only in a network namespace, and none can be made here")
        if system == "restate":
            return await self._start_restate()
        cluster = uuid.uuid4().hex
        work = await self._database(cluster, setting), self._keys
        if setting == "saved-tables":
            python = str(peer.python) if peer else sys.executable
            return [await self._start(f"durable.tables_with_{system}", work[0], python=python)]
        if setting == "saved-backlog":
            return [await self._start("durable.backlog", work[0], str(int(int(system) * self._scale)))]
        if system == RELEASED:
            released = self._earlier(RELEASED)
            return [await self._start("durable.with_ringcast", cluster, *work, "plain", "local", checkout=released)]
        if peer:
            return [await self._start("durable.with_dbos", *work, python=str(peer.python))]
        if system == "update":
            return [await self._start("durable.with_sql", *work)]
        kind, _, role = system.partition(" ")
        host = await self._start("durable.with_ringcast", cluster, *work, kind, "server" if role else "local")
        callers = [await self._start("durable.with_ringcast", cluster, *work, kind, role, host.address)] if role else []
        return [*callers, host]

    async def _start_restate(self) -> list[Process]:
        """Its server looks for a newer release, and has no switch for that. Hence the namespace, where that fails."""
        peer = DURABLE_PEERS["restate"]
        local = ["--bind-ip", "127.0.0.1", "--advertised-host", "127.0.0.1", "--listen-mode", "tcp"]
        server = subprocess.Popen(  # noqa: ASYNC220
            [peer.server, *local, "--log-filter", "error,octocrab=off"],
            cwd=self.enter_context(TemporaryDirectory()),
            env={"PATH": os.environ["PATH"], "DO_NOT_TRACK": "1"},
            stdout=subprocess.DEVNULL,
        )
        self.callback(self.enter_context(server).kill)
        self._servers.append(server.pid)
        handlers = await self._start("durable.with_restate", "handlers", python=str(peer.python))
        callers = await self._start("durable.with_restate", self._keys, handlers.address, python=str(peer.python))
        return [callers, handlers]
