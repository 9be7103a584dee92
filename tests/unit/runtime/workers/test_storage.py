"""The files of large values: private views, links between neighbours, claims, and the reuse of released files."""

from __future__ import annotations

import asyncio
import os
import random
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from ringcast.runtime.workers.packing.packer import Packer
from ringcast.runtime.workers.storage import files as files_module
from ringcast.runtime.workers.storage import neighbours, spares
from ringcast.runtime.workers.storage.files import Files
from ringcast.runtime.workers.storage.folders import make_folder, remove_folder
from ringcast.system import mappings
from ringcast.system.shared_files import MEMORY_FOLDER
from tests.unit.runtime.places import eventually

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a folder in memory")

SIZE = spares.SPARE_BYTES

type NewFiles = Callable[[], tuple[Files, Path]]


@pytest.fixture
def new_files() -> Iterator[NewFiles]:
    """Return a function that makes the files of one more node, and returns them with their folder."""
    made: list[tuple[str, int | None]] = []

    def new() -> tuple[Files, Path]:
        made.append(make_folder(MEMORY_FOLDER))
        return Files([made[-1][0]], loop=asyncio.get_running_loop()), Path(made[-1][0])

    yield new
    for folder, lock in made:
        remove_folder(folder)
        assert lock is not None
        os.close(lock)


def store(files: Files, byte: int, size: int = SIZE, *, is_complete: bool = True) -> str:
    handle = f"{size}.{os.urandom(12).hex()}.node"
    files.create(handle)
    files.write(handle, 0, [bytes([byte]) * size])
    if is_complete:
        files.seal(handle)
    return handle


def path_of(folder: Path, handle: str) -> Path:
    return folder / handle.removesuffix(".node")


async def test_a_neighbour_links_only_to_a_complete_file(new_files: NewFiles) -> None:
    (holder, own), (reader, theirs) = new_files(), new_files()
    handle = store(holder, 1, is_complete=False)
    assert not reader.adopt(handle)
    holder.seal(handle)
    assert reader.adopt(handle)
    assert path_of(own, handle).samefile(path_of(theirs, handle))
    assert not (own.stat().st_mode | path_of(own, handle).stat().st_mode) & 0o077
    holder.remove(handle)
    assert reader.view(handle) == b"\1" * SIZE


async def test_a_crowded_temporary_folder_is_listed_only_after_a_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def files_in_new_folder() -> Files:
        folder, lock = make_folder(str(tmp_path))
        assert lock is not None
        os.close(lock)
        return Files([folder])

    listed: list[str] = []
    list_folder = os.listdir
    monkeypatch.setattr(os, "listdir", lambda path: listed.append(path) or list_folder(path))
    reader = files_in_new_folder()
    os.utime(tmp_path, (0, 0))
    assert not any(reader.adopt(f"{SIZE}.{number}.node") for number in range(5))
    assert listed == [str(tmp_path)]
    assert reader.adopt(store(files_in_new_folder(), 1))


@pytest.mark.parametrize("fault", ["open to others", "of another user"])
async def test_a_folder_that_others_can_write_to_is_no_neighbour(new_files: NewFiles, fault: str) -> None:
    (holder, own), (reader, _) = new_files(), new_files()
    handle = store(holder, 1)
    if fault == "open to others":
        own.chmod(0o777)
    elif os.geteuid() == 0:
        os.chown(own, 65534, 65534)
    else:
        pytest.skip("only root can give a folder away")
    assert not reader.adopt(handle)


async def test_a_claim_lasts_until_it_ends_or_is_not_renewed(new_files: NewFiles) -> None:
    (first, folder), (second, _) = new_files(), new_files()
    handle = f"1.{os.urandom(12).hex()}.node"
    assert first.claim(handle)
    assert not second.claim(handle)
    (claim,) = folder.iterdir()
    long_ago = claim.stat().st_mtime - neighbours.CLAIM_SECONDS
    os.utime(claim, (long_ago, long_ago))
    assert second.claim(handle)
    assert not first.claim(handle)
    second.end_claim(handle)
    assert first.claim(handle)


async def test_a_released_file_is_reused_only_when_nobody_can_see_it(new_files: NewFiles) -> None:
    (holder, folder), (reader, _) = new_files(), new_files()
    handle = store(holder, 1)
    with path_of(folder, handle).open("rb") as file:  # This keeps the number of its inode from being used again.

        def is_reused() -> bool:
            return os.path.samestat(path_of(folder, store(holder, 2, SIZE + 1)).stat(), os.fstat(file.fileno()))

        assert reader.adopt(handle)
        holder.remove(handle)
        assert not is_reused()
        view = reader.view(handle)
        reader.remove(handle)
        assert not is_reused()
        assert view == b"\1" * SIZE
        del view
        assert is_reused()


async def test_a_reader_that_has_opened_a_file_before_its_reuse_gets_an_error(
    new_files: NewFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    files, _ = new_files()
    handle = store(files, 1)

    def lock_late(descriptor: int, start: int, size: int) -> None:
        files.remove(handle)
        store(files, 2)
        mappings.lock_for_reading(descriptor, start, size)

    monkeypatch.setattr(files_module, "lock_for_reading", lock_late)
    with pytest.raises(FileNotFoundError):
        files.view(handle)


async def test_spares_are_limited_and_expire(new_files: NewFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spares, "SPARE_SECONDS", 0.0)
    monkeypatch.setattr(spares, "SPARES_MAX", 2)
    files, folder = new_files()
    for handle in [store(files, 1) for _ in range(3)]:
        files.remove(handle)
    assert len([path for path in folder.rglob("*") if path.is_file()]) == 2
    await eventually(lambda: not os.listdir(folder))


async def test_a_process_that_may_map_no_more_reads(new_files: NewFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mappings, "MAPPINGS_MAX", 0)
    files, _ = new_files()
    view = files.take(store(files, 1))
    assert (type(view.obj), view) == (bytearray, b"\1" * SIZE)


@pytest.mark.parametrize("seed", range(5))
async def test_no_view_changes_whatever_happens_to_the_files(new_files: NewFiles, seed: int) -> None:
    rng = random.Random(seed)
    nodes = [new_files()[0] for _ in range(3)]
    contents: dict[str, int] = {}
    views: list[tuple[memoryview, int]] = []
    for step in range(80):
        files = rng.choice(nodes)
        own = [handle for handle in contents if files.has(handle)]
        action = rng.choice(["store", "adopt", "view", "remove", "remove", "forget"]) if own else "store"
        if action == "store":
            contents[store(files, step, SIZE + rng.randrange(9000))] = step
        elif action == "adopt":
            handle = rng.choice(list(contents))
            assert handle in own or files.adopt(handle) == any(node.has(handle) for node in nodes)
        elif action == "view":
            handle = rng.choice(own)
            view = files.view(handle)
            assert view[0] == contents[handle]
            view[0] = 255
            views.append((view, contents[handle]))
        elif action == "remove":
            files.remove(rng.choice(own))
        elif views:
            views.pop(rng.randrange(len(views)))
        assert all(view[len(view) // 2] == view[-1] == byte for view, byte in views)


def _read_only(array: Any) -> Any:
    array.flags.writeable = False
    return array


@pytest.mark.parametrize("length", [3, 300_000])
@pytest.mark.parametrize(
    "make",
    [
        np.arange,
        lambda length: _read_only(np.arange(length)),
        lambda length: _read_only(np.arange(length).reshape(3, -1).T),
        lambda length: _read_only(np.arange(length).astype("M8[s]")),
        lambda length: np.arange(length)[::2],
        lambda length: np.broadcast_to(np.arange(3), (length // 3, 3)),
    ],
    ids=["plain", "read-only", "by columns", "dates", "strided", "broadcast"],
)
async def test_every_array_loads_as_a_writable_copy(new_files: NewFiles, make: Any, length: int) -> None:
    packer = Packer("node", new_files()[0], slice)
    array = make(length)
    for payload in (packer.dump([array, array]).payload, packer.pack([array, array])):
        for _ in range(2):
            loaded, again = packer.load(payload)
            assert again is loaded
            assert np.array_equal(loaded, array)
            loaded.fill(0)


async def test_a_model_of_many_arrays_is_one_file_and_is_not_copied_in_between(new_files: NewFiles) -> None:
    files, folder = new_files()
    packer = Packer("node", files, slice)
    model = [_read_only(np.full(1 << 13, layer)) for layer in range(200)]
    tracemalloc.start()
    try:
        loaded = packer.load(packer.dump(model).payload)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < sum(layer.nbytes for layer in model) / 10
    assert len(os.listdir(folder)) == 1
    assert all(map(np.array_equal, loaded, model, strict=True))
