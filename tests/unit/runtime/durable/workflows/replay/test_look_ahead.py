"""A look-ahead tells an added step from a rollback. If it cannot follow the handler, the run is blocked."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from ringcast import Backoff, start
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Script, Trip, _act, acts, deploy, use


def walk(node: Any) -> bool:
    while node is not None:
        node = node["parent"]
    return True


def unpack(pair: tuple[int, int]) -> bool:
    first, second = pair
    return first < second


def assign(order: Any) -> bool:
    order["total"] = abs(order["total"]) % 100
    return True


USES: dict[str, tuple[object, Callable[[Any], object]]] = {
    "none": (None, lambda problem: problem is None),
    "identity": (True, lambda answer: answer is True),
    "class": (1, lambda number: isinstance(number, int)),
    "parse": ("[1]", json.loads),
    "unpack": ([1, 2], unpack),
    "assign": ({"total": 1}, assign),
    "truth": ({"ok": True}, lambda reply: reply["ok"]),
    "mixed": ({"ok": True, "fraud": False}, lambda reply: reply["ok"] and not reply["fraud"]),
    "walk": ({"parent": None}, walk),
}
"""The result of a step, and the test by which the handler continues after it."""

FOLLOWED = ("none", "assign", "truth", "walk")
"""The uses for which a placeholder or None can stand in."""


async def is_accepted(trip: Trip, how: str) -> bool:
    result, test = USES[how]

    def other() -> object:
        acts.append("other")
        return result

    return bool(test(await trip.context.step("other", other)))


async def patched(trip: Trip) -> None:
    await trip.context.patched("provider")
    await tidied(trip)


async def tidied(trip: Trip) -> None:
    await trip._do("charge")
    await trip._wait("end")


async def outcome_of(first: Script, second: Script, **options: Any) -> tuple[list[str], list[str]]:
    """Deploy `second` under a run of `first`, and return its status and the steps that have run since."""
    use(first)
    async with cluster(1, hosts=[MODULE], **options) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(5)
        acts.clear()
        await deploy(c, second)
        return [found.status async for found in c.runs(Trip)], list(acts)


@pytest.mark.parametrize("how", USES)
@pytest.mark.parametrize("rest", [tidied, patched])
@simulated()
async def test_a_step_may_be_added_just_before_a_patch(how: str, rest: Script) -> None:
    async def script(trip: Trip) -> None:
        if await is_accepted(trip, how):
            await rest(trip)

    assert await outcome_of(patched, script) == ((["waiting"], ["other"]) if how in FOLLOWED else (["blocked"], []))


@pytest.mark.parametrize("how", USES)
@simulated()
async def test_a_rollback_is_blocked(how: str) -> None:
    async def script(trip: Trip) -> None:
        if await is_accepted(trip, how):
            await trip._wait("end")

    assert await outcome_of(patched, script) == (["blocked"], [])


@simulated()
async def test_a_rollback_is_blocked_if_it_checks_the_result_and_passes_it_on() -> None:
    async def script(trip: Trip) -> None:
        reply = await trip._do("other")
        if not reply["ok"]:
            raise RuntimeError("declined")
        await trip.context.step("receipt", trip.note, reply["id"])
        await trip._wait("end")

    assert await outcome_of(patched, script) == (["blocked"], [])


@pytest.mark.parametrize("how", ["none", "parse"])
@simulated()
async def test_middleware_sees_no_result_or_exception_of_a_look_ahead(how: str) -> None:
    seen: list[object] = []

    async def audit(call: Any, proceed: Any) -> Any:
        try:
            result = await proceed()
        except Exception as error:
            seen.append(error)
            raise
        seen.append(result)
        return result

    async def script(trip: Trip) -> str | None:
        if not await is_accepted(trip, how):
            return "refused"
        await tidied(trip)
        return None

    expected = (["waiting"], ["other"]) if how in FOLLOWED else (["blocked"], list[str]())
    assert await outcome_of(patched, script, middleware=[audit]) == expected
    assert seen
    assert not [one for one in seen if one == "refused" or isinstance(one, TypeError)]


@pytest.mark.parametrize("how", ["none", "assign", "truth"])
@simulated()
async def test_a_rollback_is_blocked_some_steps_after_the_patch(how: str) -> None:
    async def first(trip: Trip) -> None:
        await trip.context.patched("provider")
        await trip._do("reserve")
        await tidied(trip)

    async def second(trip: Trip) -> None:
        await trip._do("reserve")
        if await is_accepted(trip, how):
            await trip._wait("end")

    assert await outcome_of(first, second) == (["blocked"], [])


@simulated()
async def test_a_step_may_be_added_before_steps_with_computed_names() -> None:
    async def pack(trip: Trip) -> None:
        for item in ("book", "pen"):
            await trip._do(f"pack {item}")
        await trip._wait("end")

    async def first(trip: Trip) -> None:
        await trip.context.patched("provider")
        await pack(trip)

    async def second(trip: Trip) -> None:
        if await is_accepted(trip, "truth"):
            await pack(trip)

    assert await outcome_of(first, second) == (["waiting"], ["other"])


@pytest.mark.parametrize(
    ("payment", "outcome"),
    [(["old charge"], (["blocked"], list[str]())), (["audit", "charge"], (["waiting"], ["weigh", "audit", "label"]))],
)
@simulated()
async def test_a_replacement_is_noticed_beside_another_tasks_new_step(payment: list[str], outcome: object) -> None:
    async def do_all(trip: Trip, *steps: str) -> None:
        for step in steps:
            await trip._do(step)

    async def first(trip: Trip) -> None:
        await trip.context.patched("provider")
        await asyncio.gather(do_all(trip, "pack"), do_all(trip, "charge", "mail"))
        await trip._do("ship")
        await trip._wait("end")

    async def second(trip: Trip) -> None:
        await asyncio.gather(do_all(trip, "weigh", "pack"), do_all(trip, *payment, "mail"))
        await do_all(trip, "label", "ship")
        await trip._wait("end")

    assert await outcome_of(first, second) == outcome


@simulated()
async def test_a_tested_step_may_be_added_beside_another_tasks_new_step() -> None:
    async def script(trip: Trip, *, is_new: bool) -> None:
        async def pack() -> None:
            if is_new:
                await trip._do("weigh")
            await trip._do("pack")

        async def pay() -> None:
            if is_new and await trip._do("screen") == "fraud":
                return
            await trip._do("charge", 0.1)

        if not is_new:
            await trip.context.patched("provider")
        # The booking ends last, so no new step is waiting when the replay comes to the charge.
        await asyncio.gather(pack(), pay(), trip._do("book", 1))
        await trip._wait("end")

    outcome = await outcome_of(partial(script, is_new=False), partial(script, is_new=True))
    assert outcome == (["waiting"], ["weigh", "screen"])


@simulated()
async def test_a_step_behind_an_added_one_that_has_lost_a_race_blocks_no_later_replay() -> None:
    def refuse() -> None:
        raise ConnectionError

    async def script(trip: Trip, *, has_audit: bool) -> None:
        async def pay() -> None:
            if has_audit:
                await trip._do("audit", 100)
            await trip.context.step("charge", refuse, tries=2, backoff=Backoff(1000, limit=1000))

        paying = asyncio.ensure_future(pay())
        await trip._wait("wake")
        paying.cancel()
        await trip._wait("end")
        await trip._do("mail")

    use(partial(script, has_audit=False))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(5)
        for _ in range(2):
            await deploy(c, partial(script, has_audit=True))
        await c.ref(Trip, 1).note("end")
        await asyncio.sleep(5)
        assert acts[-1:] == ["mail"]


async def audit_then_charge(trip: Trip, charge: str, *, has_audit: bool, seconds: float = 1000) -> None:
    if has_audit:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(1):
                await trip._do("audit", 100)
    await trip._do(charge, seconds)


async def audit_beside_charge(trip: Trip, charge: str, *, has_audit: bool) -> None:
    audits = [asyncio.ensure_future(trip._do("audit", 100))] if has_audit else []
    charging = asyncio.ensure_future(trip._do(charge, 1000))
    await trip._wait("wake")
    await asyncio.sleep(1)
    for audit in audits:
        audit.cancel()
    await charging


@pytest.mark.parametrize("script", [audit_then_charge, audit_beside_charge])
@simulated()
async def test_an_added_step_that_was_cancelled_hides_no_later_renaming(script: Script) -> None:
    use(partial(script, charge="charge", has_audit=False))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(5)
        for charge in ("charge", "pay"):
            await deploy(c, partial(script, charge=charge, has_audit=True))
        assert "audit" in acts
        assert "pay" not in acts
        assert [run.status async for run in c.runs(Trip)] == ["blocked"]


@simulated()
async def test_a_task_goes_on_in_later_replays_after_an_added_step_has_used_up_its_timeout() -> None:
    async def script(trip: Trip, *, has_audit: bool) -> None:
        try:
            async with asyncio.timeout(80):
                if has_audit:
                    await trip._do("audit", 100)
                await trip._do("charge", 1000)
        except TimeoutError:
            await trip._do("remind")
        await trip._wait("end")
        await trip._do("mail")

    use(partial(script, has_audit=False))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(5)
        for _ in range(2):
            await deploy(c, partial(script, has_audit=True))
            await asyncio.sleep(60)
        await c.ref(Trip, 1).note("end")
        await asyncio.sleep(5)
        assert acts == ["charge", "audit", "remind", "mail"]


@pytest.mark.parametrize(("act", "status", "later_acts"), [("charge", "blocked", []), ("mail", "done", ["mail"])])
@simulated()
async def test_a_step_that_ends_beside_a_new_one_does_not_spare_it_the_look_ahead(
    act: str, status: str, later_acts: list[str]
) -> None:
    async def before(trip: Trip) -> None:
        await trip._do("charge")
        await trip._do("pack")
        await trip._wait("wake")

    async def after(trip: Trip) -> None:
        await trip._do("pack")
        await trip._wait("wake")
        shipping = asyncio.ensure_future(trip._do("ship", 2))
        await asyncio.sleep(1)
        await trip.context.step("last", _act, act, 0.0)
        await shipping

    statuses, found = await outcome_of(before, after)
    assert (statuses or ["done"], found) == ([status], ["ship", *later_acts])


@simulated()
async def test_a_look_ahead_for_another_tasks_step_clears_no_renaming_behind_a_cancelled_step() -> None:
    async def script(trip: Trip, charge: str, *, has_audit: bool, has_log: bool) -> None:
        paying = asyncio.ensure_future(audit_then_charge(trip, charge, has_audit=has_audit, seconds=1))
        if has_log:
            await trip._do("log")
        await trip._do("pack")
        await paying
        await trip._do("ship")
        await trip._wait("end")

    use(partial(script, charge="charge", has_audit=False, has_log=False))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(5)
        await deploy(c, partial(script, charge="charge", has_audit=True, has_log=False))
        await deploy(c, partial(script, charge="pay", has_audit=True, has_log=True))
        assert acts == ["pack", "charge", "ship", "audit"]
        assert [run.status async for run in c.runs(Trip)] == ["blocked"]

        await deploy(c, partial(script, charge="charge", has_audit=True, has_log=True))
        assert acts == ["pack", "charge", "ship", "audit", "log"]
        assert [run.status async for run in c.runs(Trip)] == ["waiting"]
