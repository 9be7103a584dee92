"""A note lasts as long as a process holds it, whatever a cleaner does, and the folder is its user's alone."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ringcast.system.locked_notes import ForeignFileError, SharedNotes, open_notes

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="notes are not shared on Windows")


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return tmp_path / f"notes-{os.geteuid()}"


@pytest.fixture
def writer(folder: Path) -> Iterator[SharedNotes]:
    notes = open_notes("notes")
    with notes.locked():
        notes.write("first", b"a longer draft")
        notes.write("first", b"held")
    yield notes
    notes.release("first")
    notes.close()


def read_anew() -> dict[str, bytes]:
    notes = open_notes("notes")
    try:
        with notes.locked() as found:
            return found
    finally:
        notes.close()


def test_a_note_lasts_until_its_last_descriptor_is_closed(writer: SharedNotes, folder: Path) -> None:
    inherited = os.dup(writer.descriptor("first") or -1)
    writer.release("first")
    assert read_anew() == {"first": b"held"}
    os.close(inherited)
    assert read_anew() == {}
    assert os.listdir(folder) == ["index"]


def test_only_one_uses_the_folder_at_a_time(writer: SharedNotes) -> None:
    with writer.locked(), pytest.raises(BlockingIOError):
        read_anew()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists removed files")
@pytest.mark.parametrize("removed", [["first.note"], ["index", "first.note"], [""]])
@pytest.mark.parametrize("does_writer_look", [False, True])
def test_a_cleaner_ends_no_note(writer: SharedNotes, folder: Path, removed: list[str], does_writer_look: bool) -> None:
    for name in removed:
        (Path.unlink if name else shutil.rmtree)(folder / name)
    if does_writer_look:
        with writer.locked():
            writer.write("first", b"held")
    assert read_anew() == read_anew() == {"first": b"held"}
    writer.release("first")
    assert read_anew() == {}


def test_a_touched_note_looks_new(writer: SharedNotes, folder: Path) -> None:
    os.utime(folder / "first.note", (0, 0))
    writer.touch()
    assert (folder / "first.note").stat().st_mtime > 0


def give_away(path: Path) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can give a file to another user")
    os.chown(path, 12345, 12345)


def link_folder(folder: Path) -> None:
    folder.symlink_to(folder.rename(folder.with_name("elsewhere")))


def link_index(folder: Path) -> None:
    (folder / "index").symlink_to((folder / "index").rename(folder.with_name("precious")))


@pytest.mark.parametrize(
    ("change", "fault"),
    [
        (link_folder, "is a symbolic link"),
        (link_index, "index is a symbolic link"),
        (lambda folder: (folder / "other").symlink_to("nowhere"), "other is a symbolic link"),
        (lambda folder: folder.with_name("precious").hardlink_to(folder / "index"), "is a hard link"),
        (lambda folder: os.mkfifo(folder / "pipe.note"), "is not a plain file"),
        (lambda folder: folder.chmod(0o777), "is open to other users"),
        (give_away, "belongs to another user"),
        (lambda folder: give_away(folder / "first.note"), "first.note belongs to another user"),
    ],
)
def test_what_another_user_may_control_is_refused(
    writer: SharedNotes, folder: Path, change: Callable[[Path], None], fault: str
) -> None:
    change(folder)
    with pytest.raises(ForeignFileError, match=f"{fault}.*TMPDIR"):
        read_anew()
