"""Simulated durable actors apply each acknowledged write once, and the checkers find planted bugs."""

from __future__ import annotations

import pytest

from ringcast.runtime.simulation import Simulation
from tests.simulation.journals import DurableHarness
from tests.simulation.planted_stores import PLANTED
from tests.simulation.stories import durable

FOUND_BY = {
    "no_version_check": 4,
    "claim_without_fence": 0,
    "acknowledged_before_commit": 4,
    "refused_is_done": 9,
    "forgotten_keys": 48,
    "repeated_as_another": 9,
}
"""By planted mistake: a seed whose story has found it. Any change of timing may move that, so later ones are tried."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_stories_of_durable_actors(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    told: list[DurableHarness] = []
    finish = DurableHarness.finish

    async def and_look(self: DurableHarness) -> None:
        await finish(self)
        told.append(self)

    monkeypatch.setattr(DurableHarness, "finish", and_look)
    Simulation(seed).run(durable)
    [harness] = told
    assert harness.acknowledged.count > 0
    assert harness.store.rows.claims > 0
    assert harness.store.rows.writes >= harness.acknowledged.count


@pytest.mark.slow
@pytest.mark.parametrize("mistake", PLANTED)
def test_a_bug_is_found(mistake: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def tell_stories() -> None:
        for seed in range(FOUND_BY[mistake], FOUND_BY[mistake] + 50):
            Simulation(seed).run(durable)

    PLANTED[mistake](monkeypatch)
    with pytest.raises(AssertionError, match=r"RowChecker|Safes|Acknowledged"):
        tell_stories()
