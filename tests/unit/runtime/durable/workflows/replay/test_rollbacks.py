"""Code from before a patch does not act in place of what a run has recorded behind it. Other changes still fit."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from ringcast import start
from ringcast.runtime.durable.workflows.history.format import encode, patch_record, position_of_taken_patch
from ringcast.runtime.durable.workflows.steps import patches
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, deploy, log_entries, use


async def play(words: str, trip: Trip) -> None:
    """Play a script of words. A bare word is a step, and ``how:name`` does something with a step or its result."""
    for word in words.split():
        how, _, name = word.rpartition(":")
        match how:
            case "patch":
                assert await trip.context.patched(name)
            case "knows":
                trip.context.is_recorded(name)
            case "wait":
                await trip._wait(name)
            case "pause":
                await asyncio.sleep(int(name))
            case "read":
                assert f"{(await trip._do(name)).upper()[0] + '!':>9}"
            case "stop-if" | "stop-unless":
                result = await trip._do(name)
                if result == "other" if how == "stop-if" else not list(result):
                    return
            case "parse":
                "".join([await trip._do(name)])
            case "poll":
                number = 0
                while not isinstance(await trip._do(f"{name}{number}"), str):
                    number += 1
            case "lock":
                async with trip.context.lock("l"):
                    await trip._do(name)
            case "both":
                await asyncio.gather(trip._do(f"{name}1"), trip._do(f"{name}2"))
            case _:
                await trip._do(name)


PATCHED = "a patch:p new b wait:end"


async def is_blocked_by(first: str, second: str) -> tuple[bool, list[str]]:
    """Deploy `second` under a run of `first`. Return whether it is blocked, and what has run. It must then end."""
    use(partial(play, first))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(5)
        acts.clear()
        await deploy(c, partial(play, second))
        errors = log_entries(c, "a run cannot go on")
        if errors:
            assert ("patched('p')" in errors[0]["error"]) == ("patch:p" not in second.split()[:2])
            await deploy(c, partial(play, first))
        await c.ref(Trip, 1).note("end")
        await asyncio.sleep(5)
        assert {found.status async for found in c.runs(Trip)} == {"done"}
        return bool(errors), list(acts)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        *[(PATCHED, f"a {how}:old b wait:end") for how in ("", "stop-if", "lock", "both")],
        (PATCHED, "a pause:2 old pause:500 b wait:end"),
        ("patch:p a new wait:end", "a old wait:end"),
        ("a patch:p both:new wait:end", "a old wait:end"),
        ("a patch:p lock:new wait:end", "a old wait:end"),
        ("a patch:p wait:end", "a old"),
        *[(PATCHED, f"a {how}:x patch:p new b wait:end") for how in ("parse", "poll", "stop-if", "stop-unless")],
        (PATCHED, "a new b wait:end"),
        (PATCHED, "a patch:p b wait:end"),
        ("a patch:p wait:end", "a wait:end"),
    ],
)
@simulated()
async def test_a_rollback_blocks_the_run_until_the_patch_is_back(first: str, second: str) -> None:
    assert await is_blocked_by(first, second) == (True, [])


@pytest.mark.parametrize(
    ("second", "expected"),
    [
        ("a patch:p knows:new b wait:end x", ["x"]),
        ("w a x patch:p new y b z wait:end", ["w", "x", "y", "z"]),
        *[(f"a {how}:x patch:p new b wait:end", ["x"]) for how in ("read", "lock")],
        *[(f"a knows:x {how}:x patch:p new b wait:end", ["x"]) for how in ("stop-if", "stop-unless")],
        ("a patch:p new b parse:y wait:end", ["y"]),
    ],
)
@simulated()
async def test_other_changes_fit(second: str, expected: list[str]) -> None:
    assert await is_blocked_by(PATCHED, second) == (False, expected)


@pytest.mark.parametrize(
    ("second", "expected"), [("a old b wait:end", (True, list[str]())), ("x a patch:p new b wait:end", (False, ["x"]))]
)
@simulated()
async def test_a_patch_that_release_0_5_has_recorded_has_no_position(
    second: str, expected: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    def as_before(name: str, answer: bool, position: float) -> object:
        return patch_record(name, answer)._replace(outcome=encode({"is_patched": answer}))

    monkeypatch.setattr(patches, "patch_record", as_before)
    assert await is_blocked_by(PATCHED, second) == expected


def test_a_damaged_patch_does_not_keep_the_other_runs_from_loading() -> None:
    assert position_of_taken_patch(patch_record("p", True)._replace(outcome=b"\xc1")) is None
