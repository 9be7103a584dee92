"""Consecutive calls of one handler, which are drained from the mailbox together."""

from __future__ import annotations

import asyncio
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

import pytest

from ringcast import Actor, submit, tell
from ringcast.actors.actor import actor_type
from ringcast.actors.turn import current_turn
from tests.unit.runtime.places import Place, gates

colour: ContextVar[str] = ContextVar("colour", default="none")


class Sum(Actor):
    def __init__(self) -> None:
        self._value = 0

    async def hold(self, gate: str) -> None:
        await gates.passing(gate)

    async def add(self, value: Any) -> Any:
        self._value += value
        return self._value

    async def note(self) -> int:
        gates.seen.append(self._value)
        return self._value


@dataclass
class Looking:
    """A number whose addition inspects the current context."""

    number: int

    def __radd__(self, other: int) -> int:
        gates.seen.append((current_turn.get(), colour.get()))
        colour.set("red")
        return other + self.number


async def holding(ref: Sum) -> asyncio.Task[None]:
    """Keep an actor busy, so that new messages queue in its mailbox."""
    held: asyncio.Task[None] = submit(ref.hold, "held")
    await gates.entered("held")
    return held


async def test_each_batched_call_has_its_own_result_or_error(place: Place) -> None:
    ref = place.node.ref(Sum, "a")
    held = await holding(ref)
    asked: list[asyncio.Task[Any]] = [submit(ref.add, value) for value in (1, 2, "x", 3, 4)]
    asked += [submit(ref.note), submit(ref.add, 5)]
    gates.let_go("held")
    await held
    answers = await asyncio.gather(*asked, return_exceptions=True)
    assert [answer if isinstance(answer, int) else type(answer) for answer in answers] == [
        *(1, 3, TypeError, 6, 10, 10, 15)
    ]


async def test_batched_tells_run_once_and_in_order(place: Place) -> None:
    ref = place.node.ref(Sum, "a")
    held = await holding(ref)
    for value in range(300):
        await tell(ref.add, value)
        if value % 100 == 99:
            await tell(ref.note)
    gates.let_go("held")
    await held
    assert await ref.note() == sum(range(300))
    assert gates.seen == [sum(range(100)), sum(range(200)), sum(range(300)), sum(range(300))]
    cell = place.owner._host.classes.named(actor_type(Sum).name).cells["a"]
    assert cell.number == 1 + 1 + 300 + 4, "it was made, held, and has taken its turns"


async def test_operators_run_in_a_clean_context_with_an_empty_call_chain(place: Place) -> None:
    ref = place.node.ref(Sum, "a")
    held = await holding(ref)
    asked = [submit(ref.add, Looking(number)) for number in range(1, 5)]
    gates.let_go("held")
    assert await asyncio.gather(*asked) == [1, 3, 6, 10]
    await held
    assert [seen for _, seen in gates.seen] == ["none"] * 4
    for turn, _ in gates.seen:
        cell, envelope = turn.cell, turn.envelope
        assert (cell.actor_class.actor.cls, cell.key) == (Sum, "a")
        assert not envelope.chain
        assert envelope.deadline > 0


@pytest.mark.parametrize("value", ["x", None])
async def test_a_batched_tell_that_raises_fails_the_actor(place: Place, value: object) -> None:
    ref = place.node.ref(Sum, "a")
    held = await holding(ref)
    for what in (1, 2, value):
        await tell(ref.add, what)
    gates.let_go("held")
    await held
    assert await ref.note() == 0, "the activation was dropped, and the next one begins anew"
