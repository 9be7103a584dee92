"""Programs that use features of Python 3.14 and 3.15: deferred annotations, eager tasks and lazy imports.

This module must not use ``from __future__ import annotations``, which would turn its annotations into strings.
"""

# ruff: noqa: UP037 - users quote annotations too

import asyncio
import inspect
import subprocess
import sys
import time
from dataclasses import dataclass
from types import ModuleType
from typing import TYPE_CHECKING, Any

import pytest

from ringcast import Actor, DurableActor, NodeConfig, props
from ringcast.actors.naming import class_blob
from ringcast.actors.ref import ActorRef
from ringcast.runtime.codec import pickles
from ringcast.runtime.codec.constructors import construct_error
from ringcast.runtime.codec.error_parts import content_of_error
from ringcast.testing import cluster, run, simulated

if TYPE_CHECKING:
    Cents = int


def test_actors_sent_by_value_may_name_types_that_exist_for_type_checkers_only() -> None:
    @dataclass
    class Total:
        cents: Cents = 0

    class Till(DurableActor[Total]):
        async def add(self, cents: Cents) -> Cents:
            self.state.cents += cents
            return self.state.cents

    class Tag(Actor):
        def __init__(self, price: Cents) -> None:
            self._price = price

        async def price(self) -> Cents:
            return self._price

    async def main() -> None:
        async with cluster(2, config=NodeConfig(pickle=True)) as c:
            assert [await node.ref(Till, "a").add(2) for node in c.nodes] == [2, 4]
            tag = await c.node(0).spawn(props(Tag, 3))
            assert await tag.price() == 3

    run(main)


def test_a_class_that_names_such_a_type_loads_in_another_process() -> None:
    @dataclass
    class Price:
        cents: Cents = 2

        def plus(self, tip: Cents = 3, *, tax: Cents = 4) -> "Price":
            return Price(self.cents + tip + tax)

    program = "import pickle, sys; print(pickle.load(sys.stdin.buffer)().plus().cents)"
    assert subprocess.check_output([sys.executable, "-c", program], input=class_blob(Price), timeout=120) == b"9\n"


def test_a_pickled_function_keeps_such_annotations_as_text() -> None:
    def total(prices: list[Cents]) -> Cents:
        return prices[0] + total(prices[1:]) if prices else 0

    loaded: Any = pickles.loads(pickles.dumps(total, ActorRef, lambda ref: [], None), lambda parts: None)
    assert loaded([1, 2]) == 3
    assert loaded.__annotations__ == {"prices": "list[Cents]", "return": "Cents"}


def test_a_constructor_called_for_a_client_may_name_such_a_type() -> None:
    class TooDear(Exception):
        def __init__(self, price: Cents) -> None:
            super().__init__(f"{price} is too much")
            self.price = price

    rebuilt = construct_error(TooDear, content_of_error(TooDear(3)))
    assert isinstance(rebuilt, TooDear)
    assert rebuilt.price == 3


def test_a_simulated_test_may_name_such_a_type() -> None:
    @simulated
    async def test(price: Cents) -> None: ...

    assert list(inspect.signature(test).parameters) == ["price", "ringcast_seed"]


@simulated
async def test_a_simulated_task_can_start_eagerly() -> None:
    async def answer() -> int:
        return 42

    options: dict[str, Any] = {"eager_start": True}
    assert asyncio.create_task(answer(), **options).result() == 42


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15")
def test_lazily_imported_clocks_are_simulated(monkeypatch: pytest.MonkeyPatch) -> None:
    module = ModuleType("lazy_clocks")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    monkeypatch.delitem(sys.modules, "colorsys", raising=False)
    source = """
lazy import colorsys, time
lazy from time import monotonic, no_such_clock

async def read():
    return time.monotonic(), monotonic()
"""
    exec(source, vars(module))
    assert run(module.read, modules=[module.__name__]) == (0.0, 0.0)
    assert module.time is time
    assert "colorsys" not in sys.modules
