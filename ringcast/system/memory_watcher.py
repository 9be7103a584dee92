"""`MemoryWatcher`: a server's end of one worker's memory limit on Linux. `memory_guard` describes their messages.

It measures the worker and each of its descendants, and carries out what their `MemoryRule` decides. A descendant gets
no signal, because it has no handler for that. A process whose ``RLIMIT_DATA`` the application has set is left to that.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import resource
import signal
import socket
import sys

from .memory_guard import BEYOND_LIMIT, MEASURE, NOTICED, PAUSE, SPAWN, WATCH
from .memory_rule import MemoryRule, MemorySample, MemoryVerdict

assert sys.platform != "win32"

MEASURE_SECONDS = 0.01
"""The pause between two measurements."""

HURRIED_SECONDS = 0.001
"""The pause while a process grows, or a subprocess is expected."""

SEARCH_SECONDS = 0.1
"""How often new descendants are looked for."""

SPAWN_SECONDS = 0.05
"""For how long a subprocess is expected after `SPAWN`. Until it is found, it has the ``RLIMIT_DATA`` of its parent."""

_MESSAGE_BYTES_MAX = 64

_PAGE = 4096
_MARK = 1021
"""The remainder of each ``RLIMIT_DATA`` that is set here. The kernel counts whole pages, and ignores it.

It tells such a limit, also if a subprocess has inherited it, from one that the application has chosen.
"""

_SIZES = re.compile(rb"\n(RssAnon|VmData|VmSwap):\s+(\d+) kB")
_CAUGHT_SIGNALS = re.compile(rb"\nSigCgt:\s+([0-9a-f]+)")
"""A mask whose lowest bit stands for signal 1."""


class MemoryWatcher:
    """Watches one worker, for as long as that asks for it.

    Attributes:
        channel: The server's end of the socket.
        deadline: The monotonic time at which to call `measure`. It is infinite while the worker is not watched.
        has_killed: Whether it has killed the worker.
    """

    def __init__(self, pid: int, channel: socket.socket) -> None:
        self.channel = channel
        self.deadline = math.inf
        self.has_killed = False
        self._pid = pid
        self._has_ended = False
        self._limit = 0
        self._inherited_limit: int | None = None
        """The worker's ``RLIMIT_DATA`` before it was first watched, which is never exceeded."""
        self._highest_limit = 0
        """The highest ``RLIMIT_DATA`` that was set here. The application may add to one, which keeps its `_MARK`."""
        self._rules: dict[int, MemoryRule] = {}
        """The rule of each process that is watched, by its id."""
        self._search_at = math.inf
        self._expects_spawn_until = -math.inf

    def read_message(self, now: float) -> bool:
        """Act on the worker's next message. Return False if there will be no more."""
        message = b""
        with contextlib.suppress(OSError):
            message = self.channel.recv(_MESSAGE_BYTES_MAX)
        if not message or self._has_ended:
            return False

        kind = message[:1]
        if kind == WATCH:
            self._limit = int(message[1:])
            self._rules = {self._pid: MemoryRule(self._limit)}
            self._search_at = now + SEARCH_SECONDS
            self.deadline = now + MEASURE_SECONDS
        elif kind == PAUSE:
            if self._rules and now < self._expects_spawn_until:  # The subprocess may outlive its job.
                self.measure(now)
            self._pause()
        elif kind == SPAWN and self._rules:
            self._expects_spawn_until = now + SPAWN_SECONDS
            self.deadline = min(self.deadline, now + HURRIED_SECONDS)

        if kind in (WATCH, MEASURE, NOTICED):
            if self._rules:
                announced = int(message[1:]) if kind == MEASURE else 0
                self._check(self._pid, now, announced, has_noticed=kind == NOTICED)
            with contextlib.suppress(OSError):
                self.channel.send(kind)
        return True

    def end(self) -> None:
        """Stop watching for good. That is necessary once the worker has ended, because its id may become another's."""
        self._has_ended = True
        self._pause()

    def _pause(self) -> None:
        self._rules = {}
        self.deadline = math.inf

    def measure(self, now: float) -> None:
        """Check the worker and its descendants, and set the next `deadline`."""
        expects_spawn = now < self._expects_spawn_until
        if expects_spawn or now >= self._search_at:
            self._search_at = now + SEARCH_SECONDS
            self._rules = {
                pid: self._rules.get(pid) or MemoryRule(self._limit, can_take_notice=False)
                for pid in _family_of(self._pid)
            }
        for pid in self._rules:
            self._check(pid, now)
        is_hurried = expects_spawn or any(rule.is_growing for rule in self._rules.values())
        self.deadline = now + (HURRIED_SECONDS if is_hurried else MEASURE_SECONDS)

    def _check(self, pid: int, now: float, announced: int = 0, *, has_noticed: bool = False) -> None:
        """Measure one process, and act on the result. It may have ended, or belong to another user by now."""
        is_worker = pid == self._pid
        rule = self._rules[pid]
        with contextlib.suppress(OSError):
            sample = _sample_of(pid)
            if sample is None:
                return
            if self._has_own_limit(pid):
                # If the application restores the former limit, the rule must not count the time or growth until then.
                self._rules[pid] = MemoryRule(self._limit, can_take_notice=is_worker)
                return
            verdict = rule.on_measured(sample, now)
            rule.on_announced(announced)
            if has_noticed:
                rule.on_noticed()
            if now >= rule.spin_check_at:
                rule.on_cpu_times(*_cpu_times_of(pid), now)
            is_limit_ours = self._move_limit(pid, rule.data_limit)
            if verdict is MemoryVerdict.INTERRUPT and not has_noticed and _has_handler(pid):
                os.kill(pid, BEYOND_LIMIT)
            elif verdict is MemoryVerdict.KILL and (is_worker or is_limit_ours):
                os.kill(pid, signal.SIGKILL)
                self.has_killed |= is_worker

    def _has_own_limit(self, pid: int) -> bool:
        """Return whether the application has chosen the ``RLIMIT_DATA`` of a process."""
        if sys.platform != "linux":
            return False
        try:
            soft, _ = resource.prlimit(pid, resource.RLIMIT_DATA)
        except PermissionError:
            return False
        return self._is_chosen(soft)

    def _is_chosen(self, soft: int) -> bool:
        """Return whether a limit is the application's, and neither one from here nor the worker's inherited one."""
        is_from_here = soft % _PAGE == _MARK and soft <= self._highest_limit
        return self._inherited_limit is not None and not is_from_here

    def _move_limit(self, pid: int, size: int) -> bool:
        """Set the ``RLIMIT_DATA`` of a process. Return False instead if the application has set one of its own."""
        if sys.platform != "linux":
            return False
        try:
            soft, hard = resource.prlimit(pid, resource.RLIMIT_DATA)
        except PermissionError:  # It has changed its user. A signal may still be allowed.
            return False
        if self._is_chosen(soft):  # It may have done so during this check.
            return False
        if self._inherited_limit is None:  # The first process that is checked is the worker.
            self._inherited_limit = _as_number(soft)
        size = min(size, self._inherited_limit, _as_number(hard))
        marked = (size - _MARK) // _PAGE * _PAGE + _MARK
        self._highest_limit = max(self._highest_limit, marked)
        if marked != soft:
            resource.prlimit(pid, resource.RLIMIT_DATA, (marked, hard))
        return True


def _as_number(limit: int) -> int:
    """Return a resource limit in a form that can be compared."""
    return sys.maxsize if limit < 0 else min(limit, sys.maxsize)


def _read(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.readall()


def _sample_of(pid: int) -> MemorySample | None:
    """Return None for a zombie, and on a kernel that lacks these figures, such as gVisor."""
    sizes = {name: 1024 * int(size) for name, size in _SIZES.findall(_read(f"/proc/{pid}/status"))}
    if b"RssAnon" not in sizes:
        return None
    return MemorySample(sizes[b"VmData"], sizes[b"RssAnon"] + sizes.get(b"VmSwap", 0))


def _has_handler(pid: int) -> bool:
    """Return whether a worker still handles `BEYOND_LIMIT`. That signal would kill a job that has reset all signals."""
    caught = _CAUGHT_SIGNALS.search(_read(f"/proc/{pid}/status"))
    return caught is None or bool(int(caught[1], 16) & 1 << (BEYOND_LIMIT - 1))


def _cpu_times_of(pid: int) -> tuple[int, int]:
    """Return the user time and the system time of a process, in clock ticks."""
    fields = _read(f"/proc/{pid}/stat").rpartition(b")")[2].split()
    return int(fields[11]), int(fields[12])


def _family_of(pid: int) -> list[int]:
    """Return a process and its descendants. Unlike `process_groups.families_of`, this visits no other process."""
    family = [pid]
    for member in family:  # grows while it is read
        with contextlib.suppress(OSError):
            for thread in os.listdir(f"/proc/{member}/task"):
                with contextlib.suppress(OSError):
                    family += map(int, _read(f"/proc/{member}/task/{thread}/children").split())
    return family
