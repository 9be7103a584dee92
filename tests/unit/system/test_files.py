"""A flush reaches the disk on macOS too, and appends from several writers stay whole on every system."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ringcast.system.files import append, flush_to_disk, remove


def test_a_full_flush_is_asked_for_and_may_be_refused(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    fcntl = pytest.importorskip("fcntl")
    asked: list[int] = []

    def refuse(descriptor: int, command: int) -> None:
        asked.append(command)
        raise OSError("this file system has none")

    with (tmp_path / "file").open("wb") as file:
        monkeypatch.setattr(fcntl, "fcntl", refuse)
        monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
        flush_to_disk(file.fileno())
        monkeypatch.delattr(fcntl, "F_FULLFSYNC")
        flush_to_disk(file.fileno())
    assert asked == [51]


def test_writers_that_append_at_once_overwrite_nothing(tmp_path: Path) -> None:
    path = tmp_path / "audit é.log"
    lines = [b"%16384d\n" % number for number in range(400)]  # so long that writes overlap in every run
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(append, [str(path)] * len(lines), lines))
    assert sorted(path.read_bytes().splitlines(keepends=True)) == sorted(lines)


def test_a_file_is_removed_although_a_scanner_reads_it_for_a_moment(tmp_path: Path) -> None:
    (path := tmp_path / "flag").touch()
    (scanner := threading.Timer(0.1, path.open("rb").close)).start()
    remove(path)
    scanner.join()
    remove(path)
    assert not path.exists()
