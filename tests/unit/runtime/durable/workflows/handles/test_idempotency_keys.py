"""The ids of runs, and the keys of their items and entries."""

from __future__ import annotations

from ringcast.runtime.durable.workflows.history import keys as names
from ringcast.runtime.durable.workflows.history.keys import IndexEntry

ID, OF_USER = "a" * 32, "http " + "0" * 64


def test_the_stored_form_stays() -> None:
    items = names.archive_item(ID), names.archive_item(ID, names.OUTCOME), names.archive_item(ID, names.EVENTS, 255)
    assert items == (f"={ID}", f"={ID}:o", f"={ID}:e000000ff")
    assert names.key_item("place", "k") == "=kb302a30be72f7099b7ab2f94dd4a2eef"
    assert IndexEntry.of("failed", 1.0, ID, "k", "p0:").entry == f"!ffffffffff0bdbf{ID}ae97166ep0:"
    assert (
        names.expiry_entry(255, IndexEntry.of("done", 1.0, ID, "k", "")) == f"!x00000000ff!dfffffffff0bdbf{ID}ae97166e"
    )


def test_an_id_is_the_key_without_its_owner() -> None:
    keys = ["k", "client ann: k", "node edge: k", OF_USER, f"client web: {OF_USER}", None]
    assert [names.id_of(ID, key) for key in keys] == ["k", "k", "k", ID, ID, ID]
    assert [names.is_of_member(key) for key in keys if key] == [True, False, False, False, False]
    assert [len(names.key_items("place", [key])) for key in ("k", "client ann: k")] == [1, 2]
    assert (names.is_unique_id(ID), names.is_unique_id(ID + "\n")) == (True, False)


def test_entries_sort_the_newest_first_and_are_read_back() -> None:
    old, new = (IndexEntry.of("done", began, ID, None, "") for began in (1e9, 1e9 + 1e-6))
    assert names.listed_after("done", "") < new.entry < names.listed_after("done", new.place) < old.entry
    assert (IndexEntry.read(old.entry), old.unique_id, IndexEntry.read("by_name:x")) == (old, ID, None)
    assert (names.read_expiry(names.expiry_entry(7, old)), names.read_expiry(old.entry)) == ((7, old), None)
