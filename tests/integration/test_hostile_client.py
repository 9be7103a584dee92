"""A short run of the hostile client scenario; ``make hostile`` measures its cost."""

from __future__ import annotations

import pytest

from benchmarks.hostile_client import KINDS, storm

pytestmark = pytest.mark.slow


@pytest.mark.alone
async def test_a_clients_worst_frames_are_refused_and_cost_little(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_LOG", "error")
    # Clients are rationed by what their frames cost, and a node that is traced takes many times as long for them.
    monkeypatch.delenv("COVERAGE_PROCESS_CONFIG", raising=False)
    figures = await storm(frames=2 * len(KINDS), seconds=0.6, longest=60.0)
    assert figures.sent > len(KINDS)
    assert figures.calls >= 10
    assert figures.closed >= 10
    assert figures.grown_mib <= 128
    assert figures.factor > 0.0
