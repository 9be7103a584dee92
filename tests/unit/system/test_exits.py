"""A thread that never ends delays an exit for a while, and nothing is lost that an ordinary exit would have written."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="no signal interrupts the wait for threads there")

PROGRAM = """
import atexit, ctypes, pathlib, sys, threading, time
from ringcast.system import exits

atexit.register(exits.flush_files)
libc = ctypes.CDLL(None)
libc.fopen.restype = ctypes.c_void_p
libc.fputs(b"tea", ctypes.c_void_p(libc.fopen(b"of_c", b"w")))
text = open("of_python", "w")
text.write("tea")

def work():
    time.sleep({thread})
    pathlib.Path("of_thread").write_text("tea")

@atexit.register
def save():
    time.sleep({exit_function})
    pathlib.Path("of_exit_function").write_text("tea")

threading.Thread(target=work, name="reader").start()
exits.EXIT_TIMEOUT = {exit_timeout}
exits.limit_exit({limit})
sys.exit(75)
"""


def run(folder: Path, **seconds: float) -> tuple[subprocess.CompletedProcess[str], set[str]]:
    program = PROGRAM.format_map({"thread": 0, "exit_function": 0, "exit_timeout": 100} | seconds)
    done = subprocess.run([sys.executable, "-c", program], cwd=folder, capture_output=True, text=True)
    return done, {path.name for path in folder.iterdir() if path.read_text() == "tea"}


def test_a_thread_that_never_ends_is_named_and_the_exit_goes_on(tmp_path: Path) -> None:
    done, written = run(tmp_path, thread=600, limit=0.1)
    assert (done.returncode, written) == (75, {"of_c", "of_python", "of_exit_function"})
    assert "no longer waits for the threads ['reader']" in done.stderr


@pytest.mark.parametrize("seconds", [{"thread": 0.1, "limit": 100}, {"exit_function": 0.6, "limit": 0.5}])
def test_a_slow_thread_or_exit_function_finishes(tmp_path: Path, seconds: dict[str, float]) -> None:
    done, written = run(tmp_path, **seconds)
    assert (done.returncode, done.stderr, len(written)) == (75, "", 4)


def test_a_block_that_hangs_is_shown_and_ended_but_no_later_code() -> None:
    program = """
import time
from ringcast.system.exits import ending_after
with ending_after(0.2):
    pass
time.sleep(0.3)
with ending_after(0.01):
    time.sleep(600)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.returncode, "line 8" in done.stderr) == (1, True)


def test_an_exit_function_that_hangs_is_shown_and_ended(tmp_path: Path) -> None:
    done, _ = run(tmp_path, exit_function=600, limit=0.1, exit_timeout=0.5)
    assert done.returncode == 1
    assert "in save" in done.stderr
