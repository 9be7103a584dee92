"""The phases of an application's transaction, and what a failure means in each. Nothing here does I/O.

References:
    PostgreSQL documentation, "PostgreSQL Error Codes"; "Serialization Failure Handling".
"""

import enum
import math
import re
import string
from dataclasses import dataclass

FIRST_WITH_TIME_LIMIT = 17
"""The first major version of PostgreSQL that has ``transaction_timeout``."""

_SECONDS_PER_UNIT = {"": 0.001, "ms": 0.001, "s": 1.0, "min": 60.0, "h": 3600.0, "d": 86400.0}
_SETS_TIME_LIMIT = re.compile(
    r"""(?: \bset \s+ (?:(?:local|session)\s+)? transaction_timeout \s* (?:=|to)
          | \bset_config \( \s* 'transaction_timeout' \s* , )
        \s* '? (?P<number>\d{1,10}(?:\.\d+)?) \s* (?P<unit>(?:ms|s|min|h|d)?) \b""",
    re.IGNORECASE | re.VERBOSE | re.ASCII,
)


def time_limit_set_by(statement: str) -> float | None:
    """Return the seconds to which a statement sets ``transaction_timeout`` with a literal, or None if it does not."""
    found = _SETS_TIME_LIMIT.search(statement) if "transaction_timeout" in statement.lower() else None
    if found is None:
        return None
    return float(found["number"]) * _SECONDS_PER_UNIT[found["unit"].lower()] or math.inf


def parse_time_limit(shown: str) -> float:
    """Return the seconds of a setting as ``SHOW`` prints it, such as ``1500ms``. Zero means no limit."""
    unit = shown.lstrip(string.digits)
    return int(shown.removesuffix(unit)) * _SECONDS_PER_UNIT[unit] or math.inf


class Phase(enum.Enum):
    """How far a transaction has come. It passes through these in order, and may end in any of them."""

    OPENING = enum.auto()
    """It waits for a connection, and begins."""
    HANDLING = enum.auto()
    """The application's statements run: the handler's, and then those of the last flush."""
    WRITING = enum.auto()
    """The turn's own write runs. No ``COMMIT`` was sent, so nothing can take effect."""
    COMMITTING = enum.auto()
    """``COMMIT`` may have been sent. After a failure, only the actor's row tells whether it took effect."""


class Verdict(enum.Enum):
    """What a failure of a transaction that has not committed means for its turn."""

    OWN_ERROR = enum.auto()
    """The error is the application's. It is raised unchanged, and costs a try."""
    INTERRUPTED = enum.auto()
    """The same turn may well succeed next time. It costs no try."""
    HELD_TOO_LONG = enum.auto()
    """The handler has outwaited the idle limit, and the server has hung up. It costs a try, or it would never end."""
    TIMED_OUT = enum.auto()
    """The transaction has exceeded the server's ``transaction_timeout``. It costs a try for the same reason."""
    MISCONFIGURED = enum.auto()
    """The connection does not reach the store's tables."""


@dataclass(frozen=True, slots=True)
class Symptoms:
    """What is known about a failure.

    Attributes:
        sqlstate: The server's error code, or an empty string.
        is_connection_lost: Whether the error reports that the transaction's connection has ended, or cannot be made.
        is_pool_timeout: Whether a pool had no connection in time.
        is_past_idle_limit: Whether the handler has held the transaction for longer than the server lets it be idle.
        is_past_time_limit: Whether the transaction is older than the server's ``transaction_timeout``.
        closing_sqlstate: The code with which the server has hung up, if the driver reports it apart from `sqlstate`.
    """

    sqlstate: str = ""
    is_connection_lost: bool = False
    is_pool_timeout: bool = False
    is_past_idle_limit: bool = False
    is_past_time_limit: bool = False
    closing_sqlstate: str = ""


_TRANSACTION_TIMEOUT = "25P04"
_CONFLICTS = frozenset(
    {
        "40001",  # serialization_failure
        "40P01",  # deadlock_detected
    }
)
_DISCONNECTIONS = frozenset(
    {
        "08000",  # connection_exception
        "08003",  # connection_does_not_exist
        "08006",  # connection_failure
        "25P03",  # idle_in_transaction_session_timeout
        "53300",  # too_many_connections
        "57P01",  # admin_shutdown
        "57P02",  # crash_shutdown
        "57P03",  # cannot_connect_now
    }
)
_OUT_OF_REACH = frozenset(
    {
        "25006",  # read_only_sql_transaction
        "3F000",  # invalid_schema_name
        "42501",  # insufficient_privilege
        "42P01",  # undefined_table
    }
)
_TIMEOUTS = frozenset(
    {
        "55P03",  # lock_not_available
        "57014",  # query_canceled
    }
)


def judge(phase: Phase, symptoms: Symptoms) -> Verdict:
    """Return what a failure means, given that the transaction has not committed."""
    if symptoms.sqlstate in _CONFLICTS or symptoms.is_pool_timeout:
        return Verdict.INTERRUPTED
    # A transaction that times out before its handler has got it was only delayed by this node.
    if _TRANSACTION_TIMEOUT in (symptoms.sqlstate, symptoms.closing_sqlstate):
        return Verdict.INTERRUPTED if phase is Phase.OPENING else Verdict.TIMED_OUT
    if symptoms.is_connection_lost or symptoms.sqlstate in _DISCONNECTIONS:
        # asyncpg and poolers hide why the server has hung up, so the time decides. A transaction that got as far as
        # COMMIT was alive after the handler, however long that took.
        if symptoms.is_past_idle_limit and phase is not Phase.COMMITTING:
            return Verdict.HELD_TOO_LONG
        return Verdict.TIMED_OUT if symptoms.is_past_time_limit else Verdict.INTERRUPTED
    # The same codes mean something else for the application's own statements.
    if phase is Phase.WRITING and symptoms.sqlstate in _OUT_OF_REACH:
        return Verdict.MISCONFIGURED
    if phase is Phase.WRITING and symptoms.sqlstate in _TIMEOUTS:
        return Verdict.INTERRUPTED
    return Verdict.OWN_ERROR


class Fate(enum.Enum):
    """What has become of a write whose ``COMMIT`` has failed or got no answer."""

    COMMITTED = enum.auto()
    ROLLED_BACK = enum.auto()
    UNKNOWN = enum.auto()
    """A new owner has claimed or removed the row, and may have written over the evidence."""


def fate_of(version: int, op_id: bytes, row: tuple[int, bytes | None] | None) -> Fate:
    """Return the fate of a write, from its row as it is once the write's transaction has ended.

    Args:
        version: The version that the write was to replace.
        op_id: The write's id.
        row: The row's version and the id of its last write; None if the row is gone.
    """
    if row is None:
        return Fate.UNKNOWN
    found_version, found_op_id = row
    if found_op_id == op_id:
        return Fate.COMMITTED
    return Fate.ROLLED_BACK if found_version == version else Fate.UNKNOWN
