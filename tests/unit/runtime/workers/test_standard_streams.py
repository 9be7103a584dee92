"""A job or a task that closes or replaces its standard streams does not affect the next one in its process."""

from __future__ import annotations

import io
import logging
import os
import sys
from pathlib import Path

import pytest

from ringcast import Node, NodeConfig, RemoteError, job
from tests.unit.runtime.places import eventually

pytestmark = pytest.mark.slow

WAYS = [
    "close",
    "close buffer",
    "wrap",
    "recode",
    "detach",
    "replace",
    "replace and close",
    "reopen",
    "close descriptor",
]


def spoil(name: str, way: str) -> None:
    stream = getattr(sys, name)
    match way:
        case "close":
            stream.close()
        case "close buffer":
            stream.buffer.close()
        case "wrap":
            setattr(sys, name, io.TextIOWrapper(stream.buffer, encoding="utf-8"))
        case "recode":
            stream.reconfigure(encoding="utf-8")
        case "detach":
            setattr(sys, name, io.TextIOWrapper(stream.detach(), encoding="utf-8"))
        case "replace":
            setattr(sys, name, io.StringIO())
        case "replace and close":
            with open(os.devnull, "w") as file:
                setattr(sys, name, file)
        case "reopen":
            setattr(sys, name, os.fdopen(stream.fileno(), "w", 1))
        case _:
            os.close(stream.fileno())


def print_and_spoil(way: str) -> int:
    logging.basicConfig(format="%(message)s")  # Its handler keeps the stream of the first call.
    print(f"printed before {way}.")
    logging.getLogger("streams").warning("logged before %s.", way)
    spoil("stdout", way)
    spoil("stderr", way)
    return os.getpid()


@job(name="streams.spoil")
def spoiling_job(way: str) -> int:
    return print_and_spoil(way)


def new_node(**options: object) -> Node:
    config = NodeConfig(job_workers=1, task_slots=1)
    return Node(discovery=[], store="memory:", hosts=[__name__], config=config, **options)  # type: ignore[arg-type]


@pytest.mark.parametrize("kind", ["job", "task", "map"])
async def test_later_work_prints_and_logs_as_usual(kind: str, capfd: pytest.CaptureFixture[str]) -> None:
    ways = [*WAYS, "close"]
    async with new_node() as node:
        if kind == "job":
            pids = [await (await node.enqueue(spoiling_job, way)).result() for way in ways]
        elif kind == "task":
            pids = [await node.tasks().submit(print_and_spoil, way) for way in ways]
        else:
            pids = [pid async for pid in node.tasks().map(print_and_spoil, WAYS)]
            pids += [pid async for pid in node.tasks().map(print_and_spoil, ["close"])]
        assert len(set(pids)) == 1

        output: list[str] = []

        def has_all_lines() -> bool:
            output.extend(capfd.readouterr())
            text = "".join(output)
            lines = [(f"{verb} before {way}.", ways.count(way)) for way in ways for verb in ("printed", "logged")]
            return all(text.count(line) >= count for line, count in lines)

        await eventually(has_all_lines)


@job(name="streams.ask_and_exit")
def ask_and_exit() -> None:
    exit(f"terminal: {sys.stdin.isatty()}")


async def test_the_built_in_exit_leaves_stdin_open() -> None:
    async with new_node() as node:
        for _ in range(2):
            with pytest.raises(RemoteError, match="terminal: False"):
                await (await node.enqueue(ask_and_exit)).result()


def print_to_a_file() -> None:
    sys.stdout = open(os.environ["STREAMS_FILE"], "w", buffering=1)  # noqa: SIM115


async def test_the_stream_of_an_initializer_stays_until_it_is_closed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STREAMS_FILE", str(tmp_path / "out"))
    async with new_node(job_initializer=print_to_a_file) as node:
        for way in ("replace", "close", "replace"):
            await (await node.enqueue(spoiling_job, way)).result()
    assert (tmp_path / "out").read_text() == "printed before replace.\nprinted before close.\n"
