"""The outline of a history gives the same answers in whatever order it gets the records."""

from __future__ import annotations

import itertools

from ringcast.runtime.durable.workflows.history.format import cancellation_record, patch_record
from ringcast.runtime.durable.workflows.history.records import TIMER, StepRecord, StepStatus
from ringcast.runtime.durable.workflows.replay.outline import HistoryOutline

FIRST_TIMEOUT = StepRecord("\0timer timeout 1 of task 0", TIMER, StepStatus.DONE, order=0.5, delay=3.0)
LAST_TIMEOUT = FIRST_TIMEOUT._replace(name="\0timer timeout 2 of task 0", order=1.5)
CANCELLATION = cancellation_record(2, None).numbered(2)
WAIT = StepRecord("paid", "until", order=3)
HISTORY = [
    FIRST_TIMEOUT,
    StepRecord("hotel", "step", StepStatus.ABANDONED, order=1),
    LAST_TIMEOUT,
    CANCELLATION,
    WAIT,
    patch_record("change", True),
]


def test_the_answers() -> None:
    for records in itertools.permutations(HISTORY):
        outline = HistoryOutline(records)
        assert [order for order, _ in sorted(outline.outcomes)] == [0.5, 1, 1.5, 2]
        assert (outline.last_outcome, outline.last_step) == (2, 3)
        assert (outline.cancellations, outline.open_steps) == ([CANCELLATION], {"paid": WAIT})
        assert outline.fired_timers == {("timeout", 3.0): LAST_TIMEOUT}
        assert [outline.last_unreached_step(names) for names in ((), ("paid",), ("paid", "hotel"))] == [3, 1, 0]
        assert [outline.last_unreached_timer_or_lock(names) for names in ((), (LAST_TIMEOUT.name,))] == [1.5, 0.5]
        assert [outline.abandoned_step_after(timer) for timer in (FIRST_TIMEOUT, LAST_TIMEOUT)] == ["hotel", None]
        assert [outline.next_number_after(number) for number in (0, 0.5, 1.5, 2)] == [0.5, 1, 2, 3]
