"""A flush reaches the disk on macOS too."""

from __future__ import annotations

import fcntl
from pathlib import Path

import pytest

from ringcast.system.files import flush_to_disk


def test_a_full_flush_is_asked_for_and_may_be_refused(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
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
