"""Inline turns: their task and context, and their order relative to queued messages."""

from __future__ import annotations

import asyncio
import gc
import math
import weakref
from contextvars import ContextVar
from decimal import Decimal, localcontext
from typing import Any

import pytest

from ringcast import Actor, CallCycle, WrongArguments, submit, tell
from ringcast._timing.clock import boot_time
from ringcast.actors.turn import current_turn
from ringcast.runtime.activation.tasks.runner import TurnRunner
from tests.unit.runtime.leases import no_lease
from tests.unit.runtime.places import Place, eventually

colour: ContextVar[str] = ContextVar("colour", default="none")


class Till(Actor):
    def __init__(self) -> None:
        self._notes: list[str] = []
        self._sum = Decimal(1)

    async def note(self, what: str) -> None:
        self._notes.append(what)

    async def notes(self) -> list[str]:
        return self._notes

    async def notes_so_far(self) -> list[str]:
        return list(self._notes)

    async def missing(self) -> int:
        return self._missing  # type: ignore[attr-defined, no-any-return]

    async def keep(self, value: Any) -> None:
        self._notes = value

    async def third(self) -> str:
        return str(self._sum / 3)

    async def around(self, *, late: bool = False) -> tuple[bool, bool, str]:
        turn, task = current_turn.get(), asyncio.current_task()
        if late:
            await asyncio.sleep(0)
        assert current_turn.get() is turn
        assert asyncio.current_task() is task
        return turn is not None and turn.envelope.message.name == "around", task is not None, colour.get()

    async def fail(self, *, late: bool = False) -> None:
        if late:
            await asyncio.sleep(0)
        raise ValueError("as asked")

    async def paint(self, name: str) -> None:
        colour.set(name)

    async def limited(self) -> str:
        try:
            async with asyncio.timeout(0.001):
                await asyncio.sleep(60)
        except TimeoutError:
            return "over"
        return "not over"


async def test_a_turn_has_its_own_task_and_context_and_leaves_the_callers_as_they_were(place: Place) -> None:
    till = place.node.ref(Till, "a")
    mine = asyncio.current_task()
    colour.set("red")
    for _ in range(3):
        assert await till.around() == (True, True, "none")
        assert await till.around(late=True) == (True, True, "none")
        assert asyncio.current_task() is mine
        assert current_turn.get() is None
    colour.set("none")


async def test_arithmetic_of_a_handler_does_not_depend_on_its_callers_context(place: Place) -> None:
    till = place.node.ref(Till, "a")
    await till.third()
    with localcontext() as context:
        context.prec = 3
        assert await till.third() == "0.3333333333333333333333333333"


class Counter(Actor):
    def __init__(self) -> None:
        self._value = 0

    async def add(self, n: int) -> int:
        turn = current_turn.get()
        assert turn is not None
        assert turn.envelope.message.name == "add"
        if n < 0:
            raise ValueError("as asked")
        if n > 100:
            await asyncio.sleep(0)
        self._value += n
        return self._value


class Clerk(Actor):
    """Calls another actor during its turn."""

    async def sum(self, counter: Any, *values: int) -> list[int | str]:
        """Check that the replies arrive in order and leave this turn unchanged."""
        turn, task = current_turn.get(), asyncio.current_task()
        found: list[int | str] = []
        for value in values:
            try:
                found.append(await counter.add(value))
            except ValueError as error:
                found.append(str(error))
            assert (current_turn.get(), asyncio.current_task()) == (turn, task)
        return found

    async def tell_and_ask(self, counter: Any) -> int:
        await tell(counter.add, 1)
        return await counter.add(2)  # type: ignore[no-any-return]

    async def through(self, others: list[Any], counter: Any) -> int:
        """Call the next actor in the chain; the last one calls the counter."""
        if not others:
            return await counter.add(1)  # type: ignore[no-any-return]
        return await others[0].through(others[1:], counter)  # type: ignore[no-any-return]


async def test_a_nested_ask_leaves_the_calling_turn_unchanged(place: Place) -> None:
    clerk, counter = place.node.ref(Clerk, "c"), place.node.ref(Counter, "n")
    for round in range(3):
        before = 103 * round
        assert await clerk.sum(counter, 1, -1, 101, 1) == [before + 1, "as asked", before + 102, before + 103]


async def test_a_turns_ask_does_not_overtake_its_tell(place: Place) -> None:
    clerk, counter = place.node.ref(Clerk, "c"), place.node.ref(Counter, "n")
    assert await clerk.sum(counter, 1) == [1]
    assert await clerk.tell_and_ask(counter) == 4


async def test_a_long_chain_of_asks_comes_to_its_end_and_a_cycle_is_found(place: Place) -> None:
    clerks, counter = [place.node.ref(Clerk, n) for n in range(30)], place.node.ref(Counter, "n")
    for number in range(1, 4):
        assert await clerks[0].through(clerks[1:], counter) == number
    with pytest.raises(CallCycle):
        await clerks[0].through([*clerks[1:], clerks[3]], counter)
    assert await clerks[0].through(clerks[1:], counter) == 4


@pytest.mark.parametrize("late", [False, True])
async def test_a_runner_goes_on_after_a_handler_that_failed(here: Place, late: bool) -> None:
    till = here.node.ref(Till, "a")
    await till.around()
    for _ in range(5):
        with pytest.raises(ValueError, match="as asked"):
            await till.fail(late=late)
        assert await till.around() == (True, True, "none")
        assert await till.limited() == "over"


async def test_a_handler_that_only_moves_values_fails_as_any_other(place: Place) -> None:
    till = place.node.ref(Till, "a")
    await till.note("one")
    for _ in range(3):
        with pytest.raises(AttributeError, match="_missing"):
            await till.missing()
        with pytest.raises(WrongArguments, match="keep"):
            await till.keep()  # type: ignore[call-arg]
        assert await till.notes() == ["one"]


class Gauge(Actor):
    unit: str
    previous, current = 0, 10

    async def record(self, value: int) -> str:
        self.previous = self.current
        self.current = value
        return self.unit

    async def readings(self) -> list[int]:
        return [self.previous, self.current]


async def test_a_handler_of_plain_assignments_that_raises_runs_once(place: Place) -> None:
    gauge = place.node.ref(Gauge, "boiler")
    await gauge.readings()
    with pytest.raises(AttributeError, match="unit"):
        await gauge.record(20)
    assert await gauge.readings() == [10, 20]


async def test_after_the_inline_window_a_call_is_queued_and_its_caller_yields(
    here: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    till = here.node.ref(Till, "a")
    await till.note("one")
    await asyncio.sleep(0)
    monkeypatch.setattr(here.node._host, "_window_open", True)
    calls = here.node._router.calls
    pending: list[bool] = []
    asyncio.get_running_loop().call_soon(lambda: pending.append(any(c.message.name == "notes" for c in calls.values())))
    (await till.notes()).append("two")
    assert pending == [True], "the loop ran before the call was answered"
    assert await submit(till.notes) == ["one"]

    cancelled = asyncio.create_task(till.notes())
    await asyncio.sleep(0)
    cancelled.cancel()
    with pytest.raises(asyncio.CancelledError):
        await cancelled

    await tell(till.note, "three")
    assert await till.notes() == ["one", "three"]


async def test_a_handlers_result_and_state_are_isolated(place: Place) -> None:
    till = place.node.ref(Till, "a")
    kept = ["one"]
    await till.keep(kept)
    kept.append("two")
    (await till.notes()).append("three")
    assert await till.notes() == ["one"]


@pytest.mark.parametrize("ask", [Till.notes, Till.notes_so_far])
async def test_an_ask_does_not_overtake_what_waits_for_the_lease(here: Place, ask: Any) -> None:
    till = here.node.ref(Till, "a")
    await till.note("one")
    with no_lease(here.node):
        await tell(till.note, "two")
        gate = here.node._parts.gate
        with gate._lock:
            gate.until = boot_time() + 5  # by the other thread: this one has not heard of it yet
        assert await getattr(till, ask.__name__)() == ["one", "two"]


@pytest.mark.parametrize("ask", [Till.notes, Till.notes_so_far])
async def test_an_answer_waits_for_the_lease_if_it_ended_during_the_turn(
    here: Place, ask: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    till = here.node.ref(Till, "a")
    await till.note("one")
    router = here.node._router
    times = [math.inf]
    monkeypatch.setattr("ringcast.runtime.routing.router.boot_time", lambda: times.pop(0))
    monkeypatch.setattr("ringcast.runtime.routing.local_replies.boot_time", lambda: math.inf)
    answer = asyncio.ensure_future(getattr(till, ask.__name__)())
    await eventually(lambda: not times)
    assert len(router.reply_to._held) == 1
    assert not answer.done()
    monkeypatch.undo()
    router.reply_to.resume()
    assert await answer == ["one"]


async def test_a_runner_that_is_spent_is_gone_without_the_collector(here: Place) -> None:
    till = here.node.ref(Till, "a")
    await till.note("one")
    await till.note("two")
    runners = here.node._host.runners
    await eventually(lambda: bool(runners.parked))
    gc.collect()
    gc.disable()
    try:
        spent = weakref.ref(runners.parked[-1].task)
        before = len(runners.tasks)
        await till.paint("red")
        await eventually(lambda: len(runners.tasks) < before and spent() is None)
    finally:
        gc.enable()


async def test_a_handlers_result_is_not_retained(here: Place) -> None:
    till = here.node.ref(Till, "a")
    await till.note("one")
    await till.notes_so_far()
    runners = here.node._host.runners
    await eventually(lambda: bool(runners.parked))
    assert all(isinstance(runner, TurnRunner) and runner.value is None for runner in runners.parked)
