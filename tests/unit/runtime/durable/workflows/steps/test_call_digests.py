"""Equal calls have one digest, in every process and release. Other calls have another, as far as is cheap to tell."""

from __future__ import annotations

import datetime
import enum
import threading
from collections import OrderedDict, deque
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from functools import partial
from typing import Any
from unittest.mock import Mock
from uuid import UUID

import pydantic
import pytest

from ringcast import register
from ringcast.runtime.durable.workflows.steps.call_digests import digest_of_call
from ringcast.runtime.durable.workflows.steps.targets import StepTarget


class Plan(enum.Enum):
    FREE = "free"
    PAID = "paid"


@dataclass(slots=True)
class Order:
    id: int
    lines: Any = ()


class Money:
    def __init__(self, text: str) -> None:
        self.text = text


register(Money, name="call digests.Money", dump=lambda money: money.text, load=Money)


def digest(function: Any, *args: object, **kwargs: object) -> int:
    actor = Mock(is_turn_method=Mock(return_value=False))
    return digest_of_call(StepTarget(partial(function, *args, **kwargs), actor, once=False))


def cycle() -> list[Any]:
    items: list[Any] = []
    items.append(items)
    return items


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ({"a": 1, "b": 2}, OrderedDict[str, int](b=2, a=1)),
        ({1: "a", (2,): "b"}, {(2,): "b", 1: "a"}),
        ({"a", "b", "c"}, frozenset("cba")),
        (950, 950.0),
        (Plan.PAID, "paid"),
        (threading.Lock(), object()),
        (Order(1, threading.Lock()), Order(2, object())),
        (cycle(), cycle()),
        (10**5000, 10**5000),
    ],
    ids=lambda value: type(value).__name__,
)
def test_arguments_that_count_as_equal(one: object, other: object) -> None:
    assert digest(print, one) == digest(print, other) == digest(print, value=one)


def test_arguments_that_differ() -> None:
    values: list[object] = [None, True, 1, 1.5, "a", "\ud800", b"a", [], {}, [1], [2], deque([3]), {"a": 1}, {"a": 2}]
    values += [{"b": 1}, {"x"}, {"y"}, *Plan, Order(1), Order(1, [Order(2)]), Order(1, [Order(3)]), Decimal("2.5")]
    values += [UUID(int=1), UUID(int=2), datetime.date(2030, 1, 1), Money("1 EUR"), Money("2 EUR"), object()]
    for size in (200, 100_000):
        values += ["a" * size, "a" * size + "b", "a" * size + "c", bytes(size), list(range(size)), set(range(size))]
    assert len({digest(print, threading.Lock(), value) for value in values}) == len(values)


def test_a_function_counts_by_its_name() -> None:
    assert digest(lambda: 1) == digest(lambda: 2) != digest(cycle)
    assert digest(print, 1) != digest(repr, 1)


def test_all_lambdas_are_one_function() -> None:
    lambdas = [lambda: 1, *[lambda: 2 for _ in "a"], *(lambda: 3 for _ in "a")]
    assert len(set(map(digest, lambdas))) == 1


def test_an_argument_may_be_passed_by_its_name() -> None:
    def pay(user: str, cents: int) -> None: ...

    assert digest(pay, "ann", 950) == digest(pay, user="ann", cents=950) == digest(pay, "ann", cents=950)
    assert digest(pay, 1, 2) != digest(pay, user=2, cents=1)


def test_the_order_of_a_records_fields_does_not_count() -> None:
    reordered = make_dataclass("Order", ["lines", "id"])
    assert digest(print, reordered("tea", 1)) == digest(print, Order(1, "tea"))


@pytest.mark.parametrize("kind", ["list", "dict", "keys", "record", "model"])
def test_each_value_of_a_short_container_counts(kind: str) -> None:
    names = [f"field_{number}" for number in range(20)]
    fields: dict[str, Any] = dict.fromkeys(names, (int, 0))
    record = make_dataclass("Wide", names)
    model = pydantic.create_model("Wide", **fields)
    arguments: list[object] = []
    for changed in names:
        values: dict[str, Any] = {name: int(name == changed) for name in names}
        forms: dict[str, object] = {
            "list": list(values.values()),
            "dict": values,
            "keys": {f"{name} {value}": 0 for name, value in values.items()},
            "record": record(**values),
            "model": model(**values),
        }
        arguments.append(forms[kind])
    assert len({digest(print, argument) for argument in arguments}) == len(names)


def test_the_digest_is_stored_data() -> None:
    assert digest(print, "a", [1, 2.5], {"b": Order(1)}, "x" * 5000) == 2432127328
