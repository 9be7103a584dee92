"""A stored record loads by its fields after its class has changed its library, its module or its name."""

from __future__ import annotations

from typing import Any

import pytest

from ringcast import StoreError
from ringcast.stores import MemoryStore
from ringcast.testing import simulated
from tests.unit.runtime.durable.deployments import deployed, undeploy
from tests.unit.runtime.durable.rows.test_changed_types import KEEPER, PLACES

__all__ = ["undeploy"]

DATACLASS = "@dataclass(frozen=True)\nclass {}:"
MODEL = "class {}(pydantic.BaseModel, frozen=True):"
STRUCT = "class {}(msgspec.Struct, frozen=True):"


def line(name: str = "Line", head: str = DATACLASS, fields: str = "cents: int = 0") -> str:
    return f"{head.format(name)} {fields}\n"


def order(annotation: str, value: str = "None", head: str = DATACLASS) -> str:
    return f"{head.format('Kept')} part: {annotation} = None\nVALUE = Kept(part={value})\n{KEEPER}"


async def read_by(old: dict[str, str], new: dict[str, str]) -> set[str]:
    """Store a value with the modules `old`. Return what `new` reads in each place, or its errors."""
    store = MemoryStore("shop")
    async with deployed(store, **old) as (node, shop):
        for place in PLACES:
            await node.ref(shop.Keeper, place).put()
    found: set[Any] = set()
    async with deployed(store, **new) as (node, shop):
        for place in PLACES:
            try:
                found.add(await node.ref(shop.Keeper, place).get())
            except StoreError as error:
                found.add("needs @named" if "@named" in str(error) else str(error))
    return found


@pytest.mark.parametrize(("old", "new"), [(DATACLASS, MODEL), (MODEL, DATACLASS), (MODEL, STRUCT), (STRUCT, DATACLASS)])
@simulated
async def test_a_record_loads_whichever_library_has_written_it(old: str, new: str) -> None:
    before = line(head=old) + order("list[Line] | None", "[Line(cents=9)]", old)
    after = line(head=new, fields="cents: int = 0; note: str = ''") + order("list[Line] | None", head=new)
    assert await read_by({"shop": before}, {"shop": after}) == {"Kept(part=[Line(cents=9, note='')])"}


@simulated
async def test_another_library_does_not_hide_a_renamed_field() -> None:
    before = line() + order("Line", "Line(9)")
    after = line(head=MODEL, fields="price: int = 0") + order("Line")
    errors = await read_by({"shop": before}, {"shop": after})
    assert all("as if one were renamed" in error for error in errors)


@simulated
async def test_a_model_gets_its_private_attributes_back_from_a_dataclass() -> None:
    store = MemoryStore("shop")
    till = """
class Till(DurableActor[Sum], name="heirs.Till"):
    async def add(self): self.state.cents += 1
    async def see(self):
        self.state._seen += 1
        return self.state.cents, self.state._seen
"""
    model = "class Sum(pydantic.BaseModel): cents: int = 0; _seen: int = 0" + till
    async with deployed(store, shop=model) as (node, shop):
        await node.ref(shop.Till, 1).see()
    async with deployed(store, shop="@dataclass\nclass Sum: cents: int = 0" + till) as (node, shop):
        await node.ref(shop.Till, 1).add()
    async with deployed(store, shop=model) as (node, shop):
        assert await node.ref(shop.Till, 1).see() == (1, 2)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        ("{0} | str | None", "{0}(cents=9)"),
        ("dict[{0}, tuple[int, {0}]]", "{{{0}(cents=9): (1, {0}(cents=8))}}"),
        ("list[frozenset[{0}]]", "[frozenset({{{0}(cents=9)}})]"),
    ],
)
@simulated
async def test_a_renamed_record_loads_as_the_only_class_that_is_allowed(annotation: str, value: str) -> None:
    before = line() + order(annotation.format("Line"), value.format("Line"))
    after = line("Item", MODEL) + order(annotation.format("Item"))
    assert await read_by({"shop": before}, {"shop": after}) == {f"Kept(part={value.format('Item')})"}


@simulated
async def test_records_and_enums_load_after_their_module_has_moved() -> None:
    models = "class Size(enum.Enum): BIG = 1\n" + line("Pair", "class {}(NamedTuple):", "size: Size")
    models += line(fields="pair: Pair")
    shop = "from {} import *\n"
    before = {"models": models, "shop": shop.format("models") + order("list[Line]", "[Line(Pair(Size.BIG))]")}
    after = {"moved": models, "shop": shop.format("moved") + order("list[Line]")}
    assert await read_by(before, after) == {"Kept(part=[Line(pair=Pair(size=<Size.BIG: 1>))])"}


SUBCLASS = "@dataclass(frozen=True)\nclass {}({}): pass\n"
LINE = line() + order("Line", "Line(9)")
TWO = line() + line("Fee")
AMBIGUOUS = {
    "a union that has become one class": (
        TWO + order("list[Line | Fee]", "[Line(5), Fee(7)]"),
        line("Item") + order("list[Item]"),
    ),
    "such a union with records of one member": (
        TWO + order("list[Line | Fee]", "[Fee(7)]"),
        line("Item") + order("list[Item]"),
    ),
    "two classes that have become one": (
        TWO + order("tuple[Line, Fee]", "(Line(5), Fee(7))"),
        line("Item") + order("tuple[Item, Item]"),
    ),
    "two classes": (LINE, line("Item") + line("Fee") + order("Item | Fee")),
    "any class": (LINE, line("Item") + order("Item | Any")),
    "a subclass": (LINE, line("Item") + SUBCLASS.format("Gift", "Item") + order("Item")),
    "a deleted member of a union": (line() + line("Fee") + order("Line | Fee", "Fee(9)"), LINE),
    "a subclass that only newer code has": (line() + SUBCLASS.format("Gift", "Line") + order("Line", "Gift(9)"), LINE),
}


@pytest.mark.parametrize("change", AMBIGUOUS)
@simulated
async def test_a_record_that_may_have_meant_another_class_is_refused(change: str) -> None:
    before, after = AMBIGUOUS[change]
    assert await read_by({"shop": before}, {"shop": after}) == {"needs @named"}


@simulated
async def test_a_class_whose_module_is_only_not_imported_is_not_gone() -> None:
    before = {"tabnanny": line(), "shop": "from tabnanny import Line\n" + order("Line", "Line(9)")}
    assert await read_by(before, {"shop": LINE}) == {"needs @named"}


@simulated
async def test_two_classes_may_be_renamed_at_once_while_their_place_is_widened() -> None:
    before = TWO + order("tuple[Line, Fee]", "(Line(5), Fee(7))")
    after = line("Item") + line("Surcharge") + order("tuple[Item, Surcharge] | str")
    assert await read_by({"shop": before}, {"shop": after}) == {"Kept(part=(Item(cents=5), Surcharge(cents=7)))"}


TUPLE = "class {}(NamedTuple):"


@pytest.mark.parametrize("head", [DATACLASS, MODEL, STRUCT])
@simulated
async def test_a_named_tuple_becomes_another_record_by_the_names_of_its_fields(head: str) -> None:
    before = line(head=TUPLE, fields="cents: int; count: int") + order("Line", "Line(9, 2)", TUPLE)
    after = line(head=head, fields="count: int; cents: int; note: str = ''") + order("Line | None", head=head)
    [found] = await read_by({"shop": before}, {"shop": after})
    assert all(part in found for part in ("Kept(part=Line(", "count=2", "cents=9", "note=''"))


@pytest.mark.parametrize(("fields", "why"), [("price: int = 0", "not a named tuple"), ("cents: str", "stored as int")])
@simulated
async def test_a_former_named_tuple_hides_no_other_change(fields: str, why: str) -> None:
    before = line(head=TUPLE) + order("Line", "Line(9)")
    assert all(why in error for error in await read_by({"shop": before}, {"shop": line(fields=fields) + order("Line")}))


COMPUTED = """
@dataclass({})
class Line:
    cents: int
    factor: dataclasses.InitVar[int] = 2
    twice: int = field(init=False)
    def __post_init__(self, factor): self.compute(factor)
    def compute(self, factor): object.__setattr__(self, "twice", self.cents * factor)
"""


@pytest.mark.parametrize("options", ["", "frozen=True, slots=True"])
@simulated
async def test_a_new_field_is_computed_by_post_init(options: str) -> None:
    before, after = line() + order("Line", "Line(9)"), COMPUTED.format(options) + order("Line")
    assert await read_by({"shop": before}, {"shop": after}) == {"Kept(part=Line(cents=9, twice=18))"}


@simulated
async def test_post_init_does_not_convert_a_field_twice() -> None:
    store = MemoryStore("shop")
    async with deployed(store, shop=line() + order("Line", "Line(900)")) as (node, shop):
        await node.ref(shop.Keeper, "state").put()
    converting = COMPUTED.format("").replace("self.compute(", "self.cents *= 100; self.compute(")
    async with deployed(store, shop=converting + order("Line")) as (node, shop):
        assert vars((await node.read(node.ref(shop.Keeper, "state"))).part) == {"cents": 900}
