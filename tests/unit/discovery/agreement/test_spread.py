"""Examples of voters that are spread over zones, machines and containers."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from ringcast.discovery.agreement.losses import losses_of
from ringcast.discovery.agreement.quorum import voters_of, weight_of
from ringcast.discovery.features import CALLER, HOST, MACHINE, ROLE
from ringcast.discovery.member import Member, View


def placed(*places: str) -> View:
    """Return a view with a member at each place, ``[zone/]machine[.container]``. A machine in capitals has a caller."""
    members: list[Member] = []
    for number, place in enumerate(places):
        zone, _, host = place.rpartition("/")
        features = {ROLE: CALLER if host.isupper() else HOST, MACHINE: host.lower().partition(".")[0]}
        labels = {"zone": zone} if zone else {}
        members.append(Member(str(number), f"{host.lower()}:{number + 1}", labels, number, features=features))
    return View("x", 1, tuple(members))


@pytest.mark.parametrize(
    ("places", "voters"),
    [
        ("a a a a b b b b c c c c", "a a a b b c c"),
        ("a a a a b c", "a b c"),
        ("a a a a b b c", "a a b b c"),
        ("a a b b c c d d e e", "a b c d e"),
        ("a a a a a a a a", "a a a a a a a"),
        ("a a b b", "a a b b"),
        ("a a a a a a a b b b b", "a a a a b b b"),
        ("a b c d e f g h i", "a b c d e f g"),
        ("a.1 a.1 a.1 a.2 a.3", "a.1 a.2 a.3"),
        ("a.1 a.2 a.3 b.1 c.1", "a.1 b.1 c.1"),
        ("x/a x/b x/c y/d z/e", "x/a y/d z/e"),
        ("x/a x/a x/a y/b y/c y/d y/e", "x/a y/b y/c y/d y/e"),
        ("x/a x/b x/c y/d e", "x/a x/b x/c y/d e"),
        ("d x/a y/b z/c", "x/a y/b z/c"),
        ("a a a a b b b b A C", "a a a b b b C"),
        ("a B C", "a"),
        ("A A A B C", "A B C"),
    ],
)
def test_voters(places: str, voters: str) -> None:
    names = places.split()
    assert [names[int(voter.id)] for voter in voters_of(placed(*names))] == voters.split()


def test_nobody_votes_if_all_are_leaving() -> None:
    view = placed("a", "b")
    assert voters_of(replace(view, members=tuple(replace(member, leaving=True) for member in view.members))) == ()


def test_a_stored_view_with_a_member_of_an_old_release_keeps_the_senior_voters_and_is_placed_by_its_host() -> None:
    view = placed(*"aaaab")
    view = replace(view, members=(*view.members, Member("old", "c:1", incarnation=9, features={ROLE: HOST})))
    assert voters_of(view) == view.members
    assert [(loss.name, loss.is_survived) for loss in losses_of(view)] == [("a", False), ("b", True), ("c", True)]


def test_losses_name_zones_machines_and_the_containers_that_share_one() -> None:
    losses = losses_of(placed("x/a.1", "x/a.2", "y/b"))
    assert [(loss.kind, loss.name, len(loss.members), loss.voters, loss.is_survived) for loss in losses] == [
        ("zone", "x", 2, 2, False),
        ("zone", "y", 1, 1, True),
        ("machine", "a.1, a.2", 2, 2, False),
        ("container", "a.1", 1, 1, True),
        ("container", "a.2", 1, 1, True),
        ("machine", "b", 1, 1, True),
    ]


def test_half_of_the_voters_do_not_survive_a_silent_loss() -> None:
    assert Counter(loss.is_survived for loss in losses_of(placed(*"aabb"))) == {False: 2}


def test_only_members_that_can_have_actors_count_in_a_merge() -> None:
    view = placed(*"abcD")
    one, two, *empty = view.members
    hosting = replace(one, hosts=frozenset({"Cart"})), replace(two, hosts_by_value=True)
    assert weight_of(view) == 0
    assert weight_of(replace(view, members=(*hosting, *empty))) == 2
