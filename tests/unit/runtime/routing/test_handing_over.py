"""Actors move to another node with queued messages, one of which cannot be forwarded.

That message fails at once. Earlier and later messages are answered.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from ringcast import CodecError, NodeConfig, tell
from tests.unit.runtime.carts import Cart, moving
from tests.unit.runtime.places import eventually

GOOD = 50
"""The number of ordinary messages queued for each actor."""


class Price:
    """A value that can only be encoded with pickle."""

    def __init__(self, cents: int) -> None:
        self.cents = cents


class Fickle:
    """A value that can be encoded when it is sent, but not when it is forwarded."""

    def __init__(self, times: int) -> None:
        self.times = times

    def __reduce__(self) -> Any:
        if not self.times:
            raise RuntimeError("not again")
        return Fickle, (self.times - 1,)


class Brittle:
    """A value that the first owner can decode, but the next owner cannot."""

    def __init__(self, times: int) -> None:
        if not times:
            raise RuntimeError("broken")
        self.times = times

    def __reduce__(self) -> Any:
        return Brittle, (self.times - 1,)


def of_no_module() -> object:
    """Return a value whose class exists in this call only."""

    class Nameless:
        pass

    return Nameless()


async def fails_alone(things: list[Callable[[], object]], joins: NodeConfig | None, *, only_own: bool = False) -> None:
    """Move actors that have the value queued in an ask, a tell and a stream among ordinary messages."""
    good: dict[Cart, list[asyncio.Future[str]]] = {}
    bad: dict[Cart, list[asyncio.Future[Any]]] = {}
    told: list[asyncio.Future[None]] = []

    async def read(cart: Cart) -> list[str]:
        return [one async for one in cart.each(things[0]())]

    def calls(cart: Cart) -> None:
        good[cart] = [asyncio.ensure_future(cart.add(number)) for number in range(GOOD // 2)]
        bad[cart] = [asyncio.ensure_future(cart.add(thing())) for thing in things]
        bad[cart].append(asyncio.ensure_future(read(cart)))
        told.append(asyncio.ensure_future(tell(cart.add, things[0]())))
        good[cart] += [asyncio.ensure_future(cart.add(number)) for number in range(GOOD // 2)]

    waiting = GOOD + len(things) + 2
    async with asyncio.timeout(30), moving(joins, calls, waiting, only_own=only_own) as (owner, moved):
        assert moved
        await asyncio.gather(*told)
        for cart, answers in bad.items():
            assert await asyncio.gather(*good[cart]) == ["added"] * GOOD
            for answer in answers:
                if cart in moved:
                    with pytest.raises(CodecError, match=r"cannot travel|could not be decoded"):
                        await answer
                else:
                    await answer
        await eventually(lambda: owner.dead_letters.total == len(moved))
        assert await asyncio.gather(*(cart.add("later") for cart in moved)) == ["added"] * len(moved)


@pytest.mark.slow
@pytest.mark.thorough
async def test_a_message_refused_by_the_new_owner_fails_alone() -> None:
    things: list[Callable[[], object]] = [
        lambda: Price(5),
        of_no_module,
        lambda: bytes(120_000),
        lambda: list(range(50_000)),
    ]
    await fails_alone(things, NodeConfig(pickle=False, max_message_bytes=100_000))


async def test_a_message_that_cannot_be_repacked_fails_alone() -> None:
    await fails_alone([lambda: Fickle(1)], None)


async def test_a_message_that_the_new_owner_cannot_decode_fails_alone() -> None:
    await fails_alone([lambda: Brittle(2)], None, only_own=True)
