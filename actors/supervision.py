"""Supervision options: strategies, restart policies and backoff.

The terms follow Erlang/OTP. A strategy is set on the supervisor, a restart policy on the child.

References:
    Erlang/OTP design principles, "Supervisor Behaviour".
"""

import enum
import random
from dataclasses import dataclass, field


class Restart(enum.Enum):
    """The restart policy of a spawned actor: `PERMANENT`, `TRANSIENT` or `TEMPORARY`."""

    PERMANENT = "permanent"
    """Always restart the actor, even after it ends normally."""
    TRANSIENT = "transient"
    """Restart the actor only after a failure."""
    TEMPORARY = "temporary"
    """Never restart the actor."""


PERMANENT = Restart.PERMANENT
TRANSIENT = Restart.TRANSIENT
TEMPORARY = Restart.TEMPORARY


def are_numbers(*values: object) -> bool:
    """Return whether every value is an int or a float, excluding bools and NaN."""
    return all(isinstance(value, (int, float)) and not isinstance(value, bool) and value == value for value in values)


class Fatal(Exception):
    """Base class of exceptions that fail the actor even when a caller receives them.

    Other exceptions in an ask go only to the caller and the actor keeps running, unless ``restart_on`` lists them.
    """


@dataclass(frozen=True, slots=True)
class Backoff:
    """Exponential backoff between restarts: ``first * factor ** n`` seconds, at most `limit`.

    Attributes:
        first: Seconds before the first restart.
        factor: Multiplier for each further delay; at least 1.
        limit: Maximum delay in seconds, including jitter.
        jitter: Fraction (0 to 1) by which each delay varies at random, so that actors that fail together do not restart
            together.
    """

    first: float = 0.1
    factor: float = 2.0
    limit: float = 30.0
    jitter: float = 0.2

    def __post_init__(self) -> None:
        """Raise `TypeError` if a value is out of range."""
        numbers = self.first, self.factor, self.limit, self.jitter
        if not (are_numbers(*numbers) and 0 <= self.first <= self.limit and self.factor >= 1 and 0 <= self.jitter <= 1):
            raise TypeError(f"{self!r}: it takes first >= 0, factor >= 1, limit >= first and jitter between 0 and 1")

    def delay(self, failures: int, rng: random.Random) -> float:
        """Return the seconds to wait after `failures` failures in a row (at least 1)."""
        exponent = min(failures - 1, 64)
        plain = min(self.first * self.factor**exponent, self.limit)
        return min(plain * (1 + self.jitter * (2 * rng.random() - 1)), self.limit)


@dataclass(frozen=True, slots=True)
class Strategy:
    """Base class of supervision strategies.

    Attributes:
        max_restarts: Number of restarts allowed in `within` seconds. One more fails the supervisor itself.
        within: Length of the window for `max_restarts`, in seconds.
        backoff: The delay before each restart. It starts over once the child has run for `within` seconds.
    """

    max_restarts: int = 5
    within: float = 60.0
    backoff: Backoff = field(default_factory=Backoff)

    def __post_init__(self) -> None:
        """Validate the options now, rather than at the first failure."""
        if not (are_numbers(self.max_restarts, self.within) and self.max_restarts >= 0 and self.within > 0):
            raise TypeError(f"{self!r}: it takes max_restarts >= 0 and within > 0")
        if not isinstance(self.backoff, Backoff):
            raise TypeError(f"{type(self).__name__}(backoff={self.backoff!r}): it takes a Backoff(first=…, limit=…)")
        if not isinstance(getattr(self, "restart_on_loss", False), bool):
            raise TypeError(f"{self!r}: restart_on_loss takes True or False")


@dataclass(frozen=True, slots=True)
class OneForOne(Strategy):
    """Supervision strategy that restarts only the failed child. This is the default.

    Each restart is delayed by `backoff`. More than `max_restarts` restarts in `within` seconds fail the supervisor.
    """


@dataclass(frozen=True, slots=True)
class OneForAll(Strategy):
    """Supervision strategy that restarts all children when one fails. Also takes the options of `OneForOne`.

    Attributes:
        restart_on_loss: Whether all children also restart when one loses its in-memory state without failing, because
            its node left or was lost, or because a release changed its arguments. Such restarts do not count towards
            `max_restarts`.
    """

    restart_on_loss: bool = field(default=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class RestForOne(Strategy):
    """Supervision strategy that restarts the failed child and all later ones. Takes the options of `OneForAll`."""

    restart_on_loss: bool = field(default=False, kw_only=True)
