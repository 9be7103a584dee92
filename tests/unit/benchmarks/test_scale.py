"""The simulated cost of membership does not depend on how the cluster was formed."""

from __future__ import annotations

import pytest

from benchmarks.growth import scale_members
from benchmarks.growth.scale_members import simulated

NODES = 9


@pytest.mark.slow
def test_preplaced_nodes_cost_the_same_as_joined_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    let_in = simulated(NODES)
    monkeypatch.setattr(scale_members, "PLACED_FROM", 1)
    placed = simulated(NODES)
    assert placed.messages == pytest.approx(let_in.messages, rel=0.05)
    assert placed.most == pytest.approx(let_in.most, rel=0.1)
    assert placed.bytes == pytest.approx(let_in.bytes, rel=0.1)
    assert 0 < placed.known_s < 0.5
    assert 0 < let_in.known_s < 0.5
