"""What the function of `update` gets, and what becomes of a result that could be meant in two ways."""

from __future__ import annotations

import copy
import itertools
import operator
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, cast

from ringcast import Dict, Node, NodeConfig
from ringcast.testing import cluster, simulated
from tests.unit.runtime.shared.one_node import on_one_node

Room = dict[str, Any]


def leave(room: Room, name: str = "absent") -> Any:
    gone = room.pop(name, {"away": True})
    return gone


class Door:
    def leave(self, room: Room) -> Any:
        return leave(room)

    def __call__(self, room: Room) -> Any:
        return self.leave(room)


def through(fn: Callable[[Room], Any]) -> Callable[[Room], Any]:
    return lambda room: fn(room)


@on_one_node
async def test_the_function_gets_a_plain_dict(node: Node) -> None:
    hits: Dict[str, Any] = node.dict("hits", dict)
    await hits.set("k", {"home": 3})
    assert await hits.update("k", lambda d: (type(d) is dict, d.get("home"), d.get("x", 0), d.pop("x", None))) == (
        True,
        3,
        0,
        None,
    )
    resets: list[Callable[[Any], Any]] = [
        lambda d: d.fromkeys(d, 0),
        lambda d: d.fromkeys(d.get("names", ["home"]), 0),
        lambda d: type(d)(home=len(d.get("names", []))),
    ]
    for reset in resets:
        await hits.set("k", {"home": 3})
        assert await hits.update("k", reset) == await hits.get("k") == {"home": 0}


@on_one_node
async def test_a_default_is_not_stored_however_the_lookup_is_reached(node: Node) -> None:
    rooms: Dict[str, Any] = node.dict("rooms", dict)
    await rooms.set("k", {"ann": 1})
    functions: list[Callable[[Room], Any]] = [
        leave,
        through(leave),
        partial(leave, name="bob"),
        Door(),
        Door().leave,
        lambda room: Door().leave(room),
        operator.methodcaller("get", "absent", {"away": True}),
    ]
    with_argument: list[tuple[Callable[[Room, Any], Any], object]] = [
        (lambda room, default: room.get("absent", default), {"away": True}),
        (lambda room, fn: fn(room), leave),
        (lambda room, door: door.leave(room), Door()),
    ]
    results = [await rooms.update("k", fn) for fn in functions]
    results += [await rooms.update("k", fn, argument) for fn, argument in with_argument]
    assert (results, await rooms.get("k")) == ([{"away": True}] * 10, {"ann": 1})


EVENTS = {"leave": leave}
Function = Callable[[Any], Any]
WAYS: list[Callable[[Function], Function]] = [
    through,
    partial,
    lambda fn: lambda room: {"event": fn}["event"](room),
    lambda fn: lambda room: next(map(fn, [room])),
    lambda fn: lambda room, inner=fn: inner(room),  # type: ignore[misc]
    lambda fn: lambda room: operator.call(fn, room),
]
LOOKUPS: list[Function] = [
    lambda room: EVENTS["leave"](room),
    lambda room: getattr(room, "po" + "p")("absent", {"away": True}),
    lambda room: room.get("absent", dict(away=True)),  # noqa: C408
    lambda room: max([room.get], key=id)("absent", {"away": True}),
    lambda room: room.get(str(room), {"away": True} if room else None),
]


@on_one_node
async def test_only_a_new_value_is_stored_through_any_chain_of_calls(node: Node) -> None:
    rooms: Dict[str, Any] = node.dict("rooms", dict)
    makers: list[Function] = [lambda room: {"away": bool(room.get("ann", {}))}, lambda room: {"away": True}]
    for outer, inner, last in itertools.product(WAYS, WAYS, LOOKUPS + makers):
        await rooms.set("k", {"ann": 1})
        assert await rooms.update("k", outer(inner(last))) == {"away": True}
        assert await rooms.get("k") == ({"away": True} if last in makers else {"ann": 1})


@on_one_node
async def test_a_constant_default_is_not_stored_in_a_dict_that_could_hold_it(node: Node) -> None:
    mixed: Dict[str, Any] = node.dict("mixed", dict[str, int] | int)
    await mixed.set("k", {"ann": 1})
    assert (await mixed.update("k", lambda room: room.get("bob", 7)), await mixed.get("k")) == (7, {"ann": 1})


def is_plain(value: object) -> bool:
    """Return whether a value is exactly a dict, in words that do not make `update` pass a plain one."""
    return id(type(value)) == id(dict)


@on_one_node
async def test_libraries_take_a_watched_value_for_a_dict(node: Node) -> None:
    def look(room: Room) -> Any:
        kind: Any = type(room)
        return {dict: "by table"}[kind], kind.__name__, repr(room), is_plain(copy.deepcopy(room))

    rooms: Dict[str, Any] = node.dict("rooms", dict)
    await rooms.set("k", {"ann": 1})
    assert await rooms.update("k", look) == ("by table", "dict", "{'ann': 1}", True)


@simulated
async def test_a_result_that_looks_new_but_is_not_stored_is_warned_of_once() -> None:
    def undo(document: Room) -> Any:
        return document["previous"]

    async def use(node: Node) -> None:
        documents: Dict[str, Any] = node.dict("documents", dict)
        hits: Dict[str, Any] = node.dict("hits", int)
        await documents.set("k", {"text": "new", "previous": {"text": "old"}})
        await hits.set("k", 25)
        for _ in range(2):
            assert await documents.update("k", undo) == {"text": "old"}
            assert await hits.update("k", float) == 25.0
        assert (await hits.update("k", lambda n: n / 10), await hits.get("k")) == (2.5, 25)
        assert await documents.update("k", lambda document: document["text"]) == "new"
        assert await documents.update("k", lambda document: document.pop("previous")) == {"text": "old"}
        assert await hits.mutate("k", round) == 25

    async with cluster(1, hosts=[], config=NodeConfig(pickle=True)) as c:
        await c.node(0).run(use)
        warned = [entry.values for entry in c.sim.log if entry.level == "warning" and "function" in entry.values]
        assert [one["shared_object"] for one in warned] == ["dict 'documents'", "dict 'hits'", "dict 'hits'"]
        assert warned[0]["function"].endswith("undo")
        assert "transform" in warned[0]["advice"]


@dataclass
class Porter:
    def remove(self, room: Room) -> Any:
        return leave(room)


@on_one_node
async def test_a_default_is_not_stored_when_a_stored_record_looks_it_up(node: Node) -> None:
    rooms: Dict[str, Any] = node.dict("rooms", dict)
    await rooms.set("k", {"staff": [Porter()]})
    assert await rooms.update("k", lambda room: room["staff"][0].remove(room)) == {"away": True}
    assert await rooms.get("k") == {"staff": [Porter()]}


@simulated
async def test_a_result_that_may_have_come_out_of_a_nested_dict_is_warned_of() -> None:
    doubtful: list[Function] = [
        lambda room: room["members"].get("bob", {}),
        lambda room: room["members"]["ann"],
        lambda room: dict[str, Any].get(room, "absent", {}),
    ]
    plain: list[Function] = [lambda room: {}, lambda room: copy.copy(room) | {"open": type(room["members"]) is dict}]

    async def use(node: Node) -> None:
        rooms: Dict[str, Any] = node.dict("rooms", dict)
        for number, fn in enumerate(doubtful + plain):
            fn.__qualname__ = fn.__name__ = f"function_{number}"
            await rooms.set("k", {"members": {"ann": {"age": 3}}})
            await rooms.update("k", fn)
        assert await rooms.get("k") == {"members": {"ann": {"age": 3}}, "open": True}

    async with cluster(1, hosts=[], config=NodeConfig(pickle=True)) as c:
        await c.node(0).run(use)
        assert [entry.values["function"][-1] for entry in c.sim.log if "looked up" in str(entry)] == ["0", "1", "2"]


def merged_by_type(old: Any, patch: Any) -> Any:
    if type(old) is not dict or type(patch) is not dict:
        return copy.deepcopy(patch)
    before, changes = cast("Room", old), cast("Room", patch)
    return before | {name: merged_by_type(before.get(name), changes[name]) for name in changes}


def merged_by_class(old: Any, patch: Any) -> Any:
    if old.__class__ is not dict:
        return copy.deepcopy(patch)
    return {**old, **{name: merged_by_class(old.get(name, {}), patch[name]) for name in patch}}


def merged_if_alike(old: Any, patch: Any) -> Any:
    if type(old) is not type(patch) or not isinstance(patch, Mapping):
        return copy.deepcopy(patch)
    return {**old, **{name: merged_if_alike(old[name], patch[name]) for name in cast("Room", patch)}}


class Merger:
    def merge(self, room: Room) -> Any:
        return self._merged(room)

    @staticmethod
    def _merged(room: Room) -> Any:
        return merged_by_type(room, PATCH)


SETTINGS = {"plan": "pro", "mail": {"weekly": True, "daily": True}}
PATCH = {"mail": {"daily": False}}
PATCHED = {"plan": "pro", "mail": {"weekly": True, "daily": False}}


@on_one_node
async def test_a_merge_that_tests_the_exact_type_keeps_the_value_through_any_chain_of_calls(node: Node) -> None:
    settings: Dict[str, Any] = node.dict("settings", dict)
    merges: list[Function] = [partial(one, patch=PATCH) for one in (merged_by_type, merged_by_class, merged_if_alike)]
    methods: list[Function] = [Merger().merge, lambda room: Merger().merge(room)]
    for outer, inner, merge in itertools.product(WAYS, WAYS, merges + methods):
        await settings.set("k", SETTINGS)
        await settings.update("k", outer(inner(merge)))
        assert await settings.get("k") == PATCHED


@on_one_node
async def test_a_default_is_not_stored_by_code_that_also_asks_for_types(node: Node) -> None:
    event: object = "leave"
    by_type: dict[type, Function] = {str: leave}
    functions: list[Function] = [
        lambda room: by_type[type(event)](room),
        lambda room: getattr(room, "POP".lower())("absent", {"away": True}) if type(event) is str else None,
        lambda room: EVENTS["leave"](room) if type(PATCH) is dict else None,
    ]
    rooms: Dict[str, Any] = node.dict("rooms", dict)
    await rooms.set("k", {"ann": 1})
    for function in functions:
        assert (await rooms.update("k", function), await rooms.get("k")) == ({"away": True}, {"ann": 1})


@on_one_node
async def test_a_default_is_not_stored_if_the_lookup_is_given_by_its_name(node: Node) -> None:
    def apply(room: Room, method: str) -> Any:
        return getattr(room, method)("absent", {}) if type(PATCH) is dict else None

    def take(room: Room) -> Any:
        return operator.methodcaller("pop", "absent", {})(room) if type(PATCH) is dict else None

    rooms: Dict[str, Any] = node.dict("rooms", dict)
    await rooms.set("k", {"ann": 1})
    assert (await rooms.update("k", apply, "get"), await rooms.update("k", take)) == ({}, {})
    assert await rooms.get("k") == {"ann": 1}


@simulated
async def test_code_that_needs_both_a_plain_and_a_watched_dict_is_warned_of_once() -> None:
    def seen_lookup(room: Room) -> Any:
        return {"ann": room.get("ann", {})} if type(room) is dict else {"ann": 0}

    def unseen_lookup(room: Room) -> Any:
        return getattr(room, "POP".lower())("absent", {}) if type(room) is dict else None

    async def use(node: Node) -> None:
        rooms: Dict[str, Any] = node.dict("rooms", dict)
        functions: list[Function] = [seen_lookup, unseen_lookup, partial(merged_by_type, patch=PATCH)]
        for function in functions * 2:
            await rooms.set("k", {"ann": 1})
            await rooms.update("k", function)

    async with cluster(1, hosts=[], config=NodeConfig(pickle=True)) as c:
        await c.node(0).run(use)
        first, second = [str(entry) for entry in c.sim.log if entry.level == "warning" and "function" in entry.values]
        assert "`type(value) is dict` was false" in first
        assert "may only have looked up" in second
