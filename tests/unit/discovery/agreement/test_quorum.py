import itertools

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


def view(size: int, leaving: tuple[int, ...] = ()) -> View:
    return View("x", 1, tuple(Member(str(i), f"{i}:1", {}, i, leaving=i in leaving) for i in range(size)))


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
    """Return a view of hosts (h), leaving hosts (l), callers (c), callers with a record (r), and older nodes (o)."""
    members = (
        Member(
            str(i),
            f"{i}:1",
            incarnation=i,
            leaving=kind == "l",
            has_record=kind == "r",
            features={} if kind == "o" else {ROLE: HOST if kind in "hl" else CALLER},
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
        ("rrch", "013", 3),
        ("ccho", "0123", 4),
    ],
)
def test_callers_vote_only_to_break_a_tie_or_for_want_of_others(kinds: str, voters: str, weight: int) -> None:
    assert "".join(voter.id for voter in voters_of(mixed(kinds))) == voters
    assert weight_of(mixed(kinds)) == weight


def test_any_majority_of_up_to_seven_hosts_is_a_quorum_whatever_the_callers_do() -> None:
    for hosts, callers in itertools.product(range(1, 8), range(5)):
        whole = mixed("c" * callers + "h" * hosts)
        for some in itertools.combinations(whole.members[callers:], hosts // 2 + 1):
            assert is_full(whole, [member.identity for member in some])


def test_a_voter_that_restarts_as_an_older_release_waits_for_a_real_quorum() -> None:
    for kinds in ("".join(one) for size in range(1, 10) for one in itertools.product("rc", repeat=size)):
        real, believed = mixed(kinds), mixed("o" * len(kinds))
        voters = {voter.id for voter in voters_of(real)}
        assert all(voter.id in voters for voter in voters_of(believed) if kinds[int(voter.id)] == "r")
        if len(voters) < len(voters_of(believed)):
            assert (len(voters_of(believed)) + 1) // 2 >= lease_quorum(real)  # its smallest quorum
