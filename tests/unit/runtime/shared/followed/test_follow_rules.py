"""A node's copy of a followed list, when announcements and checks arrive in an awkward order."""

from __future__ import annotations

from ringcast.runtime.shared.followed.rules import (
    CACHE_BYTES,
    CACHE_ITEMS,
    KnownExtent,
    ListCopy,
    ListCursor,
    ListPlace,
    parse_position,
)

OLD = "l00000000000a:"
NEW = "l00000000000b:"


def checked(copy: ListCopy, stored: KnownExtent, now: float = 0.0) -> ListCopy:
    copy.finish_check(copy.begin_check(now), stored, now)
    return copy


def test_late_announcements_take_nothing_back() -> None:
    copy = checked(ListCopy(), KnownExtent(OLD, 0, 1))
    check = copy.begin_check(0)
    assert copy.take_announcement(KnownExtent(OLD, 2, 4), [b"3"], 0)
    assert copy.take_announcement(KnownExtent(OLD, 0, 2), [b"1"], 0)
    copy.finish_check(check, KnownExtent(OLD, 0, 1), 0)
    assert (copy.extent.first, copy.extent.end) == (2, 4)
    assert copy.cache == {(OLD, 3): b"3"}


def test_a_late_announcement_does_not_bring_an_erased_list_back() -> None:
    copy = checked(ListCopy(), KnownExtent())
    assert not copy.take_announcement(KnownExtent(OLD, 0, 1), [b"erased"], 0)
    assert copy.extent.end == 0
    assert checked(copy, KnownExtent()).cache == {}


def test_only_a_check_that_began_after_a_doubt_restores_trust() -> None:
    copy = checked(ListCopy(), KnownExtent(OLD, 0, 1))
    check = copy.begin_check(0)
    copy.take_announcement(KnownExtent(), [], 0)
    copy.take_announcement(KnownExtent(OLD, 0, 2), [b"1"], 0)
    copy.finish_check(check, KnownExtent(OLD, 0, 2), 0)
    assert copy.trusted_until < 0
    assert checked(copy, KnownExtent(NEW, 0, 1), now=5).trusted_until == 6


def test_announcements_renew_trust_only_for_30_seconds_after_a_check() -> None:
    copy = checked(ListCopy(), KnownExtent(OLD, 0, 1))
    copy.take_announcement(KnownExtent(OLD, 0, 2), [b"1"], 10)
    assert copy.trusted_until == 11
    copy.take_announcement(KnownExtent(OLD, 0, 3), [b"2"], 40)
    assert copy.trusted_until == 30


def test_a_reader_continues_at_the_end_of_a_store_that_has_lost_commits() -> None:
    copy = checked(ListCopy(), KnownExtent(OLD, 0, 5))
    copy.remember(OLD, 3, b"lost")
    cursor = ListCursor(copy.extent, None, last=0)
    checked(copy, KnownExtent(OLD, 0, 3))
    assert cursor.catch_up(copy.extent) == 0
    copy.take_announcement(KnownExtent(OLD, 0, 4), [b"new"], 0)
    assert cursor.take(copy) == b"new"


def test_a_list_that_seemed_to_have_expired_is_not_repeated() -> None:
    copy = checked(ListCopy(), KnownExtent(OLD, 0, 5))
    cursor = ListCursor(copy.extent, None, last=2)
    assert cursor.catch_up(checked(copy, KnownExtent()).extent) == 2
    assert not cursor.has_unread
    assert cursor.catch_up(checked(copy, KnownExtent(OLD, 0, 6)).extent) == 0
    assert parse_position(cursor.position) == ListPlace(OLD, 5)


def test_the_cache_is_bounded_but_keeps_one_large_item() -> None:
    copy = ListCopy()
    for number in [*range(1000), 999]:
        copy.remember(OLD, number, b"x")
    assert len(copy.cache) == CACHE_ITEMS
    copy.remember(OLD, 1000, bytes(2 * CACHE_BYTES))
    assert list(copy.cache) == [(OLD, 1000)]
