"""A stored value of a changed type is converted without loss, or refused. It never loads as it was."""

from __future__ import annotations

import traceback
from datetime import UTC, datetime
from typing import Any

import pytest

from ringcast import StoreError
from ringcast.stores import MemoryStore
from ringcast.testing import cluster, simulated
from tests.unit.runtime.check.in_memory import check
from tests.unit.runtime.codec import test_call_stamp as calls
from tests.unit.runtime.codec.test_call_stamp import undeploy as undeploy_calls
from tests.unit.runtime.codec.test_field_history import lasting_store
from tests.unit.runtime.codec.test_heirs import DATACLASS, MODEL, STRUCT, line, order, read_by
from tests.unit.runtime.durable.deployments import deployed, undeploy

__all__ = ["undeploy", "undeploy_calls"]

TYPES = """
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Iterable
from datetime import UTC, date, datetime
from fractions import Fraction
class Color(enum.StrEnum): RED = "red"
class Level(enum.IntEnum): LOW = 0
class Sku(str): pass
@dataclass(frozen=True)
class Box[T]: item: T; count: int = 0
class Page[T](pydantic.BaseModel): items: list[T]; count: int = 0
type Many[T] = list[T]
type Tree[T] = T | list[Tree[T]]
"""

CONVERTED = [
    ("list[str]", "['red']", "tuple[Color, ...] | None", "(<Color.RED: 'red'>,)"),
    ("tuple[int, int]", "(1, 2)", "list[int]", "[1, 2]"),
    ("set[int]", "{0}", "frozenset[Level]", "frozenset({<Level.LOW: 0>})"),
    ("dict[str, int]", "{'red': 2}", "Counter[Color]", "Counter({<Color.RED: 'red'>: 2})"),
    ("str", "'red'", "typing.Literal[Color.RED]", "<Color.RED: 'red'>"),
    ("str", "'token'", "pydantic.SecretStr", "SecretStr('**********')"),
    ("Many[str]", "['red']", "Many[Color]", "[<Color.RED: 'red'>]"),
    ("Box[str]", "Box('red')", "Box[Color]", "Box(item=<Color.RED: 'red'>, count=0)"),
    ("Page[str]", "Page(items=['red'])", "Page[Color]", "Page(items=[<Color.RED: 'red'>], count=0)"),
    # These fit as they are.
    ("Page[int]", "Page[int](items=[1])", "Page[float]", "Page(items=[1], count=0)"),
    ("datetime", "datetime(2030, 1, 2)", "pydantic.NaiveDatetime", "datetime.datetime(2030, 1, 2, 0, 0)"),
    ("datetime", "datetime(2030, 1, 2, tzinfo=UTC)", "pydantic.AwareDatetime", repr(datetime(2030, 1, 2, tzinfo=UTC))),
    ("Box[int]", "Box(1, 0.5)", "Box[int | str]", "Box(item=1, count=0.5)"),
    ("Box[int]", "Box('sloppy')", "Box[int]", "Box(item='sloppy', count=0)"),
    ("Many[int]", "['sloppy']", "Many[int] | str", "['sloppy']"),
    ("Tree[int]", "[1, [2]]", "Tree[float]", "[1, [2]]"),
    ("tuple[int, ...]", "(1, 2)", "tuple[int]", "(1, 2)"),
    ("tuple[int, ...]", "(1,)", "tuple[int, *tuple[int, ...]]", "(1,)"),
    ("str", "'a@example.com'", "pydantic.EmailStr", "'a@example.com'"),
    ("date", "date(2030, 1, 2)", "pydantic.FutureDate", "datetime.date(2030, 1, 2)"),
    ("Sku", "'sloppy'", "Sku", "'sloppy'"),
    ("str", "'2030'", "pydantic.ImportString", "'2030'"),
    ("list[int]", "[1]", "Iterable[int]", "[1]"),
    ("Counter[str]", "{'sloppy': 1}", "Counter[str] | int", "{'sloppy': 1}"),
]
REFUSED = [
    ("Page[str]", "Page[str](items=['token'])", "Page[int]"),
    ("list[Page[str]]", "[Page(items=['token'])]", "list[Page[int]]"),
    ("datetime", "datetime(2030, 1, 2)", "pydantic.AwareDatetime"),
    ("datetime", "datetime(2030, 1, 2, tzinfo=UTC)", "pydantic.NaiveDatetime"),
    ("Box[str]", "Box('token')", "Box[int]"),
    ("Many[str]", "['token']", "Many[int]"),
    ("Tree[str]", "[['token']]", "Tree[int]"),
    ("tuple[int, int]", "(1, 2)", "tuple[int, int, int]"),
    ("str", "'token'", "pydantic.AwareDatetime"),
    ("str", "'token'", "pydantic.FutureDate"),
    ("str", "'token'", "pydantic.IPvAnyAddress"),
    ("int", "1", "pydantic.EmailStr"),
    ("str", "'token'", "Sku"),
    ("dict[str, int]", "{'token': 1}", "defaultdict[str, int]"),
    ("dict[str, str]", "{'a': 'token'}", "Counter[str]"),
    ("OrderedDict[str, str]", "OrderedDict(a='token')", "OrderedDict[str, int]"),
    ("datetime", "datetime(2030, 1, 2, 9)", "date"),
    ("list[str]", "['token']", "tuple[str, str]"),
    ("list[str]", "['token']", "Iterable[int]"),
    ("str", "'token'", "Color"),
    ("str", "'red'", "Color | pydantic.SecretStr"),
    ("str", "'token'", "Fraction"),
    ("str", "'token'", "pydantic.AnyUrl"),
    ("pydantic.SecretStr", "pydantic.SecretStr('token')", "str"),
]


async def changed(old: str, value: str, new: str) -> set[str]:
    return await read_by({"shop": TYPES + order(old, value)}, {"shop": TYPES + order(new)})


@pytest.mark.parametrize(("old", "value", "new", "expected"), CONVERTED)
@simulated
async def test_a_value_is_converted_if_that_loses_nothing(old: str, value: str, new: str, expected: str) -> None:
    assert await changed(old, value, new) == {f"Kept(part={expected})"}


@pytest.mark.parametrize(("old", "value", "new"), REFUSED)
@simulated
async def test_any_other_is_refused_without_being_shown(old: str, value: str, new: str) -> None:
    for error in await changed(old, value, new):
        assert "its type has changed" in error
        assert "token" not in error


@pytest.mark.parametrize("head", [DATACLASS, MODEL, STRUCT, "class {}(NamedTuple):"])
@simulated
async def test_a_field_of_a_record_is_converted_even_in_a_key(head: str) -> None:
    before = line(head=head, fields="key: str") + order("dict[Line, int]", "{Line(key='a'): 1}")
    after = line(head=head, fields="key: pydantic.SecretStr") + order("dict[Line, int]")
    assert await read_by({"shop": before}, {"shop": after}) == {"Kept(part={Line(key=SecretStr('**********')): 1})"}


@simulated
async def test_a_new_name_of_the_class_does_not_hide_a_changed_type() -> None:
    before = line() + order("Line", "Line(9)")
    after = line("Item", fields="cents: str = ''") + order("Item")
    assert all("cents is stored as int" in error for error in await read_by({"shop": before}, {"shop": after}))


@simulated
async def test_a_default_of_none_makes_the_field_of_a_struct_optional() -> None:
    before, after = order("int"), order("int", head=STRUCT)
    assert await read_by({"shop": before}, {"shop": after}) == {"Kept(part=None)"}


@pytest.mark.parametrize("new", [order("int"), order("int").replace("[Kept]", "[int]").replace("Kept()", "0")])
@simulated
async def test_the_error_about_a_value_that_is_no_record_does_not_show_it(new: str) -> None:
    before = order("int").replace("VALUE =", "Kept = str\nVALUE = 'token' #")
    errors = await read_by({"shop": before}, {"shop": new})
    assert all("`migrate`" in error or "migrate=" in error for error in errors)
    assert "token" not in str(errors)


@simulated
async def test_the_error_of_a_model_that_rejects_migrated_fields_does_not_show_them() -> None:
    store = MemoryStore("shop")
    async with deployed(store, shop=order("str", "'token'")) as (node, shop):
        await node.ref(shop.Keeper, "state").put()
    migration = "    schema = 2\n    def migrate(self, old, schema): return old\n"
    async with deployed(store, shop=order("int | None", head=MODEL) + migration) as (node, shop):
        with pytest.raises(StoreError, match="part: Input should be a valid integer") as raised:
            await node.ref(shop.Keeper, "state").get()
    assert "token" not in "".join(traceback.format_exception(raised.value))


NOTE = """
@dataclass(slots=True)
class Note: count: int = 0; {}
class Notes(DurableActor[Note], name="conversion.Notes"):
    async def add(self):
        self.state.count += 1
        return self.state
"""


async def added_by(store: MemoryStore, *releases: str) -> Any:
    note = None
    for fields in releases:
        async with deployed(store, shop=NOTE.format(fields)) as (node, shop):
            note = await node.ref(shop.Notes, 1).add()
    return note


@simulated
async def test_a_removed_field_that_returns_with_another_type_is_compared() -> None:
    with pytest.raises(StoreError, match="flag is stored as str, but declared as bool"):
        await added_by(lasting_store(), "flag: str = 'no'", "", "flag: bool = False")
    assert (await added_by(lasting_store(), "flag: str = 'no'", "", "flag: str | None = None")).flag == "no"


@simulated
async def test_a_field_that_was_never_exact_survives_a_rollback() -> None:
    assert (await added_by(lasting_store(), "cents: int = 1.5", "", "cents: int = 1.5")).cents == 1.5


@simulated
async def test_a_converted_record_still_carries_its_unknown_fields() -> None:
    releases = "ids: list = field(default_factory=list); x: int = 5", "ids: tuple = ()", "ids: tuple = (); x: int = 0"
    note = await added_by(MemoryStore("shop"), *releases)
    assert (note.ids, note.x) == ((), 5)


@pytest.mark.parametrize("by_name", [False, True])
@simulated
async def test_stored_arguments_are_converted(*, by_name: bool) -> None:
    store = await calls.stored_calls(("list[int]", ""), "[250]", by_name=by_name)
    code = calls.release(("tuple[int, ...]", ""))
    assert not (await check(store, hosts=[code])).problems
    await calls.handled_by(code, store)
    assert dict.fromkeys(calls.PLACES, (250,)) == code.SEEN


@pytest.mark.parametrize("value", ["Money({})", "[Money({})]"])
@simulated
async def test_a_checkpoint_is_converted(value: str) -> None:
    money = "@dataclass\nclass Money: cents: {} = None"
    code = calls.release(("int", money.format("list[int]")), value.format("[250]"))
    async with cluster(1, hosts=[code]) as nodes:
        await nodes.ref(code.Till, 1).write(code.value())
        code = calls.release(("int", money.format("tuple[int, ...]")), value.format("(250,)"))
        await nodes.leave(0)
        await nodes.start(0, hosts=[code])
        assert await nodes.ref(code.Till, 1).read(code.Money() if value.startswith("Money") else None) == code.value()


@simulated
async def test_a_new_name_that_is_part_of_the_old_one_does_not_hide_a_changed_type() -> None:
    before = line("ItemV1") + order("ItemV1", "ItemV1(9)")
    after = line("Item", fields="cents: str = ''") + order("Item")
    assert all("cents is stored as int" in error for error in await read_by({"shop": before}, {"shop": after}))
    assert await read_by({"shop": before}, {"shop": line("Item") + order("Item")}) == {"Kept(part=Item(cents=9))"}


@simulated
async def test_an_inexact_record_still_loads_when_its_place_begins_to_name_its_class() -> None:
    before, after = line() + order("Any", "Line(1.5)"), line() + order("Line")
    assert await read_by({"shop": before}, {"shop": after}) == {"Kept(part=Line(cents=1.5))"}


@pytest.mark.parametrize("value", ["[Money({})]", "dict(a=Money({}))"])
@pytest.mark.parametrize(
    ("old", "stored", "new"), [("dict", "{}", "defaultdict"), ("datetime", "datetime.max", "date")]
)
@simulated
async def test_a_record_in_a_checkpoint_is_refused_for_any_changed_type(
    value: str, old: str, stored: str, new: str
) -> None:
    money = (
        "from collections import defaultdict\nfrom datetime import date, datetime\n@dataclass\nclass Money: part: {}"
    )
    code = calls.release(("int", money.format(old)), value.format(stored))
    async with cluster(1, hosts=[code]) as nodes:
        await nodes.ref(code.Till, 1).write(code.value())
        code = calls.release(("int", money.format(new)), value.format(stored))
        await nodes.leave(0)
        await nodes.start(0, hosts=[code])
        with pytest.raises(StoreError, match=f"part is stored as {old}"):
            await nodes.ref(code.Till, 1).read(None)
        await nodes.ref(code.Till, 1).write(code.value())  # It is inexact, but no type has changed since.
        assert await nodes.ref(code.Till, 1).read(None) == code.value()


@simulated
async def test_the_error_of_a_model_that_migrate_makes_does_not_show_its_fields() -> None:
    store = MemoryStore("shop")
    async with deployed(store, shop=order("str", "'token'")) as (node, shop):
        await node.ref(shop.Keeper, "state").put()
    migration = "    schema = 2\n    def migrate(self, old, schema): return Kept(**old)\n"
    async with deployed(store, shop=order("int | None", head=MODEL) + migration) as (node, shop):
        with pytest.raises(StoreError, match="migrate raised ValidationError: part") as raised:
            await node.ref(shop.Keeper, "state").get()
    assert "token" not in "".join(traceback.format_exception(raised.value))
