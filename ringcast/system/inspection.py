"""Lets a node look into a running worker: at its stack, and with a sampler. They share a part of a file for that.

The worker's listening thread answers a request by describing the main thread's stack. That needs the GIL. If C code
holds it, the node sends that thread a signal instead, on which `faulthandler` describes all threads. That text
has any length, so it goes behind the end of the file, where it cannot mix with the traceback of a crash.

The signal is not the first choice. It could crash a process whose frames change meanwhile, and in the main thread it
would cut short a driver's ``usleep``.
"""

import contextlib
import faulthandler
import glob
import mmap
import os
import re
import signal
import struct
import sys
import threading
import time
from typing import NamedTuple

from ..interpreter.frames import frames_of_thread, line_of

CAN_SAMPLE = sys.platform == "linux"
"""Whether a process may read another one's memory and processor time without special rights."""

STACK_BYTES = 1 << 14

_SAMPLER = struct.Struct("q")
"""The pid of the sampler that may read the worker's memory, or 0."""

_IDS = struct.Struct("qQq")
"""The kernel's id of the listening thread, Python's id of the main thread, and the descriptor for the signal's text."""

_HEAD_BYTES = _SAMPLER.size + _IDS.size

AREA_BYTES = _HEAD_BYTES + STACK_BYTES

_TURN_NANOSECONDS = 3_000_000
"""More processor time than a thread needs to wait for the GIL for a while, and less than a turn with it."""

_PR_SET_PTRACER = 0x59616D61

_FRAME = re.compile(r'^  File "(.*)", line (\d+) in (.*)$', re.MULTILINE)
_ESCAPED = re.compile(r"\\(?:x[a-f][\da-f]|u(?!d[89a-f])[\da-f]{4})")
"""How `faulthandler` writes a letter beyond ASCII."""


class Frame(NamedTuple):
    """A line that is being run."""

    file: str
    line: int
    function: str


def allow_sampler(pid: int) -> None:
    """Let a process read this one's memory for as long as it lives, which Yama allows only to ancestors otherwise."""
    if sys.platform == "linux":
        with contextlib.suppress(ImportError, OSError):
            import ctypes

            ctypes.CDLL(None).prctl(_PR_SET_PTRACER, ctypes.c_ulong(pid), 0, 0, 0)


def thread_times(pid: int) -> dict[str, int]:
    """Return the processor time of each of a process's threads in nanoseconds, as far as the system tells it."""
    times: dict[str, int] = {}
    for path in glob.glob(f"/proc/{pid}/task/*/schedstat"):
        with contextlib.suppress(OSError), open(path, "rb") as file:
            times[path] = int(file.read().split()[0])
    return times


def have_taken_turns(before: dict[str, int], after: dict[str, int]) -> bool:
    """Return whether several threads have run between two `thread_times`. The GIL may then just be in demand."""
    return sum(time - before.get(thread, 0) > _TURN_NANOSECONDS for thread, time in after.items()) > 1


def processor_time(pid: int) -> float:
    """Return the seconds that a process has run, or raise `OSError`. This needs `CAN_SAMPLE`."""
    if sys.platform == "linux":
        return time.clock_gettime(~pid << 3 | 2)  # This is what `clock_getcpuclockid` computes.
    else:
        raise OSError("only Linux has the clocks of other processes")


def has_ended(pid: int) -> bool:
    """Return whether a process's memory is gone, which happens before its parent hears of the end."""
    try:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            return not file.read(1)
    except OSError:
        return True


class InspectedWorker:
    """The worker's side. The area begins at `start` of the file `shared`, and a crash is described behind it."""

    def __init__(self, shared: int, start: int) -> None:
        self._start = start
        self._memory = mmap.mmap(shared, start + AREA_BYTES)
        self._appending: int | None = None
        os.lseek(shared, start + AREA_BYTES, os.SEEK_SET)
        faulthandler.enable(shared, all_threads=False)
        if sys.platform == "linux":
            with contextlib.suppress(OSError):
                self._appending = os.open(f"/proc/self/fd/{shared}", os.O_WRONLY | os.O_APPEND)
                faulthandler.register(signal.SIGRTMAX - 1, self._appending, all_threads=True)

    def listen_on_this_thread(self) -> None:
        """Take the node's signal on the calling thread."""
        if sys.platform == "linux" and self._appending is not None:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGRTMAX - 1])
            ids = threading.get_native_id(), threading.main_thread().ident, self._appending
            _IDS.pack_into(self._memory, self._start + _SAMPLER.size, *ids)

    def answer(self) -> None:
        """Admit the sampler, if there is one, and describe the main thread's stack as `faulthandler` would."""
        [sampler] = _SAMPLER.unpack_from(self._memory, self._start)
        if sampler:
            allow_sampler(sampler)
        frames = frames_of_thread(threading.main_thread().ident or 0)
        lines = (f'  File "{file}", line {line} in {function}\n' for file, line, function in map(line_of, frames))
        text = "".join(("\n", *lines)).encode(errors="backslashreplace")[:STACK_BYTES]
        begin = self._start + _HEAD_BYTES
        self._memory[begin : begin + len(text)] = text


class InspectionArea:
    """The node's side."""

    def __init__(self, memory: mmap.mmap, start: int) -> None:
        self._memory = memory
        self._start = start

    def admit_sampler(self, pid: int) -> None:
        """Have the next answer admit a process. 0 withdraws that wish."""
        _SAMPLER.pack_into(self._memory, self._start, pid)

    def take_answer(self) -> list[Frame] | None:
        """Return the frames of the worker's latest answer, innermost first, or None if there is no new one."""
        text = self._take(self._start + _HEAD_BYTES, self._start + AREA_BYTES)
        return _frames_in(text) if text else None

    def send_signal(self, pid: int) -> bool:
        """Have `faulthandler` describe the worker's threads, and return whether the signal was sent.

        Only Linux can signal a single thread. If that is suspended or waits for a processor, the GIL may well be free.
        """
        thread, _, descriptor = _IDS.unpack_from(self._memory, self._start + _SAMPLER.size)
        if sys.platform == "linux":
            with contextlib.suppress(OSError), open(f"/proc/{pid}/task/{thread}/stat", "rb") as status:
                is_asleep = status.read().rpartition(b") ")[2].startswith(b"S")
                if is_asleep and self._read_file(pid, descriptor, clears=True) is not None:
                    os.kill(thread, signal.SIGRTMAX - 1)
                    return True
        return False

    def signalled_frames(self, pid: int) -> list[Frame]:
        """Return the main thread's frames that the latest signal has written so far, innermost first."""
        _, main, descriptor = _IDS.unpack_from(self._memory, self._start + _SAMPLER.size)
        text = self._read_file(pid, descriptor) or ""
        found = re.search(rf"^Thread 0x0*{main:x} .*\n((?:  .*\n)*)", text, re.MULTILINE)
        return _frames_in(_ESCAPED.sub(lambda code: chr(int(code[0][2:], 16)), found[1])) if found else []

    def _read_file(self, pid: int, descriptor: int, *, clears: bool = False) -> str | None:
        """Return what the file has behind the shared memory, or None if the worker no longer has the file there."""
        head = self._start + _HEAD_BYTES
        with contextlib.suppress(OSError), open(f"/proc/{pid}/fd/{descriptor}", "r+b", buffering=0) as file:
            file.seek(self._start)
            if file.read(_HEAD_BYTES) == self._memory[self._start : head]:
                if clears:
                    file.truncate(len(self._memory))
                file.seek(len(self._memory))
                return file.read().decode(errors="replace")
        return None

    def take_crash(self) -> str:
        """Return what `faulthandler` has written in a crash."""
        return self._take(self._start + AREA_BYTES, len(self._memory))

    def _take(self, begin: int, end: int) -> str:
        text = self._memory[begin:end].strip(b"\0")
        if text:
            self._memory[begin:end] = bytes(end - begin)
        return text.decode(errors="replace")


def _frames_in(text: str) -> list[Frame]:
    return [Frame(file, int(line), function) for file, line, function in _FRAME.findall(text)]
