"""Checks a request's JSON text before it is validated.

Validation makes an object for each record and an error for each missing field, on the actors' event loop. So the size
of a body says little about its cost, and its values are counted first.
"""

import re

from ...codec.decoded_size import too_many_values
from .problems import Problem

IGNORED_VALUES = 100_000
"""How many values a body may have beyond the limit, because a model may ignore fields."""

_COPIES = 3
"""A call's text is held packed and decoded, and once more while it is sent."""

_VALUE_BYTES = 64
"""The memory of a typical decoded value, apart from its text."""

_STRING = re.compile(rb'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)


def as_utf8(body: bytes) -> bytes:
    """Return JSON text without the byte order mark that Windows tools write.

    Raises:
        Problem: 422, if it is not UTF-8, which RFC 8259 demands.
    """
    try:
        return body.decode("utf-8-sig").encode()
    except UnicodeDecodeError:
        raise Problem(422, "body: it is not UTF-8 text. Send UTF-8.") from None


def check_values(body: bytes, max_values: int) -> None:
    """Raise a 413 `Problem` if the text has far more than `max_values` values.

    The exact limit applies to the validated arguments.
    """
    if not _has_too_many(body, max_values):
        return
    # Each string is a value, so those beyond the limit need not be looked at.
    if _has_too_many(_STRING.sub(b"", body, max_values + IGNORED_VALUES), max_values):
        raise Problem(413, str(too_many_values(max_values)))


def memory_of(body: bytes, max_values: int) -> int:
    """Estimate the bytes of memory that the arguments in a body occupy while their call is in progress."""
    values = sum(body.count(mark) for mark in b"}],:")
    return _COPIES * len(body) + _VALUE_BYTES * min(values, max_values)


def _has_too_many(text: bytes, max_values: int) -> bool:
    if len(text) <= max_values:
        return False
    containers = text.count(b"}") + text.count(b"]")
    return containers > max_values or containers + text.count(b",") + text.count(b":") > max_values + IGNORED_VALUES
