"""An index function gives the same value whether its save decodes the whole state, or only the fields that it reads."""

from __future__ import annotations

import dataclasses
import operator
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Annotated, Any, cast

import pydantic
import pytest

from ringcast import DurableActor, index, register
from ringcast.runtime.durable.indexes.saved_states import fields_read_by
from ringcast.testing import cluster, simulated


class Note:
    """Counts how often it is decoded."""

    decoded = 0

    @staticmethod
    def load(plain: object) -> Note:
        Note.decoded += 1
        return Note()


register(Note, name="read_fields.Note", dump=lambda note: 0, load=Note.load)


@dataclass
class Order:
    note: Any = None
    customer: str = ""
    prices: list[int] = field(default_factory=list[int])

    @property
    def total(self) -> int:
        return sum(self.prices)


@dataclass(slots=True)
class SlottedOrder:
    note: Any = None
    customer: str = ""
    prices: list[int] = field(default_factory=list[int])


class OrderModel(pydantic.BaseModel):
    note: Any = None
    customer: str = ""
    prices: list[int] = []


class Shouting(Order):
    def __getattribute__(self, name: str) -> Any:
        return super().__getattribute__(name)


class Described(Order):
    customer = cast("Any", property(lambda order: "ANN"))


def customer_of(order: Any) -> object:
    return order.customer


def variadic(*orders: Any) -> object:
    return orders[0].customer


def reassigning(order: Any) -> object:
    order = order.note
    return order.customer


FUNCTIONS: list[tuple[Callable[[Any], object], set[str] | None]] = [
    (lambda order: order.customer.upper(), {"customer"}),
    (lambda order: (order.customer, sum(price for price in order.prices)), {"customer", "prices"}),
    (lambda order: "order", set()),
    (lambda order: order.total, None),
    (lambda order: order.__class__.__name__, None),
    (lambda order: dataclasses.astuple(order), None),
    (lambda order: sum(len(order.customer) for _ in order.prices), None),
    (lambda order: locals()["order"].customer, None),
    (variadic, None),
    (operator.attrgetter("customer"), None),
    (reassigning, None),
]


@pytest.mark.parametrize(("function", "fields"), FUNCTIONS)
def test_only_a_function_that_just_reads_fields_does_without_the_state(function: Any, fields: set[str] | None) -> None:
    assert fields_read_by([function], Order) == fields


@pytest.mark.parametrize("state", [Shouting, Described, dict[str, str], Order | OrderModel])
def test_a_state_whose_attributes_are_no_plain_fields_is_decoded_whole(state: Any) -> None:
    assert fields_read_by([customer_of], state) is None


class Orders:
    async def place(self: Any, customer: Any, prices: list[int]) -> None:
        self.state.note = Note()
        self.state.customer = customer
        self.state.prices = prices


class PlainShop(Orders, DurableActor[Order]):
    by = index(lambda order: (order.customer, len(order.prices) and order.prices.pop()))


class SlottedShop(Orders, DurableActor[SlottedOrder]):
    by = index(lambda order: (order.customer, len(order.prices) and order.prices.pop()))


class ModelShop(Orders, DurableActor[OrderModel]):
    by = index(lambda order: (order.customer, len(order.prices) and order.prices.pop()))


@pytest.mark.parametrize("cls", [PlainShop, SlottedShop, ModelShop])
@simulated
async def test_a_save_decodes_only_the_indexed_fields_and_leaves_the_state_alone(cls: Any) -> None:
    async with cluster(1, hosts=[sys.modules[__name__]]) as c:
        shop = c.ref(cls, 1)
        await shop.place("bob", [])
        decoded = Note.decoded
        await shop.place("ann", [3, 4])
        assert Note.decoded == decoded
        assert await c.count(cls.by, ("ann", 4)) == 1
        saved: Any = await c.read(shop)
        assert saved.prices == [3, 4]


class Customer:
    """Only its field's declaration says how to store it."""

    def __init__(self, name: str) -> None:
        self.name = name


class DeclaredOrder(pydantic.BaseModel):
    customer: Annotated[Any, pydantic.PlainSerializer(lambda it: it.name), pydantic.BeforeValidator(Customer)] = None


class DeclaredShop(DurableActor[DeclaredOrder]):
    by = index(lambda order: order.customer and order.customer.name)

    async def place(self, name: str) -> None:
        self.state.customer = Customer(name)


@simulated
async def test_a_field_that_its_declaration_stores_is_rebuilt_for_the_index() -> None:
    async with cluster(1, hosts=[sys.modules[__name__]]) as c:
        await c.ref(DeclaredShop, 1).place("ann")
        assert await c.count(DeclaredShop.by, "ann") == 1
