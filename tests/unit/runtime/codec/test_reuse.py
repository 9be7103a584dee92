"""However a state is changed, packing it with its kept records gives the bytes of the plain codec."""

from __future__ import annotations

import asyncio
import enum
import gc
import random
import sys
import uuid
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, NamedTuple, cast
from unittest import mock

import msgspec
import numpy
import pydantic
import pytest

from ringcast import CodecError, DurableActor, register
from ringcast.interpreter import memory
from ringcast.runtime.codec import codec as codec_module
from ringcast.runtime.codec.codec import Codec
from ringcast.runtime.codec.decoded_records import ReusingDecoder
from ringcast.runtime.codec.reuse import KeptRecords, ReusingCodec
from ringcast.runtime.durable.turn import encoding_cache
from ringcast.testing import cluster, simulated


class Colour(enum.StrEnum):
    A = "a"
    B = "b"


@dataclass
class Plain:
    a: Any = 1
    b: Any = 1


@dataclass(slots=True)
class Slotted:
    a: Any = 1
    b: Any = 1


@dataclass(frozen=True)
class Frozen:
    a: Any = 1
    b: Any = 1


class Pair(NamedTuple):
    a: Any = 1
    b: Any = 1


class Struct(msgspec.Struct):
    a: Any = 1
    b: Any = 1


class Uncollected(msgspec.Struct, gc=False):
    a: Any = 1
    b: Any = 1


class Model(pydantic.BaseModel, extra="allow"):
    a: Any = 1
    b: Any = 1
    _note: Any = pydantic.PrivateAttr(default=1)


class Simple(pydantic.BaseModel):
    a: Any = 1
    b: Any = 1


RECORDS: list[Any] = [Plain, Slotted, Frozen, Pair, Struct, Uncollected, Model, Simple]
ALIKE: list[object] = [1, True, 1.0, Decimal(1), Decimal("1.0"), 0.0, -0.0, "a", Colour.A, "b", None]
"""Values of which several are equal, and yet are packed differently."""


def new_codec() -> Codec:
    return Codec(allow_pickle=False, ref_type=asyncio.Lock, ref_to_wire=list, ref_from_wire=list, is_for_store=True)


def value(rng: random.Random, levels: int) -> Any:
    if not levels or rng.random() < 0.25:
        if rng.random() < 0.04:
            return rng.choice([numpy.zeros(2), bytearray(2), deque([1]), "\ud800", "x" * 3000])
        return rng.choice([*ALIKE, b"\xc4", uuid.UUID(int=5), datetime(2020, 1, 1, tzinfo=UTC)])
    parts = [value(rng, levels - 1) for _ in range(rng.randrange(3))]
    if rng.random() < 0.6:
        return rng.choice(RECORDS)(**dict(zip("ab", parts, strict=False)))
    return rng.choice([parts, tuple(parts), dict(zip(rng.sample(ALIKE, 2), parts, strict=False)), {rng.choice(ALIKE)}])


def parts_of(one: Any) -> Iterator[Any]:
    """Yield the objects in a value that could change, with the dicts and sets in which records keep their fields."""
    inner: list[Any] = []
    if isinstance(one, pydantic.BaseModel):
        inner = [vars(one), one.__pydantic_fields_set__, one.__pydantic_extra__, one.__pydantic_private__]
    elif isinstance(one, Plain | Frozen):
        inner = [vars(one)]
    elif isinstance(one, Slotted | msgspec.Struct):
        inner = [getattr(one, name, None) for name in "ab"]
    elif isinstance(one, dict):
        inner = list(one.values())  # pyright: ignore
    elif isinstance(one, list | tuple | deque):
        inner = list(one)  # pyright: ignore
    elif not isinstance(one, set | bytearray | numpy.ndarray):
        return
    yield one
    for part in inner:
        yield from parts_of(part)


def change(rng: random.Random, state: list[Any]) -> None:
    parts: list[Any] = list(parts_of(state))
    one, new = rng.choice(parts), value(rng, rng.choice([0, 0, 2]))
    if rng.random() < 0.15:  # an alias, unless that would make a cycle
        alias = rng.choice(parts)
        new = new if any(part is one or part is getattr(one, "__dict__", 0) for part in parts_of(alias)) else alias
    kind = type(cast("object", one))
    if kind in (list, deque):
        others: list[Any] = [part for part in parts if type(part) is list and part is not one and part is not state]
        if one and others and rng.random() < 0.3 and not list(parts_of(one[-1])):
            rng.choice(others).insert(0, one.pop())
        elif one and rng.random() < 0.5:
            one[rng.randrange(len(one))] = new
        else:
            rng.choice([lambda: one.append(new), one.reverse, one.pop if len(one) > 1 else one.reverse])()
    elif kind is dict:
        key = rng.choice([*one, "c"])
        if key in one and rng.random() < 0.4:  # the same value under another key, or under an equal one
            one[rng.choice([key, "c", "d", Colour.A if key == "a" and "b" not in one else key])] = one.pop(key)
        else:
            one[key] = new
    elif kind is set:
        item = rng.choice(["a", "b", "c"] if {str}.issuperset(map(type, one)) else ALIKE)
        one.discard(item)
        rng.choice([one.add, one.add, one.discard])(item)
    elif kind in (bytearray, numpy.ndarray):
        one[0] = rng.randrange(3)
    elif kind is Plain and rng.random() < 0.2:
        one.__dict__ = {"a": new, "b": 1}
    elif kind in (Plain, Frozen) and rng.random() < 0.1:
        object.__setattr__(one, "__class__", Frozen if kind is Plain else Plain)
    elif kind is Slotted and rng.random() < 0.2 and hasattr(one, "a"):
        one.b = one.a
        del one.a
    elif kind is Frozen:
        object.__setattr__(one, "a", new)
    elif kind not in (tuple, Pair):
        setattr(one, rng.choice(["a", "b", "_note", "more"] if kind is Model else "ab"), new)


@pytest.mark.parametrize("seed", range(30))
def test_no_change_is_missed(seed: int) -> None:
    rng, plain, kept = random.Random(seed), new_codec(), KeptRecords()
    reusing, state, reused = plain.like(ReusingCodec), [value(rng, 4) for _ in range(12)], 0
    for _ in range(80):
        before = dict(kept.records)
        assert reusing.pack_with(kept, lambda codec: codec.pack(state)) == plain.pack(state)
        reused += sum(one.depth >= 0 and before.get(id) is one for id, one in kept.records.items())
        if rng.random() < 0.7:
            change(rng, state)
    assert reused


@pytest.mark.parametrize("seed", range(20))
def test_a_decoded_value_is_as_good_as_new_whatever_was_done_to_the_last(seed: int) -> None:
    rng = random.Random(seed)
    plain = new_codec()
    decoder = plain.like(ReusingDecoder)
    kept = KeptRecords()
    state = [Plain(["stays"]), Plain(["stays"]), *(value(rng, 4) for _ in range(10))]
    for _ in range(40):
        packed = plain.pack(state)
        with decoder.reusing(kept):
            copy = decoder.unpack_stored(packed)
        fresh = plain.unpack_stored(packed)
        assert plain.pack(copy) == plain.pack(fresh)
        records = [part for part in parts_of(copy) if type(part) in RECORDS]
        assert len(set(map(id, records))) == len(records), "equal records are not one object"
        if rng.random() < 0.7:
            change(rng, copy)
        if rng.random() < 0.3:
            change(rng, fresh)
            state = fresh


def test_only_records_that_are_new_or_were_changed_are_decoded_again() -> None:
    plain = new_codec()
    decoder = plain.like(ReusingDecoder)
    kept = KeptRecords()
    state = [Simple(a=[Plain(number)]) for number in range(4)]
    with decoder.reusing(kept):
        first = decoder.unpack_stored(plain.pack(state))
    first[0].a[0].b = "changed by its reader"
    state[1].b = "changed by its actor"
    with decoder.reusing(kept):
        second = decoder.unpack_stored(plain.pack(state))
    assert second == state
    assert [old is new for old, new in zip(first, second, strict=True)] == [False, False, True, True]


@pytest.mark.parametrize("seed", range(30))
def test_a_copy_is_what_a_peer_would_get_and_shares_nothing_that_can_change(seed: int) -> None:
    rng, codec = random.Random(seed), new_codec()
    for _ in range(20):
        state = [value(rng, 4) for _ in range(rng.choice([1, 3, 20]))]
        copy: Any = codec.copy(state)
        assert codec.digest(copy) == codec.digest(codec.unpack(packed := codec.pack(state)))
        own = {
            id(part) for part in parts_of(state) if type(part) in (list, dict, set, bytearray, Plain, Slotted, Model)
        }
        frozen = {id(vars(part)) for part in parts_of(state) if type(part) is Frozen}
        assert (own - frozen).isdisjoint(map(id, parts_of(copy)))
        assert codec.pack(state) == packed


@pytest.mark.parametrize(
    "make", [lambda: ([1], list[int]()), lambda: ({"x": 1}, dict[str, int]()), lambda: ({1}, set[int]())]
)
def test_an_item_that_moves_to_the_next_container_is_seen(make: Any) -> None:
    plain, kept, (first, second) = new_codec(), KeptRecords(), make()
    reusing, state = plain.like(ReusingCodec), [Plain(first, second)]
    for _ in range(3):
        reusing.pack_with(kept, lambda codec: codec.pack(state))
    second.extend(first) if make()[1] == [] else second.update(first)
    first.clear()
    assert reusing.pack_with(kept, lambda codec: codec.pack(state)) == plain.pack(state)


def test_a_kept_record_that_moves_too_deep_is_refused() -> None:
    plain, kept, deep = new_codec(), KeptRecords(), Plain()
    reusing = plain.like(ReusingCodec)
    for _ in range(98):
        deep = Plain(deep)
    for _ in range(3):
        assert plain.unpack(reusing.pack_with(kept, lambda codec: codec.pack([deep]))) == [deep]
    with pytest.raises(CodecError):
        reusing.pack_with(kept, lambda codec: codec.pack([Plain(Plain(deep))]))
    with pytest.raises(CodecError):
        plain.copy([Plain(Plain(deep))])


@dataclass
class Notes:
    reads: int = 0
    notes: list[Plain] = field(default_factory=list[Plain])


class Pad(DurableActor[Notes], name="reuse.Pad"):
    async def fill(self) -> None:
        self.state.notes = [Plain(f"{number:0100}", [Plain(), Plain()]) for number in range(50)]

    async def edit(self, number: int, fails: bool = False) -> None:
        self.state.notes[number].b[0].a += 1
        if fails:
            raise ValueError(number)


def count_kept() -> int:
    return sum(type(one) is KeptRecords for one in gc.get_objects())


@simulated
async def test_a_busy_actor_saves_each_change_and_an_idle_one_keeps_no_records(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encoding_cache, "is_gil_off", lambda: False)
    async with cluster(1) as c:
        pad, edits = c.ref(Pad, 0), [7, *range(0, 50, 7)]
        before = count_kept()
        await pad.fill()
        assert count_kept() == before
        for number in edits:
            await pad.edit(number)
        assert count_kept() == before + 1
        await asyncio.sleep(25)
        assert count_kept() == before
        for number in edits:
            await pad.edit(number)
            with pytest.raises(ValueError, match=str(number)):
                await pad.edit(number, fails=True)
        saved = await c.read(pad)
        assert saved is not None
        assert [note.b[0].a for note in saved.notes] == [1 + 2 * edits.count(number) for number in range(50)]


@simulated
async def test_without_the_gil_a_save_does_not_stop_all_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "_is_gil_enabled", lambda: False, raising=False)
    async with cluster(1) as c:
        pad = c.ref(Pad, 0)
        await pad.fill()
        with mock.patch.object(memory, "referents", wraps=memory.referents) as stops_all_threads:
            for number in range(10):
                await pad.edit(number)
        assert stops_all_threads.call_count == 0


@dataclass
class Order:
    draft: Any = field(init=False)
    sent: Any = field(init=False)


@dataclass(slots=True)
class SlottedOrder:
    draft: Any = field(init=False)
    sent: Any = field(init=False)


def is_seen(state: object, change: Callable[[], object]) -> bool:
    plain, kept = new_codec(), KeptRecords()
    reusing = plain.like(ReusingCodec)
    for _ in range(3):
        reusing.pack_with(kept, lambda codec: codec.pack(state))
    change()
    return reusing.pack_with(kept, lambda codec: codec.pack(state)) == plain.pack(state)


@pytest.mark.parametrize("cls", [Order, SlottedOrder])
def test_a_value_that_moves_to_an_unset_field_is_seen(cls: Any) -> None:
    def send() -> None:
        order.sent = order.draft
        del order.draft

    order = cls()
    order.draft = "tea"
    assert is_seen([order], send)


def test_a_change_is_seen_in_the_dict_of_an_object_outside_the_record() -> None:
    settings = Plain()
    assert is_seen([Slotted(vars(settings))], lambda: setattr(settings, "a", 2))


class Tagged(Frozen):
    """Takes new attributes, because only the class that `dataclass` has made refuses these."""


def test_a_plain_subclass_of_a_frozen_dataclass_is_copied() -> None:
    codec, sent = new_codec(), [Tagged()]
    for _ in range(2):
        copy: Any = codec.copy(sent)
        copy[0].tag = "changed"
        assert vars(sent[0]) == {"a": 1, "b": 1}


interruptions: list[Callable[[], object]] = []
"""Changes that a thread makes in the middle of a packing. Each happens once, when a `Pause` is packed."""


class Pause:
    """A value whose packing runs Python code, and so lets another thread run."""


def _dump_pause(pause: Pause) -> None:
    if interruptions:
        interruptions.pop()()


register(Pause, name="reuse.Pause", dump=_dump_pause, load=lambda _: Pause())


def test_a_change_of_a_record_that_is_already_packed_is_seen_by_the_next_packing() -> None:
    plain, kept, record = new_codec(), KeptRecords(), Plain()
    reusing, state = plain.like(ReusingCodec), [record, Pause()]
    reusing.pack_with(KeptRecords(), lambda codec: codec.pack(state))  # it keeps only records of classes that it knows
    interruptions.append(lambda: setattr(record, "a", 2))
    assert reusing.pack_with(kept, lambda codec: codec.pack(state)) != plain.pack(state)
    assert reusing.pack_with(kept, lambda codec: codec.pack(state)) == plain.pack(state)


@pytest.mark.parametrize("size", [1, 5000])
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("resize", ["append", "pop", "add key"])
def test_a_container_that_is_resized_during_its_packing_can_be_read_again(
    resize: str, is_nested: bool, size: int
) -> None:
    items: list[object] = [Pause(), "x" * size, 2]
    fields: dict[str, object] = {"items": items, "last": 3}
    changes: dict[str, Callable[[], object]] = {
        "append": lambda: items.append(4),
        "pop": items.pop,
        "add key": lambda: fields.update(more=5),
    }
    interruptions.append(changes[resize])
    codec, state = new_codec(), Plain(fields) if is_nested else fields
    assert codec.pack(state) == codec.pack(state)


@pytest.mark.parametrize("resize", ["append", "pop"])
def test_without_the_gil_a_resized_list_of_plain_values_can_be_read_again(
    resize: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(codec_module, "IS_FREE_THREADED", True)
    codec, items = new_codec(), [1, 2, 3]
    pack = codec._pack

    def pack_beside_a_thread(frame: object) -> bytes:
        """Do what msgpack does if a thread resizes the list just after its length was written."""
        codec._pack = pack
        length = pack(frame)[:1]
        if resize == "append":
            items.append(4)
        else:
            items.pop()
        return length + pack(frame)[1:]

    for _ in range(2):
        codec._pack = pack_beside_a_thread
        assert codec.unpack(codec.pack(items)) == items
