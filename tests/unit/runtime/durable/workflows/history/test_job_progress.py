"""What the stored records of a job say about its attempts, and how a selector matches those."""

from __future__ import annotations

from ringcast.runtime.durable.workflows.history.attempts import (
    JOB_STEP,
    FailedAttempt,
    JobProgress,
    failed_attempt_in,
    progress_in,
    progress_keys,
)
from ringcast.runtime.durable.workflows.history.format import decode, encode_record, extras_record
from ringcast.runtime.durable.workflows.history.keys import IndexEntry, retrying_entry
from ringcast.runtime.durable.workflows.history.records import STEP, RunExtras, StepRecord, StepStatus
from ringcast.runtime.durable.workflows.history.selector import RunSelector
from ringcast.runtime.jobs.job_actor import STEP_NAME

RUN_ID = "a" * 32
HEADER_KEY = f"p1:{RUN_ID}"
ERROR = "builtins:OSError: down"
RETRYING = StepRecord(JOB_STEP, STEP, tries=2, due=90.0, outcome=["builtins:OSError", "down", "", None], times=(1, 500))


def test_only_an_open_step_with_an_error_has_a_failed_attempt() -> None:
    assert JOB_STEP == STEP_NAME
    assert failed_attempt_in(RETRYING) == FailedAttempt(2, ERROR, 0.5)
    for record in (None, StepRecord(JOB_STEP, STEP, due=90.0), RETRYING._replace(status=StepStatus.FAILED)):
        assert failed_attempt_in(record) is None


def test_the_progress_of_a_job_depends_on_its_status() -> None:
    records = (RETRYING, extras_record(RunExtras(blocked_reason="it does not fit")))
    items = dict(zip(progress_keys(HEADER_KEY), map(encode_record, records), strict=True))
    assert progress_in(items, HEADER_KEY, "waiting") == JobProgress(2, ERROR, 90.0)
    assert progress_in(items, HEADER_KEY, "queued") == JobProgress(2, ERROR)
    assert progress_in(items, HEADER_KEY, "blocked") == JobProgress(2, ERROR, blocked_reason="it does not fit")
    assert progress_in(items, HEADER_KEY, "failed") == progress_in({}, HEADER_KEY, "blocked") == JobProgress()
    assert "damaged" in str(progress_in(dict.fromkeys(items, b"?"), HEADER_KEY, "blocked").blocked_reason)


def test_a_job_that_is_not_blocked_stores_no_reason() -> None:
    assert "blocked_reason" not in decode(extras_record(RunExtras()).outcome)


def test_only_a_waiting_job_has_a_second_entry_and_no_listing_reads_it() -> None:
    waiting, queued = (IndexEntry.of(status, 1.0, RUN_ID, None, "p1:").entry for status in ("waiting", "queued"))
    assert retrying_entry(waiting) == f"!t{waiting}"
    assert retrying_entry(queued) is None
    assert IndexEntry.read(f"!t{waiting}") is None


def test_an_error_matches_an_attempt_only_if_the_selector_says_so() -> None:
    usual = RunSelector(error="down")
    with_attempts = usual._replace(includes_attempts=True)
    assert not usual.matches_state("waiting", None, has_ended=False, attempt_error=ERROR)
    assert with_attempts.matches_state("waiting", None, has_ended=False, attempt_error=ERROR)
    assert not with_attempts.matches_state("queued", None, has_ended=False, attempt_error=ERROR)
    assert with_attempts.matches_state("failed", ERROR, has_ended=False)
    assert not with_attempts._replace(statuses=("waiting",)).matches_state("failed", ERROR, has_ended=False)
