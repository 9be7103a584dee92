"""Checks a request's JSON text before it is validated.

Validation makes an object for each record and an error for each missing field, on the actors' event loop. So the size
of a body says little about its cost, and its values are counted first.
"""

from __future__ import annotations

import re

from ...codec.decoded_size import EXTENSION_VALUES
from .problems import Problem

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

    The exact limit applies to the validated arguments. This one is wider, because a model may ignore fields.
    """
    if _has_too_many(body, max_values) and _has_too_many(_STRING.sub(b"", body), max_values):
        raise too_many_values(max_values)


def _has_too_many(text: bytes, max_values: int) -> bool:
    return text.count(b"}") + text.count(b"]") > max_values or text.count(b",") > EXTENSION_VALUES * max_values


def too_many_values(max_values: int) -> Problem:
    """Return the refusal of arguments that have too many values."""
    return Problem(
        413,
        f"The arguments have more values than NodeConfig(client_max_values={max_values}) allows; a record counts as "
        f"{EXTENSION_VALUES} plus its fields. Send less at once, or raise that limit on the gateway's node.",
    )
