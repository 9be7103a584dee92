"""Items and values that were stored without the name of their class open, or are refused with the step that helps."""

from __future__ import annotations

from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

import pytest

from ringcast import StoreError
from ringcast.runtime.durable.rows.value_format import ValueFormat
from tests.unit.runtime.codec.samples import make_codec

CODEC = make_codec(is_for_store=True)
HOLDER: Any = SimpleNamespace(store=SimpleNamespace(codec=CODEC, max_state_bytes=1000))


@dataclass
class Deposit:
    cents: int


@dataclass
class Withdrawal:
    cents: int


@dataclass
class Remark:
    text: str


def load(form: ValueFormat, key: str | None) -> object:
    packed = CODEC.pack([1, {"cents": 5}, key])
    return form.unpack_item(packed) if key is None else form.unpack(packed)[1]


@pytest.mark.parametrize("key", [None, "a"], ids=["item", "dict value"])
@pytest.mark.parametrize("of", [Deposit, Remark | Deposit], ids=["one class", "union"])
def test_a_value_that_fits_one_class_opens(of: Any, key: str | None) -> None:
    assert load(ValueFormat(HOLDER, "entries", of), key) == Deposit(5)


@pytest.mark.parametrize("key", [None, "a"], ids=["item", "dict value"])
def test_a_value_that_fits_two_classes_is_refused_until_it_is_migrated(key: str | None) -> None:
    with pytest.raises(StoreError, match=r"fit Deposit and Withdrawal.*raise `schema` and write a `migrate` that ret"):
        load(ValueFormat(HOLDER, "entries", Deposit | Withdrawal), key)
    migrating = ValueFormat(HOLDER, "entries", Deposit | Withdrawal, 2, lambda old, _: Deposit(**old))
    assert load(migrating, key) == Deposit(5)
