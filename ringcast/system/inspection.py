"""Lets a node look into a running worker: at its stack, and with a sampler. They share a part of a file for that.

The worker's listening thread answers a request by describing the main thread's stack. That needs the GIL. If C code
holds it, the node sends that thread a signal instead, on which `faulthandler` describes all threads.

The signal is not the first choice. It could crash a process whose frames change meanwhile, and in the main thread it
would cut short a driver's ``usleep``.
"""

import contextlib
import faulthandler
import mmap
import os
import re
import signal
import struct
import sys
import threading
from typing import NamedTuple

from ..interpreter.frames import frames_of_thread

STACK_BYTES = 1 << 14

_IDS = struct.Struct("qq")
"""The id of the worker's listening thread, and the pid of the sampler that may read its memory, or 0."""

AREA_BYTES = _IDS.size + STACK_BYTES

_PR_SET_PTRACER = 0x59616D61

_FRAME = re.compile(r'^  File "(.*)", line (\d+) in (.*)$', re.MULTILINE)
_THREAD = re.compile(r"^(?:Current t|T)hread 0x.*$", re.MULTILINE)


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


class InspectedWorker:
    """The worker's side. The area begins at `start` of the file `shared`, and `faulthandler` writes behind it."""

    def __init__(self, shared: int, start: int) -> None:
        self._shared = shared
        self._start = start
        self._memory = mmap.mmap(shared, start + AREA_BYTES)
        os.lseek(shared, start + AREA_BYTES, os.SEEK_SET)
        faulthandler.enable(shared, all_threads=False)
        if sys.platform == "linux":
            faulthandler.register(signal.SIGRTMAX - 1, shared, all_threads=True)

    def listen_on_this_thread(self) -> None:
        """Take the node's signal on the calling thread."""
        if sys.platform == "linux":
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGRTMAX - 1])
            struct.pack_into("q", self._memory, self._start, threading.get_native_id())

    def answer(self) -> None:
        """Admit the sampler, if there is one, and describe the main thread's stack as `faulthandler` would."""
        _, sampler = _IDS.unpack_from(self._memory, self._start)
        if sampler:
            allow_sampler(sampler)
        os.lseek(self._shared, self._start + AREA_BYTES, os.SEEK_SET)  # The node has read what a signal has written.
        frames = frames_of_thread(threading.main_thread().ident or 0)
        lines = (f'  File "{one.f_code.co_filename}", line {one.f_lineno} in {one.f_code.co_name}\n' for one in frames)
        text = "".join(("\n", *lines)).encode(errors="backslashreplace")[:STACK_BYTES]
        begin = self._start + _IDS.size
        self._memory[begin : begin + len(text)] = text


class InspectionArea:
    """The node's side."""

    def __init__(self, memory: mmap.mmap, start: int) -> None:
        self._memory = memory
        self._start = start

    def admit_sampler(self, pid: int) -> None:
        """Have the next answer admit a process. 0 withdraws that wish."""
        struct.pack_into("q", self._memory, self._start + _IDS.size // 2, pid)

    def take_answer(self) -> list[Frame] | None:
        """Return the frames of the worker's latest answer, innermost first, or None if there is no new one."""
        text = self._take(self._start + _IDS.size, self._start + AREA_BYTES)
        return _frames_in(text) if text else None

    def send_signal(self, pid: int) -> None:
        """Have `faulthandler` describe the worker's threads. Only Linux can signal a single one."""
        thread, _ = _IDS.unpack_from(self._memory, self._start)
        if sys.platform == "linux" and os.path.exists(f"/proc/{pid}/task/{thread}"):
            with contextlib.suppress(OSError):
                os.kill(thread, signal.SIGRTMAX - 1)

    def take_dump(self) -> str:
        """Return what `faulthandler` has written, after a signal or in a crash."""
        return self._take(self._start + AREA_BYTES, len(self._memory))

    def _take(self, begin: int, end: int) -> str:
        text = self._memory[begin:end].strip(b"\0")
        if text:
            self._memory[begin:end] = bytes(end - begin)
        return text.decode(errors="replace")


def main_frames_in(dump: str) -> list[Frame]:
    """Return the frames of the main thread, which `faulthandler` describes last, innermost first."""
    return _frames_in(_THREAD.split(dump)[-1])


def _frames_in(text: str) -> list[Frame]:
    return [Frame(file, int(line), function) for file, line, function in _FRAME.findall(text)]
