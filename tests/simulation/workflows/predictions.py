"""Checks drawn deployments with ``ringcast check``, then makes them, and compares the two.

The promise: the check names exactly the runs that the deployment blocks before their first new step. It finds nothing
in unchanged code, runs no step, and leaves the store as it was.

    python -m tests.simulation.workflows.predictions --first 0 --count 200
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
from collections import Counter
from typing import Any

from ringcast import RunHandle, start, using
from ringcast.testing import cluster, run
from tests.simulation.workflows import actors, deployments
from tests.simulation.workflows.deployments import Deployed, DeploymentTrial, workflows
from tests.simulation.workflows.handles import Violation
from tests.simulation.workflows.programs import Node
from tests.unit.runtime.check.in_memory import check, contents

WORKFLOWS = 8

predictions: Counter[str] = Counter()
"""How many runs were replayed in this process, and how many problems of each kind were predicted."""


class PredictionTrial(DeploymentTrial):
    """Every other workflow is strict. One release adds patches, and the next one rolls back or makes any change."""

    def _method(self, name: str) -> Any:
        ref = using(self.c.ref(Deployed, name), idempotency_key="k")
        return ref.default if int(name[1:]) % 2 else ref.strict

    async def play(self) -> list[Violation]:
        rng = self.rng
        for name, workflow in workflows.items():
            for _ in range(rng.choice([0, 2, 4])):
                self.editors[name].put_in_front(workflow.rounds[0], "patched")
            await start(self._method(name), 0)
        await asyncio.sleep(rng.choice([0.001, 0.5, 1.001, 3, 7]))
        await RunHandle(self._method(rng.choice(list(workflows))), "k").cancel()
        await asyncio.sleep(rng.choice([0, 0.5, 3, 7]))
        await rng.choice([self.c.kill, self.c.leave])(0)
        await asyncio.sleep(1)  # for the writes that were on their way

        self.violations += [("finding-without-change", str(found)) for found in await self._check()]
        for name, workflow in workflows.items():
            if rng.random() < 0.4:
                self._remove_patches(workflow.rounds[0])
            else:
                for program in workflow.rounds * rng.choice([1, 2, 3]):
                    self.editors[name].edit(program)
        found = await self._check()
        predictions.update(kind for _, kind, _ in found)

        self.c.sim.log.clear()
        await self._restart()
        await asyncio.sleep(1)
        await self._compare(found)
        return self.violations

    def _remove_patches(self, program: Node) -> None:
        """Take out each call of `patched`. Its step is kept, removed, or replaced by the one from before the patch."""
        for node in program.walk():
            if node.kind == "patched":
                node.kind, suffix = self.rng.choice([("added", ""), ("sequence", ""), ("added", " before")])
                node.name += suffix

    async def _check(self) -> list[tuple[str, str, str]]:
        """Return the key, the kind and the cause of each problem."""
        store = self.c.sim.store
        before = await contents(store), len(actors.log.timeline)
        report = await check(store)
        if (await contents(store), len(actors.log.timeline)) != before:
            self.violations.append(("check-had-effects", ""))
        predictions["replays"] += report.checked["runs"]
        return [(key, problem.kind.value, problem.cause) for key, problem in report.problems]

    async def _compare(self, found: list[tuple[str, str, str]]) -> None:
        await self._run_until_quiet()
        blocked = {run.key async for run in self.c.runs(Deployed, status="blocked")}
        predictions["blocked without strict"] += sum(int(name[1:]) % 2 for name in blocked)
        for name in workflows:
            kinds = {kind for key, kind, _ in found if key == name}
            events = [entry.event for entry in self.c.sim.log if f"Deployed['{name}']" in str(entry)]
            has_inserted = "a new step runs in a run's past" in events
            has_skipped = "a run skips a record that its code no longer reaches" in events
            # Nobody can know what a run does after an inserted step, without running that.
            is_beyond_check = "inserted" in kinds and has_inserted
            if ("blocked" in kinds) != (name in blocked) and not is_beyond_check:
                self.violations.append(("block-mispredicted", f"{name}: {kinds}, then {events}"))
            if (has_inserted or has_skipped) and not kinds:
                self.violations.append(("deviation-missed", f"{name}: {events}"))
            if kinds & {"undecided", "unchecked"}:
                self.violations.append(("not-checked", f"{name}: {found}"))


def violations(seed: int, count: int = WORKFLOWS) -> list[Violation]:
    """Check and deploy the workflows of a seed."""

    async def main() -> list[Violation]:
        async with cluster(1, hosts=[actors.__name__, deployments.__name__]) as c:
            return await PredictionTrial(c, seed, count, is_strict=True).play()

    return run(main, seed, limit=3000)


def main() -> int:
    parser = argparse.ArgumentParser(description="Compare `ringcast check` with generated deployments.")
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--count", type=int, default=200, help=f"seeds, of {WORKFLOWS} workflows each")
    options = parser.parse_args()
    os.environ.setdefault("RINGCAST_LOG", "critical")
    failed = 0
    for seed in range(options.first, options.first + options.count):
        found = violations(seed)
        if found:
            failed += 1
            print(f"replay it with: --first {seed} --count 1", *found[:8], sep="\n  ", flush=True)
    print(f"{options.count - failed} of {options.count} seeds are clean: {dict(predictions)}")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
