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
from tests.unit.runtime.durable.workflows.trips import MODULE, Script, Trip, acts, deploy, use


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

FOLLOWED = ("assign",)
"""The uses that decide nothing by the result."""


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
@simulated()
async def test_a_step_may_be_added_unless_its_result_decides(how: str) -> None:
    async def script(trip: Trip) -> None:
        if await is_accepted(trip, how):
            await patched(trip)

    assert await outcome_of(patched, script) == ((["waiting"], ["other"]) if how in FOLLOWED else (["blocked"], []))


@pytest.mark.parametrize("how", USES)
@simulated()
async def test_a_step_whose_result_decides_may_be_added_behind_its_line(how: str) -> None:
    async def script(trip: Trip) -> None:
        trip.context.is_recorded("other")
        if await is_accepted(trip, how):
            await patched(trip)

    # A test with `is` cannot be seen, so the look-ahead only finds that the handler has left out its records.
    is_unseen = how in ("none", "identity")
    assert await outcome_of(patched, script) == ((["blocked"], []) if is_unseen else (["waiting"], ["other"]))


@simulated()
async def test_the_line_of_an_added_step_does_not_let_a_later_one_replace_a_record() -> None:
    async def script(trip: Trip) -> None:
        trip.context.is_recorded("other")
        await trip._do("pay" if await is_accepted(trip, "truth") else "charge")
        await trip._wait("end")

    assert await outcome_of(tidied, script) == (["blocked"], ["other"])


@simulated()
async def test_a_decision_in_a_callback_counts_and_raises_nothing() -> None:
    errors: list[object] = []

    async def script(trip: Trip) -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: errors.append(context))
        loop.call_soon(bool, await trip._do("other"))
        await asyncio.sleep(0)
        await tidied(trip)

    assert (await outcome_of(tidied, script), errors) == ((["blocked"], []), [])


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


@pytest.mark.parametrize("how", ["assign", "none", "parse"])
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
        await patched(trip)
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
        if await is_accepted(trip, "assign"):
            await first(trip)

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
        await trip.context.patched("provider")
        await asyncio.gather(do_all(trip, "weigh", "pack"), do_all(trip, *payment, "mail"))
        await do_all(trip, "label", "ship")
        await trip._wait("end")

    assert await outcome_of(first, second) == outcome


@simulated()
async def test_a_tested_step_may_be_added_behind_its_line_beside_another_tasks_new_step() -> None:
    async def script(trip: Trip, *, is_new: bool) -> None:
        async def pack() -> None:
            if is_new:
                await trip._do("weigh")
            await trip._do("pack")

        async def pay() -> None:
            if is_new and await trip._do("screen") == "fraud":
                return
            await trip._do("charge", 0.1)

        if is_new:
            trip.context.is_recorded("weigh")
            trip.context.is_recorded("screen")
        # The booking ends last, so no new step is waiting when the replay comes to the charge.
        await asyncio.gather(pack(), pay(), trip._do("book", 1))
        await trip._wait("end")

    outcome = await outcome_of(partial(script, is_new=False), partial(script, is_new=True))
    assert outcome == (["waiting"], ["weigh", "screen"])


@pytest.mark.parametrize(
    ("seconds", "has_line", "last_act"), [(10, False, "mail"), (100, False, "audit"), (100, True, "mail")]
)
@simulated()
async def test_an_added_step_has_thirty_seconds_before_it_can_lose_a_race(
    seconds: float, has_line: bool, last_act: str
) -> None:
    def refuse() -> None:
        raise ConnectionError

    async def script(trip: Trip, *, has_audit: bool) -> None:
        async def pay() -> None:
            if has_audit:
                await trip._do("audit", seconds)
            await trip.context.step("charge", refuse, tries=2, backoff=Backoff(1000, limit=1000))

        if has_line:
            trip.context.is_recorded("charge")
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
        assert acts[-1:] == [last_act]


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
async def test_a_run_whose_added_step_has_used_up_a_timeout_needs_the_line_of_the_step_behind_it() -> None:
    async def script(trip: Trip, *, has_audit: bool, has_line: bool = False) -> None:
        if has_line:
            trip.context.is_recorded("charge")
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
        for has_line, status in [(False, "blocked"), (True, "waiting"), (True, "waiting")]:
            await deploy(c, partial(script, has_audit=True, has_line=has_line))
            await asyncio.sleep(60)
            assert [run.status async for run in c.runs(Trip)] == [status]
        await c.ref(Trip, 1).note("end")
        await asyncio.sleep(5)
        assert acts == ["charge", "audit", "remind", "mail"]


@pytest.mark.parametrize(
    ("is_moved", "outcome"), [(False, (["blocked"], list[str]())), (True, (["done"], ["ship", "mail"]))]
)
@simulated()
async def test_a_step_that_ends_beside_a_new_one_does_not_spare_it_the_look_ahead(
    is_moved: bool, outcome: object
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
        await trip._do("mail")
        await trip._do("charge" if is_moved else "pay")
        await shipping

    assert await outcome_of(before, after) == outcome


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
        await asyncio.sleep(30)  # The timeout around an added call fires a minute late.
        await deploy(c, partial(script, charge="pay", has_audit=True, has_log=True))
        assert acts == ["pack", "charge", "ship", "audit"]
        assert [run.status async for run in c.runs(Trip)] == ["blocked"]

        await deploy(c, partial(script, charge="charge", has_audit=True, has_log=True))
        assert acts == ["pack", "charge", "ship", "audit", "log"]
        assert [run.status async for run in c.runs(Trip)] == ["waiting"]


@pytest.mark.parametrize("has_own_tasks", [False, True])
@pytest.mark.parametrize("seconds", [1, 100])
@simulated()
async def test_an_added_step_that_hangs_ends_by_a_timeout_that_looks_like_a_recorded_one(
    seconds: float, has_own_tasks: bool
) -> None:
    async def give_up_on(trip: Trip, name: str) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await trip._do(name, 100_000)

    async def script(trip: Trip, names: tuple[str, ...]) -> None:
        for name in names:
            await (asyncio.create_task(give_up_on(trip, name)) if has_own_tasks else give_up_on(trip, name))
        await trip._wait("pay")
        await trip._do("charge")
        await trip._wait("end")
        await trip._do("mail")

    use(partial(script, names=("quote",)))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(seconds + 1)
        for note in ("pay", "end"):  # The second replay has the added step in its history.
            await deploy(c, partial(script, names=("audit", "quote")))
            await c.ref(Trip, 1).note(note)
            await asyncio.sleep(2 * seconds + 30)
        assert acts == ["quote", "audit", "charge", "mail"]


@simulated()
async def test_concurrent_steps_may_be_added_in_front_of_a_step_that_a_timeout_has_cut_off() -> None:
    async def script(trip: Trip, added: tuple[str, ...]) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(1):
                await asyncio.gather(*map(trip._do, added))
                await trip._do("quote", 100_000)
        await trip._wait("pay")
        await trip._do("charge")

    use(partial(script, added=()))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(2)
        await deploy(c, partial(script, added=("audit", "log")))
        await c.ref(Trip, 1).note("pay")
        await asyncio.sleep(30)
        assert acts == ["quote", "audit", "log", "charge"]


@simulated()
async def test_concurrent_steps_may_be_added_in_front_of_a_step_that_has_lost_a_race() -> None:
    async def script(trip: Trip, added: tuple[str, ...]) -> None:
        async def haggle() -> None:
            await asyncio.gather(*map(trip._do, added))
            await trip._do("quote", 100_000)

        haggling = asyncio.ensure_future(haggle())
        await trip._do("book", 1)
        haggling.cancel()
        await trip._wait("pay")
        await trip._do("charge")

    use(partial(script, added=()))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(2)
        await deploy(c, partial(script, added=("audit", "log")))
        await c.ref(Trip, 1).note("pay")
        await asyncio.sleep(30)
        assert sorted(acts) == ["audit", "book", "charge", "log", "quote"]


@simulated()
async def test_a_rival_that_was_added_to_a_decided_race_does_not_run() -> None:
    async def script(trip: Trip, rivals: tuple[str, ...]) -> None:
        async def haggle() -> None:
            offers = [asyncio.ensure_future(trip._do(name, 1)) for name in rivals]
            await asyncio.wait(offers, return_when=asyncio.FIRST_COMPLETED)
            for offer in offers:
                offer.cancel()
            await trip._do("quote", 100_000)

        haggling = asyncio.ensure_future(haggle())
        await trip._do("book", 2)
        haggling.cancel()
        await trip._wait("pay")
        await trip._do("charge")

    use(partial(script, rivals=("train",)))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(3)
        await deploy(c, partial(script, rivals=("train", "plane")))
        await c.ref(Trip, 1).note("pay")
        await asyncio.sleep(30)
        assert sorted(acts) == ["book", "charge", "quote", "train"]
