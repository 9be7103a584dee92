"""The digest of a call's arguments, which tells a retry from another call with the same idempotency key.

Equal arguments can be packed differently: a set's order differs by process, a dict's by insertion. So the packed bytes
are first rewritten in a canonical form, without building any value of the application.

A stored digest may also be that of the packed bytes as they were. So a `Digest` is both, and equals either.
"""

import contextlib
import datetime
import functools
import hashlib
from collections.abc import Callable
from typing import Any, cast

import msgpack

from ...actors.naming import find_class
from .extensions import PUT_TOGETHER, Code

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations
_ExtType = _msgpack.ExtType
_packb = _msgpack.packb

_CANONICAL = frozenset({type(None), bool, int, str, bytes})
_OPAQUE = frozenset(
    {Code.UUID, Code.DATE, Code.TIMEDELTA, Code.BYTEARRAY, Code.MEMORYVIEW, Code.NDARRAY, Code.SCALAR, Code.TENSOR}
)


class Digest(bytes):
    """The digest of arguments as they were packed, which also equals a second digest, `other`."""

    other: bytes

    def __eq__(self, given: object) -> bool:
        """Return whether one of the two digests is one of `given`."""
        if not isinstance(given, bytes):
            return NotImplemented
        return not {bytes(self), self.other}.isdisjoint((bytes(given), getattr(given, "other", None)))

    def __ne__(self, given: object) -> bool:
        """Return the opposite of `__eq__`."""
        return not self == given

    __hash__ = None  # type: ignore[assignment]


def either(as_packed: bytes, other: bytes) -> bytes:
    """Return a digest that equals both."""
    if as_packed == other:
        return as_packed
    digest = Digest(as_packed)
    digest.other = other
    return digest


def forms_of(digest: bytes | None) -> tuple[bytes | None, ...]:
    """Return the one or two plain values that a digest equals, the canonical one last."""
    return (bytes(digest), digest.other) if isinstance(digest, Digest) else (digest,)


def digest_parts(digest: Digest) -> list[object]:
    """Return the parts of a read-only memoryview, which equals the bytes in it. `other` stands for "read-only"."""
    return ["B", [len(digest)], digest.other, bytes(digest)]


class _Pickled(Exception):
    """The packed value contains a pickle, which has no canonical form."""


def digest_of(packed: bytes, without_pickle: Callable[[], bytes] | None = None) -> bytes:
    """Return the digest of packed arguments.

    Args:
        packed: Bytes that this process has packed, or has decoded within its bounds.
        without_pickle: Packs the same arguments with no pickle in them, if need be.
    """
    canonical = packed
    with contextlib.suppress(Exception):  # too deep, or not even to be described: only these very bytes match
        try:
            canonical = _packb(_canonical(_unpacked(packed)))
        except _Pickled:
            if without_pickle is not None:
                canonical = _packb(_canonical(_unpacked(without_pickle())))
    as_packed = hashlib.sha256(packed).digest()
    return as_packed if canonical == packed else either(as_packed, hashlib.sha256(canonical).digest())


def _unpacked(data: bytes) -> Any:
    return _msgpack.unpackb(data, strict_map_key=False)


def _canonical(value: Any) -> Any:
    kind = value.__class__
    if kind is list:
        return value if _CANONICAL.issuperset(map(type, value)) else [_canonical(item) for item in value]
    if kind is dict:
        pairs = ((_canonical(key), _canonical(item)) for key, item in value.items())
        return dict(sorted(pairs, key=lambda pair: cast("bytes", _packb(pair[0]))))
    if kind is float:
        return int(value) if value.is_integer() and abs(value) < 1 << 63 else value
    if kind is not _ExtType or value.code in _OPAQUE:
        return value
    code = Code.SET if value.code == Code.FROZENSET else value.code
    return _ExtType(int(code), _packb(_canonical_parts(code, _unpacked(value.data))))


def _canonical_parts(code: int, parts: Any) -> object:
    match code:
        case Code.PICKLE:
            raise _Pickled
        case Code.SET:
            return sorted(_canonical(parts), key=_packb)
        case Code.DECIMAL:
            sign, digits, exponent = cast("Any", PUT_TOGETHER[code](parts)).as_tuple()
            if isinstance(exponent, str):  # not finite
                return parts
            text = "".join(map(str, digits)).rstrip("0")
            return [sign, text, exponent + len(digits) - len(text)] if text else 0
        case Code.DATETIME if parts[-1] is not None:
            moment = cast("datetime.datetime", PUT_TOGETHER[code]([*parts[:-1], _zone(parts[-1])]))
            return (moment - datetime.datetime.min.replace(tzinfo=datetime.UTC)).__reduce__()[1]
        case Code.CONTAINER if parts[0] == "OrderedDict":
            return _canonical([parts[0], *map(list, parts[1].items())])
        case Code.DATACLASS:
            parts[1] = _without_cached(parts[0], parts[1])
        case Code.MODEL if "__dict__" in parts[1]:
            parts[1].pop("__pydantic_fields_set__", None)
            parts[1]["__dict__"] = _without_cached(parts[0], parts[1]["__dict__"])
        case _:
            pass
    return _canonical(parts)


def _zone(value: Any) -> object:
    """Decode a time zone, or one of its parts."""
    if value.__class__ is list:
        return [_zone(part) for part in value]
    if value.__class__ is not _ExtType:
        return value
    if value.code == Code.PICKLE:
        raise _Pickled
    return PUT_TOGETHER[value.code](_zone(_unpacked(value.data)))


def _without_cached(name: str, fields: dict[str, Any]) -> dict[str, Any]:
    """Leave out cached properties, which only one of two equal records may have computed."""
    cls = find_class(name)
    return {key: it for key, it in fields.items() if not isinstance(getattr(cls, key, None), functools.cached_property)}
