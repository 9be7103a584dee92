"""What an actor holds in memory agrees with its row, after a cancellation, a rollback, a failed save or a deletion."""

from __future__ import annotations

import asyncio
import collections
import io
import logging
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

import numpy as np
import pydantic
import pytest

from ringcast import At, DurableActor, StoreError, Timer, handler, stored_list, testing

events: list[object] = []


@pytest.fixture(autouse=True)
def _no_events_yet() -> None:
    events.clear()


class Till(DurableActor[int], name="test.AgreeingTill"):
    @handler(background=True)
    async def pay(self, limit: float | None) -> None:
        async with asyncio.timeout(limit), self.context.turn():
            self.state += 1
        events.append("paid")
        await asyncio.sleep(1)
        events.append("went on")

    async def cancel(self) -> None:
        self.context.cancel(self.pay)

    async def total(self) -> int:
        return self.state


@pytest.mark.parametrize("how", ["cancel", "timeout"])
@testing.simulated
async def test_a_block_that_is_saved_does_not_raise(how: str) -> None:
    async with testing.cluster(1) as cluster:
        till = cluster.ref(Till, 0)
        await till.total()
        await cluster.degrade_store(delay=0.2)
        paying = asyncio.ensure_future(till.pay(1e-4 if how == "timeout" else None))
        await asyncio.sleep(1e-4)
        await asyncio.gather(till.cancel() if how == "cancel" else till.total(), paying, return_exceptions=True)
        assert (await till.total(), events) == (1, ["paid"] if how == "cancel" else ["paid", "went on"])


@dataclass
class Profile:
    name: str = ""
    id: uuid.UUID = field(default_factory=uuid.uuid4)


class User(DurableActor[Profile], name="test.AgreeingUser"):
    async def rename(self, name: str) -> None:
        self.state.name = name

    async def erase(self, *, announces: bool = False) -> None:
        await self.context.delete_state()
        if announces:
            await self.announce()

    async def announce(self) -> uuid.UUID:
        await self.context.send(self.context.ref(Till, 0).total)
        return self.state.id


@testing.simulated
async def test_a_state_with_generated_defaults_is_deleted_and_kept_like_any_other() -> None:
    async with testing.cluster(1) as cluster:
        ann, nobody, bob, cy = (cluster.ref(User, key) for key in ("ann", "nobody", "bob", "cy"))
        await ann.rename("Ann")
        await ann.erase()
        await nobody.erase()
        await nobody.rename("")
        await cy.rename("Cy")
        await cy.erase(announces=True)
        announced = await bob.announce()
        await asyncio.sleep(1)
        await cluster.node(0).stop(bob)
        assert await bob.announce() == announced
        await asyncio.sleep(1)
        assert [id async for page in cluster.sim.store.ids('["test.AgreeingUser"') for id in page] == [
            '["test.AgreeingUser","bob"]'
        ]


class Board(DurableActor[dict[str, Any]], name="test.AgreeingBoard"):
    def initial_state(self) -> dict[str, Any]:
        return {"grid": np.zeros(4, dtype=int)}

    async def on_start(self) -> None:
        events.append("start")
        self._grid = self.state["grid"]

    async def put(self, cell: int, stones: int, *, reshapes: bool = False) -> list[int]:
        self._grid[cell] += stones
        if reshapes:
            self._grid.resize((2, 2), refcheck=False)
        if stones > 9:
            raise ValueError("too many")
        return list(map(int, self.state["grid"]))


@pytest.mark.parametrize("reshapes", [False, True])
@testing.simulated
async def test_an_array_is_restored_in_place_or_its_actor_made_anew(reshapes: bool) -> None:
    async with testing.cluster(1) as cluster:
        board = cluster.ref(Board, 0)
        await board.put(0, 1)
        with pytest.raises(ValueError, match="too many"):
            await board.put(1, 10, reshapes=reshapes)
        assert await board.put(2, 2) == [1, 0, 2, 0]
        assert len(events) == 1 + reshapes


class Document(DurableActor[list[str]], name="test.AgreeingDocument"):
    edits = stored_list(str)

    async def on_start(self) -> None:
        events.append("start")
        self._lock = asyncio.Lock()
        await self._load()

    async def _load(self) -> None:
        self._text: Any = {
            "index": await self.edits.last(9),
            "scalar": "".join(await self.edits.last(9)),
            "alias": self.state,
        }[self.context.key]

    async def edit(self, letter: str, *, saves: bool = False) -> str:
        self._text += letter
        await self.edits.append(letter)
        if saves:
            await self.context.save()
        return "".join(self._text)


@pytest.mark.parametrize(("key", "saves"), [("index", False), ("index", True), ("scalar", False), ("alias", False)])
@testing.simulated
async def test_an_attribute_that_is_built_from_the_state_does_not_outlive_a_failed_save(key: str, saves: bool) -> None:
    async with testing.cluster(1) as cluster:
        document = cluster.ref(Document, key)
        await document.edit("a")
        await cluster.degrade_store(refuses=1)
        with pytest.raises(StoreError):
            await document.edit("X", saves=saves)
        await cluster.heal_store()
        assert await document.edit("b") == "ab"
        assert len(events) == (1 if key == "alias" else 2)


@dataclass(slots=True)
class Entry:
    tags: list[str]


class Notebook:
    def __init__(self) -> None:
        self.pages = {"first": [Entry([])]}
        self.log = logging.getLogger(__name__)


MEMORIES: dict[str, tuple[Callable[[], Any], Callable[[Any], object]]] = {
    "list": (list, lambda it: it.append(1)),
    "long list": (lambda: [0] * 5000, lambda it: it.__setitem__(2500, it[2500] + 1)),
    "set": (set, lambda it: it.add(len(it))),
    "counter": (collections.Counter, lambda it: it.update("a")),
    "in a tuple": (lambda: [(1, [])], lambda it: it[0][1].append(1)),
    "object": (Notebook, lambda it: it.pages["first"][0].tags.append("a")),
    "model": (lambda: Basket(items=[]), lambda it: it.items.append(1)),
    "array": (lambda: np.zeros(3), lambda it: it.__iadd__(1)),
    "too long": (lambda: [0] * 50_000, lambda it: it.append(1)),
    "too many": (lambda: [[] for _ in range(1000)], lambda it: it[0].append(1)),
    "opaque": (io.StringIO, lambda it: it.write("a")),
}
"""How to make each kind of attribute, and how to change it."""
UNSEEN = "too long", "too many", "opaque"


class Basket(pydantic.BaseModel):
    items: list[int]


class Meter(DurableActor[int], name="test.AgreeingMeter"):
    async def on_start(self) -> None:
        events.append(self.state)
        self._memory = MEMORIES[self.context.key][0]()
        self._label = "meter"

    async def add(self, *, remembers: bool) -> None:
        self.state += 1
        if remembers:
            MEMORIES[self.context.key][1](self._memory)


class SharingMeter(Meter, name="test.AgreeingSharingMeter", shares_commit=True): ...


@pytest.mark.parametrize("cls", [Meter, SharingMeter])
@testing.simulated
async def test_a_failed_save_ends_an_activation_only_if_its_turns_may_have_changed_an_attribute(
    cls: type[Meter],
) -> None:
    async with testing.cluster(1) as cluster:
        for kind in MEMORIES:
            for remembers in (False, True):
                meter = cluster.ref(cls, kind)
                await meter.add(remembers=True)
                events.clear()
                await cluster.degrade_store(refuses=1)
                calls = meter.add(remembers=remembers), meter.add(remembers=False)
                assert all(isinstance(one, StoreError) for one in await asyncio.gather(*calls, return_exceptions=True))
                await cluster.heal_store()
                await meter.add(remembers=False)
                assert bool(events) == (remembers or kind in UNSEEN), (kind, remembers)


class Purse(DurableActor[int], name="test.AgreeingPurse"):
    async def add(self) -> None:
        self.state += 1
        # Free-threaded Python catches only the warnings of the same context, and a handler has its own.
        with pytest.warns(RuntimeWarning, match="Context.save' was never awaited"):
            self.context.save()  # type: ignore[unused-coroutine]  # pyright: ignore[reportUnusedCoroutine]

    async def total(self) -> int:
        return self.state


@testing.simulated
async def test_a_save_that_is_not_awaited_is_warned_of_and_its_turn_is_saved() -> None:
    async with testing.cluster(1) as cluster:
        await cluster.ref(Purse, 0).add()
        await cluster.node(0).stop(cluster.ref(Purse, 0))
        assert await cluster.ref(Purse, 0).total() == 1


class Device(DurableActor[int], name="test.AgreeingDevice"):
    def __init__(self) -> None:
        self._watchdog: Timer | None = None
        self._timers: dict[str, Timer] = {}

    async def report(self, how: str, *, fails: bool = False) -> None:
        if (old := self._timers.pop("one", None) if how == "dict" else self._watchdog) is not None:
            old.cancel()
        self._watchdog = None
        if how == "dict":
            self._timers["one"] = self.context.after(timedelta(seconds=10), self.alarm)
        elif how == "attribute":
            self._watchdog = self.context.after(10, self.alarm)
        if fails:
            raise LookupError

    async def stop_for_good(self) -> None:
        await self.report("stop")
        await self.context.save()
        raise LookupError

    async def race(self, *, withdraw: bool) -> None:
        timer = self.context.after(1, self.alarm)
        await self.context.save()
        await asyncio.sleep(2)
        timer.cancel(withdraw=withdraw)

    async def slip(self, how: str) -> None:
        context: Any = self.context
        if how == "private":
            await context.send(self._private)
        context.after(*{"text": ("1", self.alarm), "arguments": (1, self.alarm, 2)}[how])

    async def _private(self) -> None: ...

    async def remind(self) -> None:
        await self.context.remind("at once", At(0), self.alarm)
        await self.context.remind("later", At.after(timedelta(seconds=5)), self.alarm)

    async def alarm(self) -> None:
        events.append(time.time())


@pytest.mark.parametrize(("first", "then"), [("attribute", "attribute"), ("attribute", "stop"), ("dict", "dict")])
@testing.simulated
async def test_a_rollback_resumes_a_cancelled_timer_and_it_can_be_cancelled_again(first: str, then: str) -> None:
    async with testing.cluster(1) as cluster:
        device = cluster.ref(Device, 0)
        for reports_again in (False, True):
            await device.report(first)
            began = time.time()
            await asyncio.sleep(2)
            for _ in range(2):
                with pytest.raises(LookupError):
                    await device.report(then, fails=True)
            if reports_again:
                await device.report(first)
            await asyncio.sleep(13)
            assert events == [pytest.approx(began + 10 + 2 * reports_again, abs=0.5)]
            events.clear()
        assert any("resumed the timer" in str(line) for line in cluster.sim.log) == (then == "stop")


@testing.simulated
async def test_a_save_keeps_a_timer_stopped() -> None:
    async with testing.cluster(1) as cluster:
        await cluster.ref(Device, 0).report("attribute")
        with pytest.raises(LookupError):
            await cluster.ref(Device, 0).stop_for_good()
        await asyncio.sleep(20)
        assert events == []


@testing.simulated
async def test_a_tick_is_withdrawn_on_request_and_slips_are_named() -> None:
    async with testing.cluster(1) as cluster:
        device = cluster.ref(Device, 0)
        for withdraw in (True, False):
            await device.race(withdraw=withdraw)
            await asyncio.sleep(0.1)
            assert len(events) == (not withdraw)
        for how, text in {"private": "_private is none", "text": "takes seconds", "arguments": "too many"}.items():
            with pytest.raises(TypeError, match=text):
                await device.slip(how)
        await device.remind()
        await asyncio.sleep(4)
        assert len(events) == 2
        await asyncio.sleep(2)
        assert len(events) == 3
