"""A malformed frame is refused when its buffers are put back. test_new_handlers.py forwards well-formed ones."""

from __future__ import annotations

from typing import Any, cast

import msgpack
import pytest

from ringcast import CodecError
from ringcast.runtime.codec.extensions import Code
from ringcast.runtime.codec.inlining import with_buffers_inlined
from ringcast.runtime.codec.nesting import MAX_DEPTH

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations


def extension(code: Code, parts: object) -> object:
    return _msgpack.ExtType(int(code), _msgpack.packb(parts))


@pytest.mark.parametrize("numbers", [[1], [-1], [0, 0], [[0]]])
def test_a_buffer_must_exist_and_is_used_once(numbers: list[object]) -> None:
    head = _msgpack.packb([extension(Code.APART, number) for number in numbers])
    with pytest.raises(CodecError):
        with_buffers_inlined(head, [b"buffer"])


def test_nesting_is_limited() -> None:
    value = extension(Code.APART, 0)
    for _ in range(MAX_DEPTH + 1):
        value = extension(Code.TUPLE, [value])
    with pytest.raises(CodecError, match="deep"):
        with_buffers_inlined(_msgpack.packb([value]), [b"buffer"])
