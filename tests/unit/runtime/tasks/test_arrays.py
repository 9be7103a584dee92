"""`ArraySharing`, and the choice of joblib's executor."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import numpy

from ringcast import Node
from ringcast.runtime.tasks.arrays import ArraySharing
from ringcast.runtime.tasks.executor import innermost_executor
from tests.unit.runtime.places import new_cluster


async def writable(sharing: ArraySharing, arrays: list[Any]) -> list[bool]:
    return [array.flags.writeable for array in arrays]


async def test_only_large_arrays_and_memory_maps_arrive_read_only(tmp_path: Path) -> None:
    arrays: list[Any] = [numpy.ones(1 << 17), numpy.ones(1 << 16), numpy.memmap(tmp_path / "map", mode="w+", shape=4)]
    async with Node(cluster=new_cluster(), discovery=[], hosts=[]) as node:
        sharing = ArraySharing(1 << 20, put := Mock(wraps=node.executor().put))
        for _ in range(2):
            assert await node.submit(writable, sharing, arrays) == [False, True, False]
        assert put.call_count == 1


async def test_a_thread_prefers_the_executor_that_it_entered() -> None:
    async with Node(cluster=new_cluster(), discovery=[], hosts=[]) as node:
        with node.executor() as outer, ThreadPoolExecutor(1) as thread:
            with node.executor() as inner:
                assert thread.submit(innermost_executor).result() is inner
            other = thread.submit(node.executor().__enter__).result()
            assert innermost_executor() is outer
            other.shutdown()
