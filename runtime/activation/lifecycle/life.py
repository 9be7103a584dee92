"""The state machine of an activation: whether it serves, has failed or ends, and what follows. No I/O and no clock.

    serving ──fail──▶ failed ──recovered──▶ serving again, after a backoff (keyed)
       │                 └─────recovered──▶ down, until the supervisor decides (spawned)
       └────end────▶ ending ────stopped───▶ removed; or down, if a spawned actor may restart

The state is mainly two values: a `reason` to end, and a `fault`. An activation with neither is serving. Only the
methods of `LifeState` change them. `draining` and `ending` carry out the actions that those methods return.

The reasons are the words that `on_stop` gets:

* "idle", "moved", "leaving": the runtime ends the activation, and the actor lives on. These ends are *graceful*.
* "ended": the actor has stopped itself. "stopped": something else has stopped it.
* "failed": it was failed from outside its turns. "restarting": its supervisor restarts it.
* "lost": its node was declared lost, and is *fenced*.

Invariants: no turn begins unless the life `is_serving`. Once it `is_ending_permanently` it stays so, and a fenced life
never changes its reason.
"""

import enum
import math
import random
from typing import Final, Literal

from ....actors.supervision import Strategy

EndReason = Literal["idle", "moved", "leaving", "ended", "stopped", "failed", "restarting", "lost"]
"""Why an activation ends. `on_stop` gets it as a `str`."""

FENCED: Final = "lost"
"""The stop reason of the activations of a fenced node. They must have no further effects."""

RESTARTABLE_REASONS: Final[frozenset[EndReason]] = frozenset({"ended", "failed", "restarting"})
"""Stop reasons after which the supervisor may restart a spawned actor."""

STOPPED_REASONS: Final[frozenset[EndReason]] = frozenset({"stopped", "ended"})
"""Stop reasons with which a keyed actor has ended, rather than moved or gone idle."""

_GRACEFUL_REASONS: Final[frozenset[EndReason]] = frozenset({"idle", "moved", "leaving"})
"""Stop reasons that let running streams and background calls finish first."""

_FAILURE_LENGTH_MAX: Final = 300
"""The most characters of a failure that the error of each waiting call repeats."""


class NextAction(enum.Enum):
    """What a cell's task does next."""

    DRAIN = "drain"
    """Continue with the cell's work in a fresh runner, and start the actor if there is none."""
    WAIT = "wait"
    """Nothing: the activation is ending, and its last side turn will start the task again."""
    IDLE = "idle"
    """Nothing, until a message comes."""
    STOP = "stop"
    """Deactivate the actor, and then call `LifeState.stopped`."""
    REPORT = "report"
    """Tell the supervisor that the actor is down, and keep the cell for a restart."""
    REMOVE = "remove"
    """Remove the cell from the host."""


class LifeState:
    """The life of the successive activations in one cell. Other code only reads the attributes.

    Attributes:
        is_spawned: Whether a supervisor decides on restarts. A keyed actor restarts by itself.
        is_serving: Whether turns may begin: there is neither a reason nor a fault. Stored, because every call reads it.
        reason: Why the activation must end, in the word that `on_stop` gets; None if it need not.
        fault: The error that has failed the actor, until the recovery is over.
        is_deactivating: Whether its children, its `on_stop` and its tasks are being ended.
        is_over: Whether the supervisor has decided against a restart.
        failures: The number of consecutive failures, without a long healthy time between them.
        last_failure: The class and text of the last fault, until the actor has started again.
        not_before: The monotonic time before which the actor does not start.
    """

    __slots__ = (
        "failures",
        "fault",
        "is_deactivating",
        "is_over",
        "is_serving",
        "is_spawned",
        "last_failure",
        "not_before",
        "reason",
    )

    def __init__(self, *, is_spawned: bool) -> None:
        self.is_spawned = is_spawned
        self.is_serving = True
        self.reason: EndReason | None = None
        self.fault: BaseException | None = None
        self.is_deactivating = False
        self.is_over = False
        self.failures = 0
        self.last_failure: str | None = None
        self.not_before = 0.0

    @property
    def is_ending(self) -> bool:
        """Whether the activation must end. A spawned actor may still restart in its cell."""
        return self.reason is not None

    @property
    def is_ending_permanently(self) -> bool:
        """Whether the activation ends with no restart in this cell. The actor may continue in another."""
        if self.reason is None:
            return False
        if self.is_spawned:
            return self.is_over or self.reason not in RESTARTABLE_REASONS
        return self.reason != "failed"

    @property
    def is_fenced(self) -> bool:
        """Whether the node was declared lost, so that another node may have activated the actor meanwhile."""
        return self.reason == FENCED

    @property
    def is_graceful(self) -> bool:
        """Whether the activation ends only after its streams and background calls."""
        return self.reason in _GRACEFUL_REASONS

    # ---- requests, from anywhere -----------------------------------------------------------------

    def end(self, reason: EndReason) -> bool:
        """Ask the activation to end after its running turn. Return False if the cell has nothing new to do.

        If it is ending already, a permanent reason replaces one that allows a restart, and otherwise the first stays.
        """
        if not self.is_spawned and self.is_graceful and reason in STOPPED_REASONS:
            self.reason = reason  # a keyed actor that stops while it moves or goes idle has ended, for its watchers
        if self.is_ending_permanently:
            return False
        if self.reason is not None and reason in RESTARTABLE_REASONS:
            return False
        self._become(reason, self.fault)
        return True

    def cut(self, reason: EndReason) -> None:
        """End the activation at once, whatever its state: it has nothing to wait for, or it is fenced."""
        self._become(reason, self.fault)

    def fail(self, error: BaseException) -> None:
        """Record that a turn or a start has failed the actor."""
        self._become(self.reason, error)

    def interrupt(self, error: BaseException) -> bool:
        """Fail the actor from outside its turns. Return False if it has failed already, or ends anyway."""
        if not self.is_serving:
            return False
        self._become("failed", error)
        return True

    def start_at(self, when: float) -> None:
        """Let the actor's next start be at this monotonic time, or later."""
        self.not_before = when

    def stay_down(self) -> None:
        """Keep the actor from starting until its supervisor calls `start_at`."""
        self.not_before = math.inf

    def give_up(self) -> None:
        """Record that the supervisor has decided against a restart."""
        self.is_over = True

    # ---- progress, from the cell's task ----------------------------------------------------------

    def started(self) -> None:
        """Record that the actor has started, so that waiting calls are no longer held up by its last failure."""
        self.last_failure = None

    def drained(self, *, is_held: bool, has_blocks: bool, has_work: bool) -> NextAction:
        """Decide what follows when the cell's task has run the turns that it could.

        Args:
            is_held: Whether side turns run that the end of the activation must wait for.
            has_blocks: Whether `Context.turn` blocks wait. They are served even while the activation ends.
            has_work: Whether messages wait, or an actor waits for a start that needs no message.
        """
        if self.reason is not None and not is_held:
            return NextAction.STOP
        if has_blocks:
            return NextAction.DRAIN
        if self.reason is not None:
            return NextAction.WAIT
        return NextAction.DRAIN if has_work else NextAction.IDLE

    def recovering(self) -> None:
        """Record that the cell has begun to handle its fault. The reason that `interrupt` has set is no longer needed.

        It stays if the supervisor has given up, so that the cell is removed afterwards.
        """
        # Only the text is kept, because the exception would keep the failed actor alive.
        self.last_failure = None if self.fault is None else _describe(self.fault)
        if self.reason == "failed" and not self.is_over:
            self._become(None, self.fault)

    def deactivating(self, *, is_done: bool) -> None:
        """Record the beginning or the end of a deactivation."""
        self.is_deactivating = not is_done

    def recovered(self, now: float, strategy: Strategy, rng: random.Random, *, has_moved: bool) -> NextAction:
        """Count the failure of an actor that is now deactivated, and clear the fault.

        Args:
            now: The monotonic time.
            strategy: The class's own, which has the backoff of a keyed actor.
            rng: Draws the backoff's jitter.
            has_moved: Whether the view has meanwhile assigned a keyed actor to another node.

        Returns:
            `REPORT` if the supervisor must decide what follows. `DRAIN` if the cell continues alone: a keyed actor
            restarts after its backoff, and an activation that has a reason to end does so.
        """
        has_run_long = now - self.not_before > strategy.within
        self.failures = 1 if has_run_long else self.failures + 1

        if not self.is_spawned:
            self.not_before = now + strategy.backoff.delay(self.failures, rng)
            if self.reason is None and has_moved:
                self._become("moved", None)
            else:
                self._become(self.reason, None)
            return NextAction.DRAIN

        # An actor that has asked to end, and has then failed, is reported as failed.
        if self.reason in (None, "ended") and not self.is_ending_permanently:
            self._become(None, None)
            return NextAction.REPORT
        self._become(self.reason, None)
        return NextAction.DRAIN

    def stopped(self) -> NextAction:
        """Record that an ending activation is deactivated. Return `REMOVE`, or `REPORT` if it may restart here."""
        if not self.is_spawned or self.is_ending_permanently or self.is_over:
            return NextAction.REMOVE
        self._become(None, self.fault)
        return NextAction.REPORT

    def _become(self, reason: EndReason | None, fault: BaseException | None) -> None:
        """Set the reason and the fault, and keep `is_serving` in step with them."""
        self.reason = reason
        self.fault = fault
        self.is_serving = reason is None and fault is None


def _describe(error: BaseException) -> str:
    """Return an exception's class and the beginning of its text."""
    try:
        return f"{type(error).__name__}: {error}"[:_FAILURE_LENGTH_MAX]
    except Exception:  # its `__str__` is the application's code
        return type(error).__name__
