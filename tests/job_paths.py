"""Runs tests of ``@job`` on both of its paths: with short jobs, and with an actor for each job."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from unittest import mock

import pytest

from ringcast.runtime.jobs.short import service


def short_jobs(is_enabled: bool) -> AbstractContextManager[object]:
    """Decide for the nodes that are created in a block whether they run jobs without actors."""
    return mock.patch.object(service, "IS_ENABLED", is_enabled)


@pytest.fixture(autouse=True, params=["short", pytest.param("actors", marks=pytest.mark.slow)])
def job_path(request: pytest.FixtureRequest) -> Iterator[str]:
    """Repeat each test of a file that imports this."""
    with short_jobs(request.param == "short"):
        yield request.param
