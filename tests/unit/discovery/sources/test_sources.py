"""A source is given up if it waits too long, but not for the time that its imports take."""

import asyncio
import time
from collections.abc import Callable
from typing import Any, cast

import pytest
from structlog import get_logger
from structlog.testing import capture_logs

from ringcast.discovery.sources import sources


class Slow:
    def __init__(self, wait: float) -> None:
        self._wait = wait

    async def start(self, announcement: object, found: Callable[[str], None], gone: object) -> None:
        time.sleep(0.3)  # noqa: ASYNC251 - as an import does
        for _ in range(3):
            await asyncio.sleep(self._wait)
        found("127.0.0.1:1")

    is_explicit = False


@pytest.mark.parametrize(("wait", "addresses", "warnings"), [(0, ["127.0.0.1:1"], 0), (3600, [], 1)])
async def test_the_time_limit_counts_from_the_first_wait(
    monkeypatch: pytest.MonkeyPatch, wait: float, addresses: list[str], warnings: int
) -> None:
    monkeypatch.setattr(sources, "_TIMEOUT", 0.25)
    found: list[str] = []
    with capture_logs() as logs:
        all_of_them = sources.DiscoverySources(
            [cast(Any, Slow(wait))], asyncio.create_task, get_logger(), found.append, print
        )
        await all_of_them.start(cast(Any, None))
    assert (found, len(logs)) == (addresses, warnings)
