"""Enqueues the jobs of a function that has a ``schedule``.

The next time is in the ledger's head, and moves on in the write that saves the job. So each time fires once in the
cluster. The owner sets the schedule as its own code says. During a deployment that may be an old or a new node, and
afterwards it is a new one.
"""

import math
from collections.abc import Container
from typing import Any

from ...durable.rows.reminder_table import Reminder
from .lifecycle import JobLifecycle
from .records import ENDED

_NAME = "schedule"
_METHOD = "tick"


class JobSchedule:
    """The schedule of one ledger.

    Attributes:
        reminder: Its next time, and how it repeats.
    """

    def __init__(self, jobs: JobLifecycle, log: Any) -> None:
        self._jobs = jobs
        self._log = log
        self.reminder = None if jobs.head.schedule is None else Reminder.from_parts(jobs.head.schedule)

    @property
    def due(self) -> float:
        """The Unix time of the next job."""
        return math.inf if self.reminder is None else self.reminder.due

    def follow_code(self) -> None:
        """Make the schedule match the function's. One that is unchanged keeps its next time."""
        declared = self._jobs.function.schedule
        wanted = None if declared is None else Reminder.at(_NAME, declared, self._jobs.now, _METHOD, ())
        if self.reminder is None or wanted is None or not self.reminder.is_like(wanted):
            self.set(wanted)

    async def tick_if_due(self, latest: float, elsewhere: Container[str]) -> None:
        """Enqueue a job if its time has come, unless the previous one has not ended.

        `latest` is the latest Unix time that may be right. A time that was planned while the clock was ahead is reset.
        `elsewhere` has the ids of the jobs that are running without being in the ledger.
        """
        jobs = self._jobs
        reminder = self.reminder
        if reminder is None:
            return
        if reminder.due > jobs.now:
            if reminder.needs_restart(latest):
                self.set(reminder.restarted(jobs.now))
            return
        self.set(reminder.after(jobs.now))
        if reminder.is_skipped(jobs.now):
            return
        previous_id = jobs.head.scheduled_job
        if previous_id is not None:
            await jobs.items.load([previous_id])
            previous = jobs.items.get(previous_id)
            if previous_id in elsewhere or (previous is not None and previous.status not in ENDED):
                what = "a scheduled job is skipped, because the previous one has not ended"
                self._log.warning(what, job=jobs.function.stored_name, id=previous_id)
                return
        jobs.head.scheduled_job = jobs.admit(jobs.function.scheduled_job()).id

    def set(self, reminder: Reminder | None) -> None:
        """Replace the next time."""
        self.reminder = reminder
        self._jobs.head.schedule = None if reminder is None else reminder.parts()
