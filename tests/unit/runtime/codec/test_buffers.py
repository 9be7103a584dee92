"""Buffers and numpy arrays, inside a frame and out of band."""

# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false, reportUnknownVariableType=false
# pyright: reportUnknownLambdaType=false, reportUnknownParameterType=false, reportAttributeAccessIssue=false

import dataclasses
import functools
import sys
import threading
import uuid
from typing import Any, cast

import numpy as np
import pytest

from ringcast.errors import CodecError
from ringcast.runtime.codec import codec as codec_module
from ringcast.runtime.codec.buffers import OUT_OF_BAND
from ringcast.runtime.codec.codec import Codec
from tests.unit.runtime.codec.samples import Base, Derived, FrozenSlotted, Holder, Slotted, same


@dataclasses.dataclass(frozen=True)
class Remembering(Base):
    @functools.cached_property
    def items(self) -> list[int]:
        return [self.a]


def address(value: Any) -> int:
    return int(np.frombuffer(value, np.uint8).__array_interface__["data"][0])


def test_frozen_records_of_what_cannot_change_are_not_copied(codec: Codec) -> None:
    same_one, other = Base(1), Derived(1, [2])
    assert codec.copy(same_one) == same_one  # that it can travel is found out first
    assert codec.copy(same_one) is same_one
    for value in (other, Remembering(1), Slotted(1), FrozenSlotted(1)):
        for _ in range(2):
            copied: Any = codec.copy(value)
            assert copied is not value
            assert type(copied) is type(value)
    assert cast("Any", codec.copy(other)).b is not other.b
    with pytest.raises(CodecError, match="cannot travel"):
        codec.copy(dataclasses.make_dataclass("Unknown", ["x"], frozen=True)(1))


@pytest.mark.parametrize("length", range(170, 200))  # at one of them, an extension's length is the marker of bytes
def test_a_bytearray_keeps_its_type_beside_extensions_that_hold_bytes(codec: Codec, length: int) -> None:
    marked = uuid.UUID(bytes=b"\xc4" * 16)
    for inner in (marked, (marked, b"a"), (bytearray(length), marked), ((marked,), bytes(length))):
        for value in ((inner, bytearray(1)), (bytearray(1), inner), ((inner,), (inner, [bytearray(1)]), inner)):
            assert repr(codec.unpack(codec.pack(value))) == repr(value)


def test_large_buffers_travel_apart_and_are_copied_only_if_they_can_change(codec: Codec) -> None:
    data, array, raw = b"b" * OUT_OF_BAND, np.arange(OUT_OF_BAND, dtype=np.int64), bytearray(OUT_OF_BAND)
    view = memoryview(array.view(np.uint8).data)
    frame = [1, data, {"k": [data]}, (array, raw), Holder(view), b"small"]
    head, apart = codec.pack_parts(frame)
    assert len(head) < 1000
    assert [part.obj for part in apart[:2]] == [data, data]
    # By address, because a view's owner is not always the object that it was made of.
    assert {address(part) for part in apart[2:]}.isdisjoint({address(raw), address(array)})
    fixed = np.frombuffer(data, "u1")
    assert [address(part) for part in codec.pack_parts([fixed, memoryview(data)])[1]] == [address(data)] * 2
    frozen = np.zeros(OUT_OF_BAND)
    earlier_view = frozen[:]
    frozen.flags.writeable = False
    [copy] = codec.pack_parts([frozen])[1]
    earlier_view[0] = 1
    assert not any(copy)
    received: list[Any] = [data, data, bytearray(apart[2]), bytearray(apart[3]), bytearray(apart[4])]
    back = codec.unpack_parts(head, received)
    assert back[1] is data
    assert back[2]["k"][0] is data
    assert address(back[3][0]) == address(received[3])
    assert back[3][0].flags.writeable
    np.testing.assert_array_equal(back[3][0], array)
    assert back[3][1] is received[2]
    assert back[4].file == view
    assert address(back[4].file) == address(received[4])
    assert not back[4].file.readonly
    assert back[5] == b"small"


def test_buffers_that_are_other_than_they_were_are_converted(codec: Codec) -> None:
    data, raw, array = b"b" * OUT_OF_BAND, bytearray(b"r" * OUT_OF_BAND), np.zeros(OUT_OF_BAND, np.uint8)
    frozen = memoryview(data)
    head, apart = codec.pack_parts([data, raw, array, frozen])
    everything = bytearray().join(apart)
    parts = [memoryview(everything)[i * OUT_OF_BAND : (i + 1) * OUT_OF_BAND] for i in range(4)]
    back = codec.unpack_parts(head, [data, *parts[1:]])
    assert same(back[:2], [data, raw])
    assert back[2].flags.writeable
    assert back[3].readonly
    back = codec.unpack_parts(head, [bytes(part) for part in apart])
    assert same(back[:2], [data, raw])
    assert back[2].flags.writeable


def test_small_frames_have_no_parts(codec: Codec) -> None:
    for frame in ([1, "x", {"a": b"1"}, (2,), [b"3"], 4j], {"not": "a list"}, [np.zeros(3)]):
        _, apart = codec.pack_parts(frame)
        assert apart == []


def test_parts_are_found_deep_inside_too(codec: Codec) -> None:
    frame = [1, [[[b"b" * OUT_OF_BAND]]], "\ud800"]
    head, apart = codec.pack_parts(frame)
    assert len(apart) == 1
    assert same(codec.unpack_parts(head, apart), frame)


def test_a_refusal_while_buffers_are_apart_names_the_place(codec: Codec) -> None:
    with pytest.raises(CodecError) as caught:
        codec.pack_parts([b"b" * OUT_OF_BAND, [threading.Lock()]])
    assert caught.value.path == "frame[1][0]"
    assert codec.pack_parts([b"b" * OUT_OF_BAND])[1]
    assert codec.pack(b"b" * OUT_OF_BAND)[0] == 0xC6


@pytest.mark.parametrize(
    "array",
    [
        np.array(5),
        np.zeros((0, 3)),
        np.arange(6).reshape(2, 3),
        np.asfortranarray(np.arange(6).reshape(2, 3)),
        np.arange(20).reshape(4, 5)[::2, ::-1],
        np.array(["2024-01-01", "NaT"], "M8[D]"),
        np.array([(1, 2.5)], np.dtype([("a", "i4"), ("b", "f8")], align=True)),
        np.array(["ab", "c"]),
        np.array([1 + 2j, 3], ">c8"),
        np.array(["", ""], "S0"),
        np.ones(OUT_OF_BAND)[::2],
    ],
)
def test_arrays_keep_shape_order_and_type(codec: Codec, array: Any) -> None:
    head, apart = codec.pack_parts([array])
    for back in (codec.unpack(codec.pack(array)), codec.unpack_parts(head, [bytearray(p) for p in apart])[0]):
        assert type(back) is np.ndarray
        assert back.dtype == array.dtype
        assert back.shape == array.shape
        assert back.flags.f_contiguous or not array.flags.f_contiguous
        assert back.flags.writeable
        np.testing.assert_array_equal(back, array)


@pytest.mark.parametrize(
    "view",
    [
        np.arange(6, dtype=np.int32).reshape(2, 3).data,
        np.arange(6, dtype=np.int32).data,
        memoryview(b"abcdef")[::2],
        memoryview(b"abcd").cast("I", []),
    ],
)
def test_views_keep_format_and_shape(codec: Codec, view: memoryview) -> None:
    back = codec.unpack(codec.pack([view]))[0]
    assert (back.format, back.shape, back.tolist()) == (view.format, view.shape, view.tolist())
    assert back.readonly == view.readonly


def test_numpy_is_asked_for_only_when_its_values_come(codec: Codec, monkeypatch: pytest.MonkeyPatch) -> None:
    data = codec.pack(np.zeros(2))
    monkeypatch.setitem(sys.modules, "numpy", None)
    with pytest.raises(CodecError, match="numpy is not installed"):
        codec.unpack(data)


def test_packers_do_not_keep_huge_buffers(codec: Codec, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(codec_module, "_PACKER_BUFFER_MAX", 1000)
    value = [bytes(2000), (bytes(2000),)]
    for _ in range(2):
        assert codec.unpack(codec.pack(value)) == value
