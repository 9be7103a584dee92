"""Kept values between real nodes: on one machine, on two, in containers, beside 0.12, and with kills.

A mount namespace with its own /dev/shm stands for another machine.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import pytest

from ringcast import Kept, Labels, Local, Node, NodeConfig, Unreachable, WorkerLost
from ringcast.runtime.workers.storage import neighbours
from tests.released.check import RELEASES, extract
from tests.unit.runtime.isolation.devices import device_on
from tests.unit.runtime.places import eventually, new_cluster
from tests.unit.runtime.tasks.machines import script

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc and /dev/shm")]

PATIENCE = 60

MEMBER = """
import sys, ringcast
config = ringcast.NodeConfig(task_slots=1, profile="wan", drain_timeout=1)
options = {"discovery": [ringcast.Seeds([sys.argv[2]])], "bootstrap": "join", "labels": {"name": sys.argv[3]}}
with ringcast.Executor(cluster=sys.argv[1], listen="127.0.0.1:0", config=config, **options):
    sys.stdin.read()
"""

# These are sent by value, so that a node of another release can run them.
CODE = script("""
import gc, hashlib, os, random
import numpy as np

def make(seed):
    rng = random.Random(seed)
    def array():
        made = np.random.default_rng(rng.randrange(1000)).random(rng.choice([4, 10_000, 140_000, 400_000]))
        made = rng.choice([made, made[::2], made.reshape(2, -1).T, made.astype("f4")])
        made.flags.writeable = rng.random() < 0.7
        return made
    return {"arrays": [array() for _ in range(rng.choice([1, 1, 5]))], "text": "x" * rng.choice([1, 300_000])}

def digest(value):
    return [(one.shape, hashlib.sha256(one.tobytes()).hexdigest()) for one in value["arrays"]], len(value["text"])

def spoil(value):
    found = digest(value), all(one.flags.writeable for one in value["arrays"])
    for one in value["arrays"]:
        if one.flags.writeable:
            one.fill(-1)
    return found

def maps():
    with open("/proc/self/maps") as file:
        return list(file)

def file_of(array):
    "Return the device and the inode of the file that holds an array, and its sum."
    for line in maps():
        addresses, _, _, device, inode = line.split()[:5]
        start, end = (int(address, 16) for address in addresses.split("-"))
        if start <= array.ctypes.data < end:
            return device, int(inode), int(array.sum())

def mappings():
    gc.collect()
    return [line for line in maps() if "rw-p" in line and "ringcast-tasks" in line]

async def folders():
    from ringcast.runtime.workers.kept import fetchers
    return [folder for service in fetchers for folder in service._workers.pool._folders]

async def leftovers():
    return [name for folder in await folders() for name in os.listdir(folder)] + mappings()
""")


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    config = NodeConfig(task_slots=1, profile="wan", drain_timeout=1)
    async with Node(cluster=new_cluster(), listen="127.0.0.1:0", discovery=[], config=config) as node:
        yield node


@pytest.fixture
def other_machine() -> Iterator[list[str]]:
    """Return the start of a command that runs on one other machine."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
        yield ["env", "TMPDIR=/dev/shm", *with_memory(f"--bind {memory}")]


@pytest.fixture(scope="module")
def release_before(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """Return the start of a command that imports the release before."""
    return ["env", f"PYTHONPATH={extract(RELEASES[-1], tmp_path_factory.mktemp('old'))}/editable"]


def with_memory(mount: str) -> list[str]:
    return _if_possible("unshare", "--mount", "sh", "-c", f'mount {mount} /dev/shm && exec "$@"', "sh")


def as_nobody(*options: str) -> list[str]:
    return _if_possible("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", *options)


def _if_possible(*prefix: str) -> list[str]:
    if subprocess.run(["env", *prefix, "true"], capture_output=True).returncode:
        pytest.skip(f"this needs root and {prefix[0]}")
    return list(prefix)


@contextlib.asynccontextmanager
async def member(node: Node, name: str, prefix: Sequence[str] = ()) -> AsyncIterator[tuple[Any, psutil.Process]]:
    """Start another node. Yield the tasks that run there, and its process."""
    command = [*prefix, sys.executable, "-P", "-c", MEMBER, node.cluster, node.address, name]
    process = await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE)
    try:
        tasks = node.tasks(on=Labels(name=name))
        await asyncio.wait_for(tasks.submit(CODE["mappings"]), PATIENCE)
        yield tasks, psutil.Process(process.pid)
        with contextlib.suppress(ProcessLookupError):
            process.send_signal(signal.SIGCONT)
        await asyncio.wait_for(process.communicate(b""), PATIENCE)  # It leaves, so the others keep their majority.
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


async def until_clean(*places: Any) -> None:
    """Wait until no node has a file or a mapping, and check that no worker has."""
    end = time.monotonic() + PATIENCE
    for tasks in places:
        while left := await tasks.submit(CODE["leftovers"]):
            assert time.monotonic() < end, left
            await asyncio.sleep(0.05)  # A removal causes no event.
        assert not await tasks.submit(CODE["mappings"])


@pytest.mark.thorough
async def test_a_kept_value_exists_once_whoever_reads_it(node: Node) -> None:
    file_of = CODE["file_of"]
    here = node.tasks(on=Local())
    async with member(node, "near") as (near, _):
        kept = await near.tasks(keep=True).submit(np.ones, 1 << 18)
        device = await device_on(node)
        reader = await device.context.isolate(lambda table: [table], kept)
        found = [
            await near.submit(file_of, kept),
            await here.submit(file_of, kept),
            file_of(await kept),
            await reader.call(lambda own: file_of(own[0])),
            await reader.call(lambda _, tables: file_of(tables["deep"]), tables={"deep": kept}),
            *[one async for one in reader.stream(lambda _, table: [file_of(table)], kept)],
        ]
        assert found == [found[0]] * 6
        assert found[0][1], "it is in no file"
        result = await near.submit(np.ones, 1 << 18)
        assert file_of(result)[1], "a result is mapped, and not read"
        del kept, result
        await reader.aclose()
        await until_clean(here, near)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(1))
@pytest.mark.parametrize("kind", ["neighbour", "other machine", "full memory", "other user", "release before"])
async def test_generated_values_arrive_equal_and_leave_nothing(
    node: Node, request: pytest.FixtureRequest, kind: str, seed: int
) -> None:
    may_read = ["--inh-caps=+dac_override", "--ambient-caps=+dac_override"]  # for the interpreter and the secret
    prefixes = {
        "neighbour": list,
        "other machine": lambda: request.getfixturevalue("other_machine"),
        "full memory": lambda: with_memory("-t tmpfs -o size=2m tmpfs"),
        "other user": lambda: as_nobody(*may_read),
        "release before": lambda: request.getfixturevalue("release_before"),
    }
    make, digest, spoil = CODE["make"], CODE["digest"], CODE["spoil"]
    rng = random.Random(seed)
    here = node.tasks(on=Local())
    async with member(node, "there", prefixes[kind]()) as (there, process):
        device = await device_on(node)
        reader = await device.context.isolate(list)
        descriptors = process.num_fds()

        async def new_value(number: int) -> Any:
            tasks = rng.choice([here, there])
            if rng.random() < 0.5:
                return await tasks.tasks(keep=rng.random() < 0.7).submit(make, number)
            original = make(number)
            kept = await node.put(original)
            spoil(original)
            return kept

        async def read(value: Any) -> tuple[Any, bool]:
            way = rng.choice(["here", "there", "there", "isolated", "await"] if type(value) is Kept else ["there"])
            if way == "await":
                return spoil(await value)
            if way == "isolated":
                return await reader.call(lambda _, given: spoil(given), value)
            found, is_writable = await (here if way == "here" else there).submit(spoil, value)
            return found, is_writable or (way, kind) == ("there", "release before")

        held: list[tuple[Any, int]] = []
        for _ in range(25):
            number = rng.randrange(1 << 30)
            value = await new_value(number)
            assert await asyncio.gather(*(read(value) for _ in range(3))) == [(digest(make(number)), True)] * 3
            if rng.random() < 0.3:  # It must stay as it is while the memory of its file could be reused.
                held.append((await value if type(value) is Kept else value, number))
        assert all(digest(value) == digest(make(number)) for value, number in held)
        del value, held
        await until_clean(here, there)
        assert process.num_fds() <= descriptors + 2  # Gossip may have a connection open.


async def test_a_holder_of_the_release_before_removes_every_copy(node: Node, release_before: list[str]) -> None:
    async with member(node, "old", release_before) as (old, _), member(node, "near") as (near, _):
        assert await old.submit(eval, "__import__('ringcast.discovery.window').discovery.window.THIS_RELEASE") == 12
        kept = await old.tasks(keep=True).submit(np.ones, 1 << 18)
        assert (await kept).sum() == await near.submit(np.sum, kept) == 1 << 18
        del kept
        await until_clean(node.tasks(on=Local()), near, old)


async def test_nodes_that_ask_at_once_fetch_a_value_once(node: Node, other_machine: list[str]) -> None:
    async with member(node, "a", other_machine) as (first, _), member(node, "b", other_machine) as (second, _):
        for _ in range(5):
            kept = await node.put(np.ones(1 << 20))
            one, other = await asyncio.gather(*(tasks.submit(CODE["file_of"], kept) for tasks in (first, second)))
            assert one == other != CODE["file_of"](await kept)
        del kept
        await until_clean(first, second)


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP])
async def test_a_neighbour_that_fails_while_it_fetches_delays_a_fetch_only_briefly(
    node: Node, other_machine: list[str], how: signal.Signals
) -> None:
    async with member(node, "a", other_machine) as (first, process), member(node, "b", other_machine) as (second, _):
        (folder, *_) = await first.submit(CODE["folders"])
        seen_from_here = Path(f"/proc/{process.pid}/root{folder}")
        kept = await node.put(np.ones(1 << 24))
        doomed = first.submit(len, kept)
        await eventually(lambda: any(seen_from_here.glob(f"*{neighbours._CLAIM_SUFFIX}")), PATIENCE)
        process.send_signal(how)
        assert (await asyncio.wait_for(second.submit(CODE["file_of"], kept), PATIENCE))[2] == 1 << 24
        doomed.cancel()


async def test_a_killed_holder_leaves_nothing_behind_but_what_is_being_read(node: Node) -> None:
    async with member(node, "near") as (near, process):
        folders = await near.submit(CODE["folders"])
        kept = await near.tasks(keep=True).submit(np.ones, 1 << 18)
        table = await kept
        for name in (".", *os.listdir(folders[0])):
            assert not os.stat(f"{folders[0]}/{name}").st_mode & 0o077, "other users could read it"
        process.kill()
        await eventually(lambda: not any(map(os.path.exists, folders)) and len(node.members) == 1, PATIENCE)
        with pytest.raises(Unreachable, match="lost"):
            await kept
        device = await device_on(node)
        reader = await device.context.isolate(list)
        with pytest.raises(Unreachable, match="lost"):
            await reader.call(list.append, [kept, np.ones(1 << 18)])
        with pytest.raises(Unreachable, match="lost"):
            await device.context.isolate(list, [kept, np.ones(1 << 18)])
        assert await reader.call(len) == 0
        assert table.sum() == 1 << 18
        del table
        await until_clean(node)


async def test_a_call_that_waits_for_a_kept_value_is_not_overtaken(node: Node, other_machine: list[str]) -> None:
    async with member(node, "far", other_machine) as (far, _):
        kept = await far.tasks(keep=True).submit(bytes, 5 << 20)
        device = await device_on(node)
        reader = await device.context.isolate(list)
        await asyncio.gather(reader.call(list.append, kept), reader.call(list.append, b""))
        assert await reader.call(lambda values: list(map(len, values))) == [5 << 20, 0]


async def test_a_worker_that_is_killed_while_it_writes_a_result_leaves_no_file(node: Node) -> None:
    def killed_when_the_file_is_full() -> Any:
        from ringcast.runtime.workers.storage import files

        vars(files)["seal"] = lambda path: os.kill(os.getpid(), signal.SIGKILL)
        return np.ones(1 << 18)

    with pytest.raises(WorkerLost, match="SIGKILL"):
        await node.tasks(retries=0).submit(killed_when_the_file_is_full)
    await until_clean(node)
