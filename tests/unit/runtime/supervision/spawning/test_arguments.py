"""An argument has changed if a part of it differs from before, and two evaluations of the code agree on that part."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import msgspec
import pydantic
import pytest

from ringcast.runtime.supervision.spawning.arguments import changed_argument
from tests.unit.runtime.codec.samples import make_codec

CODEC = make_codec(allow_pickle=True)


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr
    at: float


class Model(pydantic.BaseModel):
    login: Login


@dataclass(slots=True)
class Record:
    password: str
    at: float


class Struct(msgspec.Struct):
    password: str
    at: float


class Plain:
    def __init__(self, password: str, at: float) -> None:
        self.password, self.at = password, at


def model(password: str, at: float) -> Model:
    return Model(login=Login(password=pydantic.SecretStr(password), at=at))


def containers(password: str, at: float) -> object:
    return {"login": [(password, at)]}


def changed(*values: object) -> str | None:
    return changed_argument(CODEC, *(CODEC.pack([CODEC.pack([(), {"it": value}]), ["ring"]]) for value in values))


@pytest.mark.parametrize("make", [model, Record, Struct, Plain, containers])
def test_a_password_is_told_from_the_time_beside_it(make: Any) -> None:
    assert changed(make("old", 1.0), make("old", 1.0), make("old", 1.0)) is None
    assert changed(make("old", 1.0), make("old", 2.0), make("old", 3.0)) is None
    assert changed(make("old", 1.0), make("new", 2.0), make("new", 3.0)) == "argument it"
    assert changed(make("old", 1.0), make("new", 1.0), make("new", 1.0)) == "argument it"


@pytest.mark.parametrize("make", [model, Record])
def test_a_third_value_is_no_change_and_a_rollback_is_one(make: Any) -> None:
    earlier, running = make("old", 1.0), make("old", 2.0)
    assert changed(running, make("old", 3.0), make("old", 3.0), earlier) is None
    assert changed(running, make("new", 3.0), make("new", 3.0), earlier) == "argument it"
    assert changed(running, earlier, earlier, earlier) == "argument it"


def test_values_without_equality_and_changes_of_shape() -> None:
    assert changed(float("nan"), float("nan"), float("nan")) is None
    assert changed(1, True, True) == "argument it"
    assert changed([1.0], [2.0, "more"], [3.0, "more"]) == "argument it"
    assert changed([1.0], [2.0], [3.0, 4.0]) is None
