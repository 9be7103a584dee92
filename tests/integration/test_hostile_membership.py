"""A short connection flood: the node closes unauthenticated connections, and members are unaffected."""

from __future__ import annotations

import pytest

from tests.faults.hostile.membership import ASKS_PER_SECOND, Load, StormFigures, storms

pytestmark = pytest.mark.slow


async def test_asks_continue_and_nobody_is_suspected_while_strangers_storm_a_port() -> None:
    figures = await storms(seconds=1.0, rounds=1, half_open=100, handshakes=50, nice=0)
    assert figures.idle.asks == figures.attacked.asks == ASKS_PER_SECOND
    assert figures.strangers > 20
    assert figures.changes == 0


def test_a_view_change_breaks_the_promise_and_latency_does_not() -> None:
    idle, slow = Load(1, 0.001, 0.002, 0.0, 0.0), Load(1, 0.001, 0.005, 0.0, 0.0)
    assert StormFigures(idle, idle, 1, 1, 1, 0, 0).is_met
    assert StormFigures(idle, slow, 1, 1, 1, 0, 0).is_met
    assert not StormFigures(idle, idle, 1, 1, 1, 1, 0).is_met
