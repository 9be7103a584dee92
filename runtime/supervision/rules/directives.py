"""The directives that `SupervisedChildren` returns, and that `trees.executor` carries out.

Each says which method of `SupervisedChildren` is to be called afterwards. A child's id may be any hashable value; the
runtime uses actor refs.
"""

from collections.abc import Hashable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class StartChild:
    """Start a child after `delay` seconds, and then call `up` or `failed`.

    Attributes:
        child: The child's id.
        delay: Seconds to wait first.
        cause: The child or sibling whose failure or end caused the restart; None for a first start.
        restarts: The number of restarts in the intensity's window, including this one.
        is_failing: Whether the child exceeded the root's intensity and is retried at the maximum backoff.
    """

    child: Hashable
    delay: float
    cause: Hashable | None
    restarts: int
    is_failing: bool = False


@dataclass(frozen=True, slots=True)
class StopChild:
    """End a child's activation. Then call `halted`, or `gone` if the stop is final.

    Attributes:
        child: The child's id.
        is_final: Whether the child ends permanently. Otherwise it is only *halted*, and keeps its mailbox.
    """

    child: Hashable
    is_final: bool


@dataclass(frozen=True, slots=True)
class RemoveChild:
    """Remove a child that is already down and does not restart, and notify its watchers."""

    child: Hashable


@dataclass(frozen=True, slots=True)
class Escalate:
    """Fail the supervisor because of too many restarts. A call of `close` must follow.

    Attributes:
        child: The child whose failure exceeded the limit.
        restarts: The number of restarts in the intensity's window.
    """

    child: Hashable
    restarts: int


@dataclass(frozen=True, slots=True)
class Ready:
    """Report the supervisor as up: each of its declared children has been started once."""


@dataclass(frozen=True, slots=True)
class Closed:
    """Let the supervisor's activation end: `close` has completed, and no child is running."""


@dataclass(frozen=True, slots=True)
class Resume:
    """Call `resume` in the next loop iteration, because the search for the next child to stop or start is long."""


Directive = StartChild | StopChild | RemoveChild | Escalate | Ready | Closed | Resume
