"""The keys of an index's entries, which sort like their values, and the cursors that stand for them. No I/O.

The entries of all indexes of a class are items under the id ``["ringcast:Index",CLASS]``. An entry's value is the name
of the actor's row, and its key is::

    index name, ":", each part of the value, END, the actor's key

A value that is no tuple counts as a tuple of one. Each part begins with a letter for its kind, and no part begins
another, so a shorter tuple is a prefix. Numbers of all types are one kind. Parts of different kinds, such as texts and
numbers, or naive and aware times, are never equal, and sort by that letter. None, which can only be a part of a tuple,
sorts first.

The actor's own row lists the keys of its entries in the item `LIST`. Stored data depends on all of this.
"""

import base64
import binascii
import hashlib
import math
import re
import reprlib
import zlib
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple, cast
from uuid import UUID

LIST = "^"
"""The key of the item in which a row lists its entries."""

VALUE_BYTES_MAX = 800
"""Maximum bytes of an encoded value. A store takes keys of 1,000."""

END = "\x01"
ABOVE = "\x7f"
"""Sorts after every letter that begins a part."""

_KEY_CHARACTERS = 24
"""Characters of a long actor's key that count for the order. A digest follows."""
_KEY_BYTES_MAX = 130
_EXACT_DIGITS = 120
"""A float with more digits, which is tiny, is taken as its shortest decimal form."""

_HEX = str.maketrans("0123456789abcdef", "fedcba9876543210")
_DIGITS = str.maketrans("0123456789", "9876543210")
_URL_SAFE = bytes.maketrans(b"+/", b"-_")
_NUMERALS = bytes.maketrans(bytes(range(10)), b"0123456789")
_MICROSECOND = timedelta(microseconds=1)

_NONE = "a"
_KINDS = {
    "b": "bytes",
    "c": "a timedelta",
    "d": "a date",
    "e": "a naive datetime",
    "f": "an aware datetime",
    "g": "a naive time",
    "h": "an aware time",
    "n": "a number",
    "s": "a text",
    "t": "a tuple",
    "u": "a UUID",
}
_NUMBERS = str.maketrans("lmop", "nnnn")
_WHOLE = "|".join(f"[{chr(ord('a') + size)}{chr(ord('Z') - size)}].{{{size}}}" for size in range(1, 26))
_TOKEN = re.compile(f"[sb][^{END}]*{END}|u.{{32}}|o[^!]*!|m[^~]*~|[c-h](?:{_WHOLE})|.", re.DOTALL)
"""Matches a part that is no tuple, or the beginning or the end of one that is."""

_TOO_LONG = f"the value takes more than {VALUE_BYTES_MAX} bytes, which is the limit: index a part of it, or a hash"

_BRIEF = reprlib.Repr()
_BRIEF.maxlevel = 3
_BRIEF.maxstring = 100
_BRIEF.maxother = 100


class KeyBounds(NamedTuple):
    """The keys with ``low <= key < high``, without the index's name."""

    low: str
    high: str


def entry_key(name: str, value: object, actor_key: str) -> str:
    """Return the key of an entry. `actor_key` is the result of `key_part`.

    Raises:
        TypeError: If the value has a type without an order.
        ValueError: If it is NaN or too long.
    """
    return f"{name}:{value_part(value)}{actor_key}"


def value_part(value: object) -> str:
    """Return the text with which a value's entries begin, behind the index's name. Raise as `entry_key` does."""
    return _parts(value) + END


def next_value(position: str) -> str:
    """Return where the entries of the next value begin, given an entry's key without the index's name."""
    return "".join(_tokens(position)) + chr(ord(END) + 1)


def key_part(key: object) -> str:
    """Return the end of the keys of one actor's entries."""
    whole = _part(key, math.inf).encode(errors="surrogatepass")
    text = whole.decode(errors="replace")
    if len(whole) <= _KEY_BYTES_MAX and text.encode() == whole:
        return text
    return text[:_KEY_CHARACTERS] + hashlib.blake2b(whole, digest_size=16).hexdigest()


def bounds(equal: object, start: object, stop: object) -> KeyBounds:
    """Return the range of a query; see `Node.find`. Raise as `entry_key` does."""
    prefix = "" if equal is ... else _parts(equal)
    low = prefix
    high = prefix + ABOVE
    for bound in (start, stop):
        if bound is not None and (why := why_incomparable(_parts(bound), [prefix], "equal")):
            raise TypeError(
                f"{why}. start= and stop= are complete index values, so they must begin with the parts given in equal="
            )
    return KeyBounds(
        low if start is None else max(low, _parts(start)), high if stop is None else min(high, _parts(stop))
    )


def ends_of(within: KeyBounds) -> list[str]:
    """Return the bounds of a range that stand for values: none for ``equal`` alone, and no cursor."""
    if within.high == within.low + ABOVE:
        return []
    return [one for one in within if one and not one.endswith(ABOVE) and "".join(_tokens(one)) == one]


def kinds_of(position: str) -> str:
    """Return a letter for the kind of each part of a bound or an entry."""
    return "".join(token[0] for token in _tokens(position)).translate(_NUMBERS)


def why_incomparable(bound: str, others: list[str], title: str = "the index") -> str:
    """Say why a bound cannot be compared with those of some entries that are most like it, or return an empty string.

    As for tuples, only the first parts that differ are compared. None goes with every kind.
    """
    own = _tokens(bound)
    kinds = kinds_of(bound)
    found: dict[int, set[str]] = {}
    for other in others:
        pairs = enumerate(zip(own, _tokens(other), strict=False))
        if (place := next((at for at, (one, its) in pairs if one != its), None)) is None:
            return ""
        found.setdefault(place, set()).add(kinds_of(other)[place])
    place = max(found, default=0)
    theirs = found.get(place, set()) & _KINDS.keys()
    if not theirs or kinds[place] in theirs or kinds[place] not in _KINDS:
        return ""
    return f"a bound has {_KINDS[kinds[place]]} where {title} has {_KINDS[min(theirs)]}, and these cannot be compared"


def _tokens(position: str) -> list[str]:
    """Split the value with which a bound or an entry begins."""
    tokens: list[str] = []
    depth = 0
    for token in _TOKEN.findall(position):
        if (depth := depth + (token == "t") - (token == END)) < 0:
            break
        tokens.append(token)
    return tokens


def behind(within: KeyBounds, key: str, *, reverse: bool) -> KeyBounds:
    """Return what is left of a range behind a key."""
    return (
        KeyBounds(within.low, min(within.high, key)) if reverse else KeyBounds(max(within.low, key + END), within.high)
    )


def cursor_of(key: str, salt: int) -> str:
    """Return the cursor of a key. Its checksum begins with `salt`, which stands for the index."""
    data = key.encode()
    return binascii.b2a_base64(zlib.crc32(data, salt).to_bytes(4) + data).translate(_URL_SAFE, b"=\n").decode()


def key_of_cursor(cursor: object, salt: int) -> str | None:
    """Return the key for which `cursor_of` has made a cursor, or None if it has not."""
    if not isinstance(cursor, str) or len(cursor) > 2 * VALUE_BYTES_MAX:
        return None
    try:
        key = base64.urlsafe_b64decode(cursor + "==")[4:].decode()
    except ValueError:
        return None
    return key if END in key and "\x00" not in key and cursor_of(key, salt) == cursor else None


def brief(value: object) -> str:
    """Show the beginning of a value, however long or deep it is."""
    return _BRIEF.repr(value[:100] if isinstance(value, bytes) else value)[:100]


def _parts(value: object) -> str:
    if value is None:
        raise TypeError(
            "None has no order by itself: an actor whose value is None is not in the index. "
            "As a part of a tuple it sorts first"
        )
    if isinstance(value, tuple):
        text = _part(cast("object", value), VALUE_BYTES_MAX + 2)[1:-1]  # without the tuple's own letter and end
    else:
        text = _part(value, VALUE_BYTES_MAX)
    if len(text.encode()) > VALUE_BYTES_MAX:
        raise ValueError(_TOO_LONG)
    return text


def _part(value: object, room: float) -> str:
    """Encode a value, but give up as soon as it cannot fit in `room` characters. That also bounds the depth."""
    match value:
        case str() if len(value) < room:  # `END` is the lowest character, so a text sorts before those that it begins
            text = str.replace(value, "\x02", "\x02c").replace("\x01", "\x02b").replace("\x00", "\x02a")
            return "s" + text + END
        case int() | float() | Decimal():
            return _number(value)
        case tuple():
            text = "t"
            for one in cast("tuple[object, ...]", value):
                if len(text) >= room:
                    raise ValueError(_TOO_LONG)
                text += _part(one, room - len(text) - 1)
            return text + END
        case Enum():
            return _part(value.value, room)
        case bytes() if len(value) < room:
            return f"b{value.hex()}{END}"
        case str() | bytes():
            raise ValueError(_TOO_LONG)
        case UUID():
            return f"u{value.hex}"
        case _:
            return _NONE if value is None else _moment(value)


def _moment(value: object) -> str:
    match value:
        case datetime() if value.utcoffset() is None:
            return "e" + _whole((value.replace(tzinfo=None) - datetime.min) // _MICROSECOND)
        case datetime():
            return "f" + _whole((value - datetime.min.replace(tzinfo=UTC)) // _MICROSECOND)
        case date():
            return "d" + _whole(value.toordinal())
        case time():
            offset = value.utcoffset()
            since = datetime.combine(date.min, value, None) - datetime.min - (offset or timedelta())
            return ("g" if offset is None else "h") + _whole(since // _MICROSECOND)
        case timedelta():
            return "c" + _whole(value // _MICROSECOND)
        case _:
            kinds = "str, bytes, number, bool, UUID, enum, date, time or a tuple of these"
            raise TypeError(f"{brief(value)} has no order: use {kinds}")


def _number(value: Any) -> str:
    """Encode the sign, the exponent and the digits, the last two complemented below zero."""
    if isinstance(value, int):
        if value.bit_length() > 2 * VALUE_BYTES_MAX:  # converting it would take long
            raise ValueError(
                f"a number of {value.bit_length()} bits is too long for an index value: "
                "index a smaller number, or a hash"
            )
        digits = int.__repr__(abs(value))
        return _signed(value < 0, len(digits) - 1, digits) if value else "n"
    number = Decimal.from_float(value) if isinstance(value, float) else Decimal(value)
    if number.is_nan():
        raise ValueError("NaN has no order, so it cannot be an index value")
    if number.is_infinite():
        return "l" if number < 0 else "p"
    if not number:
        return "n"
    if isinstance(value, float) and abs(value) < 1 and len(number.as_tuple().digits) > _EXACT_DIGITS:
        number = Decimal(float.__repr__(value))
    return _signed(number < 0, number.adjusted(), bytes(number.as_tuple().digits).translate(_NUMERALS).decode())


def _signed(is_negative: bool, exponent: int, digits: str) -> str:
    if is_negative:
        return f"m{_whole(-exponent)}{digits.rstrip('0').translate(_DIGITS)}~"
    return f"o{_whole(exponent)}{digits.rstrip('0')}!"


def _whole(number: int) -> str:
    """Encode an integer of up to 25 hexadecimal digits, behind a letter for its sign and length."""
    digits = f"{abs(number):x}"
    if number >= 0:
        return chr(ord("a") + len(digits)) + digits
    return chr(ord("Z") - len(digits)) + digits.translate(_HEX)
