"""The changes between two lists of watches are known only if one was made from the other."""

from __future__ import annotations

from ringcast.runtime.registry.watch_log import WatchChange, changes_between, with_changes

FIRST = (("Lamp", 1, None),)
BEGIN = WatchChange("Lamp", 2, None, has_begun=True)
END = WatchChange("Lamp", 1, None, has_begun=False)


def test_a_log_has_the_changes_since_each_of_its_earlier_lists() -> None:
    second = with_changes(FIRST, (BEGIN,))
    third = with_changes(second, (END,))
    assert list(third) == [("Lamp", 2, None)]
    assert changes_between(FIRST, third) == (BEGIN, END)
    assert changes_between(second, third) == (END,)


def test_it_has_none_since_a_list_from_which_it_was_not_made() -> None:
    log = with_changes(FIRST, (BEGIN,))
    assert changes_between(with_changes(FIRST, (END,)), log) is None
    assert changes_between(log, FIRST) is None
