"""`ArraySharing`, and the choice of joblib's executor."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import numpy

from ringcast import Node
from ringcast.runtime.tasks.executor import TaskFuture, innermost_executor
from ringcast.runtime.tasks.scheduling.records import TaskOptions
from ringcast.runtime.workers.packing.arrays import ArraySharing
from tests.unit.runtime.places import new_cluster


async def writable(sharing: ArraySharing, arrays: list[Any]) -> list[bool]:
    return [array.flags.writeable for array in arrays]


async def test_only_large_arrays_and_memory_maps_arrive_read_only(tmp_path: Path) -> None:
    arrays: list[Any] = [numpy.ones(1 << 17), numpy.ones(1 << 16), numpy.memmap(tmp_path / "map", mode="w+", shape=4)]
    async with Node(cluster=new_cluster(), discovery=[], hosts=[]) as node:
        sharing = ArraySharing(1 << 20, put := Mock(wraps=node.executor().put))
        for _ in range(4):
            assert await node.submit(writable, sharing, arrays) == [False, True, False]
        assert [call.args[0].size for call in put.call_args_list] == [1 << 17, 1 << 16]


async def spoil(sharing: ArraySharing, array: Any) -> Any:
    arrived = array.copy("K")
    array.fill(-1)
    return arrived


async def test_a_repeated_writable_array_arrives_as_it_is_at_each_submit() -> None:
    array = numpy.zeros((128, 128), order="F")
    async with Node(cluster=new_cluster(), discovery=[], hosts=[]) as node:
        pool = node.executor()
        sharing = ArraySharing(1 << 20, put := Mock(wraps=pool.put))
        for value in (1, 1, 1, 2, 3, 3, 3):
            array[5, 7] = value
            arrived = await node.submit(spoil, sharing, array)
            assert numpy.array_equal(arrived, array)
            assert arrived.flags.f_contiguous
        assert put.call_count == 2
        span = pool._dispatcher.packing.call(spoil, (sharing, array), {}, TaskOptions(), TaskFuture[Any](pool))
        assert span.holds
        assert span.prefers is None, "other nodes would wait before they may take the task"


async def test_a_thread_prefers_the_executor_that_it_entered() -> None:
    async with Node(cluster=new_cluster(), discovery=[], hosts=[]) as node:
        with node.executor() as outer, ThreadPoolExecutor(1) as thread:
            with node.executor() as inner:
                assert thread.submit(innermost_executor).result() is inner
            other = thread.submit(node.executor().__enter__).result()
            assert innermost_executor() is outer
            other.shutdown()
