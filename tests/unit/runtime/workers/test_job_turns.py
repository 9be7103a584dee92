"""Which waiting job gets a process next."""

from __future__ import annotations

import random

from ringcast.runtime.workers.jobs.job_turns import JobTurns


def test_functions_take_turns() -> None:
    turns = JobTurns[str](5)
    for waiter in ("a1", "a2", "a3", "a4", "b1", "b2"):
        turns.add(waiter[0], waiter)
    assert list(iter(lambda: turns.start_next(0), None)) == ["a1", "b1", "a2", "b2", "a3"]


def test_the_function_with_fewest_jobs_goes_first_but_overtakes_for_only_ten_seconds() -> None:
    turns = JobTurns[str](5)
    for waiter in ("a1", "a2", "a3", "b1", "b2"):
        turns.add(waiter[0], waiter)
        turns.start_next(0)
    for waiter in ("a4", "a5", "b3", "b4", "b5"):
        turns.add(waiter[0], waiter)
    started: list[str | None] = []
    for now, ended in ((100, "b1"), (109, "b2"), (110, "b3"), (111, "a1")):
        turns.remove(ended[0], ended)
        started.append(turns.start_next(now))
    assert started == ["b3", "b4", "a4", "b5"]


def test_random_histories_keep_the_limits_and_waste_no_process() -> None:
    for seed in range(30):
        rng = random.Random(seed)
        limit = rng.randint(1, 3)
        turns = JobTurns[str](limit)
        waiting: list[str] = []
        running: list[str] = []
        for number in range(100):
            jobs = rng.choice([waiting, running])
            if jobs and rng.random() < 0.45:
                ended = jobs.pop(rng.randrange(len(jobs)))
                turns.remove(ended[0], ended)
            else:
                waiting.append(rng.choice("aaabcdef") + str(number))
                turns.add(waiting[-1][0], waiting[-1])

            while (started := turns.start_next(number)) is not None:
                assert may_start(started, running, limit)
                assert started == next(job for job in waiting if job[0] == started[0])
                waiting.remove(started)
                running.append(started)
            assert not any(may_start(job, running, limit) for job in waiting)
            assert turns.free == max(limit - len(running), 0)
            assert {job for jobs in turns.waiting.values() for job in jobs} == set(waiting)


def may_start(job: str, running: list[str], limit: int) -> bool:
    has_running_job = any(other[0] == job[0] for other in running)
    return len(running) < (limit if has_running_job else 2 * limit)
