"""The lease gate: the deadline until which this node's actors may have effects, shared by two threads.

The membership thread writes the lease's expiry time. The actors' loop reads it before each turn, and again in the
flush, just before the turn's effects are written. Reads take no lock: a renewal only extends the lease, so a stale
value is safe.

When an incarnation ends (the node was declared lost, or moves to another generation), the gate is *shut*. A lease of
the next incarnation opens the gate only after the actors' loop has confirmed that all old work has stopped (`passed`).
A loop that is blocked by a handler cannot confirm, so that handler's later messages are suppressed.

Times are seconds of `boot_time`, which advances while the machine sleeps. The monotonic clock and the loop's timers do
not, so neither can tell that a lease still runs. Check `is_open`, or on a hot path compare `boot_time()` with `until`.

References:
    The protocol documentation, "Leases".
"""

import threading

from ringcast._timing.clock import boot_time

NEVER = float("-inf")


class Gate:
    """One node's lease, as its actors see it.

    Attributes:
        until: Expiry of the lease in seconds of `boot_time`, or `NEVER` if there is no lease.
        suppressed: Number of effects withheld because the lease had expired. Written by the actors' loop.
    """

    __slots__ = ("_granted", "_incarnations_passed", "_incarnations_shut", "_lock", "suppressed", "until")

    def __init__(self) -> None:
        self.until = self._granted = NEVER
        self.suppressed = 0
        self._incarnations_shut = self._incarnations_passed = 0
        self._lock = threading.Lock()

    # On the membership's thread

    def grant(self, until: float) -> bool:
        """Set the lease's new expiry, and return whether that opened a closed gate."""
        now = boot_time()
        was_open = self.until > now
        with self._lock:
            self._granted = until
            if self._incarnations_passed == self._incarnations_shut:
                self.until = until
        return not was_open and self.until > now

    def shut(self) -> None:
        """Close the gate because the current incarnation has ended. Only `passed` allows it to reopen."""
        with self._lock:
            self._incarnations_shut += 1
            self.until = self._granted = NEVER

    # On the actors' loop

    def passed(self) -> None:
        """Confirm that all work of one ended incarnation has stopped. Call once for each `shut`."""
        with self._lock:
            self._incarnations_passed += 1
            if self._incarnations_passed == self._incarnations_shut:
                self.until = self._granted

    @property
    def is_open(self) -> bool:
        """Whether effects may leave at this instant."""
        return boot_time() < self.until
