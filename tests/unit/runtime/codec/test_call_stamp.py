"""Stored arguments and checkpoints that do not fit a changed type are refused, and stay stored."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import sys
import time
from collections.abc import AsyncGenerator, Iterator
from typing import Any

import pytest

from ringcast import StoreError, start
from ringcast.runtime.stores import MemoryStore
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.check import in_memory
from tests.unit.runtime.codec.test_unknown_fields import deploy

SHOP = """
from ringcast import Actor, After, Backoff, OneForOne, handler, job
import asyncio
SEEN = {{}}
{classes}
class Shop(DurableActor[int], name="stamps.Shop", supervision=OneForOne(backoff=Backoff(first=50, limit=600))):
    async def later(self, value):
        await self.context.remind("pay", After(100), self.reminded, value)
        await self.context.send(self.context.ref(Shop, "other").sent, {given})
    {decorator}
    async def reminded(self, amount: {hint}): SEEN["reminder"] = amount
    {decorator}
    async def sent(self, amount: {hint}):
        if not IS_OPEN: await asyncio.sleep(10_000)
        SEEN["message"] = amount
    @handler(resumable=True)
    {decorator}
    async def flow(self, amount: {hint}):
        await self.context.sleep(100, name="wait")
        SEEN["run"] = amount
@job(name="stamps.pay")
{decorator}
async def pay(amount: {hint}): SEEN["job"] = amount
class Till(Actor, name="stamps.Till"):
    async def write(self, value): await self.context.checkpoint(value)
    async def read(self, default): return await self.context.last_checkpoint(default)
def value(): return {value}
"""
PLACES = {"reminder", "message", "run", "job"}
CENTS = "@dataclass\nclass Money: cents: int = 0"
TEXT = "@dataclass\nclass Money: cents: str = ''"
PAIR = "class Pair(typing.NamedTuple): {}: int; {}: int"

Code = tuple[str, str]
"""The annotation of the parameter, and the classes."""

CHANGED: dict[str, tuple[str, Code, Code, str]] = {
    "parameter": ("250", ("int", ""), ("str", ""), "amount is stored as int, but declared as str"),
    "item": ("[250]", ("list[int]", ""), ("list[str]", ""), "amount[*] is stored as int"),
    "field": ("Money(250)", ("Money", CENTS), ("Money", TEXT), "amount.cents is stored as int"),
    "order": ("Pair(1, 2)", ("Pair", PAIR.format("a", "b")), ("Pair", PAIR.format("b", "a")), "another position"),
}
HARMLESS: dict[str, tuple[str, Code, Code]] = {
    "widened": ("250", ("int", ""), ("int | str", "")),
    "fits": ("250", ("int", ""), ("float", "")),
    "never exact": ("'250'", ("int", ""), ("int | None", "")),
    "new field": ("Money('250')", ("Money", CENTS), ("Money", f"{CENTS}; note: str = ''")),
}


@pytest.fixture(autouse=True)
def undeploy() -> Iterator[None]:
    yield
    sys.modules.pop("changing_shop", None)
    gc.collect()  # so that no later node hosts its actors


def release(code: Code, value: str = "None", given: str = "value", decorator: str = "") -> Any:
    hint, classes = code
    return deploy(SHOP.format(hint=hint, classes=classes, value=value, given=given, decorator=decorator))


@contextlib.asynccontextmanager
async def running(code: Any, store: MemoryStore, *, is_open: bool = True) -> AsyncGenerator[Cluster]:
    code.IS_OPEN = is_open
    async with cluster(1, hosts=[code], store=store) as c:
        yield c
        await c.kill(0)


async def stored_calls(old: Code, value: str, *, by_name: bool = False) -> MemoryStore:
    """Return a store in which a call waits in each place."""
    store = MemoryStore("shop")
    code = release(old, value, "amount=value" if by_name else "value")
    args, kwargs = ([], {"amount": code.value()}) if by_name else ([code.value()], {})
    async with running(code, store, is_open=False) as c:
        await c.ref(code.Shop, 1).later(code.value())
        await start(c.ref(code.Shop, 2).flow, *args, **kwargs)
        await c.node(0).enqueue(code.pay.using(delay=100), *args, **kwargs)
    assert not code.SEEN
    return store


async def handled_by(code: Any, store: MemoryStore) -> str:
    """Let a release handle what is due, and return its log."""
    async with running(code, store) as c:
        await c.skip(110)
        await asyncio.sleep(5)
        return str([entry.values for entry in c.sim.log])


@pytest.mark.parametrize(("change", "by_name"), [*((change, False) for change in CHANGED), ("parameter", True)])
@simulated
async def test_a_changed_type_is_refused_until_the_old_one_is_back(change: str, *, by_name: bool) -> None:
    value, old, new, error = CHANGED[change]
    store = await stored_calls(old, value, by_name=by_name)
    code = release(new)
    assert error in await handled_by(code, store)
    assert code.SEEN == {}
    code = release(old, value)
    await handled_by(code, store)
    assert dict.fromkeys(PLACES, code.value()) == code.SEEN


@pytest.mark.parametrize("change", HARMLESS)
@simulated
async def test_a_harmless_change_is_not(change: str) -> None:
    value, old, new = HARMLESS[change]
    store = await stored_calls(old, value)
    code = release(new, value)
    await handled_by(code, store)
    assert dict.fromkeys(PLACES, code.value()) == code.SEEN


@simulated
async def test_an_alias_that_often_refers_to_itself_does_not_stall_the_node() -> None:
    tree = "type Tree = int | list[Tree] | tuple[Tree, ...] | set[Tree] | frozenset[Tree] | dict[str, Tree]"
    began = time.thread_time()
    await stored_calls(("Tree", tree), "[250]")
    assert time.thread_time() - began < 5


@simulated
async def test_the_check_finds_a_reordered_tuple_in_each_place() -> None:
    value, old, new, error = CHANGED["order"]
    store = await stored_calls(old, value)
    report = await in_memory.check(store, hosts=[release(new)])
    assert sum(error in problem.cause for _, problem in report.problems) == len(PLACES)


@simulated
async def test_a_handler_that_validates_its_arguments_converts_them() -> None:
    store = await stored_calls(("str", ""), "'250'")
    code = release(("int", ""), decorator="@pydantic.validate_call")
    await handled_by(code, store)
    assert dict.fromkeys(PLACES, 250) == code.SEEN


@simulated
async def test_a_reminder_that_is_set_again_has_the_new_types() -> None:
    store = await stored_calls(("int", ""), "250")
    code = release(("str", ""))
    async with running(code, store) as c:
        await c.ref(code.Shop, 1).later(250)
        await c.skip(110)
    assert code.SEEN["reminder"] == 250


@pytest.mark.parametrize("value", ["Money({})", "[Money({})]", "{{'a': Money({})}}"])
@pytest.mark.parametrize(
    ("cents", "annotation", "is_refused"), [(250, "str", True), (250, "int | str", False), (b"", "int | None", False)]
)
@simulated
async def test_a_checkpoint_is_refused_only_if_it_no_longer_fits(
    value: str, cents: object, annotation: str, *, is_refused: bool
) -> None:
    async def read_by(code: Any) -> object:
        await c.leave(0)
        await c.start(0, hosts=[code])
        return await c.ref(code.Till, 1).read(code.Money() if value.startswith("Money") else None)

    value = value.format(repr(cents))
    code = release(("int", CENTS), value)
    async with cluster(1, hosts=[code]) as c:
        await c.ref(code.Till, 1).write(code.value())
        code = release(("int", f"@dataclass\nclass Money: cents: {annotation} = 0"), value)
        if is_refused:
            with pytest.raises(
                StoreError, match="cents is stored as int, but declared as str, and its type has changed"
            ):
                await read_by(code)
            code = release(("int", CENTS), value)
        assert await read_by(code) == code.value()
