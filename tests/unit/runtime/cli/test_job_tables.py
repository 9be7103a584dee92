"""The tables of `ringcast status` about jobs, for a small application and for a large one."""

from __future__ import annotations

import time
from typing import Any

import pytest

from ringcast.runtime.cli.status import show_jobs
from ringcast.runtime.reports.run_queues import present_queues_in


def printed(capsys: pytest.CaptureFixture[str], queues: list[dict[str, Any]], **lists: Any) -> list[str]:
    idle = {"limit": 10, "running": 0, "blocked": 0, "queued": 0, "oldest_wait_seconds": 3.0}
    report: Any = {"at": 0, "run_queues": [idle | queue for queue in queues]}
    report |= {"failed_jobs": [], "waiting_jobs": [], "device_waits": [], "refused_jobs": []}
    report["ended_jobs"] = [{"name": "quick.run", "limit": 10, "ended": [3, 4], "median_seconds": 0.1}]
    show_jobs({"run_queues": present_queues_in([report]), "failures": [], "retrying": [], "schedules": []} | lists)
    return [" ".join(line.split()) for line in capsys.readouterr().out.splitlines() if line]


def idle_queues(count: int) -> list[dict[str, Any]]:
    return [{"name": f"idle{number:03}.run"} for number in range(count)]


def test_a_small_application_sees_every_queue_and_no_empty_column(capsys: pytest.CaptureFixture[str]) -> None:
    assert printed(capsys, [*idle_queues(1), {"name": "mail.run", "running": 10, "queued": 4}]) == [
        "job queue limit running queued oldest wait failed",
        "mail.run 10 10 4 3.0 s 0",
        "idle000.run 10 0 0 0",
    ]


def test_a_large_application_sees_trouble_then_work_and_a_count_of_the_rest(capsys: pytest.CaptureFixture[str]) -> None:
    busy = [{"name": f"busy{number}.run", "queued": number} for number in range(1, 31)]
    trouble = [{"name": "paused.run", "paused": True}, {"name": "retrying.run", "retrying": 2}]
    lines = printed(capsys, [*idle_queues(168), *busy, *trouble])
    assert lines[:4] == [
        "job queue limit running queued oldest wait failed retrying",
        "retrying.run 10 0 0 0 2",
        "paused.run 10 0 0 0 0 paused",
        "busy30.run 10 0 30 3.0 s 0 0",
    ]
    assert lines[21:] == ["other job queues: 12 working, 168 idle; --json lists all"]
    assert printed(capsys, [*idle_queues(199), {"name": "quick.run"}]) == [
        "job queue limit running queued oldest wait failed ended in 10 min",
        "quick.run 10 0 0 0 7",
        "other job queues: 199 idle; --json lists all",
    ]
    assert printed(capsys, idle_queues(200)) == ["job queues: 200 idle; --json lists all"]


def test_schedules_say_how_soon_or_how_late_they_are(capsys: pytest.CaptureFixture[str]) -> None:
    times = [time.time() + seconds for seconds in (-3600, *[7200] * 11)]
    lines = printed(capsys, [], schedules=[{"name": "sync", "schedule": "every 2 h", "next_at": at} for at in times])
    assert lines[1].endswith("UTC 60 min late")
    assert lines[2].endswith("UTC in 2 h")
    assert lines[11:] == ["and 2 more; --json lists all"]
