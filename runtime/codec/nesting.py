"""Limits on nesting. The sender applies the receiver's limits, so that whatever is packed can be unpacked."""

from typing import Any, cast

import msgpack

from ringcast.errors import CodecError

from ...discovery.messages.msgpack_check import check_msgpack
from .explain import TOO_DEEP
from .large_parts import is_few_large_parts

MAX_DEPTH = 100
"""Maximum nesting of extensions. Each level uses stack at both ends: 40 kB in msgpack's decoder."""

NESTED_FACTOR, NESTED_BYTES = 8, 1 << 20
"""Nested extension payloads may total `NESTED_FACTOR` times the outermost payload, plus `NESTED_BYTES`."""

_EMPTY_DICT = 0x80
_EMPTY_LIST = 0x90


def check_levels(data: bytes) -> None:
    """Raise `CodecError` if msgpack cannot read its own output. It packs an empty container one level too deep."""
    if not is_few_large_parts(data) and (_EMPTY_LIST in data or _EMPTY_DICT in data):
        try:
            check_msgpack(data)
        except ValueError:
            raise CodecError(TOO_DEEP) from None


def check_nested_bytes(payload: bytes) -> None:
    """Raise `CodecError` if decoding an outermost extension would hold too many bytes of nested payloads at once."""
    waiting = [(payload, len(payload) * NESTED_FACTOR + NESTED_BYTES)]
    while waiting:
        data, allowed = waiting.pop()
        if len(data) > allowed:
            raise CodecError(TOO_DEEP)
        if len(data) * MAX_DEPTH > allowed:
            waiting += [(inner, allowed - len(data)) for inner in _payloads_in(data)]


def _payloads_in(data: bytes) -> list[bytes]:
    payloads: list[bytes] = []

    def collect(code: int, payload: bytes) -> None:
        payloads.append(payload)

    cast("Any", msgpack).unpackb(data, ext_hook=collect, strict_map_key=False)
    return payloads
