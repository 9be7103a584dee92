"""The status of a run: each pair of a status and an event."""

from __future__ import annotations

import pytest

from ringcast.runtime.durable.workflows.history.records import RunHeader
from ringcast.runtime.durable.workflows.history.status import (
    CRASHES_MAX,
    RunStatus,
    StatusEvent,
    after,
    end_of,
    status_of,
)

HEAD = RunHeader("place", 1.0, crashes=2)
STORED: dict[str, tuple[RunHeader, dict[str, bool]]] = {
    "queued": (HEAD, {"has_begun": False}),
    "running": (HEAD, {}),
    "waiting": (HEAD._replace(is_suspended=True), {}),
    "blocked": (HEAD, {"fits": False}),
    "failed": (HEAD._replace(error="no carrier", failure=["OSError", "no carrier", "", None]), {}),
}

# The status that follows, and the crashes that then count against a run that had two.
TABLE = """
            queued     running    waiting    blocked    failed
resumed     queued 3   running 3  waiting 2  blocked 3  failed 2
survived    queued 1   running 1  waiting 1  blocked 1  failed 2
cleared     queued 0   running 0  waiting 0  blocked 0  failed 2
step_opened queued 2   running 2  running 2  blocked 2  failed 2
step_ended  queued 0   running 0  running 0  blocked 0  failed 2
suspended   waiting 0  waiting 0  waiting 0  blocked 0  failed 2
held_up     waiting 2  waiting 2  waiting 2  blocked 2  failed 2
cancelled   queued 2   running 2  running 2  blocked 2  failed 2
continued   queued 0   running 0  running 0  blocked 0  failed 2
raised      failed 0   failed 0   failed 0   failed 0   failed 2
retried     queued 2   running 2  waiting 2  blocked 2  running 2
"""
COLUMNS, *ROWS = (line.split() for line in TABLE.strip().splitlines())
NEXT = {(before, row[0]): (row[1 + 2 * n], int(row[2 + 2 * n])) for row in ROWS for n, before in enumerate(COLUMNS)}


@pytest.mark.parametrize("event", StatusEvent)
@pytest.mark.parametrize("status", sorted(set(RunStatus) - {RunStatus.DONE, RunStatus.CANCELLED}))
def test_each_event_in_each_status_of_a_stored_run(status: RunStatus, event: StatusEvent) -> None:
    header, metadata = STORED[status]
    assert status_of(header, **metadata) is status
    new = after(header, event, "out of stock", ["LookupError", "out of stock", "", None])
    assert (status_of(new, **metadata), new.crashes) == NEXT[status, event.value]
    assert new.is_cancelled == (event is StatusEvent.CANCELLED), "a cancellation reaches a run in every status"
    assert (new.error is None) == (new.failure is None)


def test_only_crashes_of_a_running_run_put_it_aside() -> None:
    header = HEAD._replace(crashes=CRASHES_MAX)
    assert "does it crash the process" in str(after(header, StatusEvent.RESUMED).error)
    assert status_of(after(header._replace(is_suspended=True), StatusEvent.RESUMED)) is RunStatus.WAITING


@pytest.mark.parametrize(
    ("is_cancelled", "has_raised", "is_cancellation", "status"),
    [
        (False, False, False, "done"),
        (True, False, False, "done"),
        (True, True, True, "cancelled"),
        (True, True, False, "failed"),
        (False, True, True, "failed"),
    ],
)
def test_the_ends_of_a_run(is_cancelled: bool, has_raised: bool, is_cancellation: bool, status: str) -> None:
    header = HEAD._replace(is_cancelled=is_cancelled)
    assert end_of(header, has_raised=has_raised, is_cancellation=is_cancellation) == status
