"""A short run of the hostile client scenario; ``make hostile`` measures its cost."""

from __future__ import annotations

import asyncio
import math

import pytest

from tests.faults.hostile.client import KINDS, Plan, storm
from tests.faults.hostile.flood import flood

pytestmark = pytest.mark.slow


@pytest.mark.alone
async def test_a_clients_worst_frames_are_refused_and_cost_little(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_LOG", "error")
    # Clients are rationed by what their frames cost, and a node that is traced takes many times as long for them.
    monkeypatch.delenv("COVERAGE_PROCESS_CONFIG", raising=False)
    plan = Plan(rounds=1, frames=2 * len(KINDS), closings=10, quiet=0.2, longest=math.inf, nice=0, share=0.1)
    async with asyncio.timeout(180):  # the round ends by its counts, however slow the machine is
        figures = await storm(plan)
    assert figures.sent > len(KINDS)
    assert figures.calls >= 10
    assert figures.closed >= 10
    assert figures.grown_mib <= 128
    assert figures.factor > 0.0


@pytest.mark.alone
async def test_a_flooding_client_leaves_half_of_the_owners_loop_to_others() -> None:
    [figure] = await flood(sizes=("calls of 300 records",), ways=("at both",))
    assert figure.is_kept, figure.measured
