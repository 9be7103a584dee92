"""Recognises a retry whose arguments have gained fields or parameters since the first call, by a deployment.

An idempotency key may only be used again with the same arguments. But if a deployment adds a field with a default to a
dataclass, an honest retry has other bytes than the first call.

Only a digest of the first call is retained, and it does not say which fields there were. So this module guesses: it
encodes the retry's arguments again without some of the fields that have their default, until a digest matches or the
allowance is used up. A *record* is a dataclass, a struct, a model or a named tuple.

Rejected: leaving defaults out of the digest. After a default has changed, an honest retry would be refused, and a call
with the new default would get the stored reply of one with the old.
"""

import contextlib
import itertools
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import msgpack

from ....actors.signatures import signature
from ...codec.digests import digest_of
from ...codec.extensions import Code

if TYPE_CHECKING:
    from ...codec.codec import Codec
    from .envelope import Envelope

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

TRIES_MAX = 256
"""The most variants of one call's arguments that are encoded."""

BYTES_MAX = 256 << 10
"""The greatest total size of those variants."""

_HANDLER = ""
"""The `ArgumentField.owner` of the handler's own parameters."""

_RECORDS = (Code.DATACLASS, Code.STRUCT, Code.MODEL, Code.NAMEDTUPLE)
_CONTAINERS = (Code.TUPLE, Code.SET, Code.FROZENSET, Code.CONTAINER)


class ArgumentField(NamedTuple):
    """A field of a record in the arguments, or a parameter of the handler.

    Attributes:
        owner: The name of the record's class, or `_HANDLER`.
        name: The field's name; for a named tuple or a positional argument, its position.
    """

    owner: str
    name: str | int


def is_retry(first: bytes, envelope: Envelope, codec: Codec) -> bool:
    """Return whether a call, without some arguments and fields that have their defaults, has the digest `first`."""
    with contextlib.suppress(Exception):  # such as arguments that are nested too deeply to decode
        packed = codec.pack([list(envelope.args), envelope.kwargs or {}])
        tries = min(TRIES_MAX, BYTES_MAX // len(packed))
        if tries < 2:
            return False

        # Up to half of the tries find out which fields have their default: those whose removal changes nothing.
        fields = _fields_in(packed)[-(tries // 2) :]
        own_digest = digest_of(packed)
        defaults = [field for field in fields if _decodes_to(_without(packed, [field]), own_digest, codec)]
        defaults += _default_parameters(envelope, codec)

        # The others guess which of them are new.
        guesses = itertools.islice(_guesses(defaults), tries - len(fields))
        return any(digest_of(_without(packed, guess)) == first for guess in guesses)
    return False


def _decodes_to(packed: bytes, digest: bytes, codec: Codec) -> bool:
    """Return whether encoded arguments have this digest once decoding has filled their gaps with defaults."""
    with contextlib.suppress(Exception):  # a field has no default, or its factory raises
        return codec.digest(codec.unpack(packed)) == digest
    return False


def _default_parameters(envelope: Envelope, codec: Codec) -> Iterator[ArgumentField]:
    """Yield the handler's parameters for which the call passes the default; a position only if all later ones do."""
    function = envelope.message.function
    args = envelope.args
    assert function is not None, "the actor's node has its class"
    parameters = dict(list(signature(function).parameters.items())[1:])  # without `self`

    def is_default(name: str, value: object) -> bool:
        with contextlib.suppress(Exception):  # no such parameter, or its default cannot be encoded
            default = parameters[name].default
            return default is not parameters[name].empty and codec.digest([default]) == codec.digest([value])
        return False

    are_default = [is_default(name, value) for name, value in zip(parameters, args, strict=False)]
    if len(are_default) == len(args):
        for position in range(len(args)):
            if all(are_default[position:]):
                yield ArgumentField(_HANDLER, position)
    for name, value in (envelope.kwargs or {}).items():
        if is_default(name, value):
            yield ArgumentField(_HANDLER, name)


def _guesses(fields: list[ArgumentField]) -> Iterator[Collection[ArgumentField]]:
    """Yield sets of fields that may be new. Two strategies alternate: the last fields of each class, and any few."""
    alternating = itertools.chain.from_iterable(itertools.zip_longest(_last_of_each_class(fields), _any_few(fields)))
    return filter(None, alternating)  # drops the empty set, and the padding of the shorter strategy


def _last_of_each_class(fields: list[ArgumentField]) -> Iterator[list[ArgumentField]]:
    """Yield each way to take some number of fields, or none, from the end of each class."""
    by_owner: dict[str, list[ArgumentField]] = {}
    for field in fields:
        by_owner.setdefault(field.owner, []).append(field)
    classes = list(by_owner.values())
    for counts in itertools.product(*(range(len(own) + 1) for own in classes)):
        guess: list[ArgumentField] = []
        for own, count in zip(classes, counts, strict=True):
            guess += own[len(own) - count :]
        yield guess


def _any_few(fields: list[ArgumentField]) -> Iterator[tuple[ArgumentField, ...]]:
    """Yield all sets of fields, the smallest first."""
    for size in range(1, len(fields) + 1):
        yield from itertools.combinations(fields, size)


def _fields_in(packed: bytes) -> list[ArgumentField]:
    """Return the fields of all records in encoded arguments, each once."""
    found: dict[ArgumentField, None] = {}
    _reencode(packed, (), found)
    return list(found)


def _without(packed: bytes, left_out: Collection[ArgumentField]) -> bytes:
    """Return encoded arguments without some fields and parameters."""
    return _reencode(packed, left_out, {})


def _reencode(packed: bytes, left_out: Collection[ArgumentField], found: dict[ArgumentField, None]) -> bytes:
    """Return encoded arguments without the fields `left_out`, and add all fields of their records to `found`.

    It works on the msgpack structure, so no record is instantiated.
    """

    def reencode_extension(code: int, data: bytes) -> object:
        if code in _RECORDS or code in _CONTAINERS:
            parts = _msgpack.unpackb(data, ext_hook=reencode_extension, strict_map_key=False)
            if code in _RECORDS:
                owner = parts[0]
                container, index = _locate_fields(code, parts)
                values = container[index]
                names = range(len(values)) if code == Code.NAMEDTUPLE else values
                found.update({ArgumentField(owner, name): None for name in names})
                container[index] = _remaining(owner, values, left_out)
            data = _msgpack.packb(parts)
        return _msgpack.ExtType(code, data)

    args_and_kwargs = _msgpack.unpackb(packed, ext_hook=reencode_extension, strict_map_key=False)
    return cast("bytes", _msgpack.packb([_remaining(_HANDLER, values, left_out) for values in args_and_kwargs]))


def _locate_fields(code: int, parts: list[Any]) -> tuple[Any, str | int]:
    """Return the container and the index at which an encoded record, ``[class name, content]``, has its fields."""
    if code == Code.NAMEDTUPLE:
        return parts[1], 0
    if code == Code.MODEL:
        return parts[1], "__dict__"
    return parts, 1


def _remaining(owner: str, values: Any, left_out: Collection[ArgumentField]) -> Any:
    """Return the values of one owner's fields without those that are left out. A list is cut at the first of them."""
    if isinstance(values, dict):
        by_name = cast("dict[str, Any]", values)
        return {name: value for name, value in by_name.items() if (owner, name) not in left_out}
    positions = [field.name for field in left_out if field.owner == owner and isinstance(field.name, int)]
    return values[: min(positions, default=None)]
