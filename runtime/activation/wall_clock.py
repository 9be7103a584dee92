"""The machine's wall clock, with its jumps. They are noticed by comparing it with the boot time, which is never set.

After a jump nobody knows whether the old or the new time is right, and most wrong ones are corrected soon. So for
`JUMP_DOUBT` seconds the jump is *in doubt*, and both times count as possible. What cannot be undone goes by the
cautious one: nothing is deleted before the `earliest` time has reached its expiry, and nothing is brought forward
unless it is far ahead of the `latest`.

A test that replaces `time.time` causes no jump, and moves all these times.
"""

import time
from collections import deque
from collections.abc import Callable
from typing import Any

from ringcast._timing.clock import boot_time, unix_time

JUMP_MIN = 2.0
"""Seconds from which a change of the wall clock is a jump. A leap second is none."""

JUMP_DOUBT = 60.0
"""Seconds after which a jump that was not taken back counts as right."""

JUMPS_REMEMBERED = 8
"""The number of past jumps that `WallClock.since` allows for."""


class WallClock:
    """The wall clock of one node.

    Attributes:
        has_jumped: Whether there was any jump since the node began.
        peak: The latest Unix time that was shown just before or after a jump. Whoever has stored it sets it to 0.
    """

    def __init__(self, log: Any) -> None:
        self.has_jumped = False
        self.peak = 0.0
        self._log = log
        self._listeners: dict[Callable[[float], None], None] = {}
        self._offset: float | None = None
        """The wall clock minus the boot time, at the last reading. A jump is a change of it."""
        self._former_offsets: deque[float] = deque(maxlen=JUMPS_REMEMBERED)
        """The offsets before the last jumps."""
        self._doubt = 0.0
        """The sum of the jumps that are in doubt, in seconds; positive for forwards."""
        self._doubt_ends_at = 0.0
        """The boot time at which they count as right."""
        self._must_notify = False
        """Whether the listeners have yet to hear of a change."""
        self._fall = 0.0
        """How far `latest` has fallen since the listeners were called."""

    # ---- the time --------------------------------------------------------------------------------

    def now(self) -> float:
        """Return the Unix time. Whoever plans by it asks here, so that no jump is too brief to be noticed."""
        self._detect_jump()
        return time.time()

    def steady(self) -> float:
        """Return the Unix time as it would be without the jumps that are in doubt."""
        self._detect_jump()
        return time.time() - self._doubt

    def earliest(self) -> float:
        """Return the earliest Unix time that may be right: without a jump forwards that is in doubt."""
        self._detect_jump()
        return time.time() - max(self._doubt, 0.0)

    def latest(self) -> float:
        """Return the latest Unix time that may be right: without a jump back that is in doubt."""
        self._detect_jump()
        return time.time() - min(self._doubt, 0.0)

    @property
    def lead(self) -> float:
        """The seconds of a jump forwards that is in doubt, or 0."""
        self._detect_jump()
        return max(self._doubt, 0.0)

    def since(self, moment: float) -> float:
        """Return the seconds since a recent Unix time, which may have been read before a jump.

        Its age is computed by each setting that this clock has had, and the smallest counts. A former setting by which
        the moment has not come yet is ruled out.
        """
        self._detect_jump()
        ages = [unix_time() - moment]
        for offset in self._former_offsets:
            age = boot_time() + offset - moment
            if age > -JUMP_MIN:
                ages.append(age)
        return min(ages, key=abs)

    # ---- listeners -------------------------------------------------------------------------------

    def listen(self, listener: Callable[[float], None]) -> None:
        """Call `listener` after each jump and when its doubt ends, with the seconds that `latest` has fallen, or 0."""
        self._listeners[listener] = None

    def forget(self, listener: Callable[[float], None]) -> None:
        """Remove a listener, if it is one."""
        self._listeners.pop(listener, None)

    def check(self) -> None:
        """Check for a jump, and call the listeners if anything has changed. The node does so several times a second."""
        self._detect_jump()
        if not self._must_notify:
            return
        fall = self._fall if self._fall >= JUMP_MIN else 0.0
        self._fall = 0.0
        self._must_notify = False
        for listener in list(self._listeners):
            listener(fall)

    def announce(self) -> None:
        """Call the listeners, because a test has moved `time.time`."""
        self._must_notify = True
        self.check()

    # ---- noticing jumps --------------------------------------------------------------------------

    def _detect_jump(self) -> None:
        """Read both clocks. Record a jump if their difference has changed, or end the doubt if its time is over."""
        uptime = boot_time()
        wall_time = unix_time()
        jump = 0.0 if self._offset is None else wall_time - uptime - self._offset
        if abs(jump) >= JUMP_MIN / 2 and boot_time() - uptime > JUMP_MIN / 4:
            return  # the thread stood still between the two readings, which only looks like a jump
        self._offset = wall_time - uptime

        if abs(jump) >= JUMP_MIN:
            self.has_jumped = True
            self._doubt_ends_at = uptime + JUMP_DOUBT
            self.peak = max(self.peak, wall_time, wall_time - jump)
            self._former_offsets.append(self._offset - jump)
            self._set_doubt(self._doubt + jump, jump)
            effect = "reminders and delayed items may come early" if jump > 0 else "reminders set with At may come late"
            self._log.warning("the date of this machine has stepped", seconds=round(jump, 1), effect=effect)
        elif self._doubt and uptime >= self._doubt_ends_at:
            self._set_doubt(0.0, 0.0)

    def _set_doubt(self, doubt: float, jump: float) -> None:
        """Change the doubt after a `jump`, which may be 0, and record how far that makes `latest` fall."""
        # `latest` is the wall clock minus min(doubt, 0), and the wall clock has just moved by `jump`.
        fall = min(doubt, 0.0) - min(self._doubt, 0.0) - jump
        self._fall += max(fall, 0.0)
        self._doubt = doubt
        self._must_notify = True
