"""Hosts get spawns in turn, by their weights, from a random first one."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from ringcast.runtime.supervision.rules.dealing import HostRotation


@pytest.mark.parametrize("seed", range(5))
def test_any_full_round_gives_each_host_its_share(seed: int) -> None:
    rng = Random(seed)
    shares = {host: rng.randint(1, 4) for host in "abcd"}
    rotation = HostRotation({host: 100 * share for host, share in shares.items()}, rng)
    dealt = [rotation.deal() for _ in range(100)]
    size = sum(shares.values())
    for start in range(len(dealt) - size):
        assert Counter(dealt[start : start + size]) == shares


def test_any_host_can_be_the_first() -> None:
    assert {HostRotation(dict.fromkeys("abc", 100), Random(seed)).deal() for seed in range(30)} == set("abc")
