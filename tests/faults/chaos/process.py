"""One node process, as its parent sees it."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from tests.namespaces import Host

__all__ = ["NodeProcess", "Seen"]

ROOT = Path(__file__).parents[3]
LINE_BYTES = 1 << 28
COMMAND_TIMEOUT = 60.0
"""The default timeout of a command, in seconds."""


@dataclass(frozen=True, slots=True)
class Seen:
    """A view, as one process reported it.

    Attributes:
        at: When the view was installed, on the machine's monotonic clock.
        generation: The view's generation.
        number: The view's number.
        members: Each member's id, incarnation, and whether it is leaving.
    """

    at: float
    generation: str
    number: int
    members: tuple[tuple[str, int, bool], ...]

    @property
    def ids(self) -> set[str]:
        return {node_id for node_id, _, _ in self.members}

    @property
    def is_settled(self) -> bool:
        """Whether no member is leaving."""
        return not any(leaving for _, _, leaving in self.members)

    def same_as(self, other: Seen) -> bool:
        return (self.generation, self.number, self.members) == (other.generation, other.number, other.members)


class NodeProcess:
    """A child process that runs a node. Create it with `begin`.

    Attributes:
        node_id: Empty until the node has joined.
        host: The network namespace, or None.
        seen: The installed views, in order.
        events: Other events, in order.
        joined_in: The node's position in the order of joins.
    """

    def __init__(self, process: asyncio.subprocess.Process, host: Host | None, log: Path) -> None:
        """Wrap a running process. Called by `begin`."""
        self._process = process
        self._log = log
        self._numbers = itertools.count(1)
        self._answers: dict[int, asyncio.Future[Any]] = {}
        self._news = asyncio.Event()
        self._ready = asyncio.get_running_loop().create_future()
        self._left: asyncio.Future[list[str]] = asyncio.get_running_loop().create_future()
        self._reader = asyncio.create_task(self._read())
        self.host = host
        self.node_id = ""
        self.seen: list[Seen] = []
        self.events: list[dict[str, Any]] = []
        self.on_view: Callable[[], None] = lambda: None

    @classmethod
    async def begin(cls, given: Mapping[str, Any], host: Host | None, folder: Path) -> Self:
        """Start a process, and return when it is ready to join."""
        words = [sys.executable, "-m", "tests.faults.chaos.child", json.dumps(dict(given))]
        descriptor, name = tempfile.mkstemp(".log", dir=folder)
        with os.fdopen(descriptor, "wb") as log:
            process = await asyncio.create_subprocess_exec(
                *(host.command(*words) if host is not None else words),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                limit=LINE_BYTES,
                cwd=ROOT,
                env={**os.environ, "RINGCAST_LOG": "warning", "PYTHONPATH": str(ROOT)},
            )
        made = cls(process, host, Path(name))
        try:
            async with asyncio.timeout(COMMAND_TIMEOUT):
                await made._ready
        except BaseException:
            await made.end()
            raise
        return made

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def is_running(self) -> bool:
        return self._process.returncode is None

    @property
    def view(self) -> Seen | None:
        """The last reported view."""
        return self.seen[-1] if self.seen else None

    def log(self) -> list[dict[str, Any]]:
        """Return the warnings and errors logged so far."""
        return [json.loads(line) for line in self._log.read_text().splitlines() if line.startswith("{")]

    def last_words(self) -> str:
        """Describe the latest views and log lines, for an error that outlives the log's file."""
        lines = self._log.read_text(errors="replace").splitlines()
        return "\n  ".join([f"node {self.node_id}, pid {self.pid}:", *map(str, self.seen[-3:]), *lines[-20:]])

    async def join(self) -> None:
        """Have the node join its cluster."""
        self.node_id = await self.do("join")

    async def do(self, what: str, max_wait: float = COMMAND_TIMEOUT, **given: Any) -> Any:
        """Send a command, and return its result.

        Raises:
            RuntimeError: If the command fails or the process ends.
            TimeoutError: If there is no answer in time.
        """
        number = next(self._numbers)
        self._answers[number] = answer = asyncio.get_running_loop().create_future()
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps({"id": number, "do": what, **given}).encode() + b"\n")
        try:
            async with asyncio.timeout(max_wait):
                return await answer
        finally:
            del self._answers[number]

    def signal(self, number: int) -> float:
        """Send a signal; return the time right before it."""
        now = time.monotonic()
        self._process.send_signal(number)
        return now

    async def killed(self) -> float:
        """Kill the process, and return the time of the kill."""
        at = self.signal(signal.SIGKILL)
        await self._process.wait()
        return at

    async def left(self) -> list[str]:
        """Make the node leave, wait for its exit, and return the calls that it has handled.

        Raises:
            RuntimeError: If the process does not exit cleanly.
        """
        self.signal(signal.SIGTERM)
        async with asyncio.timeout(COMMAND_TIMEOUT):
            handled = await self._left
            code = await self._process.wait()
        if code != 0:
            raise RuntimeError(f"node {self.node_id} left with exit code {code}: {self._last_words()}")
        return handled

    async def end(self) -> None:
        """End the process if it still runs, and close its pipes."""
        if self.is_running:
            self._process.kill()
        await self._process.wait()
        await self._reader
        self._process._transport.close()  # type: ignore[attr-defined]  # else its pipe outlives the loop

    async def _read(self) -> None:
        assert self._process.stdout is not None
        async for line in self._process.stdout:
            self._take(json.loads(line))
        gone = RuntimeError(f"the process of node {self.node_id or '(not joined)'} has ended: {self._last_words()}")
        for future in (*self._answers.values(), self._ready, self._left):
            if not future.done():
                future.set_exception(gone)
                future.exception()  # marks the error as retrieved, in case no task waits

    def _take(self, said: dict[str, Any]) -> None:
        match said:
            case {"id": number, "result": result} if number in self._answers:
                self._answers[number].set_result(result)
            case {"id": number, "error": error} if number in self._answers:
                self._answers[number].set_exception(RuntimeError(f"node {self.node_id}: {error}"))
            case {"event": "ready"}:
                self._ready.set_result(None)
            case {"event": "left", "handled": handled}:
                self._left.set_result(handled)
            case {"event": "view", "at": at, "generation": generation, "number": number, "members": members}:
                self.seen.append(Seen(at, generation, number, tuple((i, n, leaving) for i, n, leaving in members)))
                self.on_view()
            case {"event": _}:
                self.events.append(said)
            case _:
                pass  # the answer to a command that nobody waits for any more

    def _last_words(self) -> str:
        lines = self._log.read_text().splitlines()
        return lines[-1][-300:] if lines else "the node wrote no log"
