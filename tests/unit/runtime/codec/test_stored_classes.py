"""What `test_stored_values` cannot show: values of earlier releases, and what is special to one library."""

from __future__ import annotations

import copy
from collections.abc import Callable
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from types import SimpleNamespace
from typing import Any, cast

import msgpack
import pytest

from ringcast import CodecError, StoreError, named
from ringcast.runtime.codec.state_format import StateForm
from ringcast.runtime.durable.rows.value_format import ValueFormat
from tests.unit.runtime.codec.samples import make_codec
from tests.unit.runtime.codec.test_unknown_fields import HEADS, deploy, loaded, saved, undeploy

__all__ = ["undeploy"]


@dataclass
class Deposit:
    cents: int
    note: str = ""


@dataclass
class Refund(Deposit):
    pass


@dataclass
class Withdrawal:
    cents: int


@named("shop:Charge")
@dataclass
class Fee:
    cents: int


@dataclass
class Letter:
    street: str


@dataclass
class Stop:
    pass


def values(of: Any, schema: int = 1, migrate: Callable[[Any, int], Any] | None = None) -> ValueFormat:
    shared: Any = SimpleNamespace(store=SimpleNamespace(codec=make_codec(), max_state_bytes=1 << 20))
    return ValueFormat(shared, "dict 'd'", of, schema, migrate)


def as_released(fields: object, key: object = "k") -> bytes:
    return make_codec().pack([1, fields, key])


def test_fields_without_a_class_load_only_if_one_class_can_have_written_them() -> None:
    packed = as_released({"cents": 5})
    assert values(Deposit | Letter | Stop | None).unpack(packed) == ("k", Deposit(5))
    assert values(Deposit | Withdrawal).unpack(as_released({"cents": 5, "note": "a"}))[1] == Deposit(5, "a")
    assert values(Withdrawal | Stop).unpack(as_released({"cents": 5, "dropped": 1}))[1] == Withdrawal(5)
    assert values(Deposit | dict[str, int]).unpack(packed)[1] == {"cents": 5}
    for unclear in (packed, as_released({"cents": 5}, "Withdrawal"), as_released({"cents": 5, "dropped": 1})):
        with pytest.raises(StoreError, match="Deposit and Withdrawal"):
            values(Deposit | Withdrawal).unpack(unclear)
    with pytest.raises(StoreError, match="a stored value is of the type dict, not of"):
        values(Deposit | Stop).unpack(as_released({"renamed": 5}))
    settled = values(Deposit | Withdrawal, 2, lambda old, _: Deposit(**old))
    assert settled.unpack(packed)[1] == Deposit(5)


def test_the_stored_name_finds_a_subclass_a_renamed_class_and_a_record_beside_dicts() -> None:
    assert values(Deposit).unpack(values(Refund).pack(Refund(5), "k"))[1] == Refund(5)
    assert values(Withdrawal | Fee).unpack_item(as_released({"cents": 5}, "Charge")) == Fee(5)
    either = values(Deposit | dict[str, int])
    assert either.unpack_item(values(Deposit).pack(Deposit(5))) == Deposit(5)
    assert either.unpack(either.pack({"cents": 5}, "k"))[1] == {"cents": 5}
    with pytest.raises(StoreError, match="stored as a Payout, and only fits Withdrawal"):
        values(Withdrawal | Letter).unpack_item(as_released({"cents": 5}, "Payout"))


@pytest.mark.parametrize("schema", [1, 200, 70_000])
@pytest.mark.parametrize(("count", "length"), [(1, 1), (14, 30), (15, 31), (16, 200)])
def test_earlier_releases_see_only_the_fields_of_a_named_value(schema: int, count: int, length: int) -> None:
    fields = {"f" * length + str(number): "text" for number in range(count)}
    one, twin = (make_dataclass(name, list(fields)) for name in ("One" * length, "Twin"))
    packed = values(one, schema).pack(one(**fields), "k")
    seen = cast("Any", msgpack).unpackb(packed)
    assert (seen, list(seen[1])) == ([schema, fields, "k"], list(fields))
    if length < 80:  # a name of more than 255 bytes is not looked for
        assert values(twin | one, schema).unpack(packed)[1] == one(**fields)


def test_migrate_knows_the_class_of_the_fields_and_cannot_lose_it_unnoticed() -> None:
    packed = values(Deposit).pack(Refund(5))
    doubled = values(Deposit, 2, lambda old, _: {"cents": old["cents"] * 2, "note": old.class_name})
    assert doubled.unpack_item(packed) == Refund(10, "Refund")
    with pytest.raises(StoreError, match="has made a Deposit of a stored Refund"):
        values(Deposit, 2, lambda old, _: Deposit(**old)).unpack_item(packed)
    assert values(Deposit, 2).unpack_item(packed) == Refund(5)
    widened = values(Withdrawal | Deposit, 2, lambda old, _: {"cents": len(old.class_name)})
    assert widened.unpack_item(values(Deposit).pack(Deposit(5))) == Deposit(len("Deposit"))


def test_a_model_without_its_class_is_migrated_by_its_fields() -> None:
    code = deploy("class Mail(pydantic.BaseModel): to: str")
    form = StateForm(code.Mail | None, 2)
    content = form.unpack(make_codec(), saved(code.Mail, code.Mail(to="ann")))[1]
    upper = values(str, 2, lambda old, _: {"to": old["to"].upper()})
    assert form.state(content, 1, upper) == code.Mail(to="ANN")


@pytest.mark.parametrize("head", HEADS.values(), ids=HEADS)
def test_a_carried_field_hides_no_method(head: str) -> None:
    as_field = f"{head.format('Line')} count: int = 0; total: int = 0"
    new = deploy(as_field)
    nested, top = saved(list, [new.Line(total=7)]), saved(new.Line, new.Line(total=7))
    old = deploy(f"{head.format('Line')}\n count: int = 0\n def total(self): return 1")
    lines, line = loaded(list, nested), loaded(old.Line, top)
    copies: list[Any] = [lines[0], line, copy.deepcopy(line), make_codec().copy(line)]
    assert [one.total() for one in copies] == [1] * 4
    assert (saved(list, lines), saved(old.Line, line)) == (nested, top)
    [for_migrate] = make_codec().unpack_stored(nested, for_migration=True)[1]
    assert (for_migrate["total"] if isinstance(for_migrate, dict) else for_migrate.total) == 7


@pytest.mark.parametrize("options", ["", ", frozen=True", ", kw_only=True, gc=False", ", dict=True"])
def test_a_struct_is_not_checked_again(options: str) -> None:
    source = f"class Cart(msgspec.Struct{options}):\n items: list; {{}}\n def __post_init__(self): assert self.items"
    cart = (code := deploy(source.format(""))).Cart(items=["tea"])
    cart.items.clear()
    data = saved(code.Cart, cart)
    assert loaded(code.Cart, data) == make_codec().copy(cart) == cart
    grown = loaded(deploy(source.format("tags: list = []; size: int = 3")).Cart, data)
    assert (grown.items, grown.tags, grown.size) == ([], [], 3)
    with pytest.raises(StoreError, match=r"field 'size' of .* is missing and has no default"):
        loaded(deploy(source.format("size: int")).Cart, data)


PROFILE = """
from decimal import Decimal
{head}
    cents: int = 0
    credit: Decimal = pydantic.Field("10.50", validate_default=True)
    tags: list[str] = pydantic.Field(default_factory=list)
    label: str = pydantic.Field(default_factory=lambda it: f"{{it['cents']}} of {{it['credit']}}")

    @pydantic.field_validator("cents")
    @classmethod
    def converted(cls, euros): return euros * 100
"""


@pytest.mark.parametrize(
    "head", ["class Profile(pydantic.BaseModel):", "@pydantic.dataclasses.dataclass\nclass Profile:"]
)
def test_pydantic_computes_new_defaults_and_validates_nothing_else(head: str) -> None:
    old = deploy(f"{head} cents: int = 0")
    data = saved(old.Profile, old.Profile(cents=500))
    new = deploy(PROFILE.format(head=head))
    assert loaded(new.Profile, data) == new.Profile(cents=5)
    assert (loaded(new.Profile, data).credit, loaded(new.Profile, data).label) == (Decimal("10.50"), "500 of 10.50")
    with pytest.raises(StoreError, match=r"field 'size' of .* is missing and has no default"):
        loaded(deploy(f"{head} cents: int; size: int = pydantic.Field(gt=0)").Profile, data)


def test_a_model_gains_private_attributes_as_a_new_one_has_them() -> None:
    old = deploy("class User(pydantic.BaseModel): email: str; seen: list = []; _visits: int = 0")
    user = old.User(email="ann@shop.example", seen=[1])
    user._visits = 3
    data = saved(old.User, user)
    new = deploy("""
class User(pydantic.BaseModel):
    email: str
    seen: list = []
    _visits: int = 0
    _login: str = pydantic.PrivateAttr(default_factory=lambda it: it["email"][:3])
    _domain: str
    _unset: int
    _parts: list = []
    def model_post_init(self, context):
        self.seen.append(1)
        self._visits = 1
        self._parts.extend(self.email.split("@"))
        self.split()
    def split(self): self._domain = self.email[4:]
""")
    user = loaded(new.User, data)
    assert user.__pydantic_private__.pop("_parts") == ["ann", "shop.example"]
    assert (user.seen, user.__pydantic_private__) == ([1], {"_visits": 3, "_login": "ann", "_domain": "shop.example"})


def test_a_class_that_has_become_another_kind_is_named() -> None:
    data = make_codec().pack(deploy("@dataclass\nclass Line: count: int").Line(1))
    deploy("class Line(msgspec.Struct): count: int")
    with pytest.raises(CodecError, match="Line'> is not a dataclass here"):
        make_codec().unpack(data)
