"""A model of indexed actors: plain dicts and filters, beside a cluster whose code changes from release to release.

A step is the name of a method of `Model` with its arguments. A further rule is a method, and a line in `STEPS`.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Protocol, cast

import pytest
from hypothesis import strategies as st

from ringcast import DurableActor, index
from ringcast.errors import StoreError


@dataclass
class Twin:
    customer: str = ""
    level: int = 0


Function = Callable[[Twin], Any]
VIEW = 'all "devices"'

_BY_CUSTOMER: tuple[int, Function] = 1, lambda twin: (twin.customer, twin.level)
_MANY: tuple[int, Function] = 1, lambda twin: [(letter, twin.level > 0) for letter in twin.customer * 2]
RELEASES: list[dict[str, tuple[int, Function]]] = [
    {},
    {"by_customer": _BY_CUSTOMER},
    {
        "by_customer": _BY_CUSTOMER,
        "by_level": (1, lambda twin: (twin.level / 2,) if twin.level else None),
        "many": _MANY,
    },
    {"by_customer": (2, lambda twin: (twin.customer[::-1], -twin.level)), "many": _MANY},
]
"""The indexes of each release, with their versions. The one named ``many`` has ``many=True``, and comes with `VIEW`."""


def release(indexes: dict[str, tuple[int, Function]], schema: int = 1, expire_after: float | None = None) -> Any:
    """Make this module's `Device` a new class with these indexes, as if the process had started with other code."""

    async def put(self: Any, customer: str, level: int, then: str = "") -> None:
        self.state = Twin(customer, level)
        if then == "save and fail":
            await self.context.save()
            self.state.level += 1
        if then:
            raise LookupError(then)

    async def remove(self: Any) -> None:
        await self.context.delete_state()

    def migrate(self: Any, old: dict[str, Any], schema: int) -> Twin:
        return Twin(f"{old['customer']} {self.context.key}", old["level"])

    body: dict[str, Any] = {
        name: cast("Any", index)(function, version=version, many=name == "many")
        for name, (version, function) in indexes.items()
    }
    body |= {"__module__": __name__, "__orig_bases__": (DurableActor[Twin],), "schema": schema}
    cls = type(
        "Device",
        (DurableActor,),
        body | {"put": put, "remove": remove, "migrate": migrate},
        name="fleet.Device",
        expire_after=expire_after,
        sql_view=VIEW if "many" in indexes else None,
    )
    setattr(sys.modules[__name__], "Device", cls)  # noqa: B010
    return cls


class Fleet(Protocol):
    """Starts and ends the nodes of one cluster. Each offers `ref`, `find`, `count`, `read`, `erase` and `stop`."""

    size: int

    async def start(self, number: int) -> Any: ...
    async def end(self, number: int, *, is_killed: bool) -> None: ...
    async def viewed(self) -> list[tuple[str, str]] | None:
        """Return the keys and states in `VIEW`, or None if the store has no views."""


_KEYS = st.integers(0, 5)
_CUSTOMERS = st.sampled_from(["", "a", "ab", "a\x00", "a\x01", "a*", "%", "a'\"", "é", "\U0010ffff"])
_LEVELS = st.integers(-2, 2)
_RELEASES = st.integers(0, len(RELEASES) - 1)
_PUT = st.tuples(st.just("put"), _KEYS, _CUSTOMERS, _LEVELS, st.sampled_from(["", "", "", "fail", "save and fail"]))
STEPS = st.lists(
    st.tuples(
        st.lists(_PUT, max_size=4),
        st.one_of(
            st.tuples(st.just("remove"), _KEYS),
            st.tuples(st.just("erase"), _KEYS),
            st.tuples(st.just("expire"), _RELEASES),
            st.tuples(st.just("deactivate"), _KEYS),
            st.tuples(st.just("replace_node"), st.integers(0, 1), _RELEASES, st.booleans()),
            st.tuples(st.just("restart_all"), _RELEASES),
        ),
    ),
    min_size=3,
    max_size=8,
).map(lambda rounds: [step for puts, other in rounds for step in (*puts, other)])


class Model:
    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.saved: dict[int, Twin] = {}
        self.nodes: dict[int, tuple[Any, Any, int]] = {}
        """Each running node, with its class and the number of its release."""

    async def run(self, steps: list[tuple[Any, ...]]) -> None:
        try:
            for name, *args in [("restart_all", 1), *steps, ("restart_all", 2)]:
                await getattr(self, name)(*args)
                await self.check()
        finally:
            await self._end_all()

    async def put(self, key: int, customer: str, level: int, then: str) -> None:
        try:
            await self._ref(key).put(customer, level, then)
        except LookupError:
            assert then
        if then != "fail" and (key in self.saved or Twin(customer, level) != Twin()):  # an initial state is not stored
            self.saved[key] = Twin(customer, level)

    async def remove(self, key: int) -> None:
        await self._ref(key).remove()
        self.saved.pop(key, None)

    async def erase(self, key: int) -> None:
        node, cls, _ = self.nodes[0]  # the ref of another node would bring that node's release along
        assert await node.erase(node.ref(cls, key)) == (self.saved.pop(key, None) is not None)

    async def expire(self, code: int) -> None:
        """Run a release in which states expire at once, until all have."""
        await self._end_all()
        await self._start(0, code, expire_after=0.01)
        node, cls, _ = self.nodes[0]
        end = time.time() + 60
        while [key async for key in node.keys(cls)]:
            assert time.time() < end
            await asyncio.sleep(0.1)
        self.saved.clear()
        await self.restart_all(code)

    async def deactivate(self, key: int) -> None:
        node, cls, _ = self.nodes[0]
        await node.stop(node.ref(cls, key))

    async def replace_node(self, number: int, code: int, is_killed: bool) -> None:
        number %= self.fleet.size
        del self.nodes[number]
        await self.fleet.end(number, is_killed=is_killed)
        await self._start(number, code)

    async def restart_all(self, code: int) -> None:
        await self._end_all()
        for number in range(self.fleet.size):
            await self._start(number, code)

    async def check(self) -> None:
        """Each node gives the model's answers, or refuses while the hosts differ."""
        codes = [RELEASES[code] for _, _, code in self.nodes.values()]
        for node, cls, code in self.nodes.values():
            for key in range(6):
                assert await node.read(node.ref(cls, key)) == self.saved.get(key)
            for name, (version, function) in RELEASES[code].items():
                if not all(name in other and other[name][0] == version for other in codes):
                    with pytest.raises(StoreError, match="is not whole yet"):
                        await node.count(getattr(cls, name))
                    async for one in node.find(getattr(cls, name), stale_ok=True):
                        assert one.state == self.saved[one.key]
                    continue
                try:
                    await self._compare(node, getattr(cls, name), function)
                except StoreError:
                    if all(other is codes[0] for other in codes):
                        raise
        if (
            all(other is codes[0] for other in codes)
            and "many" in codes[0]
            and (rows := await self.fleet.viewed()) is not None
        ):
            assert sorted((json.loads(key), json.loads(state)) for key, state in rows) == [
                (key, {"customer": twin.customer.replace("\x00", "\ufffd"), "level": twin.level})
                for key, twin in sorted(self.saved.items())
            ]

    async def _compare(self, node: Any, by: Any, function: Function) -> None:
        values = {key: set(function(twin)) if by.many else {function(twin)} for key, twin in self.saved.items()}
        every = sorted(
            (value, key, replace(twin)) for key, twin in self.saved.items() for value in values[key] if value
        )

        async def found(*args: Any, **options: Any) -> list[Any]:
            return [(one.value, one.key, one.state) async for one in node.find(by, *args, **options)]

        assert await found() == await found(stale_ok=True) == every
        assert await node.count(by) == len(every)
        paged: list[Any] = []
        while page := [
            one async for one in node.find(by, reverse=True, limit=2, after=paged[-1].cursor if paged else None)
        ]:
            paged += page
        assert [one.key for one in paged] == [key for _, key, _ in reversed(every)]
        for value, _, _ in every[::2]:
            assert await found(value[:1]) == [one for one in every if one[0][0] == value[0]]
            assert await found(start=value) == [one for one in every if one[0] >= value]
            assert await node.count(by, stop=value) == sum(one[0] < value for one in every)

    def _ref(self, key: int) -> Any:
        node, cls, _ = self.nodes[key % self.fleet.size]
        return node.ref(cls, key)

    async def _start(self, number: int, code: int, expire_after: float | None = None) -> None:
        cls = release(RELEASES[code], expire_after=expire_after)
        node = await self.fleet.start(number)
        node.ref(cls, 0)  # the node keeps this class, although the module gets others
        self.nodes[number] = node, cls, code

    async def _end_all(self) -> None:
        while self.nodes:
            await self.fleet.end(self.nodes.popitem()[0], is_killed=False)
