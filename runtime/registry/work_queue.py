"""A queue of jobs that share one slice per loop iteration, however many of them arrive together."""

from __future__ import annotations

import contextvars
from collections import deque
from typing import TYPE_CHECKING

from ..flow.slices import BUDGET, Job

if TYPE_CHECKING:
    from ..activation.host import Host


class WorkQueue:
    """Runs jobs in the order of their arrival."""

    def __init__(self, host: Host) -> None:
        """Start with no jobs."""
        self._host = host
        self._jobs: deque[Job] = deque()
        self._spent = 0
        self._context = contextvars.Context()

    def add(self, job: Job) -> None:
        """Queue a job. It starts immediately if no other is waiting and the slice is not used up."""
        self._jobs.append(job)
        if len(self._jobs) == 1 and self._spent < BUDGET:
            self._run()

    def _run(self) -> None:
        jobs = self._jobs
        while jobs and self._host.ended is None:
            try:
                for cost in jobs[0]:
                    self._spent += cost
                    if self._spent >= BUDGET:
                        self._host.loop.call_soon(self._next_slice, context=self._context)
                        return
            except Exception as error:  # later jobs must still run
                self._host.loop.call_exception_handler({"message": "a job of a node failed", "exception": error})
            jobs.popleft()

    def _next_slice(self) -> None:
        self._spent = 0
        self._run()
