"""Records and exceptions whose classes gain fields, move or are renamed between an application's releases."""

import sys
from collections.abc import Callable, Iterator
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

from ringcast import Actor, CodecError, named
from ringcast.actors.naming import named_classes, wire_name
from ringcast.runtime.codec.state_format import StateForm
from ringcast.runtime.durable.rows.reminder_table import ReminderTable
from ringcast.runtime.durable.rows.row_format import RowFormat
from tests.unit.runtime.codec.samples import make_codec

IMPORTS = "import enum, msgspec, pydantic, typing\nfrom dataclasses import dataclass\nfrom ringcast import named\n"
CLOSED = ["@dataclass(slots=True)\nclass Item:", "class Item(msgspec.Struct):", "class Item(typing.NamedTuple):"]
RECORDS = [*CLOSED, "@dataclass\nclass Item:", "class Item(pydantic.BaseModel):"]

Deploy = Callable[[str, str], Any]


@pytest.fixture
def deploy() -> Iterator[Deploy]:
    """Return a function that replaces the application's only module."""

    def remove() -> None:
        named_classes.pop("old_shop:Item", None)
        for name in ("old_shop", "new_shop"):
            sys.modules.pop(name, None)

    def replace(name: str, source: str) -> ModuleType:
        remove()
        module = sys.modules[name] = ModuleType(name)
        exec(IMPORTS + source, vars(module))
        return module

    yield replace
    remove()


@pytest.mark.parametrize("head", RECORDS)
def test_a_record_moves_and_gains_a_field_node_by_node(deploy: Deploy, head: str) -> None:
    from_old = make_codec().pack(deploy("old_shop", f"{head} a: int").Item(a=1))
    new = deploy("new_shop", f"@named('old_shop:Item')\n{head.replace('Item', 'Article')} a: int; b: int = 7")
    assert make_codec().unpack_stored(from_old) == new.Article(a=1, b=7)
    from_new = make_codec().pack([new.Article(a=2, b=3)] * 2)
    old = deploy("old_shop", f"{head} a: int")
    assert [(item.__class__, item.a) for item in make_codec().unpack(from_new)] == [(old.Item, 2)] * 2
    assert make_codec().unpack(make_codec().pack(make_codec().unpack_stored(from_new))) == make_codec().unpack(from_new)


@pytest.mark.parametrize(
    "source",
    ["{}class Item(Exception): ...", "{}class Item(enum.Enum): A = 1", "@dataclass(slots=True)\n{}class Item: a: int"],
)
def test_an_alias_is_read_also_inside_pickles(deploy: Deploy, source: str) -> None:
    value = deploy("old_shop", source.format("")).Item(1)
    data = make_codec(True).pack([value, SimpleNamespace(inner=value)])
    new = deploy("new_shop", source.format("@named(name='shop.Item', aliases=['old_shop:Item'])\n"))
    direct, pickled = make_codec(True).unpack(data)
    assert direct.__class__ is pickled.inner.__class__ is new.Item
    assert b"new_shop" not in make_codec(True).pack([direct, pickled])


@pytest.mark.parametrize(
    ("source", "made", "plain"),
    [
        *((f"{head} a: int", "Item(a=1)", (1,) if "Tuple" in head else {"a": 1}) for head in RECORDS),
        ("class Item(enum.Enum): A = 1", "Item.A", "A"),
        ("class Item(enum.Flag): A = 1", "Item.A", 1),
    ],
)
def test_migrate_must_convert_records_whose_class_is_gone(deploy: Deploy, source: str, made: str, plain: Any) -> None:
    def load(schema: int, convert: Callable[[Any], Any]) -> Any:
        class Cart:
            def migrate(self, old: Any, schema: int) -> Any:
                return [convert(item) for item in old]

        return RowFormat(make_codec(), StateForm(list, schema)).unpack(row, 1, Cart())[0]

    row = RowFormat(make_codec(), StateForm(list, 1)).pack(
        [deploy("old_shop", f"{source}\nit = {made}").it], ReminderTable()
    )
    deploy("new_shop", "")
    with pytest.raises(CodecError, match=r"@named\('old_shop:Item'\)"):
        load(1, plain.__class__)
    with pytest.raises(CodecError, match=r"self.state\[0\].*has not converted.*old_shop:Item"):
        load(2, lambda item: item)
    assert load(2, plain.__class__) == [plain]


@named("tests.Taken")
class Taken(Exception): ...


class Derived(Taken): ...


def test_names_are_checked_and_not_inherited() -> None:
    assert (wire_name(Taken), wire_name(Derived)) == ("tests.Taken", f"{__name__}:Derived")
    with pytest.raises(TypeError, match="has that name"):
        named("tests.Taken")(Derived)
    with pytest.raises(TypeError, match="class keyword"):
        named("tests.Actor")(Actor)
    with pytest.raises(TypeError, match="list of names"):
        named("a", aliases="b")
    with pytest.raises(TypeError, match="1 to 256"):
        named("")


@pytest.mark.parametrize("name", ["Item", "Charge"])
def test_a_stored_argument_never_becomes_another_class_in_silence(deploy: Deploy, name: str) -> None:
    stored = make_codec().pack([deploy("old_shop", "@dataclass\nclass Item: a: int").Item(1)])
    new = deploy("new_shop", f"@dataclass\nclass {name}: a: int\ndef take(it: {name}): ...")
    codec, expected = make_codec(), (getattr(new, name)(1),)
    args = tuple(codec.unpack_stored(stored, spare=lambda value: value))
    if name == "Item":
        assert codec.decoded_for(new.take, args) == expected
    else:
        with pytest.raises(CodecError, match=r"@named\('old_shop:Item'\)"):
            codec.decoded_for(new.take, args)
