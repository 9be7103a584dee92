"""Notices steps of the machine's date, by comparing it with a clock that is never set.

Nobody knows which of two dates is right, and most wrong ones are corrected soon. So for `SETTLE` seconds after a step
both count as possible. What cannot be undone goes by the cautious one: nothing is deleted before the `earliest` date
has reached its time, and nothing is brought forward unless it is far ahead of the `latest`.

A test that replaces `time.time` causes no step, and moves all these dates.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from typing import Any

from ringcast.clock import boot_time, unix_time

JUMP_MIN = 2.0
"""Seconds from which a change of the date is a step. A leap second is none."""

SETTLE = 60.0
"""Seconds after which a step that was not taken back counts as right."""


class WallClock:
    """The date of one node.

    Attributes:
        has_jumped: Whether there was any step since the node began.
        peak: The latest date before or after a step. Whoever has stored it sets it to 0.
    """

    def __init__(self, log: Any) -> None:
        """Start without a reading."""
        self.peak = 0.0
        self._listeners: dict[Callable[[float], None], None] = {}
        self.has_jumped = self._has_news = False
        self._log = log
        self._offset: float | None = None
        """The date minus the boot time, at the last reading."""
        self._former: deque[float] = deque(maxlen=8)
        """The offsets before the last steps."""
        self._doubt = 0.0
        """The sum of the steps that have not settled."""
        self._settles_at = 0.0
        self._fall = 0.0
        """How far `latest` has fallen since the listeners were called."""

    def now(self) -> float:
        """Return the Unix time. Whoever plans by it asks here, so that no step is too brief to be noticed."""
        self._read()
        return time.time()

    def steady(self) -> float:
        """Return the Unix time without any recent step."""
        self._read()
        return time.time() - self._doubt

    def earliest(self) -> float:
        """Return the Unix time without a recent step forwards."""
        self._read()
        return time.time() - max(self._doubt, 0.0)

    def latest(self) -> float:
        """Return the Unix time without a recent step back."""
        self._read()
        return time.time() - min(self._doubt, 0.0)

    @property
    def lead(self) -> float:
        """The seconds of a recent step forwards, or 0."""
        self._read()
        return max(self._doubt, 0.0)

    def since(self, date: float) -> float:
        """Return the seconds since a recent Unix time, which may have been read before a step.

        Of the dates that this machine has shown, the one that comes nearest counts.
        """
        self._read()
        former = (boot_time() + offset - date for offset in self._former)
        return min([unix_time() - date, *(age for age in former if age > -JUMP_MIN)], key=abs)

    def listen(self, listener: Callable[[float], None]) -> None:
        """Call `listener` after each step and when it has settled, with the seconds that `latest` has fallen, or 0."""
        self._listeners[listener] = None

    def forget(self, listener: Callable[[float], None]) -> None:
        """Remove a listener, if it is one."""
        self._listeners.pop(listener, None)

    def check(self) -> None:
        """Look for a step, and call the listeners. The node does so several times a second."""
        self._read()
        if self._has_news:
            fall, self._fall, self._has_news = self._fall, 0.0, False
            for listener in list(self._listeners):
                listener(fall if fall >= JUMP_MIN else 0.0)

    def announce(self) -> None:
        """Call the listeners, because a test has moved `time.time`."""
        self._has_news = True
        self.check()

    def _read(self) -> None:
        now, date = boot_time(), unix_time()
        step = 0.0 if self._offset is None else date - now - self._offset
        if abs(step) >= JUMP_MIN / 2 and boot_time() - now > JUMP_MIN / 4:
            return  # the thread stood still between the two readings
        self._offset = date - now
        if abs(step) >= JUMP_MIN:
            self.has_jumped, self._settles_at = True, now + SETTLE
            self.peak = max(self.peak, date, date - step)
            self._former.append(self._offset - step)
            self._move(step, self._doubt + step)
            effect = "reminders and delayed items may come early" if step > 0 else "reminders set with At may come late"
            self._log.warning("the date of this machine has stepped", seconds=round(step, 1), effect=effect)
        elif self._doubt and now >= self._settles_at:
            self._move(0.0, 0.0)

    def _move(self, step: float, doubt: float) -> None:
        self._fall += max(min(doubt, 0.0) - min(self._doubt, 0.0) - step, 0.0)
        self._doubt, self._has_news = doubt, True
