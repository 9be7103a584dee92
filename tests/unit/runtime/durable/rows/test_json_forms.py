"""`as_pydantic` gives what pydantic would write, and JSON that PostgreSQL takes; no form has an object's address."""

from __future__ import annotations

import enum
import json
import re
from dataclasses import dataclass
from datetime import UTC, timedelta, timezone
from typing import Any

import msgspec
import numpy as np
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringcast import register
from ringcast.runtime.durable.rows.json_forms import as_pydantic, json_text, plain


class Status(enum.StrEnum):
    OPEN = "open"


class Rank(enum.IntEnum):
    HIGH = 3


@dataclass
class Box:
    content: Any


class Money:
    def __init__(self, cents: int) -> None:
        self.cents = cents


register(Money, name="json_forms.Money", dump=lambda money: money.cents, load=Money)


class Account(pydantic.BaseModel, arbitrary_types_allowed=True):
    content: Any = None
    password: pydantic.SecretStr = pydantic.SecretStr("secret")
    hidden: str = pydantic.Field(default="secret", exclude=True)


class Point(msgspec.Struct):
    x: int


_TEXTS = st.text(st.characters(min_codepoint=1, codec="utf-8"))
_ZONES = st.sampled_from([None, UTC, timezone(timedelta(hours=-5, minutes=-30))])
_KEYS = st.one_of(_TEXTS, st.integers(), st.booleans(), st.uuids(), st.dates(), st.sampled_from([*Status, *Rank]))
_SCALARS = st.one_of(
    _KEYS,
    st.none(),
    st.floats(),
    st.decimals(allow_nan=False),
    _TEXTS.map(str.encode),
    st.datetimes(timezones=_ZONES),
    st.times(timezones=_ZONES),
    st.timedeltas(timedelta(-9999), timedelta(9999)),
    st.ip_addresses(),
)
_VALUES = st.recursive(
    _SCALARS,
    lambda inner: st.one_of(
        st.lists(inner), st.tuples(inner), st.frozensets(_KEYS), st.dictionaries(_KEYS, inner), st.builds(Box, inner)
    ),
    max_leaves=6,
)


@settings(max_examples=300, deadline=None)
@given(_VALUES)
def test_any_value_is_written_as_pydantic_would(value: Any) -> None:
    assert json.loads(json_text(value)) == json.loads(pydantic.TypeAdapter[Any](Any).dump_json(value))
    assert json.loads(json_text(model := Account(content=value))) == json.loads(model.model_dump_json())


@pytest.mark.parametrize(
    ("value", "written"),
    [
        ({"a\x00": "\ud800é", None: 1, (1, "b"): 2}, {"a\ufffd": "\ufffdé", "None": 1, "1,b": 2}),
        ([float("nan"), np.float32("inf"), np.int64(5), np.arange(2000)], [None, None, 5, [*range(2000)]]),
        ([b"\xff\x00", Money(5), Point(1), 1 + 2j, re.compile("a+")], ["ff00", 5, {"x": 1}, "1+2j", "a+"]),
        ([timedelta(0), timedelta(400, 3601.5), timedelta(seconds=-60)], ["PT0S", "P1Y35DT1H1.5S", "-PT1M"]),
        (object(), "<object object>"),
    ],
)
def test_values_that_pydantic_or_postgresql_refuse(value: Any, written: Any) -> None:
    assert as_pydantic(value) == written
    assert as_pydantic(Account(content=value)) == {"content": written, "password": "**********"}


def test_the_plain_form_stays_and_loses_nothing() -> None:
    value = Box([Status.OPEN, timedelta(1), Money(5), np.arange(2000), object(), b"\xff"])
    shown = ["OPEN", "1 day, 0:00:00", 5, [*range(2000)], "<object object>", "ff"]
    assert plain(value, bytes.hex) == {"content": shown}
