"""The states of shop.py. Each loads whole, with its collections, indexes, views, replies and positions.

Only `Changed` has types that differ from what it has stored. Such a row loads as it did in the release that stored it.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import json
import sqlite3
import sys
import uuid
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, NamedTuple

from pydantic import BaseModel, Field
from shop_checks import DAY, PATIENCE, READS, STEP, STORE, becomes, same

from ringcast import After, DurableActor, Node, index, stored_dict, stored_list, using

HAS_VIEWS = not STORE.startswith("redis")


class Status(enum.Enum):
    OPEN = "open"
    PAID = "paid"


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int = 0
    y: int = 0


@dataclass
class Line:
    item: str
    price: Decimal
    place: Point = Point(1, 2)


@dataclass
class Card:
    digits: str


@dataclass
class Transfer:
    iban: str


class Customer(BaseModel):
    name: str = ""
    status: Status = Status.OPEN
    lines: list[Line] = []
    token: uuid.UUID = Field(default_factory=uuid.uuid4)


@dataclass
class Invoice:
    status: Status = Status.OPEN
    access: Access = Access.READ
    first: Line | None = None
    lines: dict[str, list[Line]] = field(default_factory=dict)
    customer: Customer | None = None
    payment: Card | Transfer | None = None
    tags: frozenset[str] = frozenset()
    due: datetime | None = None
    anything: Any = None
    token: uuid.UUID = field(default_factory=uuid.uuid4)


TEA, TOKEN = Line("tea", Decimal("1.10"), Point(3, 4)), uuid.UUID(int=7)
ANN = Customer(name="Zoë", status=Status.PAID, lines=[TEA], token=TOKEN)
INVOICE = Invoice(Status.PAID, Access(3), TEA, {"a": [TEA]}, ANN, Transfer("DE02"), frozenset("ab"), datetime(2015, 2, 1, tzinfo=UTC), Point(5), TOKEN)


class Holds:
    async def put(self, state: Any) -> None:
        self.state = state

    async def get(self) -> Any:
        return self.state


class Bill(Holds, DurableActor[Invoice], name="shop.Bill", expose=True):
    by_status = index(lambda state: state.status, expose=True)
    by_tag = index(lambda state: state.tags, many=True, expose=True)

    async def tag(self, tag: str) -> None:
        self.state.tags |= {tag}

    async def remind(self) -> None:
        await self.context.remind("line", After(DAY), self.add, TEA)

    async def add(self, line: Line) -> None:
        self.state.lines.setdefault("reminded", []).append(line)


class Account(Holds, DurableActor[Customer], name="shop.Account"): ...


class Place(Holds, DurableActor[Point], name="shop.Place"): ...


class Unnamed(Holds, DurableActor[list[Line]]): ...


class Counter(DurableActor[int], name="shop.Counter"):
    async def add(self) -> int:
        self.state += 1
        return self.state


class Cart(DurableActor[None], name="shop.Cart"):
    lines = stored_list(Line, followed=True)
    prices = stored_dict(Status, Point, name="stored prices")
    never_used = stored_list(str)
    emptied = stored_list(str)
    if STEP == "earlier":
        removed = stored_list(str)
    if READS:
        added = stored_list(str)

    async def fill(self, count: int) -> None:
        await self.lines.extend(Line(str(number), TEA.price) for number in range(count))
        await self.prices.set(Status.PAID, Point(count))
        await self.emptied.append("gone")
        await self.emptied.clear()

    async def get(self) -> Any:
        return [[line.item async for line in self.lines.items()], await self.prices.get(Status.PAID), [one async for one in self.emptied.items()]]


@dataclass
class Address:
    street: str = ""
    if STEP != "past":  # which is a rollback
        floor: int = 0


@dataclass
class Profile:
    visits: int = 0
    address: Address = field(default_factory=Address)
    if STEP != "past":
        nickname: str = ""
    if READS:
        token: uuid.UUID = field(default_factory=uuid.uuid4)


class User(Holds, DurableActor[Profile], name="shop.User"):
    async def visit(self) -> None:
        self.state.visits += 1


@dataclass
class Price:
    if READS:
        amount: int = 0
    else:
        cents: int = 0


@dataclass
class Loose:
    if READS:
        status: Status = Status.OPEN
    else:
        status: str = "open"
    price: Price = field(default_factory=Price)
    sloppy: str = ""
    visits: int = 0


class Changed(Holds, DurableActor[Loose], name="shop.Changed"):
    if STEP == "earlier":
        removed = stored_list(str)

    async def fill(self) -> None:
        self.state = Loose("paid", Price(950), sloppy=7)
        await self.removed.append("left behind")

    async def describe(self) -> list[Any]:
        return [getattr(self.state.status, "value", self.state.status), self.state.price.amount, self.state.sloppy]


@dataclass
class Blob:
    label: str = ""
    data: bytes = b""


class File(Holds, DurableActor[Blob], name="shop.File", sql_view="shop_files" if HAS_VIEWS else None): ...


class Note(Holds, DurableActor[Blob], name="shop.Note", sql_view="shop_notes" if HAS_VIEWS and STEP == "earlier" else None): ...


BLOBS = {"text": Blob("text", b"ab"), "binary": Blob("binary", b"\xab")}


async def view() -> dict[str, Any]:
    query = "SELECT CAST(key AS TEXT), CAST(state AS TEXT) FROM shop_files"
    if STORE.startswith("sqlite"):
        with contextlib.closing(sqlite3.connect(STORE.removeprefix("sqlite:///"))) as database:
            rows = database.execute(query).fetchall()
    else:
        import asyncpg

        connection = await asyncpg.connect(STORE)
        rows = await connection.fetch(query)
        await connection.close()
    return {json.loads(key): json.loads(state) for key, state in rows}


async def future(node: Node) -> None:
    for number in range(20):
        await using(node.ref(Counter, "keyed"), idempotency_key=f"call {number}").add()


async def earlier(node: Node) -> None:
    await node.ref(Cart, "ann").fill(3)
    await node.ref(User, "ann").put(Profile(1, Address("Main Street", 4), "annie"))
    await node.ref(Changed, "ann").fill()
    await node.ref(Note, "ann").put(BLOBS["text"])


async def past(node: Node) -> None:
    for cls, state in {Bill: INVOICE, Account: ANN, Place: Point(3, 4), Unnamed: [TEA]}.items():
        await node.ref(cls, "ann").put(state)
    for key in ("bob", "reminded"):
        await node.ref(Bill, key).tag("b")
    await node.ref(Bill, "reminded").remind()
    await node.ref(User, "ann").visit()
    for key, blob in BLOBS.items():
        await node.ref(File, key).put(blob)
    async with node.follow(node.ref(Cart, "ann"), Cart.lines) as lines:
        await anext(lines)
        position = lines.position
    [first] = [one async for one in node.find(Bill.by_tag, limit=1)]
    await node.dict("shop").set("states", {"position": position, "cursor": first.cursor, "token": (await node.ref(Bill, "bob").get()).token})


async def read(node: Node) -> None:
    async def found(*args: Any, **options: Any) -> list[Any]:
        return [one.key async for one in node.find(*args, **options)]

    async def reminded() -> Any:
        return (await node.read(node.ref(Bill, "reminded"))).lines

    then = await node.dict("shop").get("states")
    await becomes(reminded, {"reminded": [TEA]}, "a reminder's record")
    same([await found(Bill.by_status, Status.PAID), await node.count(Bill.by_status, Status.OPEN)], [["ann"], 2], "an index")
    same(await found(Bill.by_tag, after=then["cursor"]), ["ann", "bob", "reminded"], "an index behind a cursor")
    for cls, state in {Bill: INVOICE, Account: ANN, Place: Point(3, 4), Unnamed: [TEA], Note: BLOBS["text"]}.items():
        same(await node.ref(cls, "ann").get(), state, f"the state of {cls.__name__}")
    invoice = await node.read(node.ref(Bill, "ann"))
    same({type(one) for one in (invoice.first.place, invoice.anything, await node.ref(Place, "ann").get())}, {Point}, "named tuples")
    await node.ref(Bill, "bob").tag("c")
    same([(await node.read(node.ref(Bill, "bob"))).token, await found(Bill.by_tag, "c")], [then["token"], ["bob"]], "a factory's value, and a new entry")

    counter = node.ref(Counter, "keyed")
    same([await using(counter, idempotency_key=f"call {number}").add() for number in (0, 19, 20)], [1, 20, 21], "keyed replies")

    cart = node.ref(Cart, "ann")
    same(await cart.get(), [["0", "1", "2"], Point(3), []], "collections")
    await cart.fill(1)
    async with node.follow(cart, Cart.lines, after=then["position"]) as lines, asyncio.timeout(PATIENCE):
        items = [(await anext(lines)).item for _ in range(3)]
        # In a restored store, an old position begins at the oldest item.
        same(items, ["0", "1", "2"] if "restored" in sys.argv else ["1", "2", "0"], "the items behind a follower's position")

    await node.ref(User, "ann").visit()
    profile = await node.read(node.ref(User, "ann"))
    same([profile.visits, profile.address, profile.nickname], [3, Address("Main Street", 4), "annie"], "fields that have outlasted a rollback")

    same({key: await node.ref(File, key).get() for key in BLOBS}, BLOBS, "states with bytes")
    if HAS_VIEWS:
        rows = {"text": {"label": "text", "data": "6162"}, "binary": {"label": "binary", "data": "ab"}}
        await becomes(view, rows, 'an SQL view that had "ab" in both rows')


async def read_without_stamp(node: Node) -> None:
    same(await node.ref(Changed, "ann").describe(), ["paid", 0, 7], "a state whose types have changed")
