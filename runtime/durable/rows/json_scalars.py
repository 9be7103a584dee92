"""Converts values without parts, such as dates, to JSON strings and numbers as pydantic does. No I/O."""

import re
from datetime import date, time, timedelta
from typing import Any, cast

_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]+")


def json_scalar(value: object) -> object:
    """Return a value as a plain `str`, `int` or `float`. That of an unknown class is its `text_of`."""
    match value:
        case str():
            return str.__str__(value)  # A subclass may have overridden ``__str__``.
        case int():
            return int(value)
        case float():
            return float(value)
        case date() | time():
            return iso_format(value)
        case timedelta():
            return _iso_duration(value)
        case bytes() | bytearray() | memoryview():
            return cast("bytes", value).hex()
        case complex():
            return str(value).strip("()")
        case re.Pattern():
            return cast("Any", value).pattern
        case _:
            return text_of(value)


def text_of(value: object) -> str:
    """Return ``str(value)``, without the memory address that a default ``repr`` has."""
    text = str(value)
    if isinstance(value, str | bytes):
        return text
    return _ADDRESS.sub("", text)


def iso_format(moment: date | time) -> str:
    """Write a date or a time as in ISO 8601, with ``Z`` for UTC."""
    text = moment.isoformat()
    if text.endswith("+00:00"):
        return text.removesuffix("+00:00") + "Z"
    return text


def _iso_duration(duration: timedelta) -> str:
    """Write a duration as in ISO 8601, such as ``P1Y2DT3H0.5S``. A year has 365 days."""
    if not duration:
        return "PT0S"
    length = abs(duration)
    years, days = divmod(length.days, 365)
    minutes, seconds = divmod(length.seconds, 60)
    hours, minutes = divmod(minutes, 60)

    text = "-P" if duration.days < 0 else "P"
    if years:
        text += f"{years}Y"
    if days:
        text += f"{days}D"
    if length.seconds or length.microseconds:
        text += "T"
    if hours:
        text += f"{hours}H"
    if minutes:
        text += f"{minutes}M"
    if seconds or length.microseconds:
        text += f"{seconds}.{length.microseconds:06}".rstrip("0").rstrip(".") + "S"
    return text
