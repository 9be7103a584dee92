"""A node's data_dir (id, voter record and lock), on a real disk and on a simulated disk that crashes."""

from __future__ import annotations

import errno
import random
from collections.abc import Callable
from pathlib import Path

import pytest

from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import Ballot
from ringcast.discovery.messages.effects import Record
from ringcast.discovery.storage.archive import Archive
from ringcast.discovery.storage.disk import Disk, Folder
from ringcast.discovery.storage.record import encode_record
from ringcast.errors import ConfigError
from ringcast.runtime.simulation.disk import VirtualDisk, VirtualFolder

RECORD = Record(7, View("l", 3, (Member("x", "x:1", incarnation=7, has_record=True),)), Ballot(2, "x", 7))


def on_folder(path: Path) -> Callable[[], Disk]:
    return lambda: Folder(path / "node")


def on_virtual_disk(path: Path) -> Callable[[], Disk]:
    disk = VirtualDisk(random.Random(1))
    return lambda: VirtualFolder(disk, str(path))


@pytest.fixture(params=[on_folder, on_virtual_disk])
def reopened(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[], Disk]:
    """Provide a function that reopens the same disk, as a restarted process would."""
    make: Callable[[Path], Callable[[], Disk]] = request.param
    return make(tmp_path)


def test_the_id_is_made_once(reopened: Callable[[], Disk]) -> None:
    first = Archive(reopened())
    assert len(first.node_id) == 12
    assert Archive(reopened()).node_id == first.node_id


@pytest.mark.parametrize("content", [b"", b"two words", b"\xff\xfe", b"x" * 33, b"../up"])
def test_an_invalid_id_is_rejected(reopened: Callable[[], Disk], content: bytes) -> None:
    reopened().write("node", content)
    with pytest.raises(ConfigError, match=r"holds no node's id.*data_dir"):
        Archive(reopened())
    assert reopened().read("node") == content


def test_the_incarnation_grows_whatever_the_clock_says(reopened: Callable[[], Disk]) -> None:
    assert Archive(reopened()).begin(1000) == Record(1000)
    assert Archive(reopened()).begin(900) == Record(1001)
    assert Archive(reopened()).begin(5000) == Record(5000)


def test_the_record_comes_back_under_the_new_incarnation(reopened: Callable[[], Disk]) -> None:
    archive = Archive(reopened())
    archive.begin(7)
    archive.save(RECORD)
    found = Archive(reopened()).begin(8)
    assert (found.incarnation, found.view, found.promised, found.vote) == (8, RECORD.view, RECORD.promised, None)


@pytest.mark.parametrize("name", ["voter", "votes"])
def test_a_damaged_record_is_an_error_and_no_empty_one(reopened: Callable[[], Disk], name: str) -> None:
    archive = Archive(reopened())
    archive.save(RECORD)
    damaged = bytearray(encode_record(RECORD))
    damaged[-1] ^= 1
    reopened().write(name, bytes(damaged))
    with pytest.raises(ConfigError, match=r"is damaged\. A voter that has forgotten .* empty data_dir"):
        archive.begin(8)
    assert reopened().read(name) == damaged


def test_the_old_file_with_only_an_incarnation_leaves_the_votes_as_they_are(reopened: Callable[[], Disk]) -> None:
    Archive(reopened()).save(RECORD)
    reopened().write("voter", encode_record(Record(RECORD.incarnation)))
    assert Archive(reopened()).begin(8) == Record(8, RECORD.view, RECORD.promised)
    assert reopened().names() == ["node", "votes"]


@pytest.mark.parametrize("has_run_before", [False, True])
@pytest.mark.parametrize("older", [Record(8), Record(7, RECORD.view, Ballot(9, "y", 1))])
def test_the_record_of_an_older_release_that_has_run_last_counts(
    reopened: Callable[[], Disk], older: Record, has_run_before: bool
) -> None:
    if has_run_before:
        Archive(reopened()).save(RECORD)
    reopened().write("voter", encode_record(older))
    for incarnation in (100, 200):
        assert Archive(reopened()).begin(incarnation) == Record(incarnation, older.view, older.promised)
        assert reopened().names() == ["node", "votes"]


class Failing(VirtualDisk):
    """A disk that a test can make full or read-only."""

    def __init__(self) -> None:
        super().__init__(random.Random(1))
        self.is_full = False

    def write(self, path: str, data: bytes) -> None:
        if self.is_full:
            super().write(path, data[:1])
            raise OSError(errno.ENOSPC, "No space left on device")
        super().write(path, data)

    def lock(self, path: str = "") -> None:
        if self.is_full:
            raise OSError(errno.EROFS, "Read-only file system")
        super().lock(path)


def test_a_node_does_not_start_where_it_cannot_write_and_says_what_to_do() -> None:
    disk = Failing()
    archive = Archive(disk)
    disk.is_full = True
    with pytest.raises(
        ConfigError, match=r"data_dir .* cannot be written \(Read-only file system\).*start the node again"
    ):
        archive.claim()
    with pytest.raises(ConfigError, match=r"\(No space left on device\)"):
        archive.begin(1000)
    disk.is_full = False
    assert archive.begin(1000) == Record(1000)


def test_a_failed_write_leaves_the_previous_record_and_no_debris() -> None:
    disk = Failing()
    archive = Archive(disk)
    archive.save(RECORD)
    disk.is_full = True
    with pytest.raises(OSError, match="No space"):
        archive.save(Record(8))
    assert disk.names() == ["node", "votes"]
    disk.is_full = False
    assert Archive(disk).begin(0).view == RECORD.view


def test_a_folder_that_comes_back_empty_is_made_anew_and_another_nodes_is_left_alone() -> None:
    disk = Failing()
    archive = Archive(disk)
    disk.is_full = True
    with pytest.raises(OSError, match="No space"):
        archive.save(RECORD)
    disk.is_full = False
    disk.remove("node")
    archive.save(RECORD)
    assert Archive(disk).node_id == archive.node_id
    disk.is_full = True
    with pytest.raises(OSError, match="No space"):
        archive.save(RECORD)
    disk.is_full = False
    disk.write("node", b"another")
    with pytest.raises(OSError, match="folder of node b'another'"):
        archive.save(Record(9))


def test_the_folder_is_locked_by_one_process_at_a_time(reopened: Callable[[], Disk]) -> None:
    one, two = Archive(reopened()), Archive(reopened())
    one.claim()
    with pytest.raises(ConfigError, match="in use by another process"):
        two.claim()
    two.release()
    with pytest.raises(ConfigError, match="in use by another process"):
        two.claim()
    one.release()
    two.claim()
    two.release()


def test_a_crash_leaves_the_last_saved_record() -> None:
    seen: set[int] = set()
    for seed in range(100):
        disk = VirtualDisk(rng := random.Random(seed))
        archive = Archive(disk)
        archive.save(Record(1))
        steps = rng.randrange(3)

        def step() -> None:
            nonlocal steps
            steps -= 1
            if steps < 0:
                raise OSError("the machine has lost its power")

        disk.on_sync = step
        try:
            archive.save(Record(2))
            is_saved = True
        except OSError:
            is_saved = False
        disk.crash()
        disk.on_sync = lambda: None
        after = Archive(disk)
        assert after.node_id == archive.node_id
        seen.add(found := after.begin(0).incarnation - 1)
        assert found == 2 or not is_saved
    assert seen == {1, 2}
