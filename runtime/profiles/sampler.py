"""The process that samples a node and its workers. It needs Python 3.15, and Linux's clocks of other processes.

The first line of its input has the declared functions, and each further one the pids that it is to sample. An empty
line also ends the input, because a fork of the node may keep the pipe open. It then prints one JSON object, with
``stacks`` and ``refusals``.

A sample shows a thread that could run, even if the machine is too busy to let it. So the processor time of each process
is measured, and divided among its samples.
"""

import importlib
import json
import os
import queue
import random
import sys
import threading
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from ringcast.system.code_origins import origin_of
from ringcast.system.inspection import Frame, has_ended, processor_time

from .attribution import SampledStack, work_of

INTERVAL = 0.01
"""The mean seconds between two samples. They vary, so that no periodic work is always hit or always missed."""

STACKS_MAX = 5000
"""Rarer stacks are reported without their frames."""

FRAMES_MAX = 100

TOO_DEEP = (Frame("", 0, "a stack too deep to read"),)
"""Python's sampler gives up at about a thousand frames. The time must not go missing for that."""


class SampledProcess:
    """One process, with its samples so far.

    Attributes:
        refusal: Why it could not be read, if it never was.
    """

    def __init__(self, pid: int) -> None:
        self.refusal: str | None = None
        self.samples = Counter[tuple[Frame, ...]]()
        self._pid = pid
        self._profiler: Any = None
        self._began = self._latest = processor_time(self._pid)

    @property
    def seconds(self) -> float:
        """The processor time that it has used."""
        return self._latest - self._began

    def sample(self) -> None:
        """Count the stack of each thread that is on a processor."""
        try:
            before = self._latest
            self._latest = processor_time(self._pid)
            if self._latest == before:
                return
            interpreters = self._attached().dump_stack()
        except (PermissionError, SystemExit) as error:  # A worker may admit the sampler a little later.
            self.refusal = None if has_ended(self._pid) else str(error)
            return
        except (OSError, RuntimeError, UnicodeDecodeError, MemoryError) as error:
            if "Too many stack frames" in str(error):  # Otherwise it has ended, or its frames have just changed.
                self.samples[TOO_DEEP] += 1
            return
        for thread in (thread for interpreter in interpreters for thread in interpreter.threads):
            if stack := tuple(map(_frame_of, reversed(thread.frame_info))):
                self.samples[stack] += 1

    def _attached(self) -> Any:
        if self._profiler is None:
            sampling: Any = importlib.import_module("profiling.sampling.sample")  # Python 3.14 lacks it.
            mode = sampling.PROFILING_MODE_CPU
            self._profiler = sampling.SampleProfiler(self._pid, INTERVAL * 1e6, True, mode=mode, gc=True)
            self.refusal = None
        return self._profiler


def _frame_of(info: Any) -> Frame:
    return Frame(info.filename, 0 if info.location is None else info.location.lineno, info.funcname)


def sample_until_end_of_input() -> None:
    """Be the sampler."""
    declared = json.loads(sys.stdin.readline())
    lines = queue.SimpleQueue[str | None]()

    def read_lines() -> None:
        while line := sys.stdin.readline().strip():
            lines.put(line)
        lines.put(None)

    threading.Thread(target=read_lines, daemon=True).start()
    print(flush=True)  # It is ready.
    processes: dict[int, SampledProcess] = {}
    pids: list[int] = []
    while True:
        try:
            line = lines.get(timeout=random.uniform(0, 2 * INTERVAL))
        except queue.Empty:
            for pid in pids:
                processes[pid].sample()
            continue
        if line is None:
            break
        pids = [pid for pid in json.loads(line) if pid in processes or _add(processes, pid)]

    refusals = [process.refusal for process in processes.values() if process.refusal is not None]
    json.dump({"stacks": _stacks_of(list(processes.values()), declared), "refusals": refusals}, sys.stdout)


def _add(processes: dict[int, SampledProcess], pid: int) -> bool:
    try:
        processes[pid] = SampledProcess(pid)
    except OSError:  # It has ended.
        return False
    return True


def _stacks_of(processes: Sequence[SampledProcess], declared: Mapping[str, Sequence[str]]) -> list[SampledStack]:
    seconds_by_stack: dict[tuple[Frame, ...], float] = {}
    for process in processes:
        total = process.samples.total()
        for stack, count in process.samples.items():
            seconds_by_stack[stack] = seconds_by_stack.get(stack, 0) + process.seconds * count / total

    stacks: list[SampledStack] = []
    for rank, (stack, seconds) in enumerate(sorted(seconds_by_stack.items(), key=lambda item: -item[1])):
        (kind, name, line), frames = work_of(stack, declared)
        shown = [(_text_of(frame), str(origin_of(frame.file))) for frame in frames[:FRAMES_MAX] if rank < STACKS_MAX]
        stacks.append(
            SampledStack(kind=kind, name=_sendable(name), line=_sendable(line), frames=shown, seconds=seconds)
        )
    return stacks


def _text_of(frame: Frame) -> str:
    place = f" ({os.path.basename(frame.file)}:{frame.line})" if frame.line else ""
    return _sendable(frame.function + place)


def _sendable(text: str) -> str:
    """Escape lone surrogates, as in a file's name."""
    return text.encode(errors="backslashreplace").decode()
