"""The row of a ledger, and the keys of its items. All of them are stored.

A *stamp* is a Unix time in microseconds, raised where necessary so that each of a ledger's stamps exceeds the last. A
job gets a new one whenever it changes its status.

=============================  ========================================================================================
``h``                          The `LedgerHead`
``j<id>``                      A `JobRecord`
``c<id>/<n>``, ``r<id>/<n>``   The pieces of its arguments and of its outcome, if those are large
``a<unique id>``               The id of a job that has an idempotency key and an address
``m<id>/<page>``               A page of the items that it has emitted
``g<group>``                   The size of a group's line, and a key before its first block
``w<group>/<priority><last>``  A block of queued jobs; see `lines`
``d<due><stamp>``              The id of a job that waits until then
``l<list><first><count>``      The ids of jobs that have consecutive stamps and are in one `JobList`, for listings
``o<target>/<stamp>``          Something to deliver; see `outgoing`
=============================  ========================================================================================
"""

import enum
import re

from ....actors.job_target import KEYED_PREFIX
from ...durable.rows.ledger_rows import LEDGER_CLASS
from ...durable.rows.row_names import row_id

HEAD = "h"
RECORD = "j"
CALL = "c"
OUTCOME = "r"
ALIAS = "a"
GROUP = "g"
TIMER = "d"

PARCEL = "#"
"""Begins the items of an earlier release's row whose jobs are on their way into a ledger; see `migration`."""

NO_GROUP = "-"

_LAST_STAMP = 16**14 - 1
_JOB_ID = re.compile(f"({KEYED_PREFIX})?[0-9a-f]{{32}}")


class JobList(enum.StrEnum):
    """The ranges by which jobs are listed, the newest first. Running jobs are in the head instead."""

    QUEUED = "lq"
    DELAYED = "lw"
    RETRYING = "lr"
    BLOCKED = "lb"
    FAILED = "lf"
    """The failed jobs that wait for an operator."""
    HANDLED = "lh"
    """The failed jobs whose error a caller has got."""
    DONE = "ld"
    CANCELLED = "lc"


EXPIRING_LISTS = (JobList.DONE, JobList.CANCELLED, JobList.HANDLED)
"""Their entries name many jobs, and stay if one of those moves on. An entry counts only if the stamps agree."""

COUNTED_LISTS = (JobList.DELAYED, JobList.RETRYING, JobList.BLOCKED, JobList.FAILED)
"""Each of their jobs has an entry of its own, and the head has their sizes."""


def ledger_row(function: str) -> str:
    """Return the row of the function that has this stored name."""
    return row_id(LEDGER_CLASS, function)


def is_job_id(text: object) -> bool:
    """Return whether a value has the form of the id under which a job is stored."""
    return isinstance(text, str) and _JOB_ID.fullmatch(text) is not None


def piece_keys(kind: str, id: str, count: int) -> list[str]:
    """Return the keys of a job's large value. `kind` is `CALL` or `OUTCOME`."""
    return [f"{kind}{id}/{number:06x}" for number in range(count)]


def events_key(id: str, page: int) -> str:
    """Return the key of a page of a job's emitted items."""
    return f"m{id}/{page:08x}"


def line_prefix(group: str) -> str:
    """Return how the keys of a group's blocks begin."""
    return f"w{group}/"


def block_key(group: str, priority: int, last_stamp: int) -> str:
    """Return the key of a block. Higher priorities come first, and then older jobs."""
    return f"w{group}/{2**63 - 1 - priority:016x}{last_stamp:014x}"


def timer_key(due: float, stamp: int) -> str:
    """Return the key of the timer of the job that has this stamp."""
    return f"{TIMER}{int(due * 1000) + 1:012x}{stamp:014x}"


def due_in(timer: str) -> float:
    """Return the Unix time at which a timer fires. It is never before its job's due time."""
    return int(timer[1:13], 16) / 1000


def list_position(name: JobList, stamp: int) -> str:
    """Return the key after which a list has the entries that begin at a stamp or earlier."""
    return f"{name}{_LAST_STAMP - stamp:014x}"


def list_key(name: JobList, first_stamp: int, count: int = 1) -> str:
    """Return the key of a list's entry for `count` jobs."""
    return f"{list_position(name, first_stamp)}{count:02x}"


def first_stamp_in(entry: str) -> int:
    """Return the stamp of the first job in a list's entry."""
    return _LAST_STAMP - int(entry[2:16], 16)


def just_before(key: str) -> str:
    """Return a position after which a read finds this key, and few before it."""
    return key[:-1]
