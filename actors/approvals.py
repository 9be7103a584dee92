"""The values of approvals: what a workflow gets from `Context.approval`, and what an approver is shown."""

from __future__ import annotations  # noqa: TID251 - It keeps the public signatures readable.

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from .named import named

if TYPE_CHECKING:
    from .run_handle import RunHandle

APPROVAL_BYTES_MAX = 64 << 10
"""The most bytes of an encoded request, and of the value of an answer. A person is to read them."""

BY_MAX = 256
"""The most characters in the name of whoever answers."""


@named("ringcast.Decision")
@dataclass(frozen=True, slots=True)
class Decision:
    """The outcome of an approval. It is truthy only if the request was approved.

    Attributes:
        approved: Whether the request was approved. False if it was denied or timed out.
        value: The value passed with the answer, such as a corrected amount or the reason for a denial.
        by: Who answered, if known. For a client or a gateway user, this is the authenticated name.
        timed_out: Whether the timeout expired without an answer.
    """

    approved: bool
    value: Any = None
    by: str | None = None
    timed_out: bool = False

    def __bool__(self) -> bool:
        """Return `approved`, so that ``if await context.approval(…)`` does not take a denial for a yes."""
        return self.approved


@named("ringcast.ForMembers")
@dataclass(frozen=True, slots=True)
class ForMembers:
    """An emitted item that would reveal an approval which is not exposed. Each follower gets one of its two forms.

    Attributes:
        item: What a full member gets.
        for_others: What a client, a limited node or a user of the gateway gets.
    """

    item: Any
    for_others: Any


@dataclass(frozen=True, slots=True)
class PendingApproval:
    """An approval that is waiting for an answer: ``await pending.run.approve(pending.name)``.

    Attributes:
        run: The handle of its run. An answer sent through this handle never applies to a later approval with the same
            name.
        key: The key of the run's actor.
        method: The name of the run's handler.
        name: Its name within the run.
        request: What the workflow wants the approver to see.
        asked: The Unix time at which it began to wait.
        deadline: The Unix time at which it times out, or None.
        is_exposed: Whether clients, limited nodes and users of the gateway may see and answer it.
        cursor: In results of `Node.approvals`, the value to pass as ``after=`` to get the following results. Otherwise
            None.
    """

    run: RunHandle[Any]
    key: Any
    method: str
    name: str
    request: Any
    asked: float
    deadline: float | None
    is_exposed: bool
    cursor: str | None = None
