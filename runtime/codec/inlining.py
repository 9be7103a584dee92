"""Puts the out-of-band buffers of a packed frame back into it, without decoding its values.

A decoder accepts plain bytes wherever a reference to a buffer may stand. Two things need that. An `Undecoded` value is
forwarded as the bytes that were received, which must not refer to buffers that the next node never gets. And a spec
holds an actor's arguments as one packed value.

msgpack would copy a buffer twice for each extension around it. So it packs only the rest, in which random markers stand
for what is to be filled in.
"""

import os
import struct
from collections.abc import Sequence
from typing import Any, cast

import msgpack

from ringcast.errors import CodecError

from ...discovery.messages.msgpack_check import check_msgpack
from .explain import TOO_DEEP, without_data
from .extensions import Code
from .nesting import MAX_DEPTH

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

Layout = list[bytes | int]
"""Packed data in pieces. A number stands for the content of that buffer."""

BYTES_HEAD = struct.Struct("!BI")
BIN_32 = 0xC6
"""The marker of bytes whose length takes four bytes."""

_EXTENSION_HEAD = struct.Struct("!BIb")
_EXT_32 = 0xC9
_REFERENCES = (Code.APART, Code.BARE_APART)


def with_buffers_inlined(head: bytes, buffers: Sequence[bytes]) -> bytes:
    """Return the output of `Codec.pack_parts` as one packed frame. Raise `CodecError` if `head` is malformed."""
    layout = inlined_layout(head, [len(buffer) for buffer in buffers])
    return b"".join(buffers[piece] if isinstance(piece, int) else piece for piece in layout)


def inlined_layout(head: bytes, sizes: Sequence[int]) -> Layout:
    """Return the pieces of `with_buffers_inlined` for buffers of these sizes, and raise as it does."""
    # Each buffer can be used once, so a short head cannot expand to many copies of one.
    unused = dict(enumerate(sizes))
    marker = _msgpack.ExtType(0, os.urandom(16))
    packed_marker: bytes = _msgpack.packb(marker)

    def mark(_: object) -> object:
        return marker

    def lay_out(depth: int, data: bytes) -> Layout:
        if depth > MAX_DEPTH:
            raise CodecError(TOO_DEEP)
        fillings: list[Layout] = []  # for the markers, in their order

        def replace(code: int, payload: bytes) -> object:
            if code in _REFERENCES:
                number = _msgpack.unpackb(payload)
                fillings.append([BYTES_HEAD.pack(BIN_32, unused.pop(number)), int(number)])
            else:
                may_refer = unused and any(reference in payload for reference in _REFERENCES)
                inner: Layout = lay_out(depth + 1, payload) if may_refer else [payload]
                if len(inner) == 1:
                    return _msgpack.ExtType(code, payload)
                fillings.append([_EXTENSION_HEAD.pack(_EXT_32, size_of_layout(inner, sizes), code), *inner])
            return object()  # each is a different key, if it stands in a dict

        check_msgpack(data)
        # Unlike `unpackb`, an Unpacker keeps its state off the C stack, which deep nesting would overflow.
        unpacker = _msgpack.Unpacker(ext_hook=replace, strict_map_key=False, max_buffer_size=len(data))
        unpacker.feed(data)
        marked = cast("bytes", _msgpack.packb(unpacker.unpack(), default=mark))
        first, *rest = marked.split(packed_marker)
        layout: Layout = [first]
        for filling, after in zip(fillings, rest, strict=True):
            layout += *filling, after
        return layout

    try:
        return lay_out(0, head)
    except (KeyError, TypeError, ValueError, struct.error, _msgpack.UnpackException) as error:
        raise CodecError(f"the value cannot be packed as a whole: {without_data(error)}") from error


def size_of_layout(layout: Layout, sizes: Sequence[int]) -> int:
    """Return how many bytes a layout stands for."""
    return sum(sizes[piece] if isinstance(piece, int) else len(piece) for piece in layout)
