"""The simulated cost of membership does not depend on how the cluster was formed."""

from __future__ import annotations

import pytest

from benchmarks.growth import scale_members
from benchmarks.growth.scale_members import simulated
from benchmarks.growth.view_change import GROWTH_GOAL, view_change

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


def test_a_voter_reads_the_same_for_each_member_of_a_larger_view() -> None:
    small, large = view_change(10, rounds=1), view_change(40, rounds=1)
    assert (small.renewals_granted, large.renewals_granted) == (9, 39)
    assert large.bytes_read < 4.5 * small.bytes_read


@pytest.mark.slow
def test_a_voters_work_for_a_view_change_is_linear() -> None:
    assert view_change(1000).seconds <= GROWTH_GOAL * view_change(100).seconds
