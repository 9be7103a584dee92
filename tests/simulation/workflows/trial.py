"""Plays drawn workflows in a cluster under faults, and holds what has happened against the promise.

The promise: a run that was interrupted goes on exactly where it was. `handles` has those of a run's handle, and
`sagas` those of cancellation.

    python -m tests.simulation.workflows.trial --first 0 --count 100
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import os
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from random import Random
from typing import Any, get_args

from ringcast import RingcastError, RunHandle, start, using
from ringcast.testing import Cluster, ProcessGone, cluster, run
from ringcast.types import Overlap
from tests.simulation.workflows import actors
from tests.simulation.workflows.actors import ITEMS, Desk, Flow, KeptFlow, Log, Register, SharedRegister, Trace
from tests.simulation.workflows.handles import Line, Page, Violation, followed, listed
from tests.simulation.workflows.programs import (
    CALLS,
    SIDE_BY_SIDE,
    SIGNALLING,
    SLOTS,
    Node,
    draw,
    draw_rival,
    draw_saga,
)
from tests.simulation.workflows.sagas import CancelledSaga

WORKFLOWS = 20
"""The workflows of one seed."""

EXTRA = 5
"""How many more workflows of a seed also have queues and events, and how many sagas it cancels."""

RIVALS = 5
"""How many more compete for a semaphore, in each second seed that the command plays."""

FAULTS = ("move", "kill", "outage", "unanswered", "release", "cancel")
EXPECTED = {"RunCancelled", "CancelledError", "TimeoutError", "StepInterrupted", "LockLost"}
"""The exceptions that a handler may see, beside those of its own steps."""


class Trial:
    """One cluster, with the workflows and the faults of a seed."""

    def __init__(
        self, c: Cluster, seed: int, faults: tuple[str, ...] | None, count: int, extra: int, rivals: int = 0
    ) -> None:
        self.c, self.rng, self.log = c, Random(seed), Log(c)
        actors.log = self.log
        self.faults = tuple(self.rng.sample(FAULTS, self.rng.randint(0, 4))) if faults is None else faults
        self.programs = [draw(self.rng, f"w{number}") for number in range(count)]
        # These have their own random numbers, so that without them a seed plays what it always has.
        rng, kinds = Random(f"{seed} extra"), SIDE_BY_SIDE + SIGNALLING * 4
        self.programs += [draw(rng, f"w{count + number}", kinds) for number in range(extra)]
        self.sagas = [CancelledSaga(self.log, draw_saga(rng, f"s{n}"), Random(f"{seed} s{n}")) for n in range(extra)]
        self.programs += [draw_rival(rng, f"w{count + extra + number}") for number in range(rivals)]
        programs = [*self.programs, *(saga.program for saga in self.sagas)]
        self.log.nodes = {node.name: node for program in programs for node in program.walk()}
        self.is_harsh = not {"kill", "outage", "unanswered"}.isdisjoint(self.faults)
        self.is_calm = True
        cancels = "cancel" in self.faults
        self.lines = [Line(c, one, Random(f"{seed} {one}"), cancels=cancels) for one in get_args(Overlap)]

    async def play(self) -> list[Violation]:
        """Return the promises that were broken."""
        for program in self.programs:
            run: Any = using(self._flow(program.name), idempotency_key="k", timeout=0.05).run
            await self._insist(run if _number(program.name) % 3 == 0 else partial(start, run), program.name)
        names = [program.name for program in self.programs if _number(program.name) % 3]
        following = {name: asyncio.ensure_future(followed(partial(self._handle, name))) for name in names[::3]}
        lining = [asyncio.ensure_future(line.play()) for line in self.lines]
        lining += [asyncio.ensure_future(saga.play()) for saga in self.sagas]
        meddling = [asyncio.ensure_future(work) for work in (self._signal(), self._cancel())]
        for fault in [one for one in self.faults * 2 if one != "cancel"]:
            await asyncio.sleep(self.rng.choice([0.001, 0.5, 1.001, 3, 7]))
            self.is_calm = False
            await self._strike(fault)
            self.is_calm = True
        with contextlib.suppress(AssertionError):
            await self.c.until(lambda: all(passes[-1].has_ended for passes in self.log.passes.values()), 300, "the end")
        await asyncio.wait([*lining, *following.values()], timeout=120)
        for task in (*meddling, *lining):
            if not task.cancel():
                task.result()
        await asyncio.sleep(3)
        found = [violation for saga in self.sagas for violation in await saga.violations()]
        found += [
            *self.log.violations,
            *self._decisions(),
            *self._effects(),
            *self._slots(),
            *await self._states(),
            *await self._ends(),
        ]
        return found or [*await self._events(names, following), *await self._listings(names)]

    def _flow(self, key: str) -> Flow:
        return self.c.ref(KeptFlow if "." not in key and _number(key) % 3 == 2 else Flow, key)

    def _handle(self, name: str) -> RunHandle[str]:
        return RunHandle(self._flow(name).run, "k")

    async def _insist(self, call: Callable[[str], Awaitable[object]], name: str) -> None:
        while not any(begun == name for begun, _ in self.log.passes):
            with contextlib.suppress(RingcastError):
                await call(name)

    async def _strike(self, fault: str) -> None:
        c, victim = self.c, self.rng.randrange(3)
        if fault in ("outage", "unanswered"):
            await (c.degrade_store(refuses=1) if fault == "outage" else c.degrade_store(unanswered=0.3, delay=0.02))
            await asyncio.sleep(self.rng.choice([0.5, 4]))
            await c.heal_store()
            return
        self.log.is_released ^= fault == "release"
        await (c.kill if fault == "kill" else c.leave)(victim)
        await c.settled()
        await c.start(victim)
        await c.settled()

    async def _signal(self) -> None:
        """Make conditions true for one saved state, some while their actors are idle."""
        log, rng, told = self.log, Random(self.rng.random()), set[str]()

        async def pulse(name: str, end: float) -> None:
            flow = self._flow(self._key_of(name))
            with contextlib.suppress(RingcastError, ProcessGone):
                await asyncio.gather(flow.signal(name), flow.signal(""))
                if self.c.now < end and not self.is_harsh and self.is_calm and not log.is_released:
                    log.signalled.add(name)

        while True:
            await asyncio.sleep(1)
            for name, since in list(log.waiting_since.items()):
                if name not in told and self.c.now > since + rng.choice([0.5, 6, 6, 6]):
                    told.add(name)
                    await pulse(name, since + log.nodes[name].seconds - 0.1)

    async def _cancel(self) -> None:
        rng = Random(self.rng.random())
        while "cancel" in self.faults:
            await asyncio.sleep(rng.choice([0.001, 0.5, 1, 2]))
            with contextlib.suppress(RingcastError, ProcessGone):
                key = rng.choice(self.programs).name
                if await (
                    self._handle(key).cancel(_number(key) % 4 == 1) if _number(key) % 2 else self._flow(key).stop()
                ):
                    self.log.cancelled.add(key)

    def _key_of(self, name: str) -> str:
        """Return the key of the actor whose run has a step."""
        program = self.log.nodes[name.partition(".")[0]]
        around = [one for one in program.walk() if one.kind == "child" and name in _names_in(one.parts[0])]
        return (around[-1] if around else program).name

    # ---- the promise -----------------------------------------------------------------------------

    def _decisions(self) -> Iterator[Violation]:
        """Each pass sees what the earlier ones had seen when they acted, and nothing but outcomes of its steps."""
        for (name, _), passes in self.log.passes.items():
            ambiguous = self._ambiguous_steps(passes)
            for earlier, later in itertools.combinations(passes, 2):
                past = earlier.seen[: earlier.acted_on]
                if later.is_released != earlier.is_released:
                    past = past[: earlier.diverted_at]  # without that step, the task gets the next one's own outcome
                    for trace in (earlier, later):
                        past = past[: _first_position(trace, ambiguous)]
                if (later.acted_on or later.has_ended) and later.seen[: len(past)] != past:
                    at = next(
                        (n for n, pair in enumerate(zip(past, later.seen, strict=False)) if len(set(pair)) > 1), 0
                    )
                    yield "other-past", f"{name} at {at}: {past[at : at + 3]}, then {later.seen[at : at + 3]}"
            for step, what in passes[-1].seen:
                words = {word.strip("[]',") for word in what.split()}
                if {word for word in words if word[:1].isupper()} - EXPECTED - {"Declined", "None", "True", "False"}:
                    yield "stray-failure", f"{step}: {what}"
                if "StepInterrupted" in words and not self.is_harsh:
                    yield "step-cut-short", step

    def _ambiguous_steps(self, passes: list[Trace]) -> set[str]:
        """Return the steps that may lose their place in the order, by the list in `replay.deviations`.

        A deployment has added a step in front of them, and they were the run's latest or were cancelled. That looks
        like a replacement. They count only if a node has warned that it skips them.
        """
        candidates: set[str] = set()
        for trace in passes:
            candidates.update(step for step, what in trace.seen[: trace.acted_on] if "CancelledError" in what)
            ended = [step for step, what in trace.seen if "CancelledError" not in what]
            calls = [step for step in ended if self.log.nodes[step].kind in CALLS]
            candidates.update(calls[-1:])
        skips = [entry for entry in self.c.sim.log if entry.event.startswith("a run skips a record")]
        # A step that ends while its node leaves is recorded, although no pass has seen its outcome.
        own_steps = {step for trace in passes for step, _ in trace.seen}
        ends = [(time, step) for time, step, what in self.log.timeline if what == "ends" and step in own_steps]
        for skip in skips:
            ended_before = [step for time, step in ends if time < skip.now]
            if ended_before[-1:] == [skip.values["step"]]:
                candidates.add(ended_before[-1])
        skipped = {skip.values["step"] for skip in skips}
        return {step for step in candidates & skipped if self.log.nodes[step].release}

    def _effects(self) -> Iterator[Violation]:
        """Each step takes effect as often as its kind promises."""
        for name, ids in self.log.effects.items():
            kind = self.log.nodes[name].kind
            if kind.startswith("once") and len(ids) > 1:
                yield "once-twice", name
            if len(set(ids)) > 1:
                yield "step-id", name
            is_repeatable = self.is_harsh or (kind.endswith("ask") and (self.faults or self.log.nodes[name].fails))
            if len(ids) > 1 + (kind == "flaky") and not is_repeatable:
                yield "step-repeated", name
        for name, count in Counter(name for name, _ in self.log.passes).items():
            if count > 1:
                yield "run-twice", name

    def _slots(self) -> Iterator[Violation]:
        """No more blocks of the semaphore are at work than it has slots."""
        slots = [node for node in self.log.nodes.values() if node.kind == "slot"]
        slot_of = {name: slot.name for slot in slots for name in _names_in(slot)}
        began: dict[str, float] = {}
        tries: list[tuple[float, float, str]] = []
        for time, name, what in self.log.timeline:
            if what == "begins":
                began[name] = time
            elif name in slot_of:
                tries.append((began[name], time, slot_of[name]))
        for moment, _, _ in tries:
            at_work = {slot for begin, end, slot in tries if begin <= moment < end}
            if len(at_work) > SLOTS:
                yield "too-many-holders", " ".join(sorted(at_work))

    async def _states(self) -> list[Violation]:
        marks = Counter[str]()
        for name, _ in self.log.passes:
            if name.startswith("w"):  # a saga changes no state
                marks.update(() if (state := await self.c.read(self._flow(name))) is None else state.marks)
        for program, cls in itertools.product(self.programs, (Register, SharedRegister)):
            marks.update(await self.c.read(self.c.ref(cls, program.name)) or ())
        saving = [
            name for name in self.log.given if self.log.nodes[name].kind.removeprefix("once ") in ("method", "ask")
        ]
        lost = [("step-lost", name) for name in saving if not marks[name]]
        return lost + [("step-twice", name) for name, count in marks.items() if count > 1]

    async def _ends(self) -> list[Violation]:
        """Each run ends. Only a child may be put aside, if it fails after its parent has stopped waiting."""
        stopped = [name for (name, _), passes in self.log.passes.items() if not passes[-1].has_ended]
        found = [("cancelled-run-goes-on" if name in self.log.cancelled else "run-stopped", name) for name in stopped]
        for node in self.c.running:
            listed = await node.run(lambda node: node._parts.durable.unsent.answer("unsent", None))
            found += [("run-put-aside", str(one)) for one in listed["messages"] if "Declined" not in one["error"]]
        errors = [str(entry) for entry in self.c.sim.log if entry.level == "error"]
        return found + [("error", text) for text in errors if not ("put aside" in text or "nothing awaits" in text)]

    async def _events(self, names: list[str], following: dict[str, asyncio.Task[Page]]) -> list[Violation]:
        """Each follower has the items of each step's last try, whether it was there all the time or comes now."""
        found = [("follower-stopped", name) for name, task in following.items() if not task.done()]
        pages = [(name, task.result()) for name, task in following.items() if task.done()]
        for name, page in pages + [(name, await followed(partial(self._handle, name))) for name in names]:
            for step in (one for one in _names_in(self.log.nodes[name]) if self._key_of(one) == name):
                kind, items = self.log.nodes[step].kind, page.get(step, [])
                is_whole = step in self.log.given and not kind.endswith(("ask", "read"))
                if items != (ITEMS if is_whole else ITEMS[: len(items)]):
                    found.append(("items-not-once", f"{step}: {items}"))
        return found

    async def _listings(self, names: list[str]) -> list[Violation]:
        """Runs have taken their turns. Each one that was started is listed as it has ended, and none goes on."""
        found: list[Violation] = []
        runs: dict[object, list[tuple[Any, str, str]]] = {}
        for cls in (Flow, KeptFlow, Desk):
            runs[cls], torn = await listed(self.c, cls)
            found += torn
        for line in self.lines:
            found += line.violations(await self.c.read(self.c.ref(Desk, line.overlap)) or [])
        expected = [(str(line.overlap), *outcome) for line in self.lines for outcome in line.outcomes.items()]
        expected += [(name, "k", "done") for name in names]
        all_runs = [one for its in runs.values() for one in its]
        others = Counter(all_runs) - Counter(expected)  # asked runs that have emitted or failed
        found += [("run-not-listed", str(one)) for one in Counter(expected) - Counter(all_runs)]
        known = {name for name, _ in self.log.passes}
        wrong = [one for one in others if one[0] not in known or one[0] in names or one[2] not in ("done", "failed")]
        return found + [("run-wrongly-listed", str(one)) for one in wrong]


def _first_position(trace: Trace, steps: set[str]) -> int | None:
    return next((position for position, (step, _) in enumerate(trace.seen) if step in steps), None)


def _number(name: str) -> int:
    return int(name[1:])


def _names_in(node: Node) -> set[str]:
    return {one.name for one in node.walk()}


def violations(
    seed: int, faults: tuple[str, ...] | None = None, count: int = WORKFLOWS, extra: int = EXTRA, rivals: int = 0
) -> list[Violation]:
    """Play the workflows of a seed, by default under its own faults."""

    async def main() -> list[Violation]:
        async with cluster(3, hosts=[actors.__name__]) as c:
            return await Trial(c, seed, faults, count, extra, rivals).play()

    return run(main, seed, limit=2000)


def _faults_without_deployments(seed: int) -> tuple[str, ...]:
    rng = Random(f"{seed} faults")
    return tuple(rng.sample([fault for fault in FAULTS if fault != "release"], rng.randint(0, 4)))


def main() -> int:
    parser = argparse.ArgumentParser(description="Play generated workflows under faults.")
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--count", type=int, default=100, help=f"seeds, of {WORKFLOWS + 2 * EXTRA} workflows each")
    parser.add_argument("--same-code", action="store_true", help="leave deployments out of the faults")
    options, failed = parser.parse_args(), 0
    os.environ.setdefault("RINGCAST_LOG", "critical")
    for seed in range(options.first, options.first + options.count):
        faults = _faults_without_deployments(seed) if options.same_code else None
        if found := violations(seed, faults, rivals=RIVALS * (seed % 2)):
            failed += 1
            how = f"make workflows SEED={seed} SEEDS=1"
            if options.same_code:
                how = f"--same-code --first {seed} --count 1"
            print(f"replay it with: {how}", *found[:8], sep="\n  ", flush=True)
            if options.count == 1:
                print(actors.log.nodes.get(found[0][1].split(".")[0].split()[0], ""))
    print(f"{options.count - failed} of {options.count} seeds are clean, with {WORKFLOWS + 2 * EXTRA} workflows each")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
