"""`ringcast queue` against a real node."""

from __future__ import annotations

import asyncio
import contextlib
import io
import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
import pytest

from ringcast import Node, Queue
from tests.unit.runtime.cli.beside_nodes import Result, invoke

Command = Callable[..., Awaitable[Result]]


@dataclass
class Mail:
    to: str


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture
def ringcast_options() -> dict[str, Any]:
    return {"hosts": []}


@pytest.fixture
def command(ringcast_node: Node) -> Command:
    where = ["--node", ringcast_node.address, "--cluster", ringcast_node.cluster, "--timeout", "30"]
    return lambda *words: invoke("queue", *words, *where)


async def put_aside(queue: Queue[Any], *items: object) -> None:
    async def fail() -> None:
        with contextlib.suppress(ValueError):
            async with queue.take():
                raise ValueError("no such \x1b[31maddress")

    await asyncio.gather(*map(queue.put, items))
    await asyncio.gather(*(fail() for _ in items))


async def test_failed_items_are_listed_shown_retried_and_dropped(ringcast_node: Node, command: Command) -> None:
    async def as_json(*words: str) -> Any:
        return json.loads((await command(*words, "--json")).stdout)

    assert "no queue" in (await command("list")).stdout
    mails = ringcast_node.queue("mails", Mail, tries=1)
    await put_aside(mails, *(Mail(f"user {number}") for number in range(300)))
    await ringcast_node.queue("mails", Mail, durable=False).put(Mail("ann"))
    rows = [(row["durable"], row["waiting"], row["failed"]) for row in (await as_json("list"))["queues"]]
    assert rows == [(True, 0, 300), (False, 1, 0)]
    assert (await command("list")).stdout.splitlines()[1].split()[:5] == ["mails", "store", "0", "0", "300"]

    shown = await as_json("failed", "mails", "--limit", "2")
    first, second = shown["items"]
    assert (first["item"], first["tries"], shown["more"]) == ({"to": "user 0"}, 1, True)
    table = (await command("failed", "mails")).stdout
    assert all(part in table for part in (first["id"], '{"to": "user 0"}', "raise --limit"))
    assert "\x1b" not in table

    assert await as_json("retry", "mails", first["id"]) == {"queue": "mails", "retried": 1, "not_found": []}
    dropped = await command("drop", "mails", first["id"], second["id"], "--yes")
    assert (dropped.exit_code, f"{first['id']} is not among" in dropped.stdout) == (1, True)
    assert (await as_json("retry", "mails", "--all"))["retried"] == 298
    assert "no failed items" in (await command("failed", "mails")).stdout
    assert await as_json("clear", "mails", "--yes") == {"queue": "mails", "deleted": 299}
    assert "1 waiting item deleted" in (await command("clear", "mails", "--memory", "--yes")).stdout


async def test_deleting_needs_confirmation_and_is_audited(
    ringcast_node: Node, command: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("RINGCAST_AUDIT_LOG", str(log := tmp_path / "audit"))
    numbers = ringcast_node.queue("numbers", int, tries=1)
    await put_aside(numbers, 1)
    await numbers.put(2)
    for words in (["retry", "numbers"], ["drop", "numbers", "1", "--all"], ["retry", "numbers", "a b"], ["failed", ""]):
        assert (await command(*words)).exit_code == 2
    for words, count in ((["clear", "numbers"], 2), (["drop", "numbers", "--all"], 1)):
        monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
        assert "--yes" in (await command(*words)).error
        monkeypatch.setattr("sys.stdin", Terminal("n\n"))
        with pytest.raises(click.Abort):
            await command(*words)
        assert await numbers.waiting() + len([one async for one in numbers.failed()]) == count
        monkeypatch.setattr("sys.stdin", Terminal("y\n"))
        assert (await command(*words)).exit_code == 0
        assert await numbers.waiting() + len([one async for one in numbers.failed()]) == count - 1
    entries = [json.loads(line) for line in log.read_text().splitlines()]
    deletions = [(one["event"], one["queue"], one["count"]) for one in entries if "shown" not in one["event"]]
    assert deletions == [("queue cleared", "numbers", 1), ("items dropped", "numbers", 1)]
