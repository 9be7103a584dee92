"""The stored form of runs."""

from __future__ import annotations

from ringcast.runtime.durable.runs.records import (
    SHOWN,
    Head,
    Record,
    Status,
    describe,
    for_retry,
    read_runs,
    step_id,
    to_value,
)

PREFIX, FIRST, SECOND, ENDED = "p0:", "b" * 32, "a" * 32, "c" * 32


def test_the_stored_form_stays() -> None:
    assert step_id(FIRST, "charge") == "f7853466502a80973c7074456e9612e5"
    assert to_value(Head("place", 1)) == b"\x99\xa5place\x01\xc0\xc0\xc2\xc2\x00\xc0\xc0"
    assert to_value(Record("a", "step", Status.DONE, 1, ran=0)) == b"\x98\xa1a\xa4step\x02\x01\xc0\xc0\x00\x00"


def test_runs_are_read_oldest_first_without_the_garbage_of_an_ended_one() -> None:
    record = Record("charge", "step", Status.DONE, 1, None, b"result", 1)
    items = {
        SECOND: to_value(Head("place", 2.0, "key", b"digest")),
        FIRST: to_value(Head("place", 1.0)),
        f"{FIRST}:": b"call",
        f"{FIRST}:{step_id(FIRST, 'charge')}": to_value(record),
        f"{ENDED}:": b"call",
        f"{ENDED}:{step_id(ENDED, 'charge')}": to_value(record),
    }
    first, second = read_runs(PREFIX, sorted((PREFIX + key, value) for key, value in items.items()))
    assert (first.id, first.call, first.records) == (FIRST, b"call", {"charge": record})
    assert (second.id, second.head.key, second.records) == (SECOND, "key", {})


def test_a_retry_repeats_the_failed_steps_although_others_were_given_up_after_them() -> None:
    records = [
        Record("timed out", "step", Status.ABANDONED, order=1, ran=9.0),
        Record("ship", "step", Status.FAILED, order=2),
        Record("mail", "step", Status.ABANDONED, order=3, ran=9.0),
    ]
    assert for_retry(records, {"ship"}) == {"ship": None, "mail": records[2]._replace(ran=0.0)}
    assert for_retry([*records, Record("refund", "step", Status.DONE, order=5)], {"ship"}) == {}
    assert for_retry(records, ()) == {}


def test_an_operator_sees_the_latest_steps_then_the_open_ones_then_those_that_run() -> None:
    failure = ["OSError", "x" * 1000]
    records = [
        Record("nap", "sleep", due=5.0, order=0),
        Record("again", "step", Status.WAITING, 1, 3.0, failure, 1),
        *(Record(f"done {n}", "step", Status.DONE, 2, 4.0, b"result", 40 - n) for n in range(30)),
    ]
    shown = describe(FIRST, Head("place", 1.0), records, {"again": 2, "new": 1})
    assert (shown["step_count"], len(shown["steps"])) == (33, SHOWN)
    assert [(step["name"], step["status"], step["tries"], step["due"]) for step in shown["steps"][-4:]] == [
        ("done 0", "done", 2, None),
        ("nap", "waiting", 0, 5.0),
        ("again", "running", 2, None),
        ("new", "running", 1, None),
    ]
    assert [step["error"] for step in shown["steps"][-4:]] == [None, None, "OSError: " + "x" * 491, None]
