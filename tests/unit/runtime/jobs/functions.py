"""The jobs of these tests. A simulation runs plain functions in this process, so they can record their attempts."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from ringcast import Backoff, current_job, job
from ringcast.types import CurrentJob

attempts: list[tuple[Any, int]] = []
"""The label and the number of each attempt that has begun."""


@pytest.fixture(autouse=True)
def forget_attempts() -> None:
    attempts.clear()


def begin(label: object) -> CurrentJob:
    running = current_job()
    assert running is not None
    attempts.append((label, running.attempt))
    return running


@job(name="jobs.plain", concurrency=1, tries=2, backoff=Backoff(20, jitter=0), timeout=50, expose=True)
def plain(label: Any, seconds: float = 0, *, failures: int = 0) -> str:
    running = begin(label)
    running.emit("begun")
    time.sleep(seconds)
    if running.attempt <= failures:
        raise ValueError(label)
    return running.id


@job(name="jobs.on_loop", concurrency=1, tries=2, backoff=Backoff(20, jitter=0), timeout=50)
async def on_loop(label: Any, seconds: float = 0, *, failures: int = 0) -> str:
    running = begin(label)
    running.emit("begun")
    await asyncio.sleep(seconds)
    if running.attempt <= failures:
        raise ValueError(label)
    return running.id
