import itertools
from dataclasses import replace

import pytest

from ringcast.discovery.agreement.quorum import (
    VOTERS_MAX,
    is_full,
    is_quorum,
    is_small,
    lease_quorum,
    voters_of,
    weight_of,
)
from ringcast.discovery.features import CALLER, HOST, ROLE
from ringcast.discovery.member import Member, View
from tests.members import real


def view(size: int, leaving: tuple[int, ...] = ()) -> View:
    return View("x", 1, tuple(real(Member(str(i), f"{i}:1", {}, i, leaving=i in leaving)) for i in range(size)))


def test_voters_are_the_first_seven_that_stay() -> None:
    assert [voter.id for voter in voters_of(view(9, leaving=(0, 3)))] == ["1", "2", "4", "5", "6", "7", "8"]
    assert len(voters_of(view(20))) == VOTERS_MAX


def test_a_majority_by_node_id_is_a_quorum() -> None:
    assert not is_full(view(4), [("0", 0), ("1", 1)])
    assert is_full(view(4), [("0", 0), ("1", 1), ("3", 99)])
    # The same voter twice, a stranger, and an incarnation older than the view's count for nothing.
    assert not is_full(view(3), [("2", 2), ("2", 5), ("9", 9), ("1", 0)])


def test_half_is_a_quorum_only_with_death_proofs_and_the_same_incarnations() -> None:
    four, dead = view(4), [("3", 3)]
    assert is_small(four, [("0", 0), ("1", 1)], dead)
    assert is_quorum(four, [("0", 0), ("1", 1)], dead)
    assert not is_quorum(four, [("0", 0), ("1", 1)], [])
    assert not is_quorum(four, [("0", 0), ("1", 99)], dead)
    assert not is_quorum(four, [("0", 0), ("3", 3)], dead)
    assert not is_quorum(view(3), [("0", 0)], [("1", 1)])
    assert not is_small(view(2, leaving=(0, 1)), [], [("0", 0)])


def test_a_lease_takes_more_than_half() -> None:
    assert [lease_quorum(view(size)) for size in (1, 2, 3, 4, 7, 9)] == [1, 2, 2, 3, 4, 4]


def mixed(kinds: str) -> View:
    """Return a view of hosts (h), leaving hosts (l), callers (c), and callers with a record (r)."""
    members = (
        real(
            Member(
                str(i),
                f"{i}:1",
                incarnation=i,
                hosts=frozenset({"Cart"} if kind in "hl" else ()),
                leaving=kind == "l",
                has_record=kind == "r",
                features={ROLE: HOST if kind in "hl" else CALLER},
            )
        )
        for i, kind in enumerate(kinds)
    )
    return View("x", 1, tuple(members))


@pytest.mark.parametrize(
    ("kinds", "voters", "weight"),
    [
        ("cch", "2", 1),
        ("cchh", "023", 2),
        ("ccchhh", "345", 3),
        ("chhhhhhhh", "1234567", 8),
        ("ccl", "01", 1),
        ("ccc", "012", 0),
        ("rrch", "013", 1),
    ],
)
def test_callers_vote_only_to_break_a_tie_or_for_want_of_others(kinds: str, voters: str, weight: int) -> None:
    assert "".join(voter.id for voter in voters_of(mixed(kinds))) == voters
    assert weight_of(mixed(kinds)) == weight


@pytest.mark.parametrize(
    ("kinds", "voters"),
    [("cch", "2"), ("cchh", "023"), ("chhhhhhhh", "1234567"), ("ccl", "01"), ("cccc", "0123"), ("rrch", "013")],
)
def test_a_stored_view_without_machines_has_the_most_senior_voters(kinds: str, voters: str) -> None:
    members = [replace(one, features={ROLE: one.features[ROLE]}) for one in mixed(kinds).members]
    assert "".join(voter.id for voter in voters_of(View("x", 1, tuple(members)))) == voters

    # If one member has no role, none is a caller.
    members[0] = replace(members[0], features={})
    staying = tuple(one for one in members if not one.leaving)
    assert voters_of(View("x", 1, tuple(members))) == staying[:7]


def test_any_majority_of_up_to_seven_hosts_is_a_quorum_whatever_the_callers_do() -> None:
    for hosts, callers in itertools.product(range(1, 8), range(5)):
        whole = mixed("c" * callers + "h" * hosts)
        for some in itertools.combinations(whole.members[callers:], hosts // 2 + 1):
            assert is_full(whole, [member.identity for member in some])
