"""Replicas whose store decides, as real processes in network namespaces, with a real PostgreSQL.

The limits in seconds are left to ``make chaos`` and to tests/simulation/test_replicas.py.
"""

from __future__ import annotations

import pytest

from tests.faults.chaos import network
from tests.faults.chaos.replicas import CASES, tried
from tests.servers import program

pytestmark = pytest.mark.slow

OUTAGE = 14
SHORT = "one of two"


@pytest.fixture(autouse=True)
def _needs_root_nft_and_postgresql() -> None:  # pyright: ignore[reportUnusedFunction]
    for name in ("ip", "nft", "postgres"):
        program(name)
    if (reason := network.why_not()) is not None:
        pytest.skip(reason)


async def broken(case: str) -> list[str]:
    counts = [figure for figure in await tried(CASES[case], OUTAGE) if figure.promise == "0"]
    assert counts
    return [f"{figure.what}: {figure.measured}" for figure in counts if not figure.is_kept]


@pytest.mark.thorough
async def test_one_of_two_replicas_goes_on_alone_and_the_other_comes_back() -> None:
    assert await broken(SHORT) == []


@pytest.mark.alone  # no lease may lapse
@pytest.mark.parametrize("case", [case for case in CASES if case != SHORT])
async def test_a_case_keeps_its_promises(case: str) -> None:
    assert await broken(case) == []
