"""Which `SharedMemory` segments are left when an isolated object has been closed."""

from __future__ import annotations

import multiprocessing
import sys
from collections.abc import Iterator
from multiprocessing import resource_tracker
from multiprocessing.shared_memory import SharedMemory
from pathlib import Path

import pytest

from ringcast import Node
from tests.unit.runtime.isolation.devices import device_on
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists its segments")


class Frames:
    def create(self, *, is_tracked: bool = True) -> str:
        segment = SharedMemory(create=True, size=16)
        segment.close()
        if not is_tracked:
            resource_tracker.unregister(f"/{segment.name}", "shared_memory")
        return segment.name

    def read(self, name: str) -> None:
        SharedMemory(name).close()

    def read_in_pool(self, name: str) -> None:
        self.pool = multiprocessing.get_context("spawn").Pool(1)  # left open, so it holds the tracker's pipe
        self.pool.apply(SharedMemory, (name,))


def path_of(name: str) -> Path:
    return Path("/dev/shm", name)


@pytest.fixture
def foreign() -> Iterator[str]:
    """Return the name of a segment that belongs to another program."""
    path = path_of(f"frames-{new_cluster()}")
    path.write_bytes(bytes(16))
    yield path.name
    path.unlink(missing_ok=True)


@pytest.mark.parametrize("has_pool", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_an_object_frees_only_the_segments_that_it_has_created(foreign: str, has_pool: bool) -> None:
    async with Node(cluster=new_cluster(), discovery=[]) as node:
        frames = await (await device_on(node)).context.isolate(Frames)
        forgotten = await frames.call(Frames.create)
        kept = await frames.call(Frames.create, is_tracked=False)
        await frames.call(Frames.read, forgotten)
        await frames.call(Frames.read_in_pool if has_pool else Frames.read, foreign)
        await frames.aclose()
        left = [name for name in (forgotten, kept, foreign) if path_of(name).exists()]
    for name in (forgotten, kept):
        path_of(name).unlink(missing_ok=True)
    assert left == [kept, foreign]
