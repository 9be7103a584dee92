"""What the two nodes of a job's move send each other about the job.

Both records travel as plain lists, so that a later release can add fields at the end.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple


class JobOffer(NamedTuple):
    """A job that waits for a process, as its node describes it to one that has a free process.

    Attributes:
        function: The name of its ``@job`` function.
        class_name: The name of the actor class that was generated for that function.
        class_blob: The pickle of that class, if it cannot be imported.
        key: The key of the job's actor.
        parameters: The names of the function's parameters in the sender's code, which may be of another deployment.
    """

    function: str
    class_name: str
    class_blob: bytes | None
    key: Any
    parameters: list[str]

    @classmethod
    def of(cls, fields: Sequence[Any]) -> JobOffer:
        """Return the offer that a received list holds. Fields of later releases are ignored."""
        return cls(*fields[: len(cls._fields)])


class YieldedJob(NamedTuple):
    """The facts about a moving job that its next activation cannot read from the store.

    Attributes:
        entry: The job's entry in its queue, if it got its slot without an actor. Its row may then not show the slot.
        is_short: Whether the job still had no actor; see `jobs.short`.
        has_crashes: Whether its count of suspected node crashes is above zero. The end of its activation subtracts one,
            and its next start must add that again.
        is_awaited: Whether a handle waits for its result, and so is about to ask the next activation.
    """

    entry: list[Any] | None
    is_short: bool
    has_crashes: bool
    is_awaited: bool

    @classmethod
    def of(cls, fields: Sequence[Any]) -> YieldedJob:
        """Return the job that a received list holds. Fields of later releases are ignored."""
        return cls(*fields[: len(cls._fields)])
