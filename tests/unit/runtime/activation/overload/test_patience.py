"""Bulk work is judged by the timeouts of the node's other callers."""

from __future__ import annotations

import math

from ringcast.runtime.activation.overload.patience import LoopPatience


def test_an_import_is_bulk_work_only_while_there_are_visitors() -> None:
    patience = LoopPatience()
    patience.note_call(deadline=1, now=0)
    patience.note_call(deadline=8, now=0)
    assert patience.is_bulk(30, now=1)
    assert patience.seconds_for(30, now=1) == 1
    assert not patience.is_bulk(30, now=6)
    assert patience.seconds_for(30, now=6) == 10


def test_work_without_a_deadline_is_always_bulk_work() -> None:
    assert LoopPatience().is_bulk(math.inf, now=0)
    assert LoopPatience().seconds_for(math.inf, now=0) == 2


def test_a_call_that_is_about_to_expire_does_not_make_every_iteration_too_long() -> None:
    patience = LoopPatience()
    patience.note_call(deadline=0.001, now=0)
    assert patience.seconds_for(30, now=0) == 0.5
    assert patience.seconds_for(3, now=0) == 0.5


def test_a_patient_call_is_judged_by_a_more_urgent_one_only_while_that_is_recent() -> None:
    patience = LoopPatience()
    patience.note_call(deadline=1, now=0)
    assert patience.seconds_for(5, now=0) == 1
    assert patience.seconds_for(11, now=6) == 5
    assert not patience.is_bulk(5, now=0)
