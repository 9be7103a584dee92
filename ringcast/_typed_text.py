"""The parsers of what people type into variables and options: quotes, lists, switches, sizes and durations. No I/O.

Each raises `ValueError` for a text that it cannot read. The caller names the setting, and says what it takes.
"""

import re
from datetime import timedelta
from decimal import Decimal

QUOTES = "\"'\u201c\u201d\u2018\u2019"
"""The straight quotes, and those that a word processor makes of them."""

_QUOTED = "(?:" + "|".join(f"[{pair}][^{pair}]*[{pair}]" for pair in ('"', "'", "\u201c\u201d", "\u2018\u2019")) + ")"

_NEXT_NAME = rf"[{QUOTES}]?[\w./-]+[{QUOTES}]?\s*=(?!=)"

_SWITCHES = {**dict.fromkeys(("true", "yes", "on", "1"), True), **dict.fromkeys(("false", "no", "off", "0"), False)}

_SIZE = re.compile(r"(?P<number>[+-]?(?:\d(?:_?\d)*|\d*\.\d+))\s*(?:(?P<prefix>[kmgt])(?P<binary>i)?)?b?", re.I | re.A)

_DURATION_PART = re.compile(r"(\d+(?:\.\d+)?) ?(ms|min|s|m|h|d)")
_SHORT_DURATION = re.compile(f"{_DURATION_PART.pattern}(?: ?{_DURATION_PART.pattern})*")
_UNIT_SECONDS = {"ms": 0.001, "s": 1, "m": 60, "min": 60, "h": 3600, "d": 86_400}
_ISO_DURATION = re.compile(
    r"(?P<sign>-?)P(?=T?\d)(?:(?P<years>\d+)Y)?(?:(?P<days>\d+)D)?"
    r"(?:T(?:(?P<hours>\d+)H)?(?:(?P<minutes>\d+)M)?(?:(?P<seconds>[\d.]+)S)?)?"
)
_PYTHON_DURATION = re.compile(r"(?:(?P<days>-?\d+) days?, )?(?P<hours>\d+):(?P<minutes>\d+):(?P<seconds>[\d.]+)")


def unquoted(text: str) -> str:
    """Strip surrounding white space and one pair of enclosing quotes."""
    text = text.strip()
    return text[1:-1].strip() if re.fullmatch(_QUOTED, text) else text


def quoted(text: str) -> str:
    """Return a text in quotes that `split_pairs` removes again."""
    return f"'{text}'" if '"' in text else f'"{text}"'


def split_pairs(text: str, *, values_have_spaces: bool = False) -> list[tuple[str, str | None]]:
    """Return each ``name=value`` in a list whose items are separated by commas or white space.

    Quotes may enclose the list, an item, a name, a value, or what follows a colon in a name. Elsewhere they are
    ordinary characters, and so is a backslash. An item without ``=`` has the value None.

    Args:
        text: The list.
        values_have_spaces: Whether white space ends a value only before the next ``name=``, as in
            ``room=living room size=512 MiB``. It then never ends a name.
    """
    name_char = "[^,=]" if values_have_spaces else r"[^\s,=]"
    value_char = rf"(?!\s+{_NEXT_NAME})[^,]" if values_have_spaces else r"[^\s,]"
    item = re.compile(
        rf"""
        (?P<name> {_QUOTED} | (?![{QUOTES}]) (?: :{_QUOTED} | {name_char} )+ )
        (?: \s*= (?: \s+(?!{_NEXT_NAME}) )? (?P<value> {_QUOTED} | (?:{value_char})* ) )?
        (?P<end> [\s,]+ | $ )?
        """,
        re.VERBOSE,
    )
    pairs: list[tuple[str, str | None]] = []
    rest = re.sub(r"^[\s,]+", "", text)
    while rest:
        found = item.match(rest)
        if found is None or found["end"] is None or _is_left_open(found["value"]):
            if enclosed := re.fullmatch(r"""\s*(["'])(.*)\1\s*""", text, re.DOTALL):
                return split_pairs(enclosed[2], values_have_spaces=values_have_spaces)  # Its items use the same quotes.
            raise ValueError("an item has no name, or its quotes do not enclose a whole name or value")
        rest = rest[found.end() :]
        name, value = found["name"], found["value"]
        if value is None and re.fullmatch(_QUOTED, name):
            pairs += split_pairs(unquoted(name), values_have_spaces=values_have_spaces)
        else:
            name = re.sub(f":({_QUOTED})", lambda part: f":{unquoted(part[1])}", unquoted(name))
            pairs.append((name, None if value is None else unquoted(value)))
    return pairs


def _is_left_open(value: str | None) -> bool:
    return value is not None and value.startswith(tuple(QUOTES)) and not re.fullmatch(_QUOTED, value)


def split_list(text: str) -> list[str]:
    """Return the items of a list; see `split_pairs`."""
    return [name if value is None else f"{name}={value}" for name, value in split_pairs(text)]


def parse_switch(text: str) -> bool:
    """Return the value of ``true``, ``yes``, ``on`` or ``1``, or of their opposites."""
    if text.lower() not in _SWITCHES:
        raise ValueError(f"{text!r} is neither true nor false")
    return _SWITCHES[text.lower()]


def parse_size(text: str) -> int:
    """Return the number in a text such as ``5000``, ``64MiB``, ``512Mi`` or ``0.5G``. Units with an i are binary."""
    found = _SIZE.fullmatch(text)
    if found is None:
        raise ValueError(f"{text!r} is not a size such as 64MiB")
    number = Decimal(found["number"])
    if found["prefix"] is None:
        if number != int(number):
            raise ValueError(f"{text!r} is not a whole number")
        return int(number)
    base = 1024 if found["binary"] else 1000
    return int(number * base ** ("kmgt".index(found["prefix"].lower()) + 1))


def parse_duration(text: str) -> timedelta:
    """Return the duration in a text such as ``30m``, ``1.5h``, ``1h30m``, ``P1DT2H`` or ``1 day, 2:00:00``."""
    try:
        if _SHORT_DURATION.fullmatch(text):
            seconds = (float(number) * _UNIT_SECONDS[unit] for number, unit in _DURATION_PART.findall(text))
            return timedelta(seconds=sum(seconds))
        if found := _ISO_DURATION.fullmatch(text) or _PYTHON_DURATION.fullmatch(text):
            parts = found.groupdict(default="0")
            duration = timedelta(
                days=365 * float(parts.get("years", "0")) + float(parts["days"]),
                hours=float(parts["hours"]),
                minutes=float(parts["minutes"]),
                seconds=float(parts["seconds"]),
            )
            return -duration if parts.get("sign") else duration
    except OverflowError:
        raise ValueError(f"the duration {text!r} is too long") from None
    raise ValueError(f"{text!r} is not a duration such as 30m, 24h or 7d, or P1DT2H")


def parse_seconds(text: str) -> float:
    """Return the seconds in a duration, for a setting that takes a bare number as seconds."""
    try:
        return float(text)
    except ValueError:
        return parse_duration(text).total_seconds()
