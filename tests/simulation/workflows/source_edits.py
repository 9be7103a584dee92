"""Deploys and rolls back edited source under the runs of drawn workflows, and counts the harm.

The promise: no effect is repeated or lost, unless the edit has given a recorded name to other work. ``ringcast check``
names exactly the runs that are blocked. Each of them ends once the other release is back, or once the code has the
lines of its error. The rollout of an edit that fits blocks no run.

    python -m tests.simulation.workflows.source_edits --first 0 --count 20
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import copy
import itertools
import os
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from random import Random
from typing import Any

from ringcast import DurableActor, RunCancelled, RunHandle, handler, start, using
from ringcast.testing import Cluster, cluster, run
from tests.simulation.workflows.handles import Violation
from tests.simulation.workflows.sources import (
    FITTING,
    HARMLESS,
    KINDS,
    RENUMBERINGS,
    Author,
    Block,
    certain_effects,
    source,
)
from tests.unit.runtime.check.in_memory import check

WORKFLOWS = 48
WAYS = ("rollout", "rollout", "rollback", "rollout and rollback")
ENDED = ("done", "cancelled", "failed")
COLUMNS = ("runs", "repeat", "lost", "blocked", "unforeseen", "false alarm", "stuck", "cut off by a kill")


class Declined(Exception): ...


@dataclass
class Act:
    """One call of a step's function."""

    effect: str
    idempotency_key: str
    has_ended: bool = False


@dataclass
class Case:
    """One run, the versions of its code in the order in which they are deployed, and what has become of it."""

    kind: str
    versions: list[Block]
    is_cancelled: bool
    flow: Callable[..., Awaitable[None]] = field(init=False)
    program: Block = field(init=False)
    executed: list[Block] = field(default_factory=list[Block])
    """The program of each execution."""
    acts: list[Act] = field(default_factory=list[Act])

    def use(self, program: Block, first_lines: tuple[str, ...] = ()) -> None:
        """Compile the code for the next execution."""
        modules = {"asyncio": asyncio, "contextlib": contextlib}
        names: dict[str, Any] = modules | {
            one.__name__: one for one in (Declined, RunCancelled, work, other_work, race)
        }
        exec(source(program, first_lines), names)
        self.flow = names["flow"]
        self.program = program


cases: dict[str, Case] = {}


async def work(context: Any, effect: str, seconds: float, fails: bool, *others: object) -> dict[str, object]:
    act = Act(effect, context.message_id)
    cases[context.key].acts.append(act)
    await asyncio.sleep(seconds)
    act.has_ended = True
    if fails:
        raise Declined(effect)
    return {"ok": True, "id": effect}


async def other_work(*args: Any) -> dict[str, object]:
    return await work(*args)


async def race(*branches: Awaitable[None]) -> None:
    tasks = [asyncio.ensure_future(branch) for branch in branches]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
    for task in tasks:
        if task in done:
            task.result()


class Edited(DurableActor[None], name="workflows.Edited", idle_after=3):
    @handler(resumable=True)
    async def go(self) -> None:
        case = cases[self.context.key]
        case.executed.append(case.program)
        await case.flow(self, self.context)

    async def _method(self, *args: Any) -> dict[str, object]:
        return await work(*args)


@dataclass
class Tally:
    """How often each of `COLUMNS` has happened, by the kind of edit, and the promises that were broken."""

    counts: defaultdict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    violations: list[Violation] = field(default_factory=list[Violation])


class SourceTrial:
    """One node, with the workflows and the deployments of a seed. Each fifth seed deploys after a crash."""

    def __init__(self, c: Cluster, seed: int, count: int) -> None:
        self.c = c
        self.seed = seed
        self.rng = rng = Random(seed)
        self.way = WAYS[seed % len(WAYS)]
        self.kills = seed % 5 == 4
        cases.clear()
        while len(cases) < count:
            kind = KINDS[(seed * count + len(cases)) % len(KINDS)]
            author = Author(rng)
            before = author.draw()
            after = copy.deepcopy(before)
            if author.edit(after, kind):
                versions = {"rollout": [before, after], "rollback": [after, before]}.get(
                    self.way, [before, after, before]
                )
                cases[f"w{len(cases)}"] = Case(kind, versions, is_cancelled=rng.random() < 0.1)

    async def play(self, tally: Tally) -> None:
        await asyncio.gather(*itertools.starmap(self._begin, cases.items()))
        if self.way == "rollout and rollback":
            await self._stop_and_use(1)
            await self._restart()
            await asyncio.sleep(self.rng.uniform(2, 15))
        await self._stop_and_use(-1)
        problems = (await check(self.c.sim.store)).problems
        predicted = {key for key, problem in problems if problem.kind == "blocked"}
        await self._restart()
        reasons = await self._run_until_quiet()

        later_reasons = await self._deploy_remedies(reasons, self._free)
        statuses = await self._statuses()
        if later_reasons:
            flows = {key: case.flow for key, case in cases.items()}
            later_reasons = await self._deploy_remedies(later_reasons, self._free_from_second_edit)
            statuses |= {key: new for key, new in (await self._statuses()).items() if cases[key].flow is not flows[key]}

        for key, case in cases.items():
            if statuses[key] in ENDED and all(program is case.versions[0] for program in case.executed):
                continue  # It has ended without meeting other code.
            found = {"runs", *self._harm(case, statuses[key])}
            if key in reasons:
                found |= {"blocked"} if key in predicted else {"blocked", "unforeseen"}
            elif key in predicted:
                found.add("false alarm")
            tally.counts[case.kind].update(found)
            broken = found & {"repeat", "lost", "unforeseen", "false alarm", "stuck"}
            if case.kind in RENUMBERINGS:
                broken -= {"repeat", "lost"}
            if key in reasons and case.kind in FITTING and self.way == "rollout":
                broken.add("blocked without cause")
            reason = later_reasons.get(key) or reasons.get(key)
            tally.violations += [(kind, f"seed {self.seed}, {key}, {case.kind}: {reason}") for kind in sorted(broken)]

    def _handle(self, key: str) -> RunHandle[None]:
        return RunHandle(self.c.ref(Edited, key).go, "k")

    async def _statuses(self) -> dict[str, str | None]:
        return dict(zip(cases, await asyncio.gather(*(self._handle(key).status() for key in cases)), strict=True))

    async def _begin(self, key: str, case: Case) -> None:
        case.use(case.versions[0])
        await asyncio.sleep(self.rng.uniform(0, 35))
        await start(using(self.c.ref(Edited, key), idempotency_key="k").go)
        if case.is_cancelled:
            await asyncio.sleep(self.rng.uniform(0, 5))
            await self._handle(key).cancel()

    async def _stop_and_use(self, version: int) -> None:
        await (self.c.kill if self.kills else self.c.leave)(0)
        await asyncio.sleep(1)  # for the writes that were on their way
        for case in cases.values():
            case.use(case.versions[version])

    async def _restart(self) -> None:
        self.c.sim.log.clear()
        await self.c.start(0)
        await self._statuses()  # which wakes each actor

    async def _run_until_quiet(self) -> dict[str, str]:
        """Wait until each run has ended or is blocked, and return the reasons of those that are blocked."""
        for _ in range(15):
            await asyncio.sleep(20)
            if all([found.status in (*ENDED, "blocked") async for found in self.c.runs(Edited)]):
                break
        entries = [entry.values for entry in self.c.sim.log if entry.event == "a run cannot go on"]
        return {entry["actor"].split("'")[1]: entry["error"] for entry in entries}

    async def _deploy_remedies(self, reasons: dict[str, str], remedy: Callable[[Case, str], None]) -> dict[str, str]:
        """Change the code of the blocked runs, and return the reasons of those that are blocked afterwards."""
        await self.c.leave(0)
        for key, reason in reasons.items():
            remedy(cases[key], reason)
        await self._restart()
        return await self._run_until_quiet()

    def _free(self, case: Case, reason: str) -> None:
        """Bring the other release back. After a harmless edit, half of the runs get the error's lines instead."""
        lines = tuple(re.findall(r"self\.context\.is_recorded\('[^']*'\)", reason))
        is_complete = bool(lines) and not any(words in reason for words in ("more steps", "the patch", "to a loop"))
        # The lines for a replaced step would let its effect be repeated, as the error says.
        if case.kind in HARMLESS and "replace" not in case.kind and is_complete and self.rng.random() < 0.5:
            case.use(case.versions[-1], lines)
        else:
            case.use(case.versions[-2])

    def _free_from_second_edit(self, case: Case, reason: str) -> None:
        """An error names the first edit that a run meets. Two kinds of edits can show only once that is mended."""
        dropped_wait = re.match(r"its history has the (?:sleep|until) ('[^']*')", reason)
        if case.program is case.versions[-1] and "was added to a loop" in reason:
            case.use(case.versions[-2])
        elif self.way == "rollout and rollback" and case.program is case.versions[1] and dropped_wait:
            # The rollback came before the run had got to the wait that takes this one's place.
            case.use(case.program, (f"self.context.is_recorded({dropped_wait[1]})",))

    def _harm(self, case: Case, status: str | None) -> Iterator[str]:
        """A repeat is one effect under two idempotency keys."""
        by_effect: defaultdict[str, list[Act]] = defaultdict(list)
        for act in case.acts:
            by_effect[act.effect].append(act)
        for acts in by_effect.values():
            if len({act.idempotency_key for act in acts}) > 1:
                # A call that a kill has cut off has no record, so it runs again under any rule.
                yield "cut off by a kill" if self.kills and not acts[0].has_ended else "repeat"
        certain = certain_effects(case.executed[-1]) & certain_effects(case.versions[-1])
        if status == "done" and not case.is_cancelled and certain - by_effect.keys():
            yield "lost"
        if status not in ENDED:
            yield "stuck"


def tally_of(seeds: range, count: int = WORKFLOWS) -> Tally:
    """Play the workflows and the deployments of some seeds."""
    tally = Tally()
    for seed in seeds:

        async def main(seed: int = seed) -> None:
            async with cluster(1, hosts=[__name__]) as c:
                await SourceTrial(c, seed, count).play(tally)

        run(main, seed, limit=3000)
    return tally


def main() -> int:
    parser = argparse.ArgumentParser(description="Edit the source of generated workflows under their runs.")
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--count", type=int, default=20, help=f"seeds, of {WORKFLOWS} workflows each")
    options = parser.parse_args()
    os.environ.setdefault("RINGCAST_LOG", "critical")
    tally = tally_of(range(options.first, options.first + options.count))
    rows = {kind: tally.counts[kind] for kind in KINDS}
    print(" " * 24, *(f"{column:>7}" for column in COLUMNS))
    for kind, counts in (rows | {"all": sum(rows.values(), Counter[str]())}).items():
        print(f"{kind:24}", *(f"{counts[column]:{max(len(column), 7)}}" for column in COLUMNS))
    print(*tally.violations, sep="\n")
    return int(bool(tally.violations))


if __name__ == "__main__":
    sys.exit(main())
