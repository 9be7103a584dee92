"""A new step never runs in place of a recorded one, and added or dropped steps still fit. A check says the same."""

from __future__ import annotations

import asyncio
import re
import threading
from functools import partial
from typing import Any

import pytest

from ringcast import RunHandle, start, using
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.check.in_memory import check
from tests.unit.runtime.durable.workflows.trips import MODULE, Script, Trip, acts, deploy, log_entries, use


def charge(cents: int, client: object = None) -> None:
    acts.append(f"charged {cents}")


def refund(cents: int) -> None:
    acts.append(f"refunded {cents}")


async def play(words: str, trip: Trip) -> None:
    """Play a script. A bare word is a step, and ``how:name`` does something else with that name."""
    step = trip.context.step
    for word in words.split():
        how, _, name = word.rpartition(":")
        match how:
            case "wait":
                await trip._wait(name)
            case "nap":
                await trip.context.sleep(1, name=name)
            case "knows":
                trip.context.is_recorded(name)
            case "patch":
                await trip.context.patched(name)
            case "charge" | "charge-more":
                await step(name, charge, 950 if how == "charge" else 951, threading.Lock())
            case "refund":
                await step(name, refund, 950)
            case "lambda":
                await step(name, lambda name=name: acts.append(name))
            case "note":
                await step(name, trip.note, "the same")
            case "ask" | "ask-other":
                await step(name, trip.context.ref(Trip, how).note, "the same")
            case "stop-after":  # Only the real result ends the handler.
                if isinstance(await trip._do(name), str):
                    return
            case "switch":  # Only the real result leads to the replacement.
                await trip._do("other" if isinstance(await trip._do("flag"), str) else name)
            case "priced":  # Only the real result gives the arguments.
                await step(name, charge, await step("price", int, "950"), threading.Lock())
            case "approve":
                await trip.context.approval(name)
            case "round":
                await trip.context.continue_as_new()
            case _:
                await trip._do(name)


async def status_of(c: Cluster) -> str:
    [status] = [found.status async for found in c.runs(Trip)]
    return status


async def run_to_end(c: Cluster, script: Script) -> str:
    await deploy(c, script)
    await c.ref(Trip, 1).note("end")
    await asyncio.sleep(45)
    return await status_of(c)


async def outcome_of(first: Script, second: Script) -> tuple[str, list[str]]:
    """Deploy `second` under a run of `first`, and let its wait end. Return its status, and what has run since.

    A check must predict a block, and the line in the reason must free the run.
    """
    use(first)
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(8)
        acts.clear()
        Trip.script = second
        report = await check(c.sim.store)
        outcome = await run_to_end(c, second), list(acts)
        is_predicted = outcome[0] == "blocked"
        assert ([group.kind for group in report.findings], report.exit_code) == (
            ["blocked"] * is_predicted,
            is_predicted,
        )
        if outcome[0] == "blocked":
            reason = log_entries(c, "a run cannot go on")[-1]["error"]
            names = re.findall(r"self\.context\.is_recorded\('(.*?)'\)", reason)
            patches = re.findall(r"[`;] ?await self\.context\.patched\('(.*?)'\)", reason)
            assert all(repr(name) in report.findings[0].cause for name in names + patches)

            async def freed(trip: Trip, *args: Any) -> None:
                for name in patches:
                    await trip.context.patched(name)
                for name in names:
                    trip.context.is_recorded(name)
                await second(trip, *args)

            assert await run_to_end(c, first if "loop" in reason or "name of its own" in reason else freed) == "done"
        return outcome


@pytest.mark.parametrize(
    ("first", "second", "status", "expected"),
    [
        ("a b wait:end", "a x b y wait:end", "done", ["x", "y"]),
        ("a b wait:end", "knows:a b wait:end x", "done", ["x"]),
        ("a b wait:end", "a knows:b wait:end x", "done", ["x"]),
        ("a b wait:end", "b a wait:end", "done", []),
        ("a b wait:end", "b x wait:end a", "done", ["x"]),
        ("a b wait:end", "a b x", "done", ["x"]),
        ("a b wait:end", "a knows:b new wait:end", "done", ["new"]),
        ("a nap:n b wait:end", "a b wait:end x", "done", ["x"]),
        ("a nap:n wait:end", "a knows:n x wait:end", "done", ["x"]),
        ("a nap:n wait:end", "a x wait:end", "blocked", []),
        ("a b wait:end", "b wait:end x", "blocked", []),
        ("a b wait:end", "a wait:end x", "blocked", []),
        ("a b wait:end", "a wait:end", "blocked", []),
        ("a b wait:end", "a new wait:end", "blocked", []),
        ("a b wait:end", "new a wait:end", "blocked", []),
        ("a b wait:end", "a b wait:wake", "blocked", []),
        ("a b wait:end", "x a b wait:wake", "blocked", []),
        ("a b wait:end", "x a b nap:n wait:end", "done", ["x"]),
        ("a b wait:end", "a", "blocked", []),
        ("a b wait:end", "a stop-after:x b wait:end", "blocked", []),
        ("a b wait:end", "a switch:b wait:end", "blocked", []),
        ("charge:old a wait:end", "a wait:end priced:new", "blocked", []),
        ("charge:old a wait:end", "priced:old a wait:end", "done", []),
        ("a nap:n wait:end", "a n wait:end", "blocked", []),
        ("a nap:n wait:end", "a approve:n wait:end", "blocked", []),
        ("a nap:n wait:end", "a wait:n wait:end", "done", []),
        ("a patch:p b c wait:end", "a c wait:end x", "blocked", []),
        ("a patch:p b c wait:end", "a b c wait:end", "blocked", []),
        ("a patch:p b c wait:end", "a patch:p c wait:end x", "blocked", []),
        ("a patch:p b c wait:end", "a patch:p knows:b c wait:end x", "done", ["x"]),
    ],
)
@simulated()
async def test_a_deployment_fits_or_blocks(first: str, second: str, status: str, expected: list[str]) -> None:
    assert await outcome_of(partial(play, first), partial(play, second)) == (status, expected)


@pytest.mark.parametrize("how", ["charge", "lambda", "note", "ask"])
@pytest.mark.parametrize("second", ["a {} b wait:end", "a b {} wait:end", "a b wait:end {}", "a b wait:end nap:n {}"])
@simulated()
async def test_a_step_that_is_renamed_and_moved_does_not_act_twice(how: str, second: str) -> None:
    first = f"{how}:old a b wait:end"
    second = second.format(f"{how}:new")
    assert await outcome_of(partial(play, first), partial(play, second)) == ("blocked", [])


@pytest.mark.parametrize(("old", "new"), [("charge", "charge-more"), ("charge", "refund"), ("ask", "ask-other")])
@simulated()
async def test_nor_does_one_whose_call_has_changed_as_well(old: str, new: str) -> None:
    first = partial(play, f"{old}:old a wait:end")
    assert await outcome_of(first, partial(play, f"a wait:end {new}:new")) == ("blocked", [])


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ("charge:old a wait:end", "knows:old a wait:end charge-more:new", ["charged 951"]),
        ("charge:old a wait:end", "knows:old a wait:end refund:new", ["refunded 950"]),
        ("ask:old a wait:end", "knows:old a wait:end ask-other:new", []),
        ("charge:old a wait:end", "charge:new charge:old a wait:end charge:next", ["charged 950"] * 2),
        ("lambda:old a wait:end", "a lambda:new lambda:old wait:end", ["new"]),
    ],
)
@simulated()
async def test_any_call_runs_if_the_code_asks_for_all_records(first: str, second: str, expected: list[str]) -> None:
    assert await outcome_of(partial(play, first), partial(play, second)) == ("done", expected)


@simulated()
async def test_a_call_that_was_under_way_is_never_skipped() -> None:
    async def first(trip: Trip) -> None:
        await asyncio.gather(trip.context.step("child", trip.context.ref(Trip, 2).queued, "child"), trip._do("a"))

    async def script(words: str | None, trip: Trip, *args: Any) -> None:
        await (trip._wait("never") if args else first(trip) if words is None else play(words, trip))

    use(partial(script, None))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(using(c.ref(Trip, 1), idempotency_key="k").lenient)
        await asyncio.sleep(8)
        for words in ("a x", "a", "a round:"):
            await deploy(c, partial(script, words))
            assert (await RunHandle(c.ref(Trip, 1).lenient, "k").status(), acts) == ("blocked", ["a"])


@pytest.mark.parametrize(("line", "status"), [("", "blocked"), ("knows:end", "done")])
@simulated()
async def test_a_round_may_end_in_front_of_a_dropped_wait_only_with_its_line(line: str, status: str) -> None:
    async def second(trip: Trip, *args: Any) -> None:
        if not args:
            await play(f"a {line}", trip)
            await trip.context.continue_as_new("next")

    assert (await outcome_of(partial(play, "a wait:end"), second))[0] == status


async def subscription(form: str, months: int, trip: Trip) -> None:
    context = trip.context
    for month in range(months + 1):
        if "uncharged" not in form:
            await trip._do(f"charge {month}")
        name = f"receipt {month}"
        if "known" in form:
            context.is_recorded(name)
        if "task" in form:
            await asyncio.gather(trip._do(name))
        elif "added" in form or ("patched" in form and await context.patched(name)):
            await trip._do(name)
        await (trip._wait("end") if month == months else context.sleep(1, name=f"wait {month}"))


@pytest.mark.parametrize(
    ("form", "months", "outcome"),
    [
        ("added", 3, ("blocked", list[str]())),
        ("added", 1, ("blocked", list[str]())),
        ("task", 3, ("blocked", list[str]())),
        ("added uncharged", 3, ("blocked", list[str]())),
        ("added", 0, ("done", ["receipt 0"])),
        ("patched", 3, ("done", list[str]())),
        ("added known", 1, ("done", ["receipt 0", "receipt 1"])),
    ],
)
@simulated()
async def test_a_step_that_is_added_to_a_loop_does_not_run_for_its_past(
    form: str, months: int, outcome: object
) -> None:
    first = partial(subscription, "uncharged" if "uncharged" in form else "", months)
    assert await outcome_of(first, partial(subscription, form, months)) == outcome


@simulated()
async def test_a_whole_new_loop_runs_and_so_do_two_calls_of_one_helper() -> None:
    async def audit(trip: Trip, name: str) -> None:
        await trip._do(name)

    async def script(is_new: bool, trip: Trip) -> None:
        for number in range(2 * is_new):
            await trip._do(f"new {number}")
        await trip._do("a")
        if is_new:
            await audit(trip, "x")
        await trip._do("b")
        if is_new:
            await audit(trip, "y")
        await trip._do("c")
        await trip._wait("end")

    assert await outcome_of(partial(script, False), partial(script, True)) == ("done", ["new 0", "new 1", "x", "y"])
