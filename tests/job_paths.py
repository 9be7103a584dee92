"""Runs tests of ``@job`` on each of its paths: as short jobs or with actors, and with or without early starts."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from unittest import mock

import pytest

from ringcast.runtime.durable.workflows.run_queue import early_starts as early_start_rules
from ringcast.runtime.durable.workflows.run_queue.node_queues import NodeRunQueues
from ringcast.runtime.durable.workflows.run_queue.rules import QueuedRun
from ringcast.runtime.jobs.short import service


def short_jobs(is_enabled: bool) -> AbstractContextManager[object]:
    """Decide for the nodes that are created in a block whether they run jobs without actors."""
    return mock.patch.object(service, "IS_ENABLED", is_enabled)


@contextmanager
def early_starts(is_enabled: bool = True, *, saved_first: int | None = None) -> Generator[list[str]]:
    """Decide for a block whether jobs pass their slots on. Yield a list that gets the id of each that starts early.

    A queue that has moved saves its first hundreds of starts beforehand. A small backlog needs a lower `saved_first`.
    """
    ids: list[str] = []
    real_take = early_start_rules.EarlyStarts.take

    def take(early: early_start_rules.EarlyStarts, now: float) -> list[QueuedRun]:
        runs = real_take(early, now)
        ids.extend(run.run_id for run in runs)
        return runs

    if saved_first is None:
        saved_first = early_start_rules.STARTS_SAVED_FIRST
    with (
        nullcontext() if is_enabled else mock.patch.object(NodeRunQueues, "can_pass_slots", return_value=False),
        mock.patch.object(early_start_rules.EarlyStarts, "take", take),
        mock.patch.object(early_start_rules, "STARTS_SAVED_FIRST", saved_first),
    ):
        yield ids


@pytest.fixture(autouse=True, params=["short", pytest.param("actors", marks=pytest.mark.slow)])
def job_path(request: pytest.FixtureRequest) -> Iterator[str]:
    """Repeat each test of a file that imports this."""
    with short_jobs(request.param == "short"):
        yield request.param
