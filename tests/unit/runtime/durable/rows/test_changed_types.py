"""A release that changes what a stored value means is refused, and one that does not goes on working."""

from __future__ import annotations

from typing import Any

import pytest

from ringcast import StoreError, using
from ringcast.runtime.durable.reminders import reminders
from ringcast.runtime.durable.rows.row_format import RowFormat
from ringcast.runtime.durable.rows.value_format import ValueFormat
from ringcast.runtime.stores import MemoryStore
from ringcast.testing import simulated
from tests.unit.runtime.check.in_memory import check
from tests.unit.runtime.durable.deployments import deployed, imported, undeploy

__all__ = ["undeploy"]

KEEPER = """
class Keeper(DurableActor[Kept], name="types.Keeper"):
    rows = stored_list(Kept)
    cells = stored_dict(str, Kept)

    def initial_state(self):
        return INITIAL if "INITIAL" in globals() else Kept()

    async def put(self, reminders=0):
        for number in range(reminders):
            await self.context.remind(str(number), After(1e6), self.get)
        if self.context.key == "list":
            await self.rows.append(VALUE)
        elif self.context.key == "dict":
            await self.cells.set("k", VALUE)
        else:
            self.state = VALUE

    async def get(self):
        if self.context.key == "list":
            return repr(await self.rows.get(0))
        return repr(await self.cells.get("k") if self.context.key == "dict" else self.state)
"""
STATUS = "class Status(enum.Enum): PAID = 'paid'\n"
PLACES = "state", "list", "dict"


def record(fields: str, value: str = "", head: str = "@dataclass\nclass Kept:") -> str:
    return f"{STATUS}{head} {fields}\nVALUE = Kept({value})\n"


def nested(fields: str, value: str = "", head: str = "@dataclass\nclass Line:") -> str:
    return f"{head} {fields}\n" + record("lines: list[Line] = field(default_factory=list)", f"[Line({value})]")


def plain(annotation: str, value: str = "None") -> str:
    return f"{STATUS}Kept = {annotation}\nVALUE = {value}\nINITIAL = None\n"


MODEL = "class Kept(pydantic.BaseModel):"
STRUCT = "class Kept(msgspec.Struct):"
TUPLE = "class Kept(NamedTuple):"
LINE_TUPLE = "class Line(NamedTuple):"
OTHER = "@dataclass\nclass Other: status: Status = None\n"

REFUSED = {
    "enum": (record("status: str = ''", "'paid'"), record("status: Status = None"), "status is stored as str"),
    "model": (record("status: str = ''", "status='paid'", MODEL), record("status: Status = None", "", MODEL), "Status"),
    "struct": (record("cents: float = 0", "1.5", STRUCT), record("cents: int = 0", "", STRUCT), "cents is stored as"),
    "no longer optional": (record("note: str | None = ''", "None"), record("note: str = ''"), "stored as None"),
    "items": (record("ids: list[int] = None", "[1]"), record("ids: list[str] = None"), r"ids\[\*\]"),
    "nested": (nested("cents: str = ''", "'9'"), nested("cents: int = 0"), r"lines\[\*\].cents"),
    "another class has that field": (
        STATUS + OTHER + "@dataclass\nclass Kept: status: str = ''; other: Other = None\nVALUE = Kept('paid')\n",
        STATUS + OTHER + "@dataclass\nclass Kept: status: Status = None; other: Other = None\n",
        "status is stored as str",
    ),
    "typed dict": (
        record("options: dict[str, Any] = None", "{'size': 'L'}"),
        "class Options(TypedDict): size: int\n" + record("options: Options = None"),
        r"options\['size'\]",
    ),
    "renamed nested field": (nested("price: int = 0", "9"), nested("cents: int = 0"), "'price'.*'cents'"),
    "tuple": (record("x: int = 0; y: int = 0", "1, 2", TUPLE), record("y: int = 0; x: int = 0", "", TUPLE), "position"),
    "nested tuple loses its middle": (
        nested("x: int = 0; y: int = 0; z: int = 0", "1, 2, 3", LINE_TUPLE),
        nested("x: int = 0; z: int = 0", "", LINE_TUPLE),
        "'z' of the named tuple Line",
    ),
}
HARMLESS = {
    "sloppy, and a field is added": (
        record("cents: int = 0", "1.5"),
        record("cents: int = 0; note: str = 0"),
        "Kept(cents=1.5, note=0)",
    ),
    "sloppy, and spelled otherwise": (
        record("ids: Optional[typing.List[int]] = None", "['a']"),
        record("ids: None | list[int] = None"),
        "Kept(ids=['a'])",
    ),
    "sloppy, and another field is widened": (
        record("a: int = 0; b: int = 0", "'x', 1"),
        record("a: int = 0; b: float | str = 0"),
        "Kept(a='x', b=1)",
    ),
    "sloppy, and made optional": (record("a: int = 0", "1.5"), record("a: Optional[int] = 0"), "Kept(a=1.5)"),
    "sloppy, and a union is widened": (
        record("a: int | str = 0", "1.5"),
        record("a: bytes | str | int = 0"),
        "Kept(a=1.5)",
    ),
    "an alias is renamed": (
        "Cents = typing.NewType('Cents', int)\n" + record("a: Cents = 0", "1.5"),
        "Money = typing.Annotated[int, 'cents']\n" + record("a: Money = 0"),
        "Kept(a=1.5)",
    ),
    "optional by its default, and gains slots": (
        record("a: str = None"),
        record("a: str = None", head="@dataclass(slots=True)\nclass Kept:"),
        "Kept(a=None)",
    ),
    "a nested enum, and a field outside the constructor": (
        "class Order:\n    class Phase(enum.StrEnum): NEW = 'new'\n"
        + record("a: Order.Phase = None; b: int = field(init=False, default=2)", "Order.Phase.NEW"),
        "class Order:\n    class Phase(enum.StrEnum): NEW = 'new'; OLD = 'old'\n"
        + record("a: Order.Phase | int = None; b: int = field(init=False, default=3)"),
        "Kept(a=<Phase.NEW: 'new'>, b=2)",
    ),
    "narrowed to what is stored": (record("a: Any = ''", "'x'"), record("a: str = ''"), "Kept(a='x')"),
    "nested field added": (nested("a: int = 0", "1"), nested("a: int = 0; b: int = 0"), "Kept(lines=[Line(a=1, b=0)])"),
    "nested field removed": (nested("a: int = 0; b: int = 0", "1"), nested("a: int = 0"), "Kept(lines=[Line(a=1)])"),
    "tuple renames and appends": (
        record("x: int = 0; y: int = 0", "1, 2", TUPLE),
        record("x: int = 0; top: int = 0; z: int = 0", "", TUPLE),
        "Kept(x=1, top=2, z=0)",
    ),
    "fields reordered": (record("a: int = 0; b: int = 0", "1, 2"), record("b: int = 0; a: int = 0"), "Kept(b=2, a=1)"),
}


async def stored_by(source: str, places: tuple[str, ...] = PLACES, reminder_count: int = 0) -> MemoryStore:
    store = MemoryStore("shop")
    async with deployed(store, shop=source + KEEPER) as (node, shop):
        for place in places:
            await node.ref(shop.Keeper, place).put(reminder_count)
    return store


async def require_refusal(old: str, new: str, error: str, places: tuple[str, ...], reminder_count: int = 0) -> None:
    store = await stored_by(old, places, reminder_count)
    async with deployed(store, shop=new + KEEPER) as (node, shop):
        for place in places:
            with pytest.raises(StoreError, match=f"{error}.*`migrate`"):
                await node.ref(shop.Keeper, place).get()
    async with deployed(store, shop=old + KEEPER) as (node, shop):
        for place in places:
            assert await node.ref(shop.Keeper, place).get() == repr(shop.VALUE)


@pytest.mark.parametrize("change", REFUSED)
@simulated
async def test_a_value_that_would_mean_something_else_is_refused(change: str) -> None:
    await require_refusal(*REFUSED[change], PLACES)


@pytest.mark.parametrize(("old", "new"), [("str", "Status"), ("list[str]", "list[int]"), ("list[str]", "set[str]")])
@simulated
async def test_the_type_of_a_plain_state_counts_too(old: str, new: str) -> None:
    value = "'paid'" if old == "str" else "['paid']"
    await require_refusal(plain(old, value), plain(new), "is stored as", ("state",), reminder_count=1)


@pytest.mark.parametrize("reminder_count", [2, 9])
@simulated
async def test_reminders_do_not_hide_a_change(reminder_count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reminders, "IN_ROW_MAX", 4)
    await require_refusal(*REFUSED["enum"], ("state",), reminder_count)


@simulated
async def test_a_renamed_field_is_refused_in_an_item_that_is_a_list() -> None:
    line = "@dataclass\nclass Line: {}: int = 0\n"
    old = line.format("price") + plain("list[Line]", "[Line(9)]")
    await require_refusal(old, line.format("cents") + plain("list[Line]"), "'price'", PLACES)


@pytest.mark.parametrize("change", HARMLESS)
@simulated
async def test_a_value_that_means_the_same_loads(change: str) -> None:
    old, new, expected = HARMLESS[change]
    async with deployed(await stored_by(old), shop=new + KEEPER) as (node, shop):
        for place in PLACES:
            assert await node.ref(shop.Keeper, place).get() == expected


@simulated
async def test_a_migration_frees_the_actor_and_a_read_is_refused_until_then() -> None:
    old, new, _ = REFUSED["enum"]
    store = await stored_by(old, ("state",))
    async with deployed(store, shop=new + KEEPER) as (node, shop):
        with pytest.raises(StoreError, match="status is stored as str"):
            await node.read(node.ref(shop.Keeper, "state"))
    migration = "    schema = 2\n    def migrate(self, old, schema): return Kept(Status(old['status']))\n"
    async with deployed(store, shop=new + KEEPER + migration) as (node, shop):
        assert await node.ref(shop.Keeper, "state").get() == "Kept(status=<Status.PAID: 'paid'>)"


@pytest.mark.parametrize(
    ("change", "loaded", "kinds"),
    [
        ("enum", "Kept(status='paid')", {"type"}),
        ("renamed nested field", "Kept(lines=[Line(cents=0)])", {"state", "collection"}),
    ],
)
@simulated
async def test_a_value_without_a_stamp_loads_and_is_named_by_check(change: str, loaded: str, kinds: set[str]) -> None:
    old, new, _ = REFUSED[change]

    def unstamped(self: object, payload: bytes, *_: bytes) -> bytes:
        return payload

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RowFormat, "stamped", unstamped)
        patch.setattr(ValueFormat, "_stamped", unstamped)
        store = await stored_by(old)
    with imported(shop=new + KEEPER):
        report = await check(store, hosts=["shop"])
    assert {finding.kind for finding in report.findings} == kinds
    assert {key for finding in report.findings for key in finding.keys} == set(PLACES)
    async with deployed(store, shop=new + KEEPER) as (node, shop):
        for place in PLACES:
            assert await node.ref(shop.Keeper, place).get() == loaded


# ---- collections ----


def shelf(*names: str, more: str = "") -> str:
    declarations = "".join(f"    {name} = stored_list(int)\n" for name in names)
    return f"""
class Shelf(DurableActor[int], name="types.Shelf"):
    async def add(self, name):
        self.state += 1
        await getattr(self, name).append(1)
        return await getattr(self, name).count()
{declarations}    {more}
"""


async def add_to(store: MemoryStore, source: str, name: str) -> Any:
    async with deployed(store, shop=source) as (node, shop):
        return await node.ref(shop.Shelf, 1).add(name)


@simulated
async def test_a_renamed_collection_is_refused_until_the_release_says_what_it_means() -> None:
    store = MemoryStore("shop")
    await add_to(store, shelf("lines"), "lines")
    with pytest.raises(StoreError, match=r"name='lines'.*`schema = 2`"):
        await add_to(store, shelf("rows"), "rows")
    assert await add_to(store, shelf(more="rows = stored_list(int, name='lines')"), "rows") == 2
    assert await add_to(store, shelf("rows", more="schema = 2"), "rows") == 1


@simulated
async def test_a_collection_may_go_while_another_is_empty_and_one_may_come_later() -> None:
    store = MemoryStore("shop")
    await add_to(store, shelf("lines", "notes", "empty"), "lines")
    assert await add_to(store, shelf("notes", "empty"), "notes") == 1
    assert await add_to(store, shelf("notes", "empty", "tags"), "tags") == 1
    assert await add_to(store, shelf("lines", "notes", "empty", "tags"), "lines") == 2


# ---- factories ----

TOKEN = "lambda: os.urandom(8).hex()"
FACTORIES = {
    "dataclass": ("@dataclass\nclass Kept:", f"field(default_factory={TOKEN})"),
    "model": (MODEL, f"pydantic.Field(default_factory={TOKEN})"),
    "struct": (STRUCT, f"msgspec.field(default_factory={TOKEN})"),
    "nested": ("@dataclass\nclass Line:", f"field(default_factory={TOKEN})"),
}


@pytest.mark.parametrize("kind", FACTORIES)
@simulated
async def test_the_value_of_a_new_factory_is_saved_before_anybody_sees_it(kind: str) -> None:
    head, default = FACTORIES[kind]
    source = nested if kind == "nested" else record
    store = await stored_by(source("a: int = 0", "a=1", head), ("state",))
    seen: list[tuple[str, Any]] = []
    for _ in range(2):
        async with deployed(store, shop=source(f"a: int = 0; token: str = {default}", "", head) + KEEPER) as (
            node,
            shop,
        ):
            seen.append((await node.ref(shop.Keeper, "state").get(), node.stats()["state_saves"]))
    assert seen == [(seen[0][0], 1), (seen[0][0], 0)]


@simulated
async def test_a_constant_default_causes_no_write() -> None:
    token = f"token: str = field(default_factory={TOKEN})"
    store = await stored_by(record(token), ("state",))
    new = record(f"{token}; note: str = ''; tags: list[str] = field(default_factory=list)")
    async with deployed(store, shop=new + KEEPER) as (node, shop):
        await node.ref(shop.Keeper, "state").get()
        assert node.stats()["state_saves"] == 0


# ---- older code replaces a nested record ----

CUSTOMER = """
@dataclass({options})
class Address: city: str = ""{added}

@dataclass({options})
class Profile:
    home: Address = None
    others: dict[str, Address] = field(default_factory=dict)

class Customer(DurableActor[Profile], name="types.Customer"):
    async def fill(self):
        self.state = Profile(Address("a", 1), dict(work=Address("b", 2), gone=Address("c", 3)))

    async def move(self):
        self.state = Profile(dataclasses.replace(self.state.home, city="x"), dict(work=Address("y")))

    async def add(self):
        self.state.others["gone"] = Address("z")

    async def get(self):
        return [dataclasses.astuple(one) for one in (self.state.home, *self.state.others.values())]
"""


@pytest.mark.parametrize("options", ["", "frozen=True, slots=True"])
@simulated
async def test_a_nested_record_inherits_the_unknown_fields_of_the_one_in_its_place(options: str) -> None:
    store = MemoryStore("shop")
    new = CUSTOMER.format(options=options, added="; floor: int = 0")
    async with deployed(store, shop=new) as (node, shop):
        await node.ref(shop.Customer, 1).fill()
    async with deployed(store, shop=CUSTOMER.format(options=options, added="")) as (node, shop):
        await node.ref(shop.Customer, 1).move()
        await node.ref(shop.Customer, 1).add()
    async with deployed(store, shop=new) as (node, shop):
        assert await node.ref(shop.Customer, 1).get() == [("x", 1), ("y", 2), ("z", 0)]


# ---- records of other classes, and replies ----


@simulated
async def test_a_member_of_a_union_does_not_load_as_another_class_that_fits() -> None:
    union = "@dataclass\nclass Fee: fee: int = 0\n@dataclass\nclass {0}: cents: int = 0\n"
    store = await stored_by("@dataclass\nclass Deposit: cents: int = 0\nKept = Deposit\nVALUE = Kept(5)\n", ("list",))
    new = union.format("Debit") + "Kept = Debit | Fee\nINITIAL = Debit()\n"
    async with deployed(store, shop=new + KEEPER) as (node, shop):
        with pytest.raises(StoreError, match=r"@named\('shop:Deposit'\)"):
            await node.ref(shop.Keeper, "list").get()


@simulated
async def test_a_stored_reply_with_a_renamed_nested_field_is_refused() -> None:
    till = "class Till(DurableActor[int], name='types.Till'):\n    async def total(self): return VALUE\n"
    store = MemoryStore("shop")
    async with deployed(store, shop=nested("price: int = 0", "9") + till) as (node, shop):
        await using(node.ref(shop.Till, 1), idempotency_key="k").total()
    async with deployed(store, shop=nested("cents: int = 0") + till) as (node, shop):
        with pytest.raises(Exception, match="as if one were renamed"):
            await using(node.ref(shop.Till, 1), idempotency_key="k").total()
