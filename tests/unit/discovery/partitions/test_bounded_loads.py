"""The owners of partitions with ``even_loads``. Changing the golden value changes the protocol."""

from __future__ import annotations

import hashlib
from collections import Counter
from dataclasses import replace

import pytest

from ringcast.discovery.features import EVEN_LOADS
from ringcast.discovery.member import Member, View
from ringcast.discovery.partitions.groups import Groups, bounds_loads, owners_of
from ringcast.discovery.partitions.ring import HashRing
from ringcast.discovery.partitions.table import PARTITIONS, bits_of


def ids_of(count: int) -> tuple[str, ...]:
    return tuple(f"node-{number:04}" for number in range(count))


def fullest(owners: tuple[str, ...]) -> float:
    """Return the largest share against the mean."""
    shares = Counter(owners)
    return max(shares.values()) * len(shares) / PARTITIONS


def hosts(count: int) -> list[Member]:
    return [Member(name, f"{name}:1", hosts=frozenset({"Cart"}), features={EVEN_LOADS: ""}) for name in ids_of(count)]


def opened(*members: Member) -> tuple[str, ...]:
    """Return for each partition the one member that would open it."""
    view, groups = View("x", 3, members), Groups()
    owners = sorted(
        (partition, member.id)
        for member in members
        for partition in bits_of(groups.shares_of(view, member.id).get("Cart", 0))
    )
    assert [partition for partition, _ in owners] == list(range(PARTITIONS))
    return tuple(owner for _, owner in owners)


def test_bounded_owners_match_the_golden_value() -> None:
    digest = hashlib.sha256(" ".join(owners_of(ids_of(30), True)).encode()).hexdigest()
    assert digest == "345c648a1d27555eef6a739bf865d35b0ae1c9da213018038387dfb3a1fb397a"


@pytest.mark.parametrize("count", [30, 100, pytest.param(300, marks=pytest.mark.slow)])
def test_the_fullest_host_has_at_most_a_fifth_more_than_the_mean(count: int) -> None:
    assert fullest(owners_of(ids_of(count), True)) <= 1.2 < fullest(owners_of(ids_of(count)))


def test_only_a_full_host_gives_up_partitions() -> None:
    ring = HashRing(ids_of(30))
    loads = Counter(ring.bounded_owners)
    givers = {plain for plain, bounded in zip(ring.owners, ring.bounded_owners, strict=True) if plain != bounded}
    assert {loads[node] for node in givers} == {40}


def test_the_loss_of_a_host_moves_few_keys_between_the_others() -> None:
    ids = ids_of(30)
    before = owners_of(ids, True)
    moved = 0
    for lost in ids[:10]:
        after = owners_of(tuple(node for node in ids if node != lost), True)
        moved += sum(old not in (new, lost) for old, new in zip(before, after, strict=True))
    assert 0 < moved / 10 / PARTITIONS < 0.01


def test_loads_are_bounded_from_17_hosts_of_the_class_on() -> None:
    *sixteen, last = hosts(17)
    assert opened(*sixteen, last) == HashRing(ids_of(17)).bounded_owners != HashRing(ids_of(17)).owners
    for no_host in (replace(last, hosts=frozenset()), replace(last, leaving=True)):
        assert opened(*sixteen, no_host) == HashRing(ids_of(16)).owners != HashRing(ids_of(16)).bounded_owners


@pytest.mark.parametrize("is_leaving", [False, True])
def test_one_member_without_the_setting_gives_all_the_plain_ring(is_leaving: bool) -> None:
    caller = Member("caller", "caller:1", leaving=is_leaving)
    assert not bounds_loads(View("x", 3, (*hosts(20), caller)))
    assert opened(*hosts(20), caller) == HashRing(ids_of(20)).owners
