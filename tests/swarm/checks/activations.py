"""Checks of activations: one for each key, with their dependencies, and for as long as their work needs."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterator

from ..record import Life, Name, Run, record
from ..switches import HARSH
from ..workload.long_work import LIMIT
from .promises import Violation


def one_at_a_time() -> Iterator[Violation]:
    runs: defaultdict[Name, list[Run]] = defaultdict(list)
    for call in record.calls.values():
        runs[call.target] += call.runs
    for name, of_actor in runs.items():
        for earlier, later in itertools.pairwise(sorted(of_actor, key=lambda run: run.step)):
            if later.life.born < earlier.life.born:
                yield Violation("two-activations", f"{name}: {later} after {earlier}")
    for job in record.jobs_active_twice:
        yield Violation("two-activations:job", job)
    lives: defaultdict[Name, list[Life]] = defaultdict(list)
    for life in record.lives:
        lives[life.name].append(life)
    for work in record.long_work.values():
        if work.life is None or work.stopped is None or record.was_harsh:  # work runs on in a node without a lease
            continue
        for life in lives[work.life.name]:
            if work.life.born < life.born < work.stopped:
                yield Violation("two-activations:long-work", f"{life} beside {work}")


def long_work() -> Iterator[Violation]:
    if record.was_harsh:
        return
    for work in record.long_work.values():
        # A stream ends with its reader's node or connection.
        may_end = work.way == "stream" and (work.process in record.leaving or record.had("reset"))
        if work.began is not None and not may_end and work.began + work.seconds < work.sent + 0.9 * LIMIT:
            is_answered = work.is_ok or work.process in record.leaving or record.had("reset")
            if not work.is_complete or not is_answered:
                yield Violation(f"work-cut-short:{work.way}", work)


def background() -> Iterator[Violation]:
    # Otherwise an activation may end, or fail to save, before the call's last turn.
    is_calm = not record.on & {"crashes", "stops"} and not record.had("store", *HARSH)
    for answer in record.answers.values():
        marks = record.survey.marks.get(answer.key)
        if answer.has_shared_a_turn:
            yield Violation("turns-overlap:background", answer)
        is_bare = answer.outcome == "cancelled" and answer.process not in record.gone
        if is_bare or (answer.is_interrupted and (answer.is_complete or answer.is_ok)):
            yield Violation("interrupt", answer)
        if marks is None:
            continue
        began, ended = marks.count(f"{answer.id} began"), marks.count(f"{answer.id} ended")
        if began > 1 or ended > 1:
            yield Violation("saved-twice:background", answer)
        if (answer.is_ok or (answer.is_interrupted and is_calm)) and not (began and ended):
            yield Violation(f"background-turn-lost:{'ok' if answer.is_ok else 'interrupted'}", answer)


def dependencies() -> Iterator[Violation]:
    for life in record.lives:
        if life.dependency_fault:
            yield Violation("dependency", f"{life.name} {life}: {life.dependency_fault}")
        was_killed = life.process in record.gone and life.process not in record.leaving
        # A node that is cut off kills the process of an isolated actor that is in a turn.
        was_killed |= record.was_harsh and life.name.kind.startswith("Apart") and life.stopped is None
        if life.resource not in ("", "exited") and not was_killed:
            yield Violation("resource", f"{life.name} {life}: {life.resource}")


CHECKS = (one_at_a_time, long_work, background)
