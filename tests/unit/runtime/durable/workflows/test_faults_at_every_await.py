"""A saga, an approval and an agent's loop meet a fault at each of their awaits in turn.

A *point* lies before and after the effect of each step, and before and after each claim and write of the store. Trial
number n has its fault at the nth point that any node reaches, and the trials end with one that has fewer points.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import itertools
import json
import re
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

import pytest

from ringcast import CallError, Context, DurableActor, StepInterrupted, StoreError, handler, tell, using
from ringcast.runtime.durable.workflows.history.format import decode_record
from ringcast.runtime.stores import Claim, Write
from ringcast.testing import Cluster, ClusterNode, ProcessGone, cluster, simulated


class Trial:
    """One run with one fault, and what it has done."""

    current: Trial

    def __init__(self, c: Cluster, fault: str, at: int) -> None:
        Trial.current, self.c, self.fault, self.at = self, c, fault, at
        self.key = f"trial {at}"
        self.points: list[str] = []
        self.struck: asyncio.Future[ClusterNode] = asyncio.get_running_loop().create_future()
        self.is_released = False
        self.calls: Counter[str] = Counter()
        self.ids: defaultdict[str, set[str | None]] = defaultdict(set)
        self.recorded: set[str] = set()
        self.repeated: list[str] = []
        self.runs: dict[str, bool] = {}
        """By its id: whether the store has the run."""

    def __str__(self) -> str:
        return f"{self.fault} at point {self.at}, {self.points[self.at : self.at + 1]}, with {dict(self.calls)}"

    async def point(self, what: str) -> None:
        self.points.append(what)
        if len(self.points) == self.at + 1:
            victim = self.c.here()
            assert isinstance(victim, ClusterNode)
            self.struck.get_loop().call_soon_threadsafe(self.struck.set_result, victim)
            await asyncio.sleep(0.5)  # a kill ends this, and a move begins meanwhile

    async def strike(self) -> None:
        c, victim = self.c, await self.struck
        self.is_released = "release" in self.fault  # the victim was the last node of the old release
        await (c.kill if "kill" in self.fault else c.leave)(victim)
        await c.settled()
        await c.start(victim)
        await c.settled()

    def saved(self, write: Write) -> None:
        for key, value in write.items:
            if (found := re.fullmatch(r"p\w+:(\w+)(:\w+)?", key)) and not found[2]:
                self.runs[found[1]] = value is not None
            elif found and value is not None and not (record := decode_record(value)).is_open:
                self.recorded.add(record.name)

    @property
    def is_struck(self) -> bool:
        return 0 <= self.at < len(self.points)

    @property
    def has_ended(self) -> bool:
        return bool(self.runs) and not any(self.runs.values())


def watch_store(c: Cluster, patch: pytest.MonkeyPatch) -> None:
    store = c.sim.store
    real_claim, real_write = store.claim, store.write

    async def around(what: str, row: str, effect: Callable[[], Awaitable[Any]]) -> Any:
        if json.loads(row)[-1] != (trial := Trial.current).key:
            return await effect()
        await trial.point(f"before {what} of {row}")
        outcome = await effect()
        await trial.point(f"after {what} of {row}")
        return outcome

    async def claim(claim: Claim) -> Any:
        return await around("a claim", claim.id, lambda: real_claim(claim))

    async def write(write: Write) -> Any:
        async def effect() -> Any:
            written = await real_write(write)
            if written.outcome.name == "COMMITTED" and "Bank" not in write.id:
                Trial.current.saved(write)
            return written

        return await around("a write", write.id, effect)

    patch.setattr(store, "claim", claim)
    patch.setattr(store, "write", write)


async def act(context: Context, name: str) -> str:
    """Stand for the effect of the step `name`."""
    trial = Trial.current
    await trial.point(f"before {name}")
    if name in trial.recorded:
        trial.repeated.append(name)
    trial.calls[name] += 1
    trial.ids[name].add(context.message_id)
    await trial.point(f"after {name}")
    return name


class CarrierError(Exception):
    pass


async def ship(context: Context) -> None:
    raise CarrierError(await act(context, "ship"))


@dataclass
class Notes:
    is_approved: bool = False
    lines: list[str] = field(default_factory=list[str])


class Bank(DurableActor[list[int]], name="awaits.Bank"):
    async def book(self, cents: int) -> None:
        await Trial.current.point("in the bank")
        self.state.append(cents)


class Process(DurableActor[Notes], name="awaits.Process", idle_after=2.5):
    @handler(resumable=True)
    async def saga(self, items: tuple[str, ...] = ("tea", "pot"), cents: int = 950) -> None:
        context, step, bank = self.context, self.context.step, self.context.ref(Bank, self.context.key)
        await self._changed_by_the_release()
        await asyncio.gather(*(step(f"reserve {item}", act, context, f"reserve {item}") for item in items))
        await context.sleep(timedelta(days=3), name="right of withdrawal")
        await step("charge", bank.book, cents, tries=5)
        try:
            await step("ship", ship, context, tries=2)
        except CarrierError:
            await step("refund", bank.book, -cents, tries=20)
            return await step("cancelled", self._note, "cancelled")
        return await step("shipped", self._note, "shipped")

    @handler(resumable=True)
    async def approval(self) -> None:
        context = self.context
        await self._changed_by_the_release()
        await context.step("ask", act, context, "ask")
        if await context.until(lambda: self.state.is_approved, timedelta(days=3), name="first"):
            await context.step("approved", self._note, "approved")
        if not await context.until(lambda: len(self.state.lines) > 1, timedelta(days=3), name="second"):
            await context.step("expired", self._note, "expired")

    @handler(resumable=True)
    async def agent(self) -> None:
        context = self.context
        await self._changed_by_the_release()
        for turn in range(2):
            await context.step(f"think {turn}", act, context, f"think {turn}")
            try:
                result = await context.step(f"tool {turn}", act, context, f"tool {turn}", once=True)
            except StepInterrupted:
                result = f"doubt {turn}"
            await context.step(result.upper(), self._note, result.upper())

    async def approve(self) -> None:
        self.state.is_approved = True

    async def _changed_by_the_release(self) -> None:
        # Without the patch, the new step would count as the old one under another name, and block the run.
        is_new = Trial.current.is_released and await self.context.patched("replaced")
        name = "added" if is_new else "dropped"
        await self.context.step(name, act, self.context, name)

    async def _note(self, line: str) -> None:
        self.state.lines.append(line)
        await act(self.context, line)


async def play(c: Cluster, story: str, fault: str, at: int) -> Trial:
    """Start a run and let time pass. Only its start and the signal of the approval are calls."""
    trial = Trial(c, fault, at)
    striking = asyncio.ensure_future(trial.strike())

    async def pause(seconds: float) -> None:
        await asyncio.sleep(seconds)
        if trial.is_struck and not striking.done():
            await striking

    while not trial.runs:  # a kill before the first write loses the tell
        with contextlib.suppress(ProcessGone):
            await tell(getattr(c.ref(Process, trial.key), story))
        await pause(1 if story == "agent" else 4.5)
    while story == "approval":
        with contextlib.suppress(ProcessGone, CallError, StoreError):
            await using(c.ref(Process, trial.key), idempotency_key="signal").approve()
            await pause(4.5)
            break
        await pause(1)
    if story != "agent":
        await c.skip(timedelta(days=3, minutes=1))
    for _ in range(20):
        await pause(1)
        if trial.has_ended:
            break
    if trial.is_struck:
        await striking
    else:
        trial.at = -1
        striking.cancel()
    return trial


async def check(c: Cluster, story: str, trial: Trial) -> None:
    assert (trial.has_ended, len(trial.runs), trial.repeated) == (True, 1, []), str(trial)
    notes, bookings = await c.read(c.ref(Process, trial.key)), await c.read(c.ref(Bank, trial.key))
    assert notes is not None
    lines, is_killed = notes.lines, "kill" in trial.fault
    if story == "saga":
        assert (lines, bookings) == (["cancelled"], [950, -950]), str(trial)
        assert {"reserve tea", "reserve pot", "ship"} <= trial.recorded
    elif story == "approval":
        assert lines == ["approved", "expired"], str(trial)
    else:
        assert [line[-1] for line in lines] == ["0", "1"], str(trial)
        for turn, line in enumerate(lines):
            allowed = (1,) if line.startswith("TOOL") else (0, 1) if is_killed else ()
            assert trial.calls[f"tool {turn}"] in allowed, str(trial)
    assert all(len(ids) == 1 and None not in ids for ids in trial.ids.values()), str(trial)
    assert len(set[str | None]().union(*trial.ids.values())) == len(trial.ids), "each step has an id of its own"
    if not is_killed:
        assert all(count == 1 + (name == "ship") for name, count in trial.calls.items()), str(trial)
    assert not [str(entry) for entry in c.sim.log if entry.level == "error"], str(trial)


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("fault", ["kill", "move", "kill and release", "release"])
@pytest.mark.parametrize("story", ["saga", "approval", "agent"])
@simulated(limit=20_000)
async def test_a_run_ends_right_after_a_fault_at_any_await(
    story: str, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(2, hosts=[__name__]) as c:
        watch_store(c, monkeypatch)
        calls: Counter[str] = Counter()
        for at in itertools.count():
            trial = await play(c, story, fault, at)
            await check(c, story, trial)
            calls += trial.calls
            if not trial.is_struck:
                assert at > 24, "each story has that many points"
                break
        assert bool(calls["added"]) == ("release" in fault)


@simulated()
async def test_a_tool_is_not_called_again_after_a_kill_behind_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(2, hosts=[__name__]) as c:
        watch_store(c, monkeypatch)
        points = (await play(c, "agent", "kill", 1000)).points
        trial = await play(c, "agent", "kill", points.index("after tool 0"))
        await check(c, "agent", trial)
        assert (trial.calls["tool 0"], trial.calls["DOUBT 0"]) == (1, 1)


@simulated()
async def test_the_saga_is_short_and_three_days_pass_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    assert len(inspect.getsourcelines(Process.saga)[0]) <= 20
    async with cluster(1, hosts=[__name__]) as c:
        watch_store(c, monkeypatch)
        await check(c, "saga", await play(c, "saga", "kill", 1000))
        assert c.now < 60, "the days were skipped, not simulated"
