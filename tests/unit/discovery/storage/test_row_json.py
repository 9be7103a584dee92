"""The stored form of the cluster's row."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from ringcast.discovery.storage.cluster_row import MARGIN, ClusterRowContents, Guest
from ringcast.discovery.storage.row_json import counted_on, decode_row, encode_row

KEY, OTHER = b"k" * 32, b"o" * 32
ROW = ClusterRowContents("lineage", 7, ("10.0.0.5:7400", "[fd00::5]:7401"), True, 5.0, "nonce", 1007, "process")
STORED = (
    b'{"highest":1007,"mac":"ca4ed6d0f37c31da549fc4d424509e63301d2f2711077643fc29cba84b6b8615",'
    b'"row":{"addresses":["10.0.0.5:7400",'
    b'"[fd00::5]:7401"],"decides":true,"lineage":"lineage","nonce":"nonce","number":7,"process":"process",'
    b'"timeout_ms":5000}}'
)


def test_the_stored_form_stays() -> None:
    assert encode_row(ROW, KEY) == STORED


def test_the_later_fields_are_stored_and_signed() -> None:
    guests = (Guest("node/1a", "10.0.0.7:7400"),)
    row = replace(ROW, is_announced=True, guests=guests, checks_guests=True, classes=frozenset({"a", "b"}))
    assert decode_row(encode_row(row, KEY), [KEY]) == row
    forged = decode_row(encode_row(row, KEY).replace(b"10.0.0.7", b"10.0.0.8"), [KEY])
    assert forged is not None
    assert (forged.is_foreign, forged.classes) == (True, row.classes)


def test_any_accepted_key_opens_a_row_and_no_other() -> None:
    assert decode_row(None, [KEY]) is None
    assert decode_row(STORED, [OTHER, KEY]) == ROW
    assert decode_row(STORED, [OTHER]) == replace(ROW, is_foreign=True)


def test_a_changed_address_makes_a_row_foreign() -> None:
    row = decode_row(STORED.replace(b"10.0.0.5", b"10.0.0.6"), [KEY])
    assert row is not None
    assert row.is_foreign


@pytest.mark.parametrize("data", [b"", b"\xff", b"[]", b"{}", b"[" * 100_000, b'{"row": {}}', STORED[:-5]])
def test_a_damaged_row_is_foreign_and_not_empty(data: bytes) -> None:
    row = decode_row(data, [KEY])
    assert row is not None
    assert row.is_foreign
    assert row.is_damaged
    assert row.addresses


def test_counting_on_changes_nothing_but_the_highest_number() -> None:
    highest, data = counted_on(STORED)
    assert highest == ROW.highest
    assert decode_row(data, [KEY]) == replace(ROW, highest=ROW.highest + MARGIN)


def test_counting_on_in_a_new_store_leaves_an_empty_row() -> None:
    highest, data = counted_on(None)
    row = decode_row(data, [KEY])
    assert row is not None
    assert (highest, row.highest, row.addresses, row.is_foreign) == (0, 1, (), False)


@pytest.mark.parametrize("highest", [-1, "7", 1 << 31, None])
def test_a_highest_number_that_no_epoch_could_hold_starts_again(highest: object) -> None:
    assert counted_on(json.dumps({"highest": highest}).encode())[0] == 0
