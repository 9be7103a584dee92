"""The value of a cached property outlives neither a restart nor a release, wherever its record is stored."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from ringcast import DurableActor, Node
from ringcast.runtime.codec.state_format import StateForm
from ringcast.runtime.stores import MemoryStore
from ringcast.testing import cluster, simulated
from tests.unit.runtime.codec.samples import make_codec
from tests.unit.runtime.codec.test_unknown_fields import deploy

HEADS = {
    "dataclass": "@dataclass\nclass Line:",
    "model": "class Line(pydantic.BaseModel):",
    "open model": "class Line(pydantic.BaseModel, extra='allow'):",
    "struct": "class Line(msgspec.Struct, dict=True):",
}
SHOP = """
from ringcast import Actor, stored_list
{head}
    cents: int = 0
    @{decorator}
    def tax(self): return self.cents // {divisor}
    {more}
@dataclass
class Order:
    lines: list[Line] = dataclasses.field(default_factory=list)
def taxed():
    line = Line(cents=100)
    assert line.tax
    return line
class Shop(DurableActor[Order], name="cached.Shop"):
    orders = stored_list(Order)
    async def fill(self):
        self.state.lines.append(taxed())
        await self.orders.append(Order([taxed()]))
    async def assign(self): self.state.lines[0].exempt()
    async def taxes(self): return [self.state.lines[0].tax, (await self.orders.get(0)).lines[0].tax]
class Single(DurableActor[Line], name="cached.Single"):
    async def fill(self): self.state = taxed()
    async def tax(self): return self.state.tax
class Till(Actor, name="cached.Till"):
    async def fill(self): await self.context.checkpoint([taxed()])
    async def tax(self): return (await self.context.last_checkpoint(None))[0].tax
"""


@pytest.fixture(autouse=True)
def undeploy() -> Iterator[None]:
    yield
    sys.modules.pop("changing_shop", None)
    gc.collect()  # so that no later node hosts its actors


def release(divisor: int, head: str = "dataclass", decorator: str = "functools.cached_property", more: str = "") -> Any:
    imports = f"import {decorator.rpartition('.')[0]}\n"
    return deploy(imports + SHOP.format(head=HEADS[head], decorator=decorator, divisor=divisor, more=more))


async def require_new_taxes(**options: str) -> None:
    store = MemoryStore()
    old = release(10, **options)
    async with Node(discovery=[], store=store, hosts=[old]) as node:
        await node.ref(old.Shop, 1).fill()
        await node.ref(old.Single, 1).fill()
    new = release(5, **options)
    async with Node(discovery=[], store=store, hosts=[new]) as node:
        assert await node.ref(new.Shop, 1).taxes() == [20, 20]
        assert await node.ref(new.Single, 1).tax() == 20


@pytest.mark.parametrize("head", HEADS)
async def test_a_release_computes_the_value_again(head: str) -> None:
    await require_new_taxes(head=head)


@pytest.mark.slow
@pytest.mark.parametrize("module", ["django.utils.functional", "werkzeug.utils"])
async def test_so_it_does_with_the_property_of_a_library(module: str) -> None:
    await require_new_taxes(decorator=f"{module}.cached_property")


@simulated
async def test_a_checkpoint_does_not_keep_the_value() -> None:
    code = release(10)
    async with cluster(1, hosts=[code]) as c:
        await c.ref(code.Till, 1).fill()
        code.Line.tax.func = lambda line: line.cents // 5
        assert await c.ref(code.Till, 1).tax() == 20


@simulated
async def test_an_assigned_value_lasts_for_one_activation() -> None:
    code = release(10, more="def exempt(self): self.tax = 0")
    async with cluster(1, hosts=[code]) as c:
        shop = c.ref(code.Shop, 1)
        await shop.fill()
        await shop.assign()
        assert await shop.taxes() == [0, 10]
        await c.node(0).stop(shop)
        assert await shop.taxes() == [10, 10]


def loaded_by(code: Any, stored: bytes) -> Any:
    form = StateForm(code.Order, 1)
    return form.state(form.unpack(make_codec(), stored)[1], 1, DurableActor[int]())


@pytest.mark.parametrize("head", HEADS)
def test_a_value_that_an_earlier_release_has_stored_is_not_loaded(head: str) -> None:
    stored = make_codec().pack([1, {"lines": [release(10, head).taxed()]}, None])
    assert b"tax" in stored
    assert loaded_by(release(5, head), stored).lines[0].tax == 20


@pytest.mark.parametrize("head", HEADS)
def test_a_field_that_replaces_the_property_gets_the_stored_value(head: str) -> None:
    stored = make_codec().pack([1, {"lines": [release(10, head).taxed()]}, None])
    new = deploy(f"{HEADS[head]} cents: int = 0; tax: int = 0\n@dataclass\nclass Order: lines: list")
    assert loaded_by(new, stored).lines[0].tax == 10
