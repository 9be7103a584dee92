"""Recognises a retry whose arguments have gained fields or parameters since the first call, by a release.

Only a digest of the first call is kept, and it does not say which fields there were. So the arguments of the retry are
packed again without some of those that have their default, until a digest matches or the allowance is used up.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any, cast

import msgpack

from ....actors.signatures import signature
from ...codec.digests import digest_of
from ...codec.extensions import Code

if TYPE_CHECKING:
    from ...codec.codec import Codec
    from .envelope import Envelope

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

TRIES_MAX, BYTES_MAX = 256, 256 << 10
"""The most variants of one call's arguments that are packed, and their total size."""

Field = tuple[str, str | int]
"""A record's class name, or "" for the handler, and the name or position of a field or parameter."""

_RECORDS = (Code.DATACLASS, Code.STRUCT, Code.MODEL, Code.NAMEDTUPLE)
_CONTAINERS = (Code.TUPLE, Code.SET, Code.FROZENSET, Code.CONTAINER)


def is_retry(first: bytes, envelope: Envelope, codec: Codec) -> bool:
    """Return whether a call, without some arguments and fields that have their defaults, has the digest `first`."""
    with contextlib.suppress(Exception):  # such as arguments that are too deep to take apart
        packed = codec.pack([list(envelope.args), envelope.kwargs or {}])
        tries = min(TRIES_MAX, BYTES_MAX // len(packed))
        if tries < 2:
            return False
        found: dict[Field, None] = {}
        _without(packed, (), found)
        own, fields = digest_of(packed), list(found)[-(tries // 2) :]
        defaults = [field for field in fields if _is_restored(_without(packed, [field], {}), own, codec)]
        choices = _choices(defaults + list(_default_parameters(envelope, codec)))
        return any(
            digest_of(_without(packed, one, {})) == first for one in itertools.islice(choices, tries - len(fields))
        )
    return False


def _is_restored(packed: bytes, digest: bytes, codec: Codec) -> bool:
    """Return whether the defaults of what is left out of packed arguments give them the digest again."""
    with contextlib.suppress(Exception):  # a field has no default, or its factory raises
        return codec.digest(codec.unpack(packed)) == digest
    return False


def _default_parameters(envelope: Envelope, codec: Codec) -> Iterator[Field]:
    """Yield the parameters for which the call passes the default; a position only if all later ones do too."""
    function, args = envelope.message.function, envelope.args
    assert function is not None, "the actor's node has its class"
    parameters = dict(list(signature(function).parameters.items())[1:])

    def is_default(name: str, value: object) -> bool:
        with contextlib.suppress(Exception):  # no such parameter, or its default cannot be packed
            default = parameters[name].default
            return default is not parameters[name].empty and codec.digest([default]) == codec.digest([value])
        return False

    are_default = [is_default(name, value) for name, value in zip(parameters, args, strict=False)]
    if len(are_default) == len(args):
        yield from (("", position) for position in range(len(args)) if all(are_default[position:]))
    yield from (("", name) for name, value in (envelope.kwargs or {}).items() if is_default(name, value))


def _choices(fields: list[Field]) -> Iterator[Collection[Field]]:
    """Yield sets of fields that may be new, by turns the last ones of each class and any few."""
    owners = [[field for field in fields if field[0] == name] for name in dict.fromkeys(name for name, _ in fields)]
    counts = itertools.product(*(range(len(own) + 1) for own in owners))
    last = ([field for own, n in zip(owners, count, strict=True) for field in own[len(own) - n :]] for count in counts)
    few = (one for size in range(len(fields)) for one in itertools.combinations(fields, size + 1))
    return filter(None, itertools.chain.from_iterable(itertools.zip_longest(last, few)))


def _without(packed: bytes, left_out: Collection[Field], found: dict[Field, None]) -> bytes:
    """Return packed arguments without some fields, and add all fields of their records to `found`."""

    def rest(owner: str, fields: Any) -> Any:
        if isinstance(fields, dict):
            return {name: it for name, it in cast("dict[str, Any]", fields).items() if (owner, name) not in left_out}
        return fields[: min((at for name, at in left_out if name == owner and isinstance(at, int)), default=None)]

    def extension(code: int, data: bytes) -> object:
        if code in _RECORDS or code in _CONTAINERS:
            parts = _msgpack.unpackb(data, ext_hook=extension, strict_map_key=False)
            if code in _RECORDS:
                is_tuple = code == Code.NAMEDTUPLE
                holder, at = (parts[1], 0) if is_tuple else (parts[1], "__dict__") if code == Code.MODEL else (parts, 1)
                found.update({(parts[0], name): None for name in (range(len(holder[at])) if is_tuple else holder[at])})
                holder[at] = rest(parts[0], holder[at])
            data = _msgpack.packb(parts)
        return _msgpack.ExtType(code, data)

    arguments = _msgpack.unpackb(packed, ext_hook=extension, strict_map_key=False)
    return cast("bytes", _msgpack.packb([rest("", part) for part in arguments]))
