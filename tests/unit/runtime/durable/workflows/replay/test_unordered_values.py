"""Equal values in another order are the same request, and a workflow that gets a set is warned."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

import pytest

from ringcast import WrongArguments, start, using
from ringcast.runtime.durable.workflows.handles import starter
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, deploy, log_entries, use


@dataclass(slots=True)
class Audience:
    names: frozenset[str]


@pytest.mark.parametrize(
    ("value", "warnings"),
    [({"a", "b"}, 1), ({"to": [Audience(frozenset("ab"))]}, 1), ([{1, 2}, {"a"}, {"a": 1, "b": 2}], 0)],
)
@pytest.mark.parametrize("is_argument", [False, True])
@simulated()
async def test_a_set_is_reported_once(value: object, warnings: int, is_argument: bool) -> None:
    def read() -> object:
        return None if is_argument else value

    async def script(trip: Trip, _: object) -> object:
        return await trip.context.step("read", read)

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        for key in range(2):
            await c.ref(Trip, key).lenient(value if is_argument else None)
        assert len(log_entries(c, "a workflow gets a set")) == warnings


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
