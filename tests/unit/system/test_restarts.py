"""Replacing a process loses nothing that an ordinary exit would have written."""

from __future__ import annotations

import gzip
import os
import subprocess
import sys
from pathlib import Path

import pytest

from ringcast.system import restarts

pytestmark = pytest.mark.skipif(not restarts.CAN_REPLACE_PROCESS, reason="Windows cannot replace a process")

PROGRAM = """
import gc, gzip, logging.handlers, os
from ringcast.system.restarts import replace_process

text, binary, packed = open("text", "w"), open("binary", "wb"), gzip.open("packed", "wt")
text.write("tea"), binary.write(b"tea"), packed.write("tea")
logging.root.addHandler(logging.handlers.MemoryHandler(100, target=logging.FileHandler("log")))
logging.warning("tea")
gc.freeze()
print("before")
replace_process(["-S", "-c", "print('after')"], os.environ, ".")
"""


def test_files_that_were_left_open_are_written(tmp_path: Path) -> None:
    with (tmp_path / "out").open("w") as out:
        subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, stdout=out, check=True)
    assert [(tmp_path / name).read_text() for name in ("text", "binary", "log")] == ["tea", "tea", "tea\n"]
    assert gzip.decompress((tmp_path / "packed").read_bytes()) == b"tea"
    assert (tmp_path / "out").read_text() == "before\nafter\n"


def test_only_regular_files_for_writing_are_closed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "file"
    reading_end, writing_end = os.pipe()
    with path.open("w") as written, path.open() as read, open(reading_end), open(writing_end, "wb", 0) as pipe:
        monkeypatch.setattr(restarts, "open_files", lambda: [written.buffer, written, read, pipe])
        written.write("tea")
        restarts._close_written_files()
        assert (read.read(), pipe.closed) == ("tea", False)
