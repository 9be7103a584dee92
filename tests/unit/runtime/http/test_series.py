"""Series stay bounded, and their counters never fall."""

import random

from ringcast.runtime.durable.workflows.run_queue.ended_jobs import EndedJobs
from ringcast.runtime.http.exposition import render
from ringcast.runtime.http.series import CLASSES_MAX, JOB_QUEUES_MAX, METHODS_MAX, ClassSeries, EndedJobSeries
from ringcast.runtime.reports.shapes import ClassReport


def report(number: int, turns: int) -> ClassReport:
    return {
        "name": f"C{number}",
        "by_value": number < 3,
        "actors": 1,
        "spawned": 0,
        "turns": turns,
        "failures": 0,
        "errors": 0,
        "limit_deactivations": 0,
        "remote_messages": 0,
        "waiting": number,
        "waiting_max": number,
        "running_seconds_max": 0.0,
        "loop_seconds": turns / 7,
        "handlers": {name: {"counts": [turns / 5, 0, 0, 0, 0, 0, 0], "seconds": turns / 3} for name in "abcde"},
        "calls": None,
    }


def test_twenty_classes_make_fewer_than_1500_series() -> None:
    classes = [report(number, 10) for number in range(3, 23)]
    for one in classes:
        one["calls"] = one["handlers"].pop("e")
    text, _ = render({"node": ClassSeries().update(classes)}, "")
    assert text.count(b"\nringcast_") == 1080  # the node's own add fewer than a hundred


def test_counters_never_fall_while_the_busiest_classes_change() -> None:
    chance, turns, series = random.Random(1), [0] * 80, ClassSeries()
    last: dict[tuple[str, ...], list[float]] = {}
    for step in range(8):
        turns = [count + chance.randrange(1000 * 4**step) for count in turns]
        found = series.update([report(*pair) for pair in enumerate(turns)])
        now = {(one["name"], *one["labels"].values()): one["values"] for one in found}
        assert len({key[1] for key in now} - {"other", "by value"}) == CLASSES_MAX
        assert sum(len(key) == 3 for key in now) <= METHODS_MAX
        assert ("ringcast_turns_total", f"C{max(range(3, 80), key=turns.__getitem__)}") in now
        for key in now.keys() & last.keys():
            if key[0].endswith(("_total", "_seconds")):
                assert all(new >= old for new, old in zip(now[key], last[key], strict=True))
        last |= now
        assert sum(values[0] for key, values in last.items() if key[0] == "ringcast_turns_total") == sum(turns)
    assert last["ringcast_mailbox_messages", "by value"] == [3]
    assert last["ringcast_mailbox_messages_max", "by value"] == [2]


def test_ended_jobs_of_many_functions_have_few_series_whose_counters_never_fall() -> None:
    jobs = EndedJobs()
    bounded = EndedJobSeries()
    earlier: dict[str, list[float]] = {}
    total = 0
    for busiest in (range(200), range(100, 160), range(140, 200)):
        for number in busiest:
            jobs.count(f"job{number}.run", "done", 45.0, now=0)
            total += 1
        found = bounded.update(jobs.tallies)
        assert len(found) == 4 * (JOB_QUEUES_MAX + 1)
        for one in found:
            key = f"{one['name']} {one['labels']}"
            assert all(now >= before for now, before in zip(one["values"], earlier.get(key, ()), strict=False))
            earlier[key] = one["values"]
    assert sum(values[0] for key, values in earlier.items() if "ended_total" in key) == total
    text, _ = render({"a": found}, "")
    # The first job of this queue was counted as `other`.
    assert b'ringcast_run_queue_duration_seconds_bucket{le="10.0",node="a",queue="job145.run"} 0.0' in text
    assert b'ringcast_run_queue_duration_seconds_bucket{le="60.0",node="a",queue="job145.run"} 2.0' in text
