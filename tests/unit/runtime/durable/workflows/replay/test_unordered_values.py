"""Equal values in another order are the same request, and a workflow's sets keep their stored order."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any, cast

import pytest

from ringcast import WrongArguments, start, using
from ringcast.runtime.codec.ordered_sets import stored_frozenset, stored_set
from ringcast.runtime.durable.workflows.handles import starter
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, deploy, use


@dataclass(slots=True)
class Audience:
    names: frozenset[str]


NAMES = [f"user {number}" for number in range(20)]


@pytest.mark.parametrize("make", [stored_set, stored_frozenset])
@pytest.mark.parametrize("is_argument", [False, True])
@simulated()
async def test_a_set_iterates_in_its_stored_order(make: Any, is_argument: bool) -> None:
    # These are packed in the order of their names, as a plain set is by chance in a process with another hash seed.
    def read() -> list[Audience]:
        return [Audience(make(NAMES))]

    async def script(trip: Trip, *args: Any) -> object:
        if args:
            return await mail(trip, *args)
        [audience] = await trip.context.step("read", read)
        if is_argument:
            await trip.context.continue_as_new([audience])
        return await mail(trip, [audience])

    async def mail(trip: Trip, audiences: list[Audience]) -> object:
        for number, name in enumerate(audiences[0].names):
            await trip.context.step(f"mail {number}", acts.append, name)
        return audiences[0].names

    use(script)
    async with cluster(1, hosts=[MODULE], replay=True) as c:
        result = await c.ref(Trip, 1).lenient()
    assert (acts, result) == (NAMES, set(NAMES))
    assert type(result) in (set, frozenset)


class Undelivered(Exception):
    pass


@simulated()
async def test_a_set_in_a_steps_exception_iterates_in_its_stored_order() -> None:
    def send() -> None:
        raise Undelivered(stored_set(NAMES))

    async def script(trip: Trip) -> None:
        try:
            await trip.context.step("send", send)
        except Undelivered as error:
            for number, name in enumerate(error.args[0]):
                await trip.context.step(f"again {number}", acts.append, name)

    use(script)
    async with cluster(1, hosts=[MODULE], replay=True) as c:
        await c.ref(Trip, 1).lenient()
    assert acts == NAMES


@simulated()
async def test_equal_recorded_sets_are_apart_and_leave_the_run_as_plain_ones() -> None:
    async def script(trip: Trip) -> object:
        first, second, third = await trip.context.step("read", lambda: [stored_set(NAMES)] * 3)
        second.add("new")
        assert list(first) == list(third) == list(second)[:-1] == NAMES
        await trip.context.step("keep", trip.note, cast("Any", third))
        return await trip.context.step("type", lambda: type(trip.state[0]).__name__)

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        assert await c.ref(Trip, 1).lenient() == "set"


@pytest.mark.parametrize("row", ["live", "ended", "of 0.5"])
@simulated()
async def test_a_retry_finds_its_run_after_a_restart(row: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def as_packed(digest: bytes) -> tuple[bytes]:
        return (bytes(digest),)

    async def script(trip: Trip, _: object) -> None:
        await trip._do("charge")
        await trip._wait("wake" if row == "ended" else "never")

    if row == "of 0.5":
        monkeypatch.setattr(starter, "forms_of", as_packed)
    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await start(using(c.ref(Trip, 1), idempotency_key="k").lenient, {"c": 3, "b": 2, "a": 1})
        await asyncio.sleep(1)
        await deploy(c, script)
        trip = using(c.ref(Trip, 1), idempotency_key="k")
        await start(trip.lenient, {"b": 2, "a": 1, "c": 3})
        with pytest.raises(WrongArguments):
            await start(trip.lenient, {"b": 2, "a": 1, "c": 4})
        assert acts == ["charge"]
