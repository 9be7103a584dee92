"""Gives a `Decimal` the digits that its JSON number was written with.

Pydantic reads each number with a fraction as a float, before it knows the number's type. So where a float arrives for a
`Decimal`, the number that it was read from is looked up in the text.
"""

import re
from collections.abc import Generator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from decimal import Decimal
from functools import cached_property
from typing import cast

_STRING_OR_NUMBER = re.compile(rb'"(?:[^"\\]++|\\.)*+"?|-?\d++((?:\.\d++)?(?:[eE][-+]?\d++)?)', re.DOTALL)
"""The group is empty or unset for all but the numbers that become floats."""


class WrittenNumbers:
    """The numbers in one JSON text. It is searched only when one is needed."""

    def __init__(self, text: bytes) -> None:
        self._text = text

    @cached_property
    def _by_float(self) -> dict[float, str | None]:
        """None stands for several different numbers."""
        found: dict[float, str | None] = {}
        for match in _STRING_OR_NUMBER.finditer(self._text):
            if match[1]:
                digits = match[0].decode()
                first = found.setdefault(float(digits), digits)
                if first is not None and first != digits and not _are_equal(first, digits):
                    found[float(digits)] = None
        return found

    def digits_of(self, number: float) -> str:
        """Return how a float was written, or raise `ValueError` if that cannot be told."""
        digits = self._by_float.get(number, repr(number))  # A validator may have computed it.
        if digits is None:
            raise ValueError(f"several numbers that are close to {number!r} cannot be told apart: send them in quotes")
        return digits


def _are_equal(one: str, other: str) -> bool:
    with suppress(ArithmeticError):  # An exponent is too large.
        return Decimal(one) == Decimal(other)
    return False


_being_read: ContextVar[WrittenNumbers | None] = ContextVar("ringcast_written_numbers", default=None)


@contextmanager
def reading_numbers_of(text: bytes) -> Generator[None]:
    """Let the functions below find the numbers of a text, while a block validates it."""
    token = _being_read.set(WrittenNumbers(text))
    try:
        yield
    finally:
        _being_read.reset(token)


def as_written(value: object) -> object:
    """Return a float as the digits that it was read from, and any other value as it is."""
    numbers = _being_read.get()
    return numbers.digits_of(value) if type(value) is float and numbers is not None else value


def with_long_numbers_as_text(value: object) -> object:
    """Return a JSON value in which each float that has lost digits is the text that it was read from."""
    if isinstance(value, dict):
        return {name: with_long_numbers_as_text(one) for name, one in cast("dict[str, object]", value).items()}
    if isinstance(value, list):
        return [with_long_numbers_as_text(one) for one in cast("list[object]", value)]
    written = as_written(value)
    return value if written is value or _are_equal(str(written), repr(value)) else written


def with_written_numbers(text: bytes) -> bytes:
    """Return JSON text that was made from a part of what is being read, with its numbers as they were written."""

    def restored(match: re.Match[bytes]) -> bytes:
        return str(as_written(float(match[0]))).encode() if match[1] else match[0]

    return _STRING_OR_NUMBER.sub(restored, text)
