"""A real node of release 0.10 takes a retry that is offered to it, and finishes the jobs that this code has stored."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import pytest

from tests.released.check import extract

pytestmark = pytest.mark.slow

RELEASE = "b5a3f9ac"
SECRET = os.urandom(32)

PROGRAM = """
import asyncio, json, os, sys
import ringcast
from ringcast import Actor, Backoff, Labels, Node, NodeConfig, Seeds, current_job, current_run, job

IS_RELEASED = not hasattr(ringcast, "Device")
repetitions = []

class Printer(Actor, name="rollback.Printer", placement=Labels(printer="1")):
    async def print(self):
        return "printed"

def work_only_on_release():
    attempt = current_job().attempt
    if not IS_RELEASED:
        open(f"failed-{attempt}", "w").close()
        raise MemoryError
    return attempt

@job(name="rollback.stitch", tries=6)
def stitch():
    return work_only_on_release()

@job(name="rollback.patient", tries=100, backoff=Backoff(first=1, limit=1))
def patient():
    return work_only_on_release()

@job(name="rollback.announce")
async def announce():
    repetitions.append(None)
    return await current_run().context.ref(Printer, 1).print()

async def attempt_of_a_moved_job(node):
    while len(node.members) < 2:
        await asyncio.sleep(0.1)
    attempt = 1
    while attempt == 1:  # The ring has given it to the healthy node.
        attempt = await (await node.enqueue(stitch)).result()
    return attempt

async def leave_jobs_unfinished(node):
    handles = [await node.enqueue(patient), await node.enqueue(announce)]
    while not os.path.exists("failed-3") or len(repetitions) < 3:
        await asyncio.sleep(0.1)
    return [handle.id for handle in handles]

async def results(node, patient_id, announce_id):
    return [await node.job_handle(patient, patient_id).result(), await node.job_handle(announce, announce_id).result()]

async def main(is_released, seeds):
    assert IS_RELEASED == is_released
    async with Node(
        cluster="rollback",
        secret=bytes.fromhex(os.environ["TEST_SECRET"]),
        listen="127.0.0.1:0",
        discovery=[Seeds(seeds)] if seeds else [],
        store="sqlite:///jobs.db",
        labels={"printer": "1"} if is_released else {},
        config=NodeConfig(profile="wan", task_slots=0, job_workers=1),
    ) as node:
        print(json.dumps(node.address), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, *arguments = json.loads(line)
            print(json.dumps(await globals()[name](node, *arguments)), flush=True)
"""

START = "import asyncio, json, sys, photos; asyncio.run(photos.main(*json.loads(sys.argv[1])))"


class NodeProcess:
    """A node that calls a function of the program for each line of its input."""

    address: str

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def call(self, function: str, *arguments: object) -> Any:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps([function, *arguments]).encode() + b"\n")
        return await self.read()

    async def read(self) -> Any:
        assert self._process.stdout is not None
        return json.loads(await self._process.stdout.readline())


@contextlib.asynccontextmanager
async def running(folder: Path, *seeds: str, release: Path | None = None) -> AsyncGenerator[NodeProcess]:
    """Run a node of the release in the folder `release`, or else of this code. It leaves at the end of the block."""
    environment = os.environ | {"TEST_SECRET": SECRET.hex()}
    if release is not None:
        environment["PYTHONPATH"] = str(release)
    arguments = json.dumps([release is not None, seeds])
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", START, arguments, cwd=folder, env=environment, stdin=pipe, stdout=pipe
    )
    try:
        node = NodeProcess(process)
        node.address = await node.read()
        yield node
        await process.communicate(b"")
        assert process.returncode == 0
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


@pytest.fixture
def release(tmp_path: Path) -> Path:
    """Write the program, and return the folder of the release's code."""
    (tmp_path / "photos.py").write_text(PROGRAM)
    return extract(RELEASE, tmp_path / "release")


async def test_the_release_takes_a_job_that_has_failed_twice(tmp_path: Path, release: Path) -> None:
    async with running(tmp_path) as broken, running(tmp_path, broken.address, release=release):
        assert await broken.call("attempt_of_a_moved_job") >= 3


async def test_the_release_finishes_a_retry_and_a_job_that_was_in_an_outage(tmp_path: Path, release: Path) -> None:
    async with running(tmp_path) as broken:
        ids = await broken.call("leave_jobs_unfinished")
    async with running(tmp_path, release=release) as healthy:
        attempt, reply = await healthy.call("results", *ids)
    assert attempt >= 3
    assert reply == "printed"
