"""Puts the out-of-band buffers of a packed frame back into it, without decoding its values.

An `Undecoded` value is forwarded as the bytes that were received. Those must not refer to the buffers of a frame that
the next node never gets. A decoder accepts plain bytes wherever such a reference may stand.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, cast

import msgpack

from ringcast.errors import CodecError

from ...discovery.messages.msgpack_check import check_msgpack
from .explain import TOO_DEEP, without_data
from .extensions import Code
from .nesting import MAX_DEPTH

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations


def with_buffers_inlined(head: bytes, buffers: Sequence[bytes]) -> bytes:
    """Return the output of `Codec.pack_parts` as one packed frame.

    Raises:
        CodecError: If `head` is malformed.
    """
    # Each buffer can be used once, so a short head cannot expand to many copies of one.
    unused = dict(enumerate(buffers))

    def repack(depth: int, data: bytes) -> bytes:
        if depth > MAX_DEPTH:
            raise CodecError(TOO_DEEP)
        check_msgpack(data)
        # Unlike `unpackb`, an Unpacker keeps its state off the C stack, which deep nesting would overflow.
        unpacker = _msgpack.Unpacker(ext_hook=partial(inline, depth), strict_map_key=False, max_buffer_size=len(data))
        unpacker.feed(data)
        return cast("bytes", _msgpack.packb(unpacker.unpack()))

    def inline(depth: int, code: int, payload: bytes) -> object:
        if code in (Code.APART, Code.BARE_APART):
            return bytes(unused.pop(_msgpack.unpackb(payload)))
        return _msgpack.ExtType(code, repack(depth + 1, payload) if unused else payload)

    try:
        return repack(0, head)
    except (KeyError, TypeError, ValueError, _msgpack.UnpackException) as error:
        raise CodecError(f"the received bytes are not a packed value: {without_data(error)}") from error
