"""The messages between a runner and a ledger. They travel as plain tuples, and are never stored."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from ....actors.run_handle import RunStatus


class JobOffer(NamedTuple):
    """What a node could get now: a number of jobs, and whether one that may have crashed its nodes."""

    jobs: int = 0
    has_suspect: bool = False


class JobGrant(NamedTuple):
    """The right to make one attempt. `JobRecord` explains the fields that are not listed.

    Attributes:
        token: Tells it from the job's other grants.
        tries: How many tries the job has used.
        is_suspect: Whether no other such job may run on the node meanwhile.
        has_lost_node: Whether the ledger wants to hear once the attempt has run for long.
        has_other_host: Whether another node may have code that fits the job, if this one's does not.
        definition: For a function that is sent by value, the name and the pickle of its class.
    """

    id: str
    token: int
    tries: int
    call: bytes | None
    call_pieces: int = 0
    trace: str | None = None
    caller: Sequence[Any] | None = None
    unique_id: str | None = None
    outages: int = 0
    event_bytes: int = 0
    is_suspect: bool = False
    has_lost_node: bool = False
    has_other_host: bool = False
    definition: Sequence[Any] | None = None


class AttemptResult(NamedTuple):
    """How an attempt has ended.

    Attributes:
        status: The job's next one. ``queued`` hands it back, and uses no try.
        value: The encoded result or exception.
        error: The text of that exception, or why the job is blocked. A ``waiting`` job without one uses no try.
        times: When the function was called and when it ended, in Unix milliseconds, if it was called.
        delay: For how many seconds a ``waiting`` job waits.
        result_stamp: See `JobRecord`.
        follow_ups: The stored name of the function, and the `NewJob`, for each job that it has enqueued.
        lacks_code: Whether it is handed back because this node's code does not fit its arguments, or lacks its task.
            With an `error`, the node could not prepare a process.
    """

    status: RunStatus
    value: bytes | None = None
    error: str | None = None
    times: Sequence[int] = ()
    delay: float = 0.0
    result_stamp: int = 0
    follow_ups: Sequence[Sequence[Any]] = ()
    lacks_code: bool = False


class AttemptReport(NamedTuple):
    """News of one attempt.

    Attributes:
        token: That of its grant.
        result: Its `AttemptResult`, once it has ended.
        items: The encoded items that it has emitted since its last report.
        first_item: How many it had emitted before those. A report may be repeated.
        has_run_long: Whether it has run for so long that it cannot have crashed the job's earlier nodes.
    """

    token: int
    result: Sequence[Any] | None
    items: Sequence[bytes] = ()
    first_item: int = 0
    has_run_long: bool = False


class JobExchange(NamedTuple):
    """A runner's request. `JobHolder` explains the first fields.

    Attributes:
        tokens: Those of all its attempts, until their results are saved. So a lost reply needs no other repair.
        reports: Its `AttemptReport`s.
        room: How many further jobs it can start.
        takes_suspect: Whether one of those may be a suspect.
        stopped: The tokens of the attempts that it has told to stop.
    """

    node: str
    incarnation: int
    lineage: str
    view: int
    sequence: int
    tokens: Sequence[int]
    reports: Sequence[Sequence[Any]]
    room: int
    takes_suspect: bool
    stopped: Sequence[int]


class ExchangeReply(NamedTuple):
    """The ledger's answer, once all is saved.

    Attributes:
        grants: The new `JobGrant`s.
        revoked: The tokens of the attempts that must stop.
        offer: The `JobOffer` that is left.
        failed: For each reported attempt that has failed its job, its token, and whether a caller will get the error.
        rest: For how many seconds large reports must wait; see `large_values`.
    """

    grants: Sequence[Sequence[Any]] = ()
    revoked: Sequence[int] = ()
    offer: Sequence[Any] = (0, False)
    failed: Sequence[Sequence[Any]] = ()
    rest: float = 0.0
