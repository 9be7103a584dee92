"""Lists of records in one extension give the same values as single records, and reach only peers that read them."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from unittest import mock

import msgspec
import pytest

from ringcast import Actor, CodecError, handler, submit
from ringcast.discovery.msgpack_check import EXPANSION
from ringcast.runtime.codec.buffers import OUT_OF_BAND
from ringcast.runtime.codec.extensions import Code
from ringcast.runtime.codec.record_lists import HELLO_KEY, SHORTEST, CompactFrame, put_together_records
from ringcast.runtime.links.hello import Handshake
from tests.unit.runtime.codec.test_bounds import CLIENTS, ext, make_codec, peak_memory
from tests.unit.runtime.places import REMOTE, a_place


@dataclass
class Plain:
    a: Any
    b: Any = field(default_factory=list[int])


@dataclass(frozen=True, slots=True)
class Slotted:
    a: Any
    b: Any = 0


@dataclass(frozen=True)
class Single:
    a: Any


class Pair(NamedTuple):
    a: Any
    b: Any = 0


class Struct(msgspec.Struct):
    a: Any
    b: Any = 0


@dataclass
class Failure(Exception):
    a: Any


DECODE = "ringcast.runtime.codec.decoder.put_together_records"
CLASSES = {Plain: Code.DATACLASS, Slotted: Code.DATACLASS, Pair: Code.NAMEDTUPLE, Struct: Code.STRUCT}
VALUES: list[Any] = [None, 1 << 70, 0.5, "text", b"bytes", (1, [2]), {(1,): {2}}, Plain(Pair(1))] * 2


def packed(cls: type, code: int, names: Any, values: Any, padding: Any = None) -> bytes:
    padding = " " * 4 * len(values) if padding is None else padding
    return ext(Code.RECORDS, [f"{cls.__module__}:{cls.__name__}", [int(code), names, values, padding]])


@pytest.mark.parametrize("cls", [*CLASSES, Single])
@pytest.mark.parametrize("odd", [0, bytearray(b"a"), "\ud800", bytes(OUT_OF_BAND)], ids=lambda odd: type(odd).__name__)
def test_values_survive_and_expand_to_the_released_format(cls: Any, odd: object) -> None:
    codec, records = make_codec(), [cls(value) for value in (*VALUES, odd)]
    frame = [1, ("key",), [[records], {"again": records}]]
    head, apart = codec.pack_compact(frame, [records])
    assert isinstance(head, CompactFrame)
    assert repr(codec.unpack_parts(head, apart)) == repr(frame)
    assert head.expanded() == codec.pack_parts(frame)[0]
    assert repr(codec.copy(records)) == repr(records)


def test_irregular_lists_are_packed_record_by_record() -> None:
    codec, more, other = make_codec(), Plain(1), Plain(1)
    vars(more)["c"] = vars(other)["c"] = vars(other).pop("b")
    lists: list[list[object]] = [[*[Plain(0)] * SHORTEST, last] for last in (more, other, Slotted(1), None)]
    for records in (*lists, [Failure(1)] * SHORTEST, [object.__new__(Slotted)] * SHORTEST):
        assert codec.pack_compact([records]) == codec.pack_parts([records])


def test_an_error_names_the_record() -> None:
    with pytest.raises(CodecError, match=r"frame\[0\]\[16\]\.a"):
        make_codec().pack_compact([[Plain(value) for value in (*VALUES, object())]])


@pytest.mark.parametrize("cls", CLASSES)
def test_the_senders_class_may_have_other_fields(cls: Any) -> None:
    codec, code = make_codec(), CLASSES[cls]
    assert codec.unpack(packed(cls, code, ["a"], [1, 2])) == [cls(1), cls(2)]
    assert codec.unpack(packed(cls, code, ["a", "b", "c"], [1, 2, 3, 4, 5, 6])) == [cls(1, 2), cls(4, 5)]


def test_malformed_lists_are_refused() -> None:
    for data in (
        packed(Single, Code.DATACLASS, [], []),
        packed(Single, Code.DATACLASS, ["a"], []),
        packed(Single, Code.DATACLASS, [1], [1]),
        packed(Single, Code.DATACLASS, ["b"], [1]),
        packed(Single, Code.DATACLASS, ["a"], range(9)),
        packed(Single, Code.DATACLASS, ["a"], [1], ""),
        packed(Single, Code.DATACLASS, ["a"], [1], range(9)),
        packed(Plain, Code.DATACLASS, ["a", "b"], [1, 2, 3]),
        packed(Single, Code.NAMEDTUPLE, ["a"], [1]),
        packed(Single, Code.MODEL, ["a"], [1]),
        packed(asyncio.Event, Code.DATACLASS, ["a"], [1]),
    ):
        with pytest.raises(CodecError):
            make_codec().unpack(data)


def test_clients_and_stored_state_cannot_use_the_extension() -> None:
    for unpack in (make_codec(CLIENTS).unpack, make_codec().unpack_stored):
        with pytest.raises(CodecError, match="only in the messages of members"):
            unpack(packed(Single, Code.DATACLASS, ["a"], [1]))


def test_the_smallest_records_stay_within_the_memory_bound() -> None:
    codec, data = make_codec(), packed(Single, Code.DATACLASS, ["a"], [dict[int, int]()] * 5000)
    assert peak_memory(lambda: codec.unpack(data)) < EXPANSION * len(data)


class Mirror(Actor):
    @handler(read_only=True)
    async def echo(self, records: list[Plain]) -> list[Plain]:
        return records


@pytest.mark.parametrize("count", [SHORTEST, 5000], ids=["small", "large"])
async def test_a_packed_call_is_rewritten_for_an_older_peer(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    records, hello = [Plain(number) for number in range(count)], Handshake.hello

    def older_hello(*args: Any) -> dict[str, Any]:
        return {key: value for key, value in hello(*args).items() if key != HELLO_KEY}

    async with a_place(REMOTE) as place:
        mirror, link = place.node.ref(Mirror, 0), place.node._parts.peers.link(place.owner.id)
        assert await mirror.echo([]) == []
        with mock.patch(DECODE, wraps=put_together_records) as decode:
            assert await mirror.echo(records) == records
        assert decode.call_count == 2
        assert link.connection is not None
        link.down(link.connection, "the peer is downgraded")
        assert isinstance(link.pack_parts([records])[0], CompactFrame)
        monkeypatch.setattr(Handshake, "hello", older_hello)
        monkeypatch.delattr(DECODE)
        assert await submit(mirror.echo, records) == records
        assert await mirror.echo(records) == records


class Doubled(Pair):
    __slots__ = ()

    def __getattribute__(self, name: str) -> Any:
        return 2 * self[0] if name == "a" else super().__getattribute__(name)


def test_a_named_tuple_is_sent_as_its_items_even_if_an_attribute_differs() -> None:
    records = [Doubled(1)] * SHORTEST
    assert make_codec().copy(records) == records


def test_inline_lists_are_compact_and_their_errors_name_the_record() -> None:
    codec, records = make_codec(), [Plain(value) for value in VALUES]
    assert codec.pack_lists([1, records, VALUES]) == codec.pack_compact([1, records, VALUES])[0]
    assert type(codec.pack_lists([VALUES])) is bytes
    with pytest.raises(CodecError, match=r"frame\[0\]\[16\]\.a"):
        codec.pack_lists([[*records, Plain(object())]])
