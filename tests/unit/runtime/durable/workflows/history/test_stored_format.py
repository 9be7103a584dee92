"""The stored form of runs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from ringcast.runtime.durable.rows.printable import printable
from ringcast.runtime.durable.workflows.handles.description import SHOWN, describe, describe_steps
from ringcast.runtime.durable.workflows.history.format import (
    LASTING_RECORDS,
    RunDecoder,
    cancellation_record,
    cancellation_rules,
    cancellations,
    decode,
    decode_header,
    decode_metadata,
    decode_record,
    encode,
    encode_header,
    encode_live_record,
    encode_record,
    extras_record,
    metadata_record,
    record_key,
    round_ranges,
)
from ringcast.runtime.durable.workflows.history.records import (
    CANCEL,
    NEEDS_STRICT,
    TIMER,
    TIMES_MAX,
    Cancellation,
    RunExtras,
    RunHeader,
    RunMetadata,
    StepRecord,
    StepStatus,
    StoredRun,
    call_key,
    keys_of,
    step_id,
)
from ringcast.runtime.durable.workflows.history.rewind import for_restart, for_retry

PREFIX, FIRST, SECOND, ENDED = "p0:", "b" * 32, "a" * 32, "c" * 32
FAILURE = ["builtins:OSError", "down", "", None]


def read_runs(prefix: str, items: Iterable[tuple[str, bytes]]) -> list[StoredRun]:
    decoder = RunDecoder(prefix)
    for key, value in items:
        decoder.add(key, value)
    return decoder.runs()


def test_the_stored_form_stays() -> None:
    assert step_id(FIRST, "charge") == "f7853466502a80973c7074456e9612e5"
    assert encode_header(RunHeader("place", 1)) == b"\x99\xa5place\x01\xc0\xc0\xc2\xc2\x00\xc0\xc0"
    assert (
        encode_record(StepRecord("a", "step", StepStatus.DONE, 1, ran_for=0))
        == b"\x98\xa1a\xa4step\x02\x01\xc0\xc0\x00\x00"
    )


def test_runs_are_read_oldest_first_without_the_garbage_of_an_ended_one() -> None:
    record = StepRecord("charge", "step", StepStatus.DONE, 1, None, b"result", 1)
    items = {
        SECOND: encode_header(RunHeader("place", 2.0, "key", b"digest")),
        FIRST: encode_header(RunHeader("place", 1.0)),
        f"{FIRST}:": b"call",
        f"{FIRST}:{step_id(FIRST, 'charge')}": encode_record(record),
        f"{ENDED}:": b"call",
        f"{ENDED}:{step_id(ENDED, 'charge')}": encode_record(record),
    }
    first, second = read_runs(PREFIX, sorted((PREFIX + key, value) for key, value in items.items()))
    assert (first.id, first.call, first.records) == (FIRST, b"call", {"charge": record})
    assert (second.id, second.header.key, second.records) == (SECOND, "key", {})


@pytest.mark.parametrize(
    ("item", "value"),
    [
        ("", b"\xc1"),
        ("", encode([["place"], 1.0])),
        ("", encode_header(RunHeader("place", 1.0, crashes=-3))),
        (":1", encode(7)),
        (":1", encode_record(StepRecord("a", "step", 9))),
        (":1", encode_record(StepRecord("a", "step", StepStatus.DONE, outcome=FAILURE))),
        (":1", encode_record(StepRecord("a", "step", StepStatus.FAILED))),
    ],
)
def test_a_damaged_item_is_named_and_costs_no_other_run(item: str, value: bytes) -> None:
    items = {
        FIRST: encode_header(RunHeader("place", 1.0)),
        SECOND: encode_header(RunHeader("place", 2.0)),
        FIRST + item: value,
    }
    damaged, sound = read_runs(PREFIX, sorted((PREFIX + key, value) for key, value in items.items()))
    assert (f"{PREFIX}{FIRST}{item} is damaged" in str(damaged.damage), sound.damage) == (True, None)


def test_a_key_comes_back_as_it_was_and_a_text_becomes_printable() -> None:
    header = RunHeader("place", 1.0, "half \ud83c")
    assert (decode_header(encode_header(header)), printable("half \ud83c")) == (header, "half \\ud83c")


def test_each_call_that_has_failed_for_good_is_followed_by_another_key() -> None:
    first = StepRecord("ship", "step").tried().numbered(1).parked()
    second = first.with_next_attempt()
    assert [(one.attempt, one.is_parked) for one in (first, second, second.parked())] == [
        (0, True),
        (1, False),
        (1, True),
    ]
    assert call_key(FIRST, 0) == FIRST, "as release 0.3 asks"
    assert len({call_key(FIRST, attempt) for attempt in range(3)}) == 3


def test_a_retry_repeats_what_has_failed_since_the_run_last_began_a_step() -> None:
    cut_off = ["ringcast.errors:StepInterrupted", "", "", None]
    records = [
        StepRecord("caught", "step", StepStatus.FAILED, outcome=FAILURE, order=1),
        StepRecord("ship", "step", StepStatus.FAILED, outcome=FAILURE, order=2),
        StepRecord("child", "step", StepStatus.FAILED, attempt=1, outcome=FAILURE, order=3),
        StepRecord("timeout", TIMER, StepStatus.DONE, order=3.5),
        StepRecord("mail", "step", StepStatus.ABANDONED, order=4, ran_for=9.0),
        StepRecord("text", "step", order=5).done(b""),
        StepRecord("once", "step", StepStatus.FAILED, outcome=cut_off, order=6),
    ]
    repeated = {"ship": None, "child": StepRecord("child", "step", attempt=1), "timeout": None}
    assert for_retry(records, 1, ()) == repeated | {"mail": records[4]._replace(is_reopened=True, ran_for=0.0)}
    assert for_retry(records, 5, {"once"}) == {"once": None}
    assert for_retry(records, 6, {"ship"}) == {}


def test_an_operator_sees_the_latest_steps_then_the_open_ones_then_those_that_run() -> None:
    failure = ["OSError", "x" * 1000]
    records = [
        StepRecord("nap", "sleep", due=5.0, order=0),
        StepRecord("again", "step", StepStatus.WAITING, 1, 3.0, failure, 1),
        *(StepRecord(f"done {n}", "step", StepStatus.DONE, 2, 4.0, b"result", 40 - n) for n in range(30)),
    ]
    shown = describe(FIRST, RunHeader("place", 1.0), records, {"again": 2, "new": 1})
    assert (shown["step_count"], len(shown["steps"])) == (33, SHOWN)
    assert [(step["name"], step["status"], step["tries"], step["due"]) for step in shown["steps"][-4:]] == [
        ("done 0", "done", 2, None),
        ("nap", "waiting", 0, 5.0),
        ("again", "running", 2, None),
        ("new", "running", 1, None),
    ]
    assert [step["error"] for step in shown["steps"][-4:]] == [None, None, "OSError: " + "x" * 491, None]


def test_the_task_of_a_record_is_stored_in_the_fields_that_release_0_3_knows() -> None:
    record = StepRecord("a", "step", StepStatus.DONE, 1, attempt=2, ran_for=0, task=0x4C)
    assert encode_record(record) == b"\x98\xa1a\xa9step 2@4c\x02\x01\xc0\xc0\x00\x00"
    assert decode_record(encode_record(record)) == record


def test_the_times_of_the_first_try_and_the_latest_are_stored_there_too() -> None:
    record = StepRecord("a", "step").timed(1, is_over=False).timed(2, is_over=False).timed(3, is_over=True)
    assert (record.times, b"step@0@3e8@bb8" in encode_record(record)) == ((1000, 3000), True)
    for moment in range(4, 200):
        record = record.timed(moment, is_over=bool(moment % 2))
    assert (len(record.times), record.times[:2], record.times[-1]) == (TIMES_MAX, (1000, 3000), 199_000)
    assert (decode_record(encode_record(record)), StepRecord("a", "step").timed(1, is_over=True).times) == (
        record,
        (1000,) * 2,
    )


def test_facts_and_cancellations_are_records_that_release_0_3_passes_over() -> None:
    metadata = RunMetadata("!r", True, True, 3, (("half \ud83c", b"digest"),), (b"record",), 2.5)
    stops = [
        StepRecord(f"\0cancel {n}", CANCEL, StepStatus.DONE, outcome=how)
        for n, how in enumerate([None, encode([True, "t"])])
    ]
    values = [encode_header(RunHeader("place", 1.0)), *map(encode_record, [metadata_record(metadata), *stops])]
    [run] = read_runs("", zip([FIRST, *(f"{FIRST}:{n}" for n in range(3))], values, strict=True))
    assert (run.metadata, cancellations(run.records.values())) == (metadata, [Cancellation(), Cancellation(True, "t")])
    with pytest.raises(ValueError, match="unpack"):
        decode_metadata(encode(7))


def test_a_restart_repeats_a_step_and_all_that_has_ended_since() -> None:
    records = [
        StepRecord("before", "step", order=1).done(b""),
        StepRecord("chosen", "step", is_parked=True, order=2).done(b""),
        StepRecord("\0parent", "parent", StepStatus.DONE, order=3),
        StepRecord("nap", "sleep", order=4).done(b""),
        StepRecord("goes on", "step", is_parked=True, order=5),
    ]
    assert for_restart(records, "chosen") == {"chosen": StepRecord("chosen", "step", attempt=1), "nap": None}
    assert (for_restart(records, "other"), [one.has_result for one in records[1:3]]) == ({}, [True, False])


def test_steps_are_described_with_the_failures_that_a_retry_would_repeat() -> None:
    failed = StepRecord("ship", "step", StepStatus.FAILED, 1, outcome=FAILURE, times=(3000, 4000))
    records = [
        StepRecord("nap", "sleep", due=9.0, times=(1000,)),
        StepRecord("old", "step").done(b""),
        StepRecord("new", "step", attempt=1),
    ]
    for has_ended, napping in ((False, "waiting"), (True, "abandoned")):
        calling = [StepRecord("mail", "step", times=(5000,))]
        steps = describe_steps(records, RunMetadata(failed=(encode_record(failed),)), calling, has_ended=has_ended)
        assert [(step["name"], step["status"], step["began"], step["ended"]) for step in steps] == [
            ("old", "done", None, None),
            ("nap", napping, 1.0, None),
            ("ship", "failed", 3.0, 4.0),
            ("mail", "running", 5.0, None),
        ]


@pytest.mark.parametrize(
    ("fields", "kind", "ran"),
    [
        ({}, "step", 0.0),
        ({"attempt": 3}, "step 3", 0.0),
        ({"is_parked": True}, "child 0", 0.0),
        ({"is_parked": True, "attempt": 2, "task": 31, "times": (1, 16)}, "child 2@1f@1@10", 0.0),
        ({"status": StepStatus.ABANDONED, "ran_for": 2.5}, "step", 2.5),
        ({"status": StepStatus.ABANDONED, "is_reopened": True}, "step", -1.0),
        ({"status": StepStatus.DONE, "survived_cancel": True}, "step", 1e-6),
        ({"kind": TIMER, "delay": 30.0}, "timer", 30.0),
    ],
)
def test_each_newer_field_hides_in_one_of_release_0_3(fields: dict[str, Any], kind: str, ran: float) -> None:
    record = StepRecord("a", "step")._replace(**fields)
    stored = encode(["a", kind, record.status, 0, None, None, 0, ran])
    assert (encode_record(record), decode_record(stored)) == (stored, record)


def test_a_further_try_forgets_that_the_step_was_cut_off() -> None:
    abandoned = StepRecord("a", "step").cut_off(StepStatus.ABANDONED, ran_for=2.0)
    assert (abandoned.has_seen_cancel, abandoned.tried()) == (True, StepRecord("a", "step", tries=1))
    assert (abandoned.noun, abandoned.parked().noun) == ("step", "child")


def test_a_cancellation_comes_back_as_it_was_requested() -> None:
    records = [cancellation_record(1, None), cancellation_record(2, Cancellation(True, "t"))]
    assert [record.name for record in records] == ["\0cancel 1", "\0cancel 2"]
    assert cancellations(records) == [Cancellation(), Cancellation(True, "t")]
    of_0_4 = records[1]._replace(outcome=encode([True, "t"]))
    of_0_11 = records[1]._replace(outcome=encode([True, "t", False, True]))
    rules = [cancellation_rules(one) for one in (*records, of_0_4, of_0_11)]
    assert rules == [(False, False, False), (True, True, True), (False, False, False), (True, True, False)]


@pytest.mark.parametrize("call", [1, 2**32 - 1])
def test_the_digest_of_a_call_is_a_past_deadline_to_release_0_11(call: int) -> None:
    done = StepRecord("charge", "step", StepStatus.DONE, 1, None, b"result", 1, attempt=2, call=call)
    assert decode_record(encode_record(done)) == done
    name, kind, status, tries, due, outcome, order, ran = decode(encode_record(done))
    assert ((name, kind, status, tries, outcome, order, ran), 0 < due < 1) == (
        ("charge", "step 2", 2, 1, b"result", 1, 0),
        True,
    )
    waiting = StepRecord("charge", "step", due=1e9, call=call)
    assert decode_record(encode_record(waiting)) == waiting._replace(call=0)


def test_the_key_of_a_run_follows_those_of_the_calls_that_have_joined_it() -> None:
    metadata = RunMetadata(joined=(("joined", b"1"),))
    assert list(keys_of(RunHeader("place", 1.0, "own", b"2"), metadata).items()) == [("joined", b"1"), ("own", b"2")]
    assert keys_of(RunHeader("place", 1.0), metadata) == {"joined": b"1"}


def stored_run(records: dict[StepRecord, int]) -> StoredRun:
    """Store records, each in a round, and read their run back."""
    items = {record_key(FIRST, round, record.name): encode_live_record(record) for record, round in records.items()}
    [run] = read_runs("", sorted([(FIRST, encode_header(RunHeader("place", 1.0))), *items.items()]))
    return run


def test_only_the_records_of_the_present_round_are_read() -> None:
    extras = RunExtras(needs=(NEEDS_STRICT,), round=2)
    records = {StepRecord(f"step {number} of {round}", "step"): round for number in range(20) for round in range(3)}
    run = stored_run(records | {extras_record(extras): 2})
    assert (run.extras, run.damage) == (extras, None)
    assert {name for name in run.records if name[0] != "\0"} == {f"step {number} of 2" for number in range(20)}


@pytest.mark.parametrize("round", range(3))
def test_the_ranges_of_a_round_hold_its_records_and_no_others(round: int) -> None:
    def is_covered(its_round: int, name: str) -> bool:
        return any(after < record_key(FIRST, its_round, name) <= last for after, last in round_ranges(FIRST, round))

    names = [f"step {number}" for number in range(100)]
    assert {(its, is_covered(its, name)) for its in range(3) for name in names} == {(n, n == round) for n in range(3)}
    assert not any(is_covered(round, name) for name in LASTING_RECORDS)


def test_a_node_that_lacks_a_feature_blocks_the_run_and_names_the_feature() -> None:
    assert "time travel" in str(stored_run({extras_record(RunExtras(needs=("time travel",))): 0}).damage)
    kind = decode(encode_live_record(extras_record(RunExtras(needs=(NEEDS_STRICT,)))))[1]
    with pytest.raises(ValueError, match="strict=True; upgrade"):
        int(kind.split("@")[1], 16)  # as release 0.4 reads it


@pytest.mark.parametrize(
    ("stored", "is_damaged"), [({"round": 0, "later": 1}, False), ({"round": None}, True), ([], True)]
)
def test_extras_may_gain_fields(stored: object, is_damaged: bool) -> None:
    record = extras_record(RunExtras())._replace(outcome=encode(stored))
    [run] = read_runs("", [(FIRST, encode_header(RunHeader("place", 1.0))), (f"{FIRST}:1", encode_record(record))])
    assert (run.damage is not None) == is_damaged
