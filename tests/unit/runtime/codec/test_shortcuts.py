"""Constants and leaves take shortcuts through the codec. They must give what its general path gives."""

from __future__ import annotations

import datetime
import enum
import uuid
import zoneinfo
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import pydantic
from hypothesis import given, settings
from hypothesis import strategies as st

from ringcast import CodecError
from ringcast.runtime.codec import buffers, constants, decoder
from ringcast.runtime.codec.codec import Codec
from ringcast.runtime.codec.extensions import LEAVES
from tests.unit.runtime.codec.samples import FakeActor, FakeRef, Holder, extension, make_codec


class Field(enum.StrEnum):
    ID = "id"


class Parcel(pydantic.BaseModel, extra="allow"):
    id: Any = pydantic.Field(None, alias="ID")
    content: Any = pydantic.Field(None, exclude=True)
    wrapped: int = 0
    _note: Any = None

    @pydantic.field_validator("wrapped")
    @classmethod
    def wrap(cls, times: int) -> int:
        return times + 1


class Gift(Parcel):
    card: Parcel | int = 0


class Shifted(datetime.tzinfo):
    def utcoffset(self, dt: object) -> datetime.timedelta:
        return datetime.timedelta(hours=2)

    def dst(self, dt: object) -> None:
        return None

    def tzname(self, dt: object) -> str:
        return "shifted"

    def __repr__(self) -> str:
        return "Shifted()"


class General(Codec):
    """Takes no shortcut."""

    def _encode(self, value: object) -> object:
        return self._extension(value)

    def _decode(self, code: int, data: bytes) -> object:
        with patch.object(decoder, "LEAVES", ()), patch.object(constants, "remember", lambda *_: None):  # pyright: ignore[reportUnknownArgumentType, reportUnknownLambdaType]
            return super()._decode(code, data)


def pair(*, allow_pickle: bool) -> tuple[Codec, Codec]:
    general = General(
        allow_pickle=allow_pickle,
        ref_type=FakeRef,
        ref_to_wire=lambda ref: [ref.name],
        ref_from_wire=lambda parts: FakeRef(*parts),
        actor_type=FakeActor,
    )
    return make_codec(allow_pickle), general


PAIRS = st.sampled_from([pair(allow_pickle=False), pair(allow_pickle=True)])
"""They live through all examples, so that what they remember is used."""

HOUR = datetime.timedelta(hours=1)
ZONES = st.sampled_from(
    [
        None,
        datetime.UTC,
        *(datetime.timezone(0 * HOUR, name) for name in ("UTC", "Ā", "\ud800", "long" * 300)),
        datetime.timezone(HOUR),
        zoneinfo.ZoneInfo("Europe/Berlin"),
        *(pydantic.TypeAdapter(datetime.time).validate_python(text).tzinfo for text in ("10:00Z", "10:00+01:00")),
        Shifted(),
    ]
)
LEAF_VALUES = st.one_of(
    st.uuids(),
    st.sampled_from([uuid.UUID(int=0), uuid.UUID(bytes=b"\xc4" * 16)]),
    st.dates(),
    st.timedeltas(),
    st.builds(datetime.time.replace, st.times(), tzinfo=ZONES),
    st.builds(datetime.datetime.replace, st.datetimes(), tzinfo=ZONES),
)
OTHERS = st.sampled_from(
    [
        *(None, 0xC4, 1.5, "Ā", "\ud800", FakeRef("ann"), FakeActor(), Field.ID, {"id"}, {Field.ID}, {1}, {True}),
        *(b"\xc4", bytearray(b"a"), bytearray(300), memoryview(b"b"), bytes(buffers.OUT_OF_BAND)),
    ]
)


def gift(id: object, content: object, more: object) -> Gift:
    made = Gift.model_validate(
        {"ID": id, "wrapped": 1, "more": more, "card": Parcel.model_validate({"content": content})}
    )
    made._note = more
    return made


VALUES = st.recursive(
    LEAF_VALUES | OTHERS,
    lambda inner: st.one_of(
        st.lists(inner, max_size=3),
        st.tuples(inner, inner),
        st.builds(Holder, inner),
        st.builds(Parcel, ID=inner, content=inner),
        st.builds(gift, inner, inner, inner),
    ),
    max_leaves=8,
)


def outcome(act: Callable[[], object]) -> object:
    try:
        return act()
    except CodecError as error:
        return str(error), error.path


def described(value: Any) -> object:
    """Return all that tells two values apart, also their types, zones and folds."""
    if isinstance(value, pydantic.BaseModel):
        return type(value), described(value.__getstate__())
    if isinstance(value, Holder | FakeRef):
        return type(value), described(getattr(value, "file", None) or getattr(value, "name", None))
    if type(value) in (list, tuple, dict):
        return value.__class__, [described(item) for item in (value.items() if value.__class__ is dict else value)]
    if value.__class__ is set:
        return sorted(map(repr, value))
    return value.__class__, repr(bytes(value) if value.__class__ is memoryview else value)


def sent(codec: Codec, value: object) -> object:
    head, apart = codec.pack_compact([1, value])
    whole = codec.pack([1, value])
    return head, list(map(bytes, apart)), whole, outcome(lambda: described(codec.unpack_parts(head, apart)))


@settings(max_examples=50)
@given(PAIRS, VALUES, st.sampled_from([0, 0, 0, 3, 7, 98, 99, 100]))
def test_bytes_values_and_errors_are_those_of_the_general_path(
    codecs: tuple[Codec, Codec], value: object, depth: int
) -> None:
    for _ in range(depth):
        value = (value,)
    quick, general = codecs
    assert outcome(lambda: sent(quick, value)) == outcome(lambda: sent(general, value))


@settings(max_examples=50)
@given(PAIRS, st.sampled_from(sorted(LEAVES)), st.data())
def test_a_malformed_leaf_fails_as_on_the_general_path(
    codecs: tuple[Codec, Codec], code: Any, data: st.DataObject
) -> None:
    part = st.integers(-1, 13) | st.binary(min_size=15, max_size=17) | st.sampled_from([None, datetime.UTC, (1,), "a"])
    packed = extension(code, data.draw(part | st.lists(part, max_size=9)))
    quick, general = codecs
    assert outcome(lambda: described(quick.unpack(packed))) == outcome(lambda: described(general.unpack(packed)))


def test_a_view_beside_uuids_keeps_its_type(codec: Codec) -> None:
    for count in range(3):
        value = Holder([*[uuid.UUID(int=0)] * count, bytearray(b"a")])
        assert described(codec.unpack(codec.pack([value.file, value]))) == described([value.file, value])
