"""An index gives the answer of a plain filter, or says why not, whatever a release changes and whatever is asked."""

from __future__ import annotations

import asyncio
import enum
import itertools
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from functools import cached_property
from typing import Annotated, Any, cast
from uuid import UUID, uuid4

import pydantic
import pytest

from ringcast import After, DurableActor, NodeConfig, index, stored_list, testing
from ringcast.errors import StoreError
from ringcast.runtime.stores.sql_views import JSON_ITEM
from ringcast.testing import cluster, simulated
from tests.unit.runtime.check.in_memory import check

NOW = datetime(2027, 1, 15, tzinfo=UTC)
HOSTS = [sys.modules[__name__]]


@dataclass
class Case:
    value: Any = None


class Base:
    comments = stored_list(str)

    async def put(self: Any, value: Any) -> None:
        self.state.value = value

    async def keep(self: Any, items: set[int]) -> None:
        for item in self.state.value - items:
            self.state.value.remove(item)

    async def comment(self: Any) -> None:
        await self.comments.append("seen")
        await self.context.remind("later", After(1e6), self.put, "reminded")


def release(
    function: Callable[[Any], object], state: type = Case, schema: int = 1, view: str | None = None, **options: Any
) -> Any:
    """Make this module's `Ticket` a new class, as if the process had started with other code."""
    base = cast("Any", DurableActor)[state]
    body = {name: it for name, it in vars(Base).items() if not name.startswith("_")}
    body |= {"__module__": __name__, "__orig_bases__": (base,), "schema": schema}
    body |= {"by": cast("Any", index)(function, **{"expose": True} | options)}
    cls = type("Ticket", (DurableActor,), body, name="exact.Ticket", expose=True, sql_view=view)
    setattr(sys.modules[__name__], "Ticket", cls)  # noqa: B010
    return cls


async def deploy(c: testing.Cluster, function: Callable[[Any], object], *args: Any, **options: Any) -> Any:
    await c.leave(0)
    cls = release(function, *args, **options)
    await c.start(0)
    return cls


async def keys(where: Any, *args: Any, **options: Any) -> list[Any]:
    return [found.key async for found in where.find(*args, **options)]


def logged(c: testing.Cluster, words: str) -> bool:
    return any(words in str(line) for line in c.sim.log)


@simulated(tls=True)
async def test_a_shifted_enum_is_refused_until_the_version_is_raised() -> None:
    before, after = (cast("Any", enum.Enum)("Status", names) for names in ("OPEN CLOSED", "NEW OPEN CLOSED"))
    cls = release(lambda case: before[case.value])
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(cls, "printer").put("OPEN")
        await c.ref(cls, "invoice").put("CLOSED")
        cls = await deploy(c, lambda case: after[case.value])
        for where in (c, await c.client()):
            for query in (keys(where, cls.by, after.CLOSED), where.count(cls.by, after.OPEN)):
                with pytest.raises(StoreError, match=r"Ticket\.by has .* raise its version="):
                    await query
            assert await keys(where, cls.by, after.OPEN, stale_ok=True) == []
        cls = await deploy(c, lambda case: after[case.value], version=2)
        assert await keys(c, cls.by, after.OPEN) == ["printer"]


@simulated
async def test_a_wrong_entry_outside_the_sample_is_refused_until_its_actor_saves() -> None:
    cls = release(lambda case: case.value)
    async with cluster(1, hosts=HOSTS) as c:
        for number in range(100, 140):
            await c.ref(cls, number).put(number)
        cls = await deploy(c, lambda case: min(case.value, 138))
        assert await c.count(cls.by) == 40
        for query in (keys(c, cls.by), c.count(cls.by)):
            with pytest.raises(StoreError, match=r"Ticket\[139\]"):
                await query
        await c.ref(cls, 139).comment()
        assert await keys(c, cls.by, 138) == [138, 139]


@simulated
async def test_an_actor_that_a_changed_function_would_add_is_refused_until_the_version_is_raised() -> None:
    cls = release(lambda case: None)
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(cls, 1).put("a")
        cls = await deploy(c, lambda case: case.value)
        for query in (c.count(cls.by), keys(c, cls.by)):
            with pytest.raises(StoreError, match=r"lacks .*Ticket\[1\].* raise its version="):
                await query
        cls = await deploy(c, lambda case: case.value, version=2)
        assert await c.count(cls.by) == 1


@simulated
async def test_the_check_compares_every_entry() -> None:
    cls = release(lambda case: case.value if case.value < 139 else None)
    async with cluster(1, hosts=HOSTS) as c:
        for number in range(100, 140):
            await c.ref(cls, number).put(number)
        store = cast("Any", c.sim.store)
        assert (await check(store, hosts=HOSTS)).problems == []

        release(lambda case: max(case.value, 101))
        [finding] = (await check(store, hosts=HOSTS)).findings
        assert (finding.kind, sorted(finding.keys), "version=2" in finding.remedy) == ("index", ["100", "139"], True)

        release(lambda case: max(case.value, 101), version=2, expose=None)
        report = await check(store, hosts=HOSTS)
        assert (report.findings, ["NotAllowed" in group.cause for group in report.unchecked]) == ([], [True])


@pytest.mark.parametrize("schema", [1, 2])
@simulated
async def test_a_new_field_with_a_factory_is_found_under_the_value_that_is_read(schema: int) -> None:
    linked = make_dataclass("Case", [("link", UUID, field(default_factory=uuid4))], bases=(Case,))
    cls = release(lambda case: case.value)
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(cls, "plain").put("a")
        await c.ref(cls, "busy").comment()
        cls = await deploy(c, lambda case: case.link, linked, schema, "tickets")
        assert len(await keys(c, cls.by)) == 2
        if schema == 2:  # a migrated state is not written until its actor saves
            assert logged(c, "its value differs with each load")
            await c.ref(cls, "plain").comment()
        await c.skip(2e6)
        for key in ("plain", "busy"):
            state = await c.read(c.ref(cls, key))
            assert state is not None
            assert await keys(c, cls.by, state.link) == [key]
            item = await c.sim.store.find_items(f'["exact.Ticket","{key}"]', [JSON_ITEM])
            assert str(state.link).encode() in item[JSON_ITEM]
        assert cast("Any", await c.read(c.ref(cls, "busy"))).value == "reminded"


def minute() -> int:
    return int(time.time() // 60)


@pytest.mark.parametrize("schema", [1, 2])
@simulated(tls=True)
async def test_a_new_field_with_the_time_leaves_the_index_working_later(schema: int) -> None:
    dated = make_dataclass("Case", [("since", int, field(default_factory=minute))], bases=(Case,))
    cls = release(lambda case: case.value)
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(cls, 1).put("a")
        # With TLS, the clock starts at the real time. Near a full minute, drifting clocks would show different ones.
        await asyncio.sleep(60 - time.time() % 60 + 10)
        cls = await deploy(c, lambda case: (case.value, case.since), dated, schema, version=2)
        first = minute()
        assert await keys(c, cls.by, ("a", first)) == [1]
        await asyncio.sleep(60)
        for where in (c, await c.client()):
            assert (await keys(where, cls.by, "a"), await where.count(cls.by, "a")) == ([1], 1)
            assert await keys(where, cls.by, ("a", first)) == []
        assert logged(c, "an actor has a stale entry")


@simulated
async def test_a_set_that_loads_in_another_order_leaves_the_index_working() -> None:
    cls = release(lambda case: ("acme", *case.value))
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(cls, 1).put(set(range(9)))
        await c.ref(cls, 1).keep({1, 8})
        assert await keys(c, cls.by, "acme") == [1]
        assert not logged(c, "an actor has a stale entry")  # the entry has the order of the saved set


@simulated
async def test_the_view_follows_a_new_field_and_its_json_goes_with_the_keyword() -> None:
    cls, row = release(lambda case: case.value, view="tickets"), '["exact.Ticket",1]'
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(cls, 1).put("a")
        wider = make_dataclass("Case", [("rank", int, 3)], bases=(Case,))
        for view, item in (("tickets", {JSON_ITEM: b'1\n{"value":"a","rank":3}'}), (None, {})):
            cls = await deploy(c, lambda case: case.value, wider, view=view)
            assert await c.count(cls.by) == 1
            assert await c.sim.store.find_items(row, [JSON_ITEM]) == item


def stars(text: str) -> str:
    return "*" * len(text)


@dataclass
class HiddenCase:
    value: Annotated[Any, pydantic.Field(exclude=True)] = None


@dataclass
class MaskedCase:
    value: Annotated[Any, pydantic.PlainSerializer(stars)] = None


@simulated
async def test_the_view_follows_a_release_that_hides_a_field_and_its_rollback() -> None:
    cls, row = release(lambda case: case.value, view="tickets"), '["exact.Ticket",1]'
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(cls, 1).put("ann")
        for state, shown in ((HiddenCase, b"{}"), (MaskedCase, b'{"value":"***"}'), (Case, b'{"value":"ann"}')):
            cls = await deploy(c, lambda case: case.value, state, view="tickets")
            assert await keys(c, cls.by, "ann") == [1]
            await asyncio.sleep(1)
            assert await c.sim.store.find_items(row, [JSON_ITEM]) == {JSON_ITEM: b"1\n" + shown}


@dataclass
class Price:
    cents: int

    @cached_property
    def doubled(self) -> int:
        return 2 * self.cents


@simulated
async def test_neither_a_save_nor_a_build_stores_what_an_index_function_does_to_the_state() -> None:
    def take_last(case: Any) -> object:
        return case.value[0].doubled, case.value.pop().cents, str(getattr(case, "id", ""))

    with_id = make_dataclass("Case", [("id", UUID, field(default_factory=uuid4))], bases=(Case,))
    cls = release(take_last)
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(cls, 1).put([Price(1), Price(5)])
        cls = await deploy(c, take_last, with_id, version=2)  # the build stores the state, with its new id
        assert await c.count(cls.by, (2, 5)) == 1
        saved: Any = await c.read(c.ref(cls, 1))
        assert list(map(vars, saved.value)) == [{"cents": 1}, {"cents": 5}]


@simulated(tls=True)
async def test_a_page_stays_full_beside_a_state_that_does_not_load_and_answers_during_a_roll() -> None:
    old = release(lambda case: case.value)
    async with cluster(1, hosts=HOSTS, config=NodeConfig(ask_timeout=2)) as c:
        for number in range(4):
            await c.ref(old, number).put("a")
        new = release(lambda case: case.value, schema=2)
        node = await c.add()
        with pytest.raises(StoreError, match="not whole yet"):
            await node.count(new.by)
        for where in (node, await c.client(node)):
            assert await keys(where, new.by, "a", stale_ok=True) == [0, 1, 2, 3]
            assert await where.count(new.by, "a", stale_ok=True) == 4
        await c.leave(0)
        await node.ref(new, 1).comment()
        await c.leave(node)
        old = release(lambda case: case.value)
        await c.start(0)
        assert await keys(c, old.by, "a", limit=2) == [0, 2]
        assert logged(c, "an actor is left out")


@simulated(tls=True)
async def test_a_bound_of_another_kind_is_refused_and_none_sorts_first() -> None:
    cls = release(lambda case: case.value)
    async with cluster(1, hosts=HOSTS) as c:
        for key, value in enumerate([("a", NOW), ("a", None), ("b", 1), ("b", "one")]):
            await c.ref(cls, key).put(value)
        for where, name in itertools.product((c, await c.client()), ("start", "stop")):
            for bound in (NOW, ("a", NOW.replace(tzinfo=None)), ("a", "2027"), ("a", date.max)):
                with pytest.raises(TypeError, match="cannot be compared"):
                    await keys(where, cls.by, "a", **{name: bound})
                with pytest.raises(TypeError, match="cannot be compared"):
                    await where.count(cls.by, **cast("Any", {name: bound}))
        assert await keys(c, cls.by, "a") == [1, 0]
        assert await keys(c, cls.by, ("a", None)) == await keys(c, cls.by, stop=("a", NOW)) == [1]
        assert await keys(c, cls.by, start=("b", 0), stop=("b", 2)) == [2]
        assert await keys(c, cls.by, 5) == await keys(c, cls.by, "c", start=("c", 5)) == []


@simulated(tls=True)
async def test_many_values_have_a_limit() -> None:
    cls = release(lambda case: itertools.count() if case.value == "endless" else case.value, many=True)
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(cls, 1).put(list(range(256)))
        await c.ref(cls, 2).put([7, None, 7.0])
        for wrong, why in ((list(range(257)), "more than 256"), ("endless", "more than 256"), ("tag", "not one text")):
            with pytest.raises(StoreError, match=why):
                await c.ref(cls, 1).put(wrong)
        client = await c.client()
        found = [(one.value, one.key) async for one in client.find(cls.by, start=7, stop=9)]
        assert found == [(7, 1), (7, 2), (8, 1)]
    with pytest.raises(TypeError, match="many=1"):
        release(len, many=1)
