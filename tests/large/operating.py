"""`Operator`: runs commands and fetches pages, and holds each to a budget.

A budget is a count, and never a time, so it also holds on a busy machine.
"""

from __future__ import annotations

import contextlib
import json
import shlex
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

import click
from click.testing import CliRunner

from ringcast.runtime.cli.commands import cli
from tests.large.deployment import IDLE_STATEMENTS, PATIENCE, Deployment, eventually

STATEMENTS = 30
"""The default budget of statements, apart from those of idle nodes."""

REQUESTS_PER_NODE = 4

SCREEN = 70
"""The default budget of lines."""

_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Operator:
    """The user of a deployment. `used` has the commands and routes so far, under the names that `surface` gives."""

    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self.size = deployment.size
        self.used: set[str] = set()
        self.overruns: list[str] = []

    @property
    def address(self) -> str:
        return self.deployment.members[0].address

    @contextlib.contextmanager
    def budget(self, title: str, *, statements: float = STATEMENTS, requests: float = 0) -> Iterator[None]:
        """Print what a block has cost the nodes, and record any overrun. `requests` adds to a few for each node."""
        before = self.deployment.costs()
        began = time.monotonic()
        yield
        costs = self.deployment.costs()
        seconds = time.monotonic() - began
        costs.subtract(before)
        print(
            f"{title:64.64} {costs['statements']:10,} {costs['requests']:8,} {costs['bytes'] // 1000:8,}"
            f" {costs['cpu_seconds']:7.2f} {seconds:7.2f}",
            flush=True,
        )
        nodes = len(self.deployment.members)
        # The long queue and each schedule are checked a few times a minute, which may fall into any block.
        periodic = (1 + seconds // 20) * (50 + 3 * self.size.schedules)
        idle = IDLE_STATEMENTS * nodes * seconds + periodic
        self.limit(title, "statements", costs["statements"], statements + idle)
        self.limit(title, "requests", costs["requests"], requests + REQUESTS_PER_NODE * nodes)

    def limit(self, title: str, what: str, found: float, most: float) -> None:
        if found > most:
            self.overruns.append(f"{title}: {found:,.0f} {what}, and the budget is {most:,.0f}")

    def text(self, line: str, *, exits: tuple[int, ...] = (0,), lines: float = SCREEN, **budget: float) -> str:
        """Run a command, and return its output. One that queries a cluster gets the address of the oldest node."""
        words = shlex.split(line)
        name, command = _command_in(words)
        options = {flag for parameter in command.params for flag in parameter.opts}
        if "--node" in options:
            words += ["--node", self.address]
        if "--timeout" in options:
            words += ["--timeout", str(PATIENCE)]
        with self.budget(line.replace(f"{self.deployment.folder}/", ""), **budget):
            result = CliRunner().invoke(cli, words, catch_exceptions=False)
        assert result.exit_code in exits, f"`ringcast {line}` exits with {result.exit_code}:\n{result.output[-2000:]}"
        self.used.add(name)
        if "--json" not in words:
            with (self.deployment.folder / "commands.log").open("a", encoding="utf-8") as log:
                log.write(f"$ ringcast {line}\n{result.output}")
            # A long line takes several on a terminal.
            self.limit(line, "lines", sum(len(one) // 200 + 1 for one in result.output.splitlines()), lines)
        return result.stdout

    def json(self, line: str, **options: Any) -> Any:
        return json.loads(self.text(f"{line} --json", **options))

    def fetch(self, server: str, path: str, body: bytes | None = None, **budget: float) -> str:
        """Return a page, or the first event of a stream. A node waits only briefly for others, so 503 is retried."""
        request = urllib.request.Request(f"http://{server}{path}", body, {"Content-Type": "application/json"})
        pages: list[str] = []

        def is_served() -> bool:
            with self.budget(f"{request.get_method()} {path}", **budget):
                status, text = _response_to(request)
            assert status in (200, 204, 503), f"{path} answers with {status}: {text[:2000]}"
            pages.append(text)
            return status != 503

        eventually(is_served, f"{path} is served")
        self.used.add(path.partition("?")[0])
        return pages[-1]


def _response_to(request: urllib.request.Request) -> tuple[int, str]:
    try:
        with _OPENER.open(request, timeout=PATIENCE) as response:
            is_stream = response.headers.get_content_type() == "text/event-stream"
            return response.status, (response.readline() if is_stream else response.read()).decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def _command_in(words: list[str]) -> tuple[str, click.Command]:
    """Return the name of the command that a line begins with, and that command."""
    command: click.Command = cli
    length = 0
    while isinstance(command, click.Group):
        # `ringcast state CLASS KEY` is short for `state show`, so the name must be given in full.
        command = command.commands[words[length]]
        length += 1
    return " ".join(words[:length]), command
