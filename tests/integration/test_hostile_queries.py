"""A short run of the hostile queries of ``make hostile``."""

from __future__ import annotations

import sys

import pytest

from tests.faults.hostile.stored import queries

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")]


async def test_many_queries_at_once_take_little_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_LOG", "error")
    assert [figure for figure in await queries(60) if not figure.is_kept] == []
