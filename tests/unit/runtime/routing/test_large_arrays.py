"""Large arrays in containers are copied once by their sender, arrive writable, and do not stall other threads."""

from __future__ import annotations

import sys
import threading
import time
import tracemalloc
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

from ringcast import Actor, CodecError, submit, tell
from ringcast.runtime.codec import codec
from ringcast.runtime.codec.buffers import COPY_SLICE, OUT_OF_BAND, writable_copy
from tests.unit.runtime.places import LOCAL, REMOTE, a_place

SIZE = 2 * COPY_SLICE + 1
CONTAINERS: list[Callable[[Any], Any]] = [
    lambda block: {0: block},
    lambda block: [block],
    lambda block: (block,),
    lambda block: {1: "\ud800", 2: bytearray(3), 0: [({0: block},)]},
]


def block_in(value: Any) -> Any:
    while value.__class__ in (dict, list, tuple):
        value = value[0]
    return value


class WeightStore(Actor):
    async def put(self, weights: Any) -> None:
        self.weights = weights
        await self.step()

    async def step(self) -> None:
        block_in(self.weights)[-1] += 1

    async def get(self) -> Any:
        return self.weights


@pytest.mark.parametrize("where", [LOCAL, REMOTE])
async def test_nested_buffers_arrive_writable_and_later_changes_do_not_reach_them(where: str) -> None:
    async with a_place(where) as place:
        store = place.node.ref(WeightStore, 0)
        blocks: list[Any] = [np.zeros(SIZE, "u1"), bytearray(SIZE), memoryview(bytearray(SIZE))]
        for wrap in CONTAINERS:
            for block in blocks:
                for is_told in (True, False):
                    block[-1] = 0
                    sent = None
                    if is_told:
                        await tell(store.put, wrap(block))
                    else:
                        sent = submit(store.put, wrap(block))
                    block[-1] = 7
                    if sent is not None:
                        await sent
                    reply = submit(store.get)
                    await store.step()
                    received = block_in(await reply)
                    assert (type(received), len(received), received[-1]) == (type(block), SIZE, 1)
                    received[-1] = 9


async def test_the_sender_makes_one_copy() -> None:
    array = np.zeros(4 * SIZE, "u1")
    async with a_place(REMOTE) as place:
        store = place.node.ref(WeightStore, 0)
        for wrap in CONTAINERS[:3]:
            tracemalloc.start()
            try:
                sent = submit(store.put, wrap(array))
                _, peak = tracemalloc.get_traced_memory()
            finally:
                tracemalloc.stop()
            await sent
            assert peak < 1.5 * array.nbytes


async def test_a_bad_value_is_named_and_surplus_arrays_go_into_the_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(codec, "OUT_OF_BAND_MAX", 2)
    arrays = [np.full(OUT_OF_BAND, number, "u1") for number in range(4)]
    async with a_place(REMOTE) as place:
        store = place.node.ref(WeightStore, 0)
        for weights in ({0: arrays[0], 1: threading.Lock()}, {1: threading.Lock(), 0: arrays[0]}):
            with pytest.raises(CodecError) as caught:
                await store.put(weights)
            assert caught.value.path == "args[0][1]"
        await store.put(arrays)
        assert [array[0] for array in await store.get()] == [0, 1, 2, 3]


@pytest.mark.slow
@pytest.mark.parametrize("has_numpy", [True, False])
def test_another_thread_runs_during_a_copy(has_numpy: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    array = np.zeros(400 << 20, "u1")
    marks = array[::COPY_SLICE]
    is_over = threading.Event()

    def mark() -> None:
        while not is_over.is_set():
            marks[:] = (int(marks[0]) + 1) % 256
            time.sleep(0.001)

    if not has_numpy:
        monkeypatch.setitem(sys.modules, "numpy", None)
    thread = threading.Thread(target=mark)
    thread.start()
    try:
        copy = writable_copy(array.data)
    finally:
        is_over.set()
        thread.join()
    assert len(set(copy[::COPY_SLICE])) > 2
