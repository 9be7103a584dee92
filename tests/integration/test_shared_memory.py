"""Large values between real processes: of the release before, of another user, in a container, and killed."""

from __future__ import annotations

import asyncio
import os
import random
import shutil
import sys
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import numpy as np
import pytest

from ringcast import CallError, Node, submit
from tests.integration import array_node
from tests.integration.array_node import ArrayMirror
from tests.large_values import send_generated_values
from tests.released.check import CHECKOUT, RELEASES, extract
from tests.shared_memory import block_behind, block_descriptors, block_mappings
from tests.unit.runtime.places import eventually, new_cluster

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="only Linux has blocks")]

SIZE = 2 << 20
NOBODY = 65534


@asynccontextmanager
async def beside(code: Path = CHECKOUT, *prefix: str) -> AsyncGenerator[tuple[Node, asyncio.subprocess.Process]]:
    """Start a node that hosts nothing, and a process that runs the code of a folder and hosts the mirrors."""
    cluster = new_cluster()
    environment = {key: value for key, value in os.environ.items() if not key.startswith("COVERAGE_")}
    program = "import tests.integration.array_node as node; node.main()"
    async with Node(cluster=cluster, discovery=[], listen="127.0.0.1:0", hosts=[]) as node:
        process = await asyncio.create_subprocess_exec(
            *(*prefix, sys.executable, "-c", program, cluster, node.address),
            cwd=code,
            env=environment | {"PYTHONPATH": str(code)},
            stdin=asyncio.subprocess.PIPE,
        )
        try:
            await node.wait_for_members(2, 120)
            await node.ref(ArrayMirror, 0).keep(None)
            yield node, process
        finally:
            await process.communicate(b"")


async def replies_are_shared(node: Node) -> bool:
    array = await node.ref(ArrayMirror, 0).filled(7, SIZE)
    assert (array == 7).all()
    return block_behind(array.ctypes.data) is not None


async def can_run(command: Sequence[str]) -> bool:
    if shutil.which(command[0]) is None:
        return False
    return await (await asyncio.create_subprocess_exec(*command, "true")).wait() == 0


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(1))
async def test_beside_the_release_before(seed: int, tmp_path: Path) -> None:
    code = extract(RELEASES[-1], tmp_path)
    shutil.copy(array_node.__file__, code / "tests/integration")
    async with beside(code) as (node, _):
        await send_generated_values(node, seed, 25)


SMALL_FOLDER = 'mount -t tmpfs -o size=64k none /dev/shm && exec "$@"'
SETTINGS = {
    "a full /dev/shm": (["unshare", "--mount", "sh", "-c", SMALL_FOLDER, "sh"], True),
    "a limit on the size of files": (["prlimit", f"--fsize={SIZE // 2}"], False),
    "a container": (["unshare", "--pid", "--fork", "--mount-proc"], False),
}
"""The start of the peer's command, and whether its replies still go through shared memory."""


@pytest.mark.parametrize("setting", SETTINGS)
async def test_the_result_is_the_same_with(setting: str) -> None:
    prefix, is_shared = SETTINGS[setting]
    if not await can_run(prefix):
        pytest.skip(f"{prefix[0]} is missing, or needs root")
    async with beside(CHECKOUT, *prefix) as (node, _):
        assert await replies_are_shared(node) == is_shared
        await send_generated_values(node, 0, 8)


async def test_another_user_cannot_open_a_block_and_gets_the_bytes_by_the_socket() -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can become another user")
    async with beside() as (node, process):
        mirror = node.ref(ArrayMirror, 0)
        await mirror.keep(np.zeros(SIZE, "u1"))
        await mirror.change()  # which imports what is needed, while the files can be read
        assert block_mappings(process.pid) & block_descriptors()
        await mirror.become(NOBODY)  # after the hellos, so that blocks are still offered
        array = np.arange(SIZE)
        await mirror.keep(array)
        assert not block_mappings(process.pid) & block_descriptors()
        assert await mirror.change() == array_node.describe(array)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(2))
async def test_arrays_outlive_their_killed_sender_and_leave_nothing(seed: int) -> None:
    chance = random.Random(seed)
    async with beside() as (node, process):
        mirror = node.ref(ArrayMirror, 0)
        kept = {}
        for number in range(60):
            array = await mirror.filled(number, SIZE)
            if chance.random() < 0.4:
                kept[number] = array
        del array  # pyright: ignore[reportPossiblyUnboundVariable]
        calls = {number: submit(node.ref(ArrayMirror, number).filled, number, SIZE) for number in range(100, 140)}
        await calls[chance.randrange(100, 120)]
        names = block_descriptors(process.pid)
        process.kill()
        await process.wait()
        outcomes = dict(zip(calls, await asyncio.gather(*calls.values(), return_exceptions=True), strict=True))
        kept |= {number: one for number, one in outcomes.items() if not isinstance(one, CallError)}
        assert all(np.array_equal(array, np.full(SIZE, number)) for number, array in kept.items())
        assert names & block_mappings()
        del kept, calls, outcomes
        await eventually(lambda: not names & (block_mappings() | block_descriptors()))


@pytest.mark.thorough
async def test_a_soak_leaks_no_descriptor_mapping_or_file() -> None:
    async with beside() as (node, process):
        pids = os.getpid(), process.pid

        def descriptors() -> list[int]:
            return [len(os.listdir(f"/proc/{pid}/fd")) for pid in pids]

        async def settle() -> None:
            for caller in range(3):
                await node.ref(ArrayMirror, caller).keep(None)
            await eventually(lambda: not any(block_descriptors(pid) or block_mappings(pid) for pid in pids))

        await send_generated_values(node, 0, 5)
        await settle()
        before = descriptors()
        for seed in range(1, 4):
            await send_generated_values(node, seed, 30)
            abandoned = [submit(node.ref(ArrayMirror, n % 3).keep, np.zeros(SIZE, "u1")) for n in range(100)]
            await abandoned[10]
            for call in abandoned:
                call.cancel()
            await asyncio.gather(*abandoned, return_exceptions=True)
            del abandoned, call  # pyright: ignore[reportPossiblyUnboundVariable]
        await settle()
        assert all(now <= then for now, then in zip(descriptors(), before, strict=True))
