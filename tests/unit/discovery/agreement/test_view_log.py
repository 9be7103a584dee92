from dataclasses import replace

import pytest

from ringcast.discovery.agreement.view_log import VIEWS_KEPT, ViewLog, digest_of, wire_digest_of
from ringcast.discovery.member import Member, View

A, B = Member("a", "a:1", {}, 1), Member("b", "b:1", {}, 2)


def view(number: int, *members: Member) -> View:
    return View("x", number, members or (A,))


def test_recent_views_are_kept_and_returned_in_batches() -> None:
    log = ViewLog([view(1)])
    for number in range(2, 200):
        log.append(view(number))
    assert log.last == view(199)
    assert [v.number for v in log.after(195)] == [196, 197, 198, 199]
    assert [v.number for v in log.recent()] == [196, 197, 198, 199]
    oldest = log.after(0)
    assert (oldest[0].number, len(oldest)) == (200 - VIEWS_KEPT, 16)
    with pytest.raises(AssertionError):
        log.append(view(199))


@pytest.mark.parametrize(("classes", "count"), [(400, 3), (2000, 1)])
def test_a_message_takes_as_many_large_views_as_fit_and_at_least_one(classes: int, count: int) -> None:
    large = replace(A, hosts=frozenset(f"{number:0200}" for number in range(classes)))
    log = ViewLog([view(number, large) for number in range(1, 9)])
    assert [one.number for one in log.after(2)] == [3, 4, 5][:count]
    assert [one.number for one in log.welcome()] == [6, 7, 8][-count:]


def test_forks_are_detected() -> None:
    log = ViewLog([view(1), view(2, A, B)])
    assert not log.forked(view(2, A, B))
    assert not log.forked(view(3))
    assert log.forked(view(2, A))


def test_former_members_are_remembered() -> None:
    log = ViewLog([view(1, A, B), view(2, A)])
    assert log.was_member(B.identity)
    assert log.was_member(("b", 1))
    assert not log.was_member(("b", 3))
    assert not log.was_member(("c", 1))


def test_digests_differ_where_views_do() -> None:
    changed = [replace(A, labels={"x": "1"}), replace(A, leaving=True), replace(A, key=b"k"), replace(A, incarnation=2)]
    digests = {digest_of(view(1, member)) for member in (A, *changed)} | {digest_of(view(2))}
    assert len(digests) == 6
    assert digest_of(view(1, replace(A, labels={"x": "1", "y": "2"}))) == digest_of(
        view(1, replace(A, labels={"y": "2", "x": "1"}))
    )


def test_the_hash_of_a_view_is_that_of_earlier_releases() -> None:
    hosts = frozenset({"Cart", "O'Clock"})
    unusual = Member("b", "b:1", {"zone": "süd"}, 2, hosts, key=bytes(32), features={"paths": ""})
    wire_digest_of(view(2, A, replace(unusual, leaving=True)))  # another record of the same incarnation
    digest = wire_digest_of(View("x", 3, (A, unusual), 2000))
    assert digest.hex() == "f640a18df6398f3875ffd4a82c14b733b910599e3369ba6f6ace257ef8e2401c"
