"""Models with every field type that pydantic documents come back equal, on every path that a value can take."""

# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false, reportUnknownVariableType=false
# pyright: reportUnknownLambdaType=false, reportUnknownParameterType=false, reportInvalidTypeForm=false

import asyncio
import base64
import collections
import dataclasses
import datetime as dt
import decimal
import enum
import fractions
import ipaddress
import json
import os
import pathlib
import re
import uuid
import zoneinfo
from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Annotated, Any, Literal, NamedTuple

import httpx
import msgspec
import pydantic
import pytest
from asyncpg.pgproto.pgproto import UUID as ROW_ID
from typing_extensions import TypedDict

from ringcast import At, CodecError, DurableActor, using
from ringcast.http import gateway
from ringcast.runtime.codec.state_format import StateForm
from tests.unit.runtime.codec.samples import make_codec
from tests.unit.runtime.outside import outside

P: Any = pydantic
Draw = Callable[[Random], object]
"""Returns valid input as JSON data."""


class Size(enum.IntEnum):
    SMALL = 1
    LARGE = 2


class Tone(enum.StrEnum):
    LOW = "low"


class Spot(NamedTuple):
    x: int
    host: ipaddress.IPv4Address


class Entry(TypedDict):
    site: pydantic.AnyUrl


@dataclasses.dataclass
class Hook:
    url: pydantic.HttpUrl


class Degrees:
    """A type of another library, which knows nothing of pydantic."""

    def __init__(self, value: object) -> None:
        self.value: float = value.value if isinstance(value, Degrees) else float(str(value))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Degrees) and other.value == self.value

    def __hash__(self) -> int:
        return hash(self.value)

    def __repr__(self) -> str:
        return f"Degrees({self.value})"


class Sku(str):
    """A type that describes itself to pydantic."""

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: Any) -> Any:
        return handler(Annotated[str, pydantic.AfterValidator(cls)])


Angle = Annotated[
    Degrees,
    pydantic.PlainValidator(Degrees),
    pydantic.PlainSerializer(lambda angle: angle.value),
    pydantic.WithJsonSchema({"type": "number"}),
]


@pydantic.dataclasses.dataclass
class Bearing:
    angle: Angle


class Cat(pydantic.BaseModel):
    kind: Literal["cat"]
    angle: Angle


class Dog(pydantic.BaseModel, extra="allow"):
    kind: Literal["dog"]


class Angles(pydantic.RootModel[list[Angle]]):
    pass


def word(rng: Random) -> str:
    return "".join(rng.choices("abcdefgh", k=rng.randint(1, 8)))


def text(rng: Random) -> str:
    return "".join(rng.choices('aZ 0"\\\n\0éÄ中🙂', k=rng.randint(0, 12)))


def number(low: int = -(2**70), high: int = 2**70) -> Draw:
    return lambda rng: rng.choice([low, high, rng.randint(low, high)])


def real(low: float = -1e9, high: float = 1e9) -> Draw:
    return lambda rng: rng.uniform(low, high)


def one_of(*values: object) -> Draw:
    return lambda rng: rng.choice(values)


def many(draw: Draw) -> Draw:
    return lambda rng: [draw(rng) for _ in range(rng.randint(0, 3))]


def url(scheme: str) -> Draw:
    return lambda rng: f"{scheme}://ann:{word(rng)}@{word(rng)}.example:{rng.randint(1, 9999)}/1"


def day(year: int) -> Draw:
    return lambda rng: f"{year}-{rng.randint(1, 12):02}-{rng.randint(1, 28):02}"


def clock(*zones: str) -> Draw:
    return lambda rng: f"{rng.randint(0, 23):02}:30:00.{rng.randint(0, 999999):06}{rng.choice(zones)}"


def moment(year: int, *zones: str) -> Draw:
    return lambda rng: f"{day(year)(rng)}T{clock(*zones)(rng)}"


def identifier(version: int) -> Draw:
    return lambda rng: str(uuid.UUID(int=rng.getrandbits(128), version=version))


def address(bits: int, suffix: str = "") -> Draw:
    return lambda rng: f"{ipaddress.ip_address(1 << bits - 1 | rng.getrandbits(bits - 9) << 8)}{suffix}"


def encoded(encode: Callable[[bytes], bytes]) -> Draw:
    return lambda rng: encode(text(rng).encode()).decode()


ZONES = ("Z", "+02:00", "-05:30")
DSNS = {
    **{name: name.lower() for name in ("Amqp", "Redis", "Kafka", "Nats", "MySQL", "MariaDB", "Snowflake")},
    **{"Postgres": "postgresql", "Cockroach": "cockroachdb", "Mongo": "mongodb", "ClickHouse": "clickhouse+native"},
}
URLS = {"Any": "git", "AnyHttp": "http", "Http": "https", "AnyWebsocket": "ws", "Websocket": "wss", "Ftp": "ftp"}

TYPES: dict[str, tuple[Any, Draw]] = {
    "bool": (bool, one_of(True, False)),
    "int": (int, number()),
    "float": (float, real()),
    "str": (str, text),
    "bytes": (bytes, one_of("", "aGk=")),
    "complex": (complex, one_of("1+2j", "-3j")),
    "decimal": (decimal.Decimal, one_of("1.50", "-0.00", "1E+30")),
    "fraction": (fractions.Fraction, one_of("1/3", "-7")),
    "date": (dt.date, day(2030)),
    "time": (dt.time, clock("", *ZONES)),
    "datetime": (dt.datetime, moment(2030, "", *ZONES)),
    "timedelta": (dt.timedelta, one_of("P3DT4H", "-PT0.5S")),
    "zone": (zoneinfo.ZoneInfo, one_of("Asia/Tokyo", "UTC")),
    "enum": (Size, one_of(1, 2)),
    "str_enum": (Tone, one_of("low")),
    "literal": (Literal["a", 1], one_of("a", 1)),
    "list": (list[P.HttpUrl], many(url("http"))),
    "tuple": (tuple[P.SecretStr, ...], many(text)),
    "set": (set[ipaddress.IPv4Address], many(address(32))),
    "frozenset": (frozenset[str], many(text)),
    "deque": (collections.deque[int], many(number())),
    "sequence": (Sequence[Angle], many(real())),
    "dict": (dict[ipaddress.IPv4Address, P.AnyUrl], lambda rng: {address(32)(rng): url("ftp")(rng)}),
    "mapping": (Mapping[str, Angle], lambda rng: {text(rng): rng.random()}),
    "counter": (collections.Counter[str], lambda rng: {word(rng): 2}),
    "ordered": (collections.OrderedDict[str, int], one_of({"b": 1, "a": 2})),
    "default_dict": (collections.defaultdict[str, list[int]], one_of({"a": [1]})),
    "named_tuple": (Spot, lambda rng: [1, address(32)(rng)]),
    "typed_dict": (Entry, lambda rng: {"site": url("git")(rng)}),
    "dataclass": (Hook, lambda rng: {"url": url("https")(rng)}),
    "pydantic_dataclass": (Bearing, lambda rng: {"angle": rng.random()}),
    "root_model": (Angles, many(real())),
    "tagged": (
        Annotated[Cat | Dog, pydantic.Field(discriminator="kind")],
        one_of({"kind": "cat", "angle": 1.5}, {"kind": "dog", "more": [1]}),
    ),
    "union": (int | ipaddress.IPv4Address | P.HttpUrl, one_of(1, "10.0.0.1", "http://a.example")),
    "any": (Any, one_of(1, {"a": [None, 1.5]})),
    "pattern": (re.Pattern[str], one_of("a+", "(?i)b")),
    "path": (pathlib.Path, word),
    "pure_path": (pathlib.PurePosixPath, word),
    "annotated": (Angle, real()),
    "own_schema": (Sku, word),
    "FilePath": (P.FilePath, one_of(__file__)),
    "DirectoryPath": (P.DirectoryPath, one_of(os.path.dirname(__file__))),
    "NewPath": (P.NewPath, lambda rng: f"{__file__}.{word(rng)}"),
    "StrictBool": (P.StrictBool, one_of(True)),
    "StrictInt": (P.StrictInt, number()),
    "StrictFloat": (P.StrictFloat, real()),
    "StrictStr": (P.StrictStr, text),
    "StrictBytes": (P.StrictBytes, one_of("aGk=")),
    **{f"{sign}Int": (getattr(P, f"{sign}Int"), number(1, 99)) for sign in ("Positive", "NonNegative")},
    **{f"{sign}Int": (getattr(P, f"{sign}Int"), number(-99, -1)) for sign in ("Negative", "NonPositive")},
    **{f"{sign}Float": (getattr(P, f"{sign}Float"), real(1, 9)) for sign in ("Positive", "NonNegative", "Finite")},
    **{f"{sign}Float": (getattr(P, f"{sign}Float"), real(-9, -1)) for sign in ("Negative", "NonPositive")},
    "constr": (P.constr(to_upper=True, strip_whitespace=True), word),
    "condecimal": (P.condecimal(decimal_places=2), one_of("1.25")),
    "conset": (P.conset(int, max_length=5), many(number())),
    "uuid": (uuid.UUID, identifier(4)),
    **{f"UUID{version}": (getattr(P, f"UUID{version}"), identifier(version)) for version in (1, 3, 4, 5)},
    "PastDate": (P.PastDate, day(1990)),
    "FutureDate": (P.FutureDate, day(2990)),
    "PastDatetime": (P.PastDatetime, moment(1990, *ZONES)),
    "FutureDatetime": (P.FutureDatetime, moment(2990, *ZONES)),
    "AwareDatetime": (P.AwareDatetime, moment(2030, *ZONES)),
    "NaiveDatetime": (P.NaiveDatetime, moment(2030, "")),
    "SecretStr": (P.SecretStr, text),
    "SecretBytes": (P.SecretBytes, one_of("aGk=")),
    "Secret": (P.Secret[dt.date], day(1990)),
    "ByteSize": (P.ByteSize, one_of("1.5KiB", 7)),
    "ImportString": (P.ImportString, one_of("math.cos", "os.path", "decimal.Decimal")),
    "Json": (P.Json[list[int]], lambda rng: json.dumps(many(number())(rng))),
    "JsonValue": (P.JsonValue, one_of({"a": [1, None]}, "b")),
    "Base64Bytes": (P.Base64Bytes, one_of("YUdrPQ==")),
    "Base64Str": (P.Base64Str, encoded(base64.b64encode)),
    "Base64UrlStr": (P.Base64UrlStr, encoded(base64.urlsafe_b64encode)),
    "OnErrorOmit": (list[P.OnErrorOmit[int]], one_of([1, "x", 2])),
    "SkipValidation": (P.SkipValidation[int], one_of(1)),
    "SerializeAsAny": (P.SerializeAsAny[Dog], one_of({"kind": "dog"})),
    "EmailStr": (P.EmailStr, lambda rng: f"{word(rng)}@example.com"),
    "NameEmail": (P.NameEmail, lambda rng: f"Ann {word(rng)} <{word(rng)}@example.com>"),
    "FileUrl": (P.FileUrl, lambda rng: f"file:///{word(rng)}"),
    **{f"{name}Url": (getattr(P, f"{name}Url", P.AnyUrl), url(scheme)) for name, scheme in URLS.items()},
    **{f"{name}Dsn": (getattr(P, f"{name}Dsn"), url(scheme)) for name, scheme in DSNS.items()},
    "IPvAnyAddress": (P.IPvAnyAddress, lambda rng: address(rng.choice([32, 128]))(rng)),
    "IPvAnyInterface": (P.IPvAnyInterface, address(32, "/8")),
    "IPvAnyNetwork": (P.IPvAnyNetwork, address(128, "/120")),
    "IPv6Address": (ipaddress.IPv6Address, address(128)),
    "IPv4Network": (ipaddress.IPv4Network, address(32, "/24")),
    "IPv6Interface": (ipaddress.IPv6Interface, address(128, "/64")),
}

UNSET = pydantic.Field(default_factory=lambda: None)
Form: Any = P.create_model("Form", **{f"f_{name}": (kind, UNSET) for name, (kind, _) in TYPES.items()})
"""Has a field of each type, of which a test sets some."""


class Desk(DurableActor[Form], expose=True):
    async def keep(self, form: Form) -> Form:
        self.state = form
        return form

    async def post(self, form: Form) -> None:
        self.state = form

    async def kept(self) -> Form:
        return self.state

    async def plan(self, form: Form) -> None:
        await self.context.remind("now", At(0), self.remind, form)

    async def remind(self, form: Form) -> None:
        self.state = form


def drawn(rng: Random, names: Sequence[str]) -> str:
    return json.dumps({f"f_{name}": TYPES[name][1](rng) for name in names})


def assert_same(got: Any, sent: Any, path: str) -> None:
    assert got.model_fields_set == sent.model_fields_set, path
    for name, value in sent:
        back = getattr(got, name)
        assert (back, back.__class__) == (value, value.__class__), f"{name}, as {path}"
        if isinstance(value, dt.datetime | dt.time):
            assert back.utcoffset() == value.utcoffset(), f"{name}, as {path}"


@pytest.mark.parametrize("name", TYPES)
def test_each_type_is_packed_without_pickle(name: str) -> None:
    codec, form, rng = make_codec(), StateForm(Form, 1), Random(name)
    for _ in range(5):
        sent = Form.model_validate_json(drawn(rng, [name]))
        assert_same(codec.unpack(codec.pack([sent]))[0], sent, "a message")
        assert_same(codec.copy(sent), sent, "a copy")
        _, content, _ = form.unpack(codec, form.pack(codec, 1, sent, None))
        assert_same(form.state(content, 1, Desk()), sent, "a state")


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))])
async def test_every_type_takes_every_path(seed: int, tmp_path: pathlib.Path) -> None:
    rng, names = Random(seed), list(TYPES)
    rng.shuffle(names)
    async with (
        outside(tmp_path, remote=True) as out,
        out.client() as client,
        httpx.AsyncClient(
            transport=httpx.ASGITransport(gateway(out.gateway, [Desk], authenticate=None)), base_url="http://localhost"
        ) as web,
    ):
        forms, jobs = out.gateway.dict("forms", Form), out.gateway.queue("jobs", Form)
        callers: dict[str, Any] = {"local": out.owner, "remote": out.gateway, "client": client}
        served: asyncio.Queue[Any] = asyncio.Queue()
        serving = asyncio.create_task(out.owner.queue("jobs", Form).serve(served.put))
        for part in range(4):
            body = drawn(rng, names[part::4])
            sent = Form.model_validate_json(body)
            for path, caller in callers.items():
                desk = using(caller.ref(Desk, f"{path}{part}"), idempotency_key="k")
                assert_same(await desk.keep(sent), sent, f"a {path} call")
                await out.owner.stop(out.owner.ref(Desk, f"{path}{part}"))
                assert_same(await desk.keep(Form.model_validate_json(body)), sent, f"a stored {path} reply")
                assert_same(await desk.kept(), sent, f"the state of a {path} call")
            await forms.set(part, sent)
            assert_same(await forms.get(part), sent, "a dict's value")
            await jobs.put(sent)
            assert_same(await served.get(), sent, "an item")
            desk = out.gateway.ref(Desk, f"reminded{part}")
            await desk.plan(sent)
            got = await desk.kept()
            while not got.model_fields_set:  # until the reminder, which is due, has run
                got = await desk.kept()
            assert_same(got, sent, "a reminder")
            reply = await web.post(f"/Desk/web{part}/post", content=f'{{"form": {body}}}', headers=JSON)
            assert reply.is_success, reply.text
            assert_same(await out.gateway.ref(Desk, f"web{part}").kept(), sent, "a request")
        serving.cancel()
        await asyncio.wait([serving])


JSON = {"content-type": "application/json"}


class Flight(pydantic.BaseModel, arbitrary_types_allowed=True):
    heading: Degrees
    lock: Any = None

    @pydantic.field_validator("heading", mode="before")
    @classmethod
    def read(cls, value: object) -> Degrees:
        return Degrees(value)

    @pydantic.field_serializer("heading")
    def write(self, value: Degrees) -> float:
        return value.value


class Rounded(pydantic.BaseModel):
    angle: Annotated[Degrees, pydantic.PlainValidator(Degrees), pydantic.PlainSerializer(lambda it: round(it.value))]


def test_the_serializers_of_a_model_are_used_unless_they_lose_something() -> None:
    codec, flight = make_codec(), Flight(heading=Degrees(1.5))
    assert codec.unpack(codec.pack({"a": [flight]})) == {"a": [flight]}
    with pytest.raises(CodecError, match=r"frame\.angle cannot travel: .*ringcast\.register"):
        codec.pack(Rounded(angle=Degrees(1.5)))
    with pytest.raises(CodecError, match=r"frame\.lock cannot travel"):
        codec.pack(Flight(heading=Degrees(1.5), lock=asyncio.Lock()))


class Packet(msgspec.Struct):
    raw: msgspec.Raw
    ext: msgspec.msgpack.Ext
    at: dt.datetime
    note: str | msgspec.UnsetType = msgspec.UNSET


def test_the_types_of_msgspec_are_packed_without_pickle() -> None:
    at = msgspec.json.decode('"2030-01-02T03:04:05+02:00"', type=dt.datetime)
    packet = Packet(msgspec.Raw(b'{"a": 1}'), msgspec.msgpack.Ext(5, b"x"), at)
    assert make_codec().unpack(make_codec().pack(packet)) == packet


class Summer(dt.tzinfo):
    """Another library's zone, which has a name as those of pytz do."""

    def __init__(self, zone: str, hours: int) -> None:
        self.zone, self._offset = zone, dt.timedelta(hours=hours)

    def utcoffset(self, _: dt.datetime | None) -> dt.timedelta:
        return self._offset

    def dst(self, _: dt.datetime | None) -> None:
        return None

    def tzname(self, _: dt.datetime | None) -> str:
        return self.zone


@pytest.mark.parametrize(
    ("zone", "expected"),
    [
        (Summer("Europe/Paris", 2), zoneinfo.ZoneInfo("Europe/Paris")),
        (Summer("Europe/Paris", 5), dt.timezone(dt.timedelta(hours=5))),
        (Summer("../nowhere", 1), dt.timezone(dt.timedelta(hours=1))),
    ],
)
def test_a_foreign_zone_arrives_by_its_name_or_as_its_offset(zone: dt.tzinfo, expected: dt.tzinfo) -> None:
    at = dt.datetime(2030, 7, 1, tzinfo=zone)
    back = make_codec().unpack(make_codec().pack(at))
    assert (back, back.tzinfo) == (at, expected)


def test_the_id_of_a_database_row_arrives_as_a_uuid() -> None:
    assert make_codec().unpack(make_codec().pack(ROW_ID(str(uuid.UUID(int=7))))) == uuid.UUID(int=7)
