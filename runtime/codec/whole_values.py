"""Notices that a thread has resized a list while it was packed.

msgpack writes a list's length, and then as many items as it finds. Packing a record among them runs Python code, during
which another thread may add or remove items. The result is then shorter or longer than one value, and nothing could
read it again. A message like that fails one call, but a stored state would be lost. So the store's codec checks.

On free-threaded Python, the same can happen to a list of plain values, or to a dict.
"""

from typing import Any, cast

import msgpack

from ringcast.errors import CodecError

from .large_parts import is_few_large_parts

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

_REUSED_BYTES = 4096
"""The most bytes for which one reader is used again. A reader keeps the largest buffer that it ever needed."""


class WholeValueCheck:
    """Checks the output of one codec's packers."""

    __slots__ = ("_reused_reader",)

    def __init__(self) -> None:
        self._reused_reader = _reader(_REUSED_BYTES)

    def checked(self, data: bytes) -> bytes:
        """Return `data`, or raise `CodecError` unless it is exactly one value."""
        if len(data) <= _REUSED_BYTES:
            reader = self._reused_reader
        elif is_few_large_parts(data):
            return data
        else:
            reader = _reader(len(data))
        end = reader.tell() + len(data)
        reader.feed(data)
        try:
            reader.skip()
            is_whole = reader.tell() == end
        except _msgpack.OutOfData:
            is_whole = False
        except _msgpack.StackError:  # the codec's own check of the depth gives the better reason
            self._reused_reader = _reader(_REUSED_BYTES)
            return data
        if not is_whole:
            self._reused_reader = _reader(_REUSED_BYTES)  # it has stopped in the middle of these bytes
            raise CodecError("a thread has changed a list while it was being serialized: pass a copy")
        return data


def _reader(size: int) -> Any:
    return _msgpack.Unpacker(max_buffer_size=size, read_size=size)
