"""On every system, a lock excludes other holders until it is released or its process ends, and hinders no reader."""

from __future__ import annotations

import os
import random
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ringcast.system import files, locks

HOLDER = """
import sys
from ringcast.system import files, locks
file = files.open_file(sys.argv[1])
print(locks.lock_byte(file, 0) and locks.lock_byte(file, 4096), flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("seed", range(5))
def test_locks_on_a_whole_file_follow_a_model(seed: int, tmp_path: Path) -> None:
    rng, path = random.Random(seed), tmp_path / "file"
    descriptors = [files.open_file(path) for _ in range(3)]
    held: dict[int, bool] = {}  # whether each holder shares its lock
    for step in range(200):
        who, is_shared = rng.randrange(3), rng.random() < 0.5
        if who not in held:
            if not held or (is_shared and all(held.values())):
                locks.lock(descriptors[who], is_shared=is_shared)
                held[who] = is_shared
            else:
                with pytest.raises(BlockingIOError):
                    locks.lock(descriptors[who], is_shared=is_shared)
        elif held.pop(who) == is_shared:
            locks.unlock(descriptors[who])
        else:
            os.close(descriptors[who])
            descriptors[who] = files.open_file(path)
        written = b"\r\n\x1a%03d\n" % step  # text mode would change these on Windows
        files.write_at(rng.choice(descriptors), written, 7)
        assert files.read_at(rng.choice(descriptors), 100, 7) == written == path.read_bytes()[7:]
    for descriptor in descriptors:
        os.close(descriptor)


def test_the_bytes_that_a_process_has_locked_are_free_once_it_is_killed(tmp_path: Path) -> None:
    file, pipe = files.open_file(tmp_path / "file"), subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", HOLDER, tmp_path / "file"], stdin=pipe, stdout=pipe) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline().strip() == b"True"
        assert [locks.lock_byte(file, offset) for offset in (0, 1, 4096)] == [False, True, False]
        files.write_at(file, b"written", 0)
        holder.kill()
    end = time.monotonic() + 10  # Windows may release them a little later
    while not locks.lock_byte(file, 4096):
        assert time.monotonic() < end
        time.sleep(0.01)
    os.close(file)


def test_writers_that_take_turns_to_replace_a_file_lose_no_change(tmp_path: Path) -> None:
    path = tmp_path / "count"
    path.write_text("0")

    def add(number: int) -> bool:
        with locks.replacing(path) as has_turn:
            if has_turn:
                (new := tmp_path / f"new{number}").write_text(str(int(path.read_text()) + 1))
                files.replace(new, path)
            return has_turn

    with ThreadPoolExecutor(4) as threads:
        added = sum(threads.map(add, range(40)))
    assert int(path.read_text()) == added > 0
    assert os.listdir(tmp_path) == ["count"]
