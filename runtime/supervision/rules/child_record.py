"""What a supervisor knows about one of its children."""

import enum
from collections.abc import Hashable
from dataclasses import dataclass

from ....actors.supervision import Restart
from .intensity import RestartIntensity


class ChildPhase(enum.Enum):
    """The state of a child, as its supervisor sees it."""

    DOWN = "down"
    """Not running; to be started when its turn comes."""
    STARTING = "starting"
    UP = "up"
    AWAY = "away"
    """Lost with its node, or waiting for a suitable node. The registry finds it one, and it then reports."""
    UNCERTAIN = "uncertain"
    """It may or may not be running, for example because it is in a batch of starts whose result is unknown."""
    GONE = "gone"
    """Ended permanently. Only the plan of stops and starts may still have its record, and skips it."""


MAY_RUN = (ChildPhase.UP, ChildPhase.STARTING, ChildPhase.UNCERTAIN)
"""The phases in which a child may have an activation."""


@dataclass(slots=True, eq=False)
class ChildRecord:
    """A supervisor's record of one child.

    Attributes:
        key: The id by which events and directives refer to the child.
        restart: The restart policy.
        phase: The current state.
        is_declared: Whether ``children()`` has listed the child; None if its parent's class had no such list before.
        added_in: The number of the supervisor's activation that added the child.
        failed_in: The number of the supervisor's activation for which `failures` counts.
        failures: Consecutive restarts that the child caused; reset once it has been up for ``within`` seconds.
        started_at: The monotonic time of its last start.
        intensity: The child's own restart window, which only the root uses.
        is_failing: Whether the child exceeded the root's intensity and is retried at the maximum backoff.
        has_failed_task: Whether a task caused one of its `failures`. Such a loop waits for a service, so its backoff
            continues to grow instead, and an outage costs about its own length again.
        is_named: Whether the child has a name. An unnamed child ends with the supervisor's activation.
        rank: Increases along the start order; 0 until the child has a position.
        missed_its_stop: Whether the child went down or away by itself while its stop was planned.
        was_up_before_loss: Whether the child went away with a memory on which its siblings may still count.
        is_expected: Whether the child is about to return from a move, and later siblings wait for that.
        has_returned: Whether the child has waited for its turn since a move, so that it may start by itself.
        is_dropped: Whether the child is no longer declared, so that its next stop is final.
    """

    key: Hashable
    restart: Restart
    phase: ChildPhase
    is_declared: bool | None = False
    added_in: int = 0
    failed_in: int = 0
    failures: int = 0
    started_at: float = 0.0
    intensity: RestartIntensity | None = None
    is_failing: bool = False
    has_failed_task: bool = False
    is_named: bool = True
    rank: int = 0
    missed_its_stop: bool = False
    was_up_before_loss: bool = False
    is_expected: bool = False
    has_returned: bool = False
    is_dropped: bool = False

    @property
    def stays_down(self) -> bool:
        """Whether the child is down until its supervisor starts it, so that any report from it is stale."""
        return self.phase is ChildPhase.DOWN and not self.has_returned

    @property
    def was_last_seen_up(self) -> bool:
        """Whether the child is up, or was when it went away. Its siblings may then count on what it had in memory."""
        return self.phase is ChildPhase.UP or (self.phase is ChildPhase.AWAY and self.was_up_before_loss)
