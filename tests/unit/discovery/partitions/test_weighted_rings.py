"""The owners of partitions with weights. Changing the golden value changes the protocol."""

from __future__ import annotations

import hashlib
import math
import random
from collections import Counter

import pytest

from ringcast.discovery.features import HOLDS
from ringcast.discovery.member import Member, View
from ringcast.discovery.partitions.groups import owners_of
from ringcast.discovery.partitions.ring import HashRing
from ringcast.discovery.partitions.table import PARTITIONS
from ringcast.discovery.partitions.weights import weight_feature, weights_in


def view_of(**listed: str) -> View:
    members = tuple(Member(node, f"{node}:1", features={HOLDS: text}) for node, text in listed.items())
    return View("x", 1, members)


def drawn_weights(seed: int, count: int) -> dict[str, int]:
    chance = random.Random(seed)
    return {f"{seed}-{number:02}": chance.choice([25, 100, 400, 800]) for number in range(count)}


def owners(weights: dict[str, int], *, is_bounded: bool = False) -> tuple[str, ...]:
    return owners_of(tuple(sorted(weights)), is_bounded, tuple(weights.items()))


def test_weighted_owners_match_the_golden_value() -> None:
    weights = {f"node-{number:02}": 50 * (1 + number % 5) for number in range(20)}
    text = " ".join([*owners(weights), *owners(weights, is_bounded=True)])
    assert hashlib.sha256(text.encode()).hexdigest()[:16] == "1ac4a014c2b02586"


@pytest.mark.parametrize("weight", [1, 100, 700])
def test_equal_weights_change_no_owner(weight: int) -> None:
    weights = dict.fromkeys(drawn_weights(0, 20), weight)
    ring = HashRing(list(weights))
    assert owners(weights) == ring.owners
    assert owners(weights, is_bounded=True) == ring.bounded_owners


def test_the_weight_of_a_member_that_does_not_host_the_class_changes_no_owner() -> None:
    assert owners_of(("a", "b"), False, (("c", 800),)) == HashRing(["a", "b"]).owners


@pytest.mark.parametrize("seed", range(5))
def test_shares_are_proportional_to_weights(seed: int) -> None:
    weights = drawn_weights(seed, 4)
    counts = Counter(owners(weights))
    for node, weight in weights.items():
        assert counts[node] / PARTITIONS == pytest.approx(weight / sum(weights.values()), abs=0.06)


@pytest.mark.parametrize("seed", range(5))
def test_a_greater_weight_or_a_new_node_only_takes_partitions(seed: int) -> None:
    weights = drawn_weights(seed, 5)
    first = min(weights)
    for node, weight in ((first, 2 * weights[first]), ("new", 300)):
        changes = zip(owners(weights), owners(weights | {node: weight}), strict=True)
        assert {new for old, new in changes if old != new} == {node}


def overloaded_nodes(weights: dict[str, int], *, is_bounded: bool) -> list[str]:
    limits = {node: math.ceil(1.15 * PARTITIONS * weight / sum(weights.values())) for node, weight in weights.items()}
    counts = Counter(owners(weights, is_bounded=is_bounded))
    return [node for node, count in counts.items() if count > limits[node]]


@pytest.mark.parametrize("seed", range(3))
def test_even_loads_bound_each_share_relative_to_its_weight(seed: int) -> None:
    assert overloaded_nodes(drawn_weights(seed, 25), is_bounded=True) == []


def test_the_weights_of_the_fixed_seeds_need_that_bound() -> None:
    # A search draws other seeds for the test above, and a few of those stay within the bound by chance.
    for seed in range(3):
        assert overloaded_nodes(drawn_weights(seed, 25), is_bounded=False)


def test_only_unusual_weights_are_listed() -> None:
    listed = {"a": f"early,{weight_feature(0.25)}", "b": weight_feature(1)}
    assert weights_in(view_of(**listed)) == (("a", 25),)
    assert weights_in(view_of(**listed, silent="early")) == (("a", 25),)


@pytest.mark.parametrize("text", ["", "0", "-5", "1.5", "²", "100001"])
def test_a_malformed_weight_counts_as_one(text: str) -> None:
    assert weights_in(view_of(a=f"weight={text}", b=weight_feature(2))) == (("b", 200),)
