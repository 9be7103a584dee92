"""``true`` and ``false`` are not numbers."""

from typing import Annotated, Any

import pytest
from pydantic import BaseModel, Field, ValidationError

from ringcast.runtime.http.gateway.json_types import SMALL_BODY, JsonType


class Portion(BaseModel):
    count: int


@pytest.mark.parametrize("padding", [0, SMALL_BODY])
@pytest.mark.parametrize(
    ("hint", "text"),
    [
        (int, b"true"),
        (float, b"false"),
        (int | None, b"true"),
        (int | str, b"true"),
        (list[int], b"[1, true]"),
        (Annotated[int, Field(ge=0)], b"true"),
        (Portion, b'{"count": true}'),
    ],
)
def test_a_number_refuses_a_boolean(hint: Any, text: bytes, padding: int) -> None:
    with pytest.raises(ValidationError, match="not true or false"):
        JsonType(hint).read(text + b" " * padding)


@pytest.mark.parametrize(
    ("hint", "text", "value"),
    [
        (int | bool, b"true", True),
        (tuple[bool, int, float], b"[true, 1152921504606846977, 1]", (True, 2**60 + 1, 1.0)),
        (tuple[bool, float | int, int | str, int], b'[true, 1, "1", "1"]', (True, 1, "1", 1)),
        (dict[int, bool], b'{"1": true}', {1: True}),
    ],
)
def test_numbers_beside_a_boolean_are_read_as_ever(hint: Any, text: bytes, value: object) -> None:
    assert repr(JsonType(hint).read(text)) == repr(value)
