"""On one machine, large values pass through shared memory. By the socket instead, the result is the same."""

from __future__ import annotations

import asyncio
import itertools
import os
import sys
import threading
import tracemalloc
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from ringcast import Actor, CodecError, props, register, submit
from ringcast.runtime.links import hello
from ringcast.runtime.transport import offers
from ringcast.runtime.transport.frames import BULK, TAKEN
from ringcast.system import blocks
from ringcast.system.blocks import BLOCK_BYTES, FILES_MAX
from tests.integration.array_node import ArrayMirror, describe
from tests.large_values import send_generated_values
from tests.shared_memory import block_behind, block_descriptors, block_mappings
from tests.unit.runtime.outside import outside
from tests.unit.runtime.places import LOCAL, REMOTE, Place, a_place, eventually

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has blocks")

MEGABYTE = 1 << 20


def fail_at(monkeypatch: pytest.MonkeyPatch, owner: object, name: str, every: int) -> None:
    """Make each so-manyth call of a function raise `OSError`."""
    real = getattr(owner, name)
    calls = itertools.count(1)

    def sometimes(*args: Any) -> Any:
        if next(calls) % every == 0:
            raise OSError("planted")
        return real(*args)

    monkeypatch.setattr(owner, name, sometimes)


def link_of(place: Place) -> Any:
    return place.node._parts.peers.links[place.owner.id]


@pytest.mark.parametrize("seed", range(1))
@pytest.mark.parametrize("way", ["blocks", "same node", "other machine", "no file", "no room", "not opened"])
async def test_generated_values_arrive_equal(way: str, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    match way:
        case "other machine":
            monkeypatch.setattr(hello, "sharing_domain", lambda: os.urandom(8).hex())
        case "no file":
            fail_at(monkeypatch, blocks, "create_in_memory", 1)
        case "no room":
            fail_at(monkeypatch, blocks._BlockFile, "write", 3)
            fail_at(monkeypatch, blocks.BlockWriter, "finish", 5)
        case "not opened":
            fail_at(monkeypatch, blocks, "_read_part", 3)
        case _:
            pass
    before = block_descriptors()
    async with a_place(LOCAL if way == "same node" else REMOTE) as place:
        await send_generated_values(place.node, seed, 6)
        assert bool(block_descriptors() - before) == (way not in ("same node", "other machine", "no file"))


async def test_a_model_of_hundreds_of_arrays_is_one_block_and_is_copied_nowhere_else() -> None:
    model = {f"layer {number}": np.full(BLOCK_BYTES, number % 256, "u1") for number in range(200)}
    async with a_place(REMOTE) as place:
        mirror = place.node.ref(ArrayMirror, 0)
        await mirror.keep(np.zeros(1))
        tracemalloc.start()
        try:
            await mirror.keep(model)
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert peak < 2 * MEGABYTE
        addresses = await mirror.addresses()
        [block] = {block_behind(address) for address in addresses[::20] + addresses[-1:]}
        assert block is not None
        assert await mirror.change() == describe(model)


async def test_calls_one_after_another_reuse_their_memory_and_leave_none(monkeypatch: pytest.MonkeyPatch) -> None:
    before = block_descriptors() | block_mappings()
    async with a_place(REMOTE) as place:
        mirror = place.node.ref(ArrayMirror, 0)
        monkeypatch.setattr(blocks, "SPARE_SECONDS", 1000)
        for number in range(20):
            await mirror.keep(await mirror.filled(number, MEGABYTE))
        assert 2 <= len(block_descriptors() - before) <= 6
        await mirror.keep(None)
    assert block_descriptors() | block_mappings() <= before


async def test_more_calls_at_once_than_there_are_blocks() -> None:
    before = block_descriptors()
    async with a_place(REMOTE) as place:
        await place.node.ref(ArrayMirror, 0).keep(None)
        mirrors = [place.node.ref(ArrayMirror, number) for number in range(FILES_MAX + 10)]
        calls = [submit(mirror.keep, np.full(BLOCK_BYTES, n, "u1")) for n, mirror in enumerate(mirrors)]
        assert len(block_descriptors() - before) == FILES_MAX
        await asyncio.gather(*calls)
        assert [(await mirror.kept())[-1] for mirror in mirrors] == list(range(len(mirrors)))


@dataclass
class Staged:
    number: int


async def test_an_encoder_may_use_one_array_for_all_its_values() -> None:
    scratch = np.zeros(BLOCK_BYTES, "u1")

    def stage(value: Staged) -> Any:
        scratch[:] = value.number
        return scratch

    register(Staged, name="offers.Staged", dump=stage, load=lambda array: Staged(int(array[-1])))
    async with a_place(REMOTE) as place:
        mirror = place.node.ref(ArrayMirror, 0)
        await mirror.keep(None)
        await mirror.keep([Staged(1), Staged(2)])
        assert await mirror.kept() == [Staged(1), Staged(2)]


async def test_a_cycle_behind_a_large_array_is_refused() -> None:
    cycle: list[Any] = [np.zeros(BLOCK_BYTES, "u1")]
    cycle.append(cycle)
    async with a_place(REMOTE) as place:
        mirror = place.node.ref(ArrayMirror, 0)
        await mirror.keep(None)
        before = block_descriptors()
        with pytest.raises(CodecError):
            await mirror.keep(cycle)
        assert block_descriptors() <= before, "the array would be copied once for each level"


@pytest.mark.parametrize("step", ["write", "read"])
@pytest.mark.parametrize("is_cut", [False, True])
async def test_small_calls_pass_a_long_copy(step: str, is_cut: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    has_begun, may_end = threading.Event(), threading.Event()
    owner, name = (blocks.BlockWriter, "finish") if step == "write" else (offers, "read_block")
    real = getattr(owner, name)

    def slowly(*args: Any) -> Any:
        has_begun.set()
        assert may_end.wait(30)
        return real(*args)

    data = os.urandom(offers.ON_LOOP_BYTES + 1)
    async with a_place(REMOTE) as place:
        large, small = place.node.ref(ArrayMirror, 0), place.node.ref(ArrayMirror, 1)
        await small.keep(1)
        monkeypatch.setattr(owner, name, slowly)
        sending = submit(large.keep, data)
        await eventually(has_begun.is_set)
        assert await small.kept() == 1
        if is_cut:
            link_of(place).connection.abort("cut")
            await asyncio.gather(sending, return_exceptions=True)
            assert await small.kept() == 1
        connection = link_of(place).connection
        may_end.set()
        await (large.keep(data) if is_cut else sending)
        assert await large.kept() == data
        assert link_of(place).connection is connection


@pytest.mark.parametrize(
    "frame",
    [
        [TAKEN, 1, True],
        [BULK, 1, [5], [], [[[1, 1, "name"], [1]]]],
        [BULK, 1, [5], [], [[[1, 1, "name"], [0, 0]]]],
        [BULK, 1, [5], [], 7],
    ],
)
async def test_a_malformed_offer_or_answer_ends_only_the_connection(frame: Sequence[Any]) -> None:
    async with a_place(REMOTE) as place:
        mirror = place.node.ref(ArrayMirror, 0)
        await mirror.keep(1)
        connection = link_of(place).connection
        link_of(place).send_frame(frame)
        await eventually(lambda: connection.transport is None)
        assert await mirror.kept() == 1


class Camera(Actor, expose=True):
    async def frame(self, like: Any) -> Any:
        return like


async def test_a_peer_that_may_not_send_code_gets_no_block() -> None:
    before = block_descriptors()
    async with a_place(REMOTE, pickle=False) as place:
        assert (await place.node.ref(Camera, 0).frame(np.zeros(MEGABYTE))).flags.writeable
        assert block_descriptors() <= before


async def test_a_client_gets_no_block(tmp_path: Path) -> None:
    before = block_descriptors()
    async with outside(tmp_path, remote=False) as out, out.client() as client:
        frame = await client.ref(Camera, 0).frame(np.ones(MEGABYTE, "u1"))
        assert (frame.flags.writeable, frame.sum()) == (True, MEGABYTE)
        assert block_descriptors() <= before


async def test_a_constructors_array_is_not_copied_again_and_again() -> None:
    weights = np.ones(8 * MEGABYTE, "u1")
    async with a_place(REMOTE) as place:
        await (await place.node.spawn(props(ArrayMirror, np.ones(1)))).change()
        tracemalloc.start()
        try:
            mirror = await place.node.spawn(props(ArrayMirror, {"layers": (weights,)}))
            await mirror.addresses()
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert peak < 5 * weights.nbytes, "each node has the spec, and the actor its array"
        assert await mirror.change() == describe({"layers": (weights,)})
