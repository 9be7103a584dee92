"""The hints that applications have: what the gateway reads, what it writes, and what a wrong body costs."""

# ruff: noqa: UP037 - users quote annotations too

import base64
import json
import time
import tracemalloc
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from ipaddress import IPv4Address
from typing import TYPE_CHECKING, Annotated, Any
from uuid import UUID, uuid4

import httpx
import msgspec
import pytest
from pydantic import Base64Bytes, BaseModel, Field, HttpUrl, SecretStr, create_model, field_validator
from typing_extensions import TypedDict

import ringcast
from ringcast import Actor, ConfigError, DurableActor, Node, handler
from ringcast.http import gateway
from tests.unit.runtime.http.gateway.shop import browser, problem
from tests.unit.runtime.places import Place, new_cluster

if TYPE_CHECKING:
    from fractions import Fraction

PICTURE = base64.b64encode(b"\xfb\xff\xbfpng").decode()
SECRET = {"name": "ann", "password": "hunter2"}


class File(BaseModel):
    content: Base64Bytes
    text: bytes = b""


class Public(BaseModel):
    name: str = Field(serialization_alias="userName")


class Private(Public):
    password: str


@dataclass
class Plain:
    name: str


class Named(TypedDict):
    name: str


class Point(msgspec.Struct):
    x: Annotated[int, msgspec.Meta(ge=0)]
    next: "Point | None" = None


class Line(BaseModel):
    item: str
    id: UUID = Field(default_factory=uuid4)


Wide: Any = create_model("Wide", __module__=__name__, **dict[str, Any]({f"f{n}": (int, ...) for n in range(80)}))


class Sheet(BaseModel):
    rows: list[Wide]  # pyright: ignore[reportInvalidTypeForm]


class Money:
    def __init__(self, text: str) -> None:
        self.amount = Decimal(text)

    def __str__(self) -> str:
        return str(self.amount)


ringcast.register(Money, name="types.Money", dump=str, load=Money)


class Offer(BaseModel, arbitrary_types_allowed=True):
    site: HttpUrl
    password: SecretStr
    tags: list[str]
    cents: int
    price: Money

    @field_validator("tags", mode="before")
    @classmethod
    def split(cls, text: str) -> list[str]:
        return text.split(",")

    @field_validator("cents")
    @classmethod
    def from_euros(cls, euros: int) -> int:
        return euros * 100


class Shop(Actor, expose=True):
    async def offer(self, offer: Offer, host: IPv4Address, page: HttpUrl, at: datetime) -> tuple[Offer, list[Any]]:
        return offer, [offer.password.get_secret_value(), host.is_loopback, page.host, at]

    @handler(read_only=True)
    async def double(self, price: Money) -> list[Money | None]:
        return [Money(str(price.amount * 2)), None]


class Desk(Actor, expose=True):
    async def raw(self, data: bytes, coded: Base64Bytes, file: File) -> tuple[bytes | str, Base64Bytes, File, Any]:
        assert data == coded == file.content
        return data, coded, file, {"inside": [data]}

    @handler(read_only=True)
    async def page(self, count: int = Field(1, ge=1), size: Annotated[int, Field(alias="pageSize")] = 10) -> list[int]:
        return [count, size]

    async def users(self) -> tuple[Public, list[Public | None], Plain, Named]:
        anything: Any = SECRET, [Private(**SECRET), SECRET, None], SECRET, SECRET
        return anything  # type: ignore[no-any-return]

    async def named(self) -> Named:
        return dict(SECRET)  # type: ignore[return-value]

    async def each(self) -> AsyncIterator[Public]:
        yield SECRET  # type: ignore[misc]

    async def unfit(self) -> Public:
        return {"password": "hunter2"}  # type: ignore[return-value]

    async def loose(self) -> int:
        return "many"  # type: ignore[return-value]

    async def move(self, points: list[Point]) -> Point:
        return Point(points[0].x + 1, points[0])

    async def load(self, sheet: Sheet, note: str = "") -> int:
        return len(note)


class Bin[K](Actor, expose=True):
    async def count(self, items: "list[K]") -> int:
        return len(items)


class Order(DurableActor[list[str]], expose=True):
    async def add(self, line: Line, at: datetime = Field(default_factory=lambda: datetime.now(UTC))) -> str:  # noqa: B008
        self.state.append(str(line.id))
        return f"{len(self.state)} {line.id} {at} {self.context.caller and self.context.caller.key!r}"


class Draft(Actor, expose=True):
    async def add(self, line: Line) -> str:
        return str(line.id)


@pytest.fixture
async def web(here: Place) -> AsyncIterator[httpx.AsyncClient]:
    async with browser(app=gateway(here.node, [Desk], authenticate=None)) as client:
        yield client


async def test_a_quoted_hint_names_a_type_parameter_of_its_class(here: Place) -> None:
    async with browser(app=gateway(here.node, [Bin], authenticate=None)) as client:
        assert (await client.post("/Bin/a/count", json={"items": [1, "b"]})).json() == 2


async def test_bytes_are_encoded_once_in_the_alphabet_that_the_schema_names(web: httpx.AsyncClient) -> None:
    file = {"content": PICTURE, "text": "plain"}
    for data in (PICTURE, PICTURE.replace("+", "-").replace("/", "_")):
        reply = await web.post("/Desk/a/raw", json={"data": data, "coded": PICTURE, "file": file})
        assert reply.json() == [PICTURE, PICTURE, file, {"inside": [PICTURE]}]
    schemas = (await web.get("/openapi.json")).json()["components"]["schemas"]
    assert schemas["Desk_raw"]["properties"]["data"]["contentEncoding"] == "base64"
    assert "contentEncoding" not in schemas["File"]["properties"]["text"]


async def test_what_validation_makes_reaches_the_handler_validated_once(place: Place) -> None:
    offer = {"site": "https://a.example/", "password": "b", "tags": "x,y", "cents": 2, "price": "1.50"}
    body = {"offer": offer, "host": "127.0.0.1", "page": "https://b.example", "at": "2030-01-02T03:04:05+02:00"}
    async with browser(app=gateway(place.node, [Shop], authenticate=None)) as web:
        assert (await web.post("/Shop/a/offer", json=body)).json() == [
            offer | {"password": "**********", "tags": ["x", "y"], "cents": 200},
            ["b", True, "b.example", body["at"]],
        ]


async def test_a_registered_type_is_what_its_dump_returns(place: Place) -> None:
    async with browser(app=gateway(place.node, [Shop], authenticate=None)) as web:
        assert (await web.get("/Shop/a/double?price=1.50")).json() == ["3.00", None]
        for wrong in ("much", 1.5, ["1"]):
            assert "not a valid Money" in problem(await web.post("/Shop/a/double", json={"price": wrong}), 422)
        schemas = (await web.get("/openapi.json")).json()["components"]["schemas"]
    assert schemas["Shop_double"]["properties"]["price"]["type"] == "string"


async def test_field_works_as_a_default_and_with_an_alias(web: httpx.AsyncClient) -> None:
    assert (await web.post("/Desk/a/page")).json() == [1, 10]
    assert (await web.get("/Desk/a/page?count=2&pageSize=5")).json() == [2, 5]
    assert problem(await web.post("/Desk/a/page", json={"count": -5}), 422).startswith("count:")
    fields = (await web.get("/openapi.json")).json()["components"]["schemas"]["Desk_page"]["properties"]
    assert (fields["count"]["minimum"], fields["count"]["default"], fields["pageSize"]["default"]) == (1, 1, 10)


async def test_a_result_has_only_the_fields_of_its_declared_record(web: httpx.AsyncClient) -> None:
    public, plain = {"userName": "ann"}, {"name": "ann"}
    assert (await web.post("/Desk/a/users")).json() == [public, [public, public, None], plain, plain]
    assert (await web.post("/Desk/a/named")).json() == plain
    assert (await web.post("/Desk/a/each")).text.startswith('data: {"userName":"ann"}\n')
    assert "hunter2" not in problem(await web.post("/Desk/a/unfit"), 500, "EXECUTED")
    assert (await web.post("/Desk/a/loose")).json() == "many"


async def test_msgspec_structs_are_validated_and_described(web: httpx.AsyncClient) -> None:
    assert (await web.post("/Desk/a/move", json={"points": [{"x": 1}]})).json() == {
        "x": 2,
        "next": {"x": 1, "next": None},
    }
    assert "points.0" in problem(await web.post("/Desk/a/move", json={"points": [{"x": -1}]}), 422)
    fields = (await web.get("/openapi.json")).json()["components"]["schemas"]["Desk_move"]["properties"]
    assert fields["points"]["items"]["properties"]["x"]["minimum"] == 0
    assert (await web.get("/docs")).status_code == 200


async def test_a_body_is_utf8_with_or_without_a_mark(web: httpx.AsyncClient) -> None:
    assert (await web.post("/Desk/a/page", content='{"count": 3}'.encode("utf-8-sig"))).json() == [3, 10]
    for encoding in ("utf-16", "utf-16-be", "utf-32"):
        problem(await web.post("/Desk/a/page", content='{"count": 3}'.encode(encoding)), 422)


@pytest.mark.parametrize(("rows", "status"), [(8000, 422), (300_000, 413)])
async def test_wrong_rows_are_refused_cheaply(web: httpx.AsyncClient, rows: int, status: int) -> None:
    body = json.dumps({"sheet": {"rows": [dict[str, int]()] * rows}}, separators=(",", ":")).encode()
    tracemalloc.start()
    try:
        began = time.thread_time()
        problem(await web.post("/Desk/a/load", content=body), status)
        assert time.thread_time() - began < 1
        assert tracemalloc.get_traced_memory()[1] < 20 << 20
    finally:
        tracemalloc.stop()


async def test_punctuation_in_strings_counts_as_no_value(web: httpx.AsyncClient) -> None:
    note = '\\"},]' * 90_000
    assert (await web.post("/Desk/a/load", json={"sheet": {"rows": []}, "note": note})).json() == len(note)


@pytest.mark.parametrize("cls", [Order, Draft])
async def test_a_retry_is_recognised_although_its_model_generates_ids(place: Place, cls: type[Actor]) -> None:
    path, once = f"/{cls.__name__}/{new_cluster()}/add", {"Idempotency-Key": "k"}
    async with browser(app=gateway(place.node, [cls], authenticate=None)) as web:
        first = await web.post(path, json={"line": {"item": "tea"}}, headers=once)
        if cls is Order:
            assert first.json().endswith("b''")
            await place.node.stop(place.node.ref(Order, path.split("/")[2]))  # the reply is then read from the store
        again = await web.post(path, content=b'{ "line": {"item":"tea"} }', headers=once)
        assert (again.status_code, again.json()) == (200, first.json())
        problem(await web.post(path, json={"line": {"item": "rice"}}, headers=once), 422)


def test_the_document_names_a_security_scheme_if_users_authenticate() -> None:
    node, key = Node(discovery=[]), {"type": "apiKey", "in": "header", "name": "X-Key"}
    assert "security" not in gateway(node, [Draft], authenticate=None).document
    assert gateway(node, [Draft], authenticate=str, authorize=None).document["security"] == [{"user": []}]
    document = gateway(node, [Draft], authenticate=str, authorize=None, security_scheme=key).document
    assert document["components"]["securitySchemes"] == {"user": key}


def test_a_refusal_names_the_type_that_a_record_imports_only_for_type_checkers() -> None:
    @dataclass
    class Share:
        part: Fraction

    class Estate(Actor, expose=True):
        async def bequeath(self, share: Share) -> None: ...

    with pytest.raises(ConfigError, match="bequeath cannot be served over HTTP: name 'Fraction' is not defined"):
        gateway(Node(), [Estate], authenticate=None, authorize=None)
