"""A block's file is reused, but never while anyone can see it, and nothing of it outlives its last use."""

from __future__ import annotations

import mmap
import os
import random
import sys
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ringcast.system import mappings
from ringcast.system.blocks import BLOCK_BYTES, FILES_MAX, Block, BlockPool, read_block
from tests.shared_memory import block_descriptors, block_mappings

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has blocks")


@pytest.fixture
async def pool() -> AsyncIterator[BlockPool]:
    before = block_descriptors()
    made = BlockPool()
    yield made
    made.close()
    assert block_descriptors() <= before


def write(pool: BlockPool, *parts: bytes) -> Block:
    writer = pool.writer(len(parts[0]))
    for part in parts:
        writer.add(memoryview(part))
    views = writer.finish()
    assert views == list(parts)
    block = views[0].obj
    assert isinstance(block, Block)
    return block


def mapped(block: Block, *sizes: int) -> list[Any]:
    return read_block(block.address, [(size, True) for size in sizes])


@pytest.mark.parametrize("seed", range(3))
async def test_what_was_read_never_changes(pool: BlockPool, seed: int) -> None:
    chance = random.Random(seed)
    held: list[tuple[Any, bytes]] = []
    names: set[str] = set()
    for _ in range(60):
        sizes = [chance.choice([1, 5000, BLOCK_BYTES, BLOCK_BYTES + 1, 400_000]) for _ in range(chance.randint(1, 3))]
        parts = [chance.randbytes(1) * size for size in sizes]
        block = write(pool, *parts)
        names.add(block.address[2])
        held += zip(read_block(block.address, [(size, chance.random() < 0.7) for size in sizes]), parts, strict=True)
        del block
        held = [one for one in held if chance.random() < 0.6]
        if chance.random() < 0.1:
            pool._close_spare_files()
        assert all(bytes(read) == written for read, written in held)
    assert len(names) < 40, "files are reused"


async def test_a_change_by_one_reader_reaches_nobody_else(pool: BlockPool) -> None:
    block = write(pool, bytes(BLOCK_BYTES))
    [one], [other] = mapped(block, BLOCK_BYTES), mapped(block, BLOCK_BYTES)
    one[0] = 1
    assert (one[0], other[0], block[0]) == (1, 0, 0)


async def test_one_part_that_is_kept_does_not_keep_the_others(pool: BlockPool) -> None:
    sizes = [8 * BLOCK_BYTES, BLOCK_BYTES + 1, 8 * BLOCK_BYTES]
    block = write(pool, *(b"x" * size for size in sizes))
    kept = mapped(block, *sizes)[1]
    with open(f"/proc/self/fd/{block.address[1]}", "rb") as file:  # noqa: ASYNC230  it is in memory
        del block
        pool._close_spare_files()
        pool._close_spare_files()
        assert not pool._files
        assert os.fstat(file.fileno()).st_blocks * 512 == BLOCK_BYTES + mmap.PAGESIZE
    assert kept[:] == b"x" * sizes[1]


async def test_a_large_file_is_closed_if_only_small_blocks_need_it(pool: BlockPool) -> None:
    name = write(pool, bytes(BLOCK_BYTES), bytes(8 * BLOCK_BYTES)).address[2]
    pool._close_spare_files()
    assert write(pool, bytes(BLOCK_BYTES)).address[2] == name
    pool._close_spare_files()
    assert not pool._files


async def test_descriptors_and_mappings_are_bounded(pool: BlockPool, monkeypatch: pytest.MonkeyPatch) -> None:
    in_use = [write(pool, b"x") for _ in range(FILES_MAX)]
    with pytest.raises(OSError, match="in use"):
        pool.writer(1)
    del in_use[0]
    block = write(pool, bytes(BLOCK_BYTES))
    assert len(pool._files) == FILES_MAX
    monkeypatch.setattr(mappings, "MAPPINGS_MAX", len(mappings._mappings) + 1)
    parts = mapped(block, BLOCK_BYTES) + mapped(block, BLOCK_BYTES)
    assert [type(part) for part in parts] == [mmap.mmap, bytearray]


async def test_only_the_named_file_is_read(pool: BlockPool) -> None:
    first, second = write(pool, b"first"), write(pool, b"other")
    pid, descriptor, name = first.address
    assert os.fstat(descriptor).st_mode & 0o777 == 0o600
    assert not os.get_inheritable(descriptor)
    with pytest.raises(FileNotFoundError):
        read_block([pid, second.address[1], name], [(5, False)])
    with pytest.raises(OSError, match="only 5 of 6"):
        read_block(first.address, [(6, False)])


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
async def test_a_forked_child_keeps_its_arrays_and_none_of_the_files(pool: BlockPool) -> None:
    [array] = mapped(write(pool, b"a" * BLOCK_BYTES), BLOCK_BYTES)
    reader, writer = os.pipe()
    if (child := os.fork()) == 0:
        os.read(reader, 1)
        os._exit(0 if array[0] == ord("a") and not block_descriptors() else 1)
    del array
    write(pool, b"b" * BLOCK_BYTES)
    os.write(writer, b"!")
    assert os.waitpid(child, 0)[1] == 0  # noqa: ASYNC222  it ends at once
    os.close(reader)
    os.close(writer)


async def test_a_closed_pool_leaves_what_is_mapped_and_nothing_else(pool: BlockPool) -> None:
    before = block_mappings()
    write(pool, bytes(BLOCK_BYTES))
    [array] = mapped(write(pool, b"a" * BLOCK_BYTES), BLOCK_BYTES)
    pool.close()
    assert array[-1] == ord("a")
    del array
    assert block_mappings() <= before
    with pytest.raises(OSError, match="cannot be used"):
        pool.writer(1)


async def test_a_part_that_a_slow_reader_drops_is_freed_too(pool: BlockPool) -> None:
    sizes = [8 * BLOCK_BYTES, BLOCK_BYTES]
    block = write(pool, *(b"x" * size for size in sizes))
    images, labels = mapped(block, *sizes)
    with open(f"/proc/self/fd/{block.address[1]}", "rb") as file:  # noqa: ASYNC230  it is in memory
        del block
        for _ in range(5):
            pool._close_spare_files()
        assert images[:] == b"x" * sizes[0]
        del images
        pool._close_spare_files()
        assert os.fstat(file.fileno()).st_blocks * 512 == BLOCK_BYTES
    assert not pool._files
    assert labels[:] == b"x" * BLOCK_BYTES


async def test_the_dropped_parts_of_a_quick_stream_do_not_pile_up(pool: BlockPool) -> None:
    sizes = [8 * BLOCK_BYTES, BLOCK_BYTES]
    labels = [mapped(write(pool, *(bytes([number]) * size for size in sizes)), *sizes)[1] for number in range(30)]
    assert sum(os.fstat(file.descriptor).st_blocks * 512 for file in pool._files) < 15 * sum(sizes)
    assert [one[:] for one in labels] == [bytes([number]) * BLOCK_BYTES for number in range(30)]
    with_holes = pool._files[0]
    del labels[0]
    assert write(pool, bytes(sizes[0])).address[2] != with_holes.name
