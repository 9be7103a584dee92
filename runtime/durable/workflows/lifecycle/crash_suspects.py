"""`CrashSuspects`: resumes the runs that have shared several crashes one at a time, across all actors of a node.

A crash counts against every run that its process was executing. If those runs were always resumed together, the one
that causes the crashes would have all the others dead-lettered with it. So each *suspect* gets a *head start*, during
which no other is resumed. The head start ends early once the run has recorded an outcome, has begun to wait or has
ended.

Suspects may need each other, and there may be thousands. So both the head start and the wait for it are limited. Both
limits double with each further crash: they cost little after an unrelated crash loop, and are longest for the last
attempt.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from ....activation.host import Host
    from .run import WorkflowRun

SUSPECT_AT = 2
"""A run is a suspect when this many of its resumptions in a row have ended in a crash."""

FIRST_HEAD_START = 30.0
"""The longest head start of a new suspect, in seconds."""

HEAD_STARTS_AWAITED = 10
"""A suspect waits for at most this many times its own head start. It is then resumed beside the others."""


class _Waiting(NamedTuple):
    """A suspect in the queue: what resumes it, the seconds of its head start, and the timer that limits its wait."""

    resume: Callable[[], None]
    head_start: float
    timer: asyncio.TimerHandle


class CrashSuspects:
    """The queue of suspects on one node."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._waiting: OrderedDict[WorkflowRun, _Waiting] = OrderedDict()
        self._current: WorkflowRun | None = None
        """The run that has its head start."""
        self._next_start: asyncio.TimerHandle | None = None
        """Resumes the next suspect. None while the queue is idle."""

    def add(self, run: WorkflowRun, crashes: int, resume: Callable[[], None]) -> None:
        """Call `resume` when it is the turn of a run, whose last `crashes` resumptions have ended in a crash."""
        head_start = FIRST_HEAD_START * 2.0 ** (crashes - SUSPECT_AT)
        longest_wait = HEAD_STARTS_AWAITED * head_start
        timer = self._host.loop.call_later(longest_wait, self.release, run, context=Context())
        self._waiting[run] = _Waiting(resume, head_start, timer)
        if self._next_start is None:
            self._start_next()

    def release(self, run: WorkflowRun) -> None:
        """Stop keeping a run apart from the others. If it is still waiting, resume it now."""
        waiting = self._waiting.get(run)
        self.remove(run)
        if waiting is not None:
            waiting.resume()

    def remove(self, run: WorkflowRun) -> None:
        """Forget a run without resuming it. If it has the head start, pass that on."""
        waiting = self._waiting.pop(run, None)
        if waiting is not None:
            waiting.timer.cancel()
        if run is self._current:
            self._current = None
            self._start_next_after(0.0)  # The caller is in the middle of a write, or of a deactivation.

    def _start_next_after(self, seconds: float) -> None:
        if self._next_start is not None:
            self._next_start.cancel()
        self._next_start = self._host.loop.call_later(seconds, self._start_next, context=Context())

    def _start_next(self) -> None:
        """End the present head start, and resume the suspect that has waited longest, if there is one."""
        self._current = None
        self._next_start = None
        if self._waiting:
            self._current, waiting = self._waiting.popitem(last=False)
            waiting.timer.cancel()
            self._start_next_after(waiting.head_start)
            waiting.resume()
