"""Refs in pickles, models and introspection; generic actors; keys that equal a plain key."""

# ruff: noqa: UP037 - users quote annotations too

import asyncio
import copy
import http
import importlib
import inspect
import pickle
import threading
import typing
import uuid
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Generic, NamedTuple, TypeVar

import pydantic
import pytest

from ringcast import NOT_SENT, Actor, Node, NodeStopped, Ref, handler, props, submit, tell, using, watching
from ringcast.actors.actor import ClassKeywords, ClassOptions, actor_type
from ringcast.actors.keys import plain_key
from ringcast.actors.ref import ref_class
from ringcast.runtime.simulation import Simulation

T = TypeVar("T")


class Shelf(Actor, Generic[T]):  # noqa: UP046 - users write this too
    def __init__(self) -> None:
        self._items: list[T] = []

    async def put(self, item: T, *, times: int = 1) -> int:
        """Add an item."""
        self._items += [item] * times
        return len(self._items)

    async def items(self, skip: int = 0) -> AsyncIterator[T]:
        for item in self._items[skip:]:
            yield item

    @handler(cancellable=True)
    async def wait(self) -> None:
        await asyncio.Event().wait()


class Door(Actor):
    async def first_of(self, stock: "Stock") -> int:
        return await stock.shelves[0].put(1)


class Stock(pydantic.BaseModel):
    shelves: list[Ref[Shelf[int]]]
    door: Ref[Door] | None = None


def alone() -> Node:
    return Node(cluster=f"refs-{uuid.uuid4().hex[:8]}", discovery=[])


def unpickled[V](ref: V) -> V:
    return typing.cast(V, pickle.loads(pickle.dumps(ref)))


async def test_unpickled_refs_support_every_kind_of_call() -> None:
    async with alone() as node:
        for original in (node.ref(Shelf[int], "a"), await node.spawn(props(Shelf[int]))):
            shelf = unpickled(unpickled(original))
            assert shelf == original == copy.deepcopy(original)
            await tell(shelf.put, 1)
            assert await shelf.put(2) == 2
            assert [item async for item in original.items()] == [item async for item in shelf.items()] == [1, 2]
            waiting = submit(shelf.wait)
            await asyncio.sleep(0)
            waiting.cancel()
            once = unpickled(using(shelf, idempotency_key="third"))
            assert [await once.put(3), await once.put(3)] == [3, 3]
        spawned = unpickled(await node.spawn(props(Door)))
        async with watching(spawned) as ended:
            await node.stop(spawned)
            assert await ended == "stopped"


async def test_an_unpickled_ref_prefers_its_cluster_and_needs_a_running_node() -> None:
    async with alone():
        async with alone() as own:
            await own.ref(Shelf[int], "a").put(1)
            shelf = unpickled(own.ref(Shelf[int], "a"))
            assert await shelf.put(1) == 2
        assert await shelf.put(1) == 1
    with pytest.raises(NodeStopped, match="no node runs in this process") as stopped:
        await shelf.put(1)
    assert stopped.value.certainty is NOT_SENT


def test_an_unpickled_ref_does_not_use_a_killed_node() -> None:
    async def story(sim: Simulation) -> None:
        node = await sim.start("a")
        shelf = unpickled(node.ref(Shelf[int], "a"))
        sim.kill("a")
        with pytest.raises(NodeStopped, match="no node runs in this process"):
            await shelf.put(1)

    Simulation(0).run(story)


async def test_refs_are_validated_fields_of_models() -> None:
    async with alone() as node:
        door = node.ref(Door, 1)
        stock = Stock(shelves=[node.ref(Shelf[int], "a")], door=door)
        assert await door.first_of(stock) == 1
    assert Stock.model_validate(stock.model_dump()) == stock
    assert "Door[1]" in stock.model_dump_json()
    assert Stock.model_json_schema()["properties"]["shelves"]["items"] == {"type": "string"}
    for wrong in ("a", door):
        with pytest.raises(pydantic.ValidationError, match="expected a ref to a"):
            Stock.model_validate({"shelves": [wrong]})


def test_methods_of_a_ref_describe_their_handlers() -> None:
    shelf = alone().ref(Shelf[int], "a")
    assert str(inspect.signature(shelf.put)) == "(item: ~T, *, times: int = 1) -> int"
    assert list(inspect.signature(shelf.items).parameters) == ["skip"]
    assert shelf.put.__doc__ == "Add an item."
    assert typing.get_type_hints(alone().ref(Door, 1).first_of) == {"stock": Stock, "return": int}


class Seat(NamedTuple):
    row: object
    number: int


@pytest.mark.parametrize(
    ("key", "plain"),
    [
        (http.HTTPMethod.GET, "GET"),
        (Seat(NOT_SENT, http.HTTPStatus.OK), ("not sent", 200)),
        (type("Digest", (bytes,), {})(b"x"), b"x"),
        (type("OrderId", (uuid.UUID,), {})(int=1), uuid.UUID(int=1)),
    ],
)
def test_a_key_becomes_its_plain_form(key: Any, plain: Any) -> None:
    assert type(plain_key(key)) is type(plain)
    node = alone()
    assert repr(node.ref(Door, key)) == repr(node.ref(Door, plain))


def test_type_checkers_know_every_class_keyword() -> None:
    assert tuple(ClassKeywords.__annotations__) == ClassOptions.__slots__


@pytest.mark.parametrize(("module", "builder"), [("actor", "_read"), ("ref", "_ref_class")])
def test_threads_that_first_use_a_class_together_get_the_same_ref_class(
    module: str, builder: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Unused(Actor): ...

    owner = importlib.import_module(f"ringcast.actors.{module}")
    build = getattr(owner, builder)
    both_are_building = threading.Barrier(2)

    def build_together(source: object) -> object:
        both_are_building.wait(60)
        return build(source)

    monkeypatch.setattr(owner, builder, build_together)
    with ThreadPoolExecutor(2) as threads:
        first, second = threads.map(lambda cls: ref_class(actor_type(cls)), [Unused, Unused])
    assert first is second
