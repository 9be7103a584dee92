"""Makes one edit of a known kind in the past of each drawn workflow, and counts what becomes of the runs.

The promise: no edit repeats a recorded call, no added step blocks a run, and at most 30 % of all harmless edits
do. A blocked run ends once its former code is back.

    python -m tests.simulation.workflows.edits --first 0 --count 50
"""

from __future__ import annotations

import argparse
import asyncio
import copy
import os
import sys
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from ringcast import start
from ringcast.testing import cluster, run
from tests.simulation.workflows import actors, deployments
from tests.simulation.workflows.deployments import STEPS, DeploymentTrial, workflows
from tests.simulation.workflows.handles import Violation
from tests.simulation.workflows.programs import CALLS, Node, draw

WORKFLOWS = 20

HARMLESS_BLOCKED_MAX = 0.3
"""A drop without its line, and the rollback of an addition, block the runs that have recorded that step.

Only fixed seeds are held to it. Ten others have about 60 harmless edits, so their share varies by 6 points by chance.
"""

ADDITIONS = ("added", "added tasks")
HARMLESS = (*ADDITIONS, "drop", "roll back addition")
HARMFUL = ("rename", "move and rename", "roll back patch")


@dataclass
class Tally:
    """How many runs have had each kind of edit, how many of them were blocked, and the promises that were broken."""

    runs: Counter[str] = field(default_factory=Counter[str])
    blocked: Counter[str] = field(default_factory=Counter[str])
    violations: list[Violation] = field(default_factory=list[Violation])

    @property
    def share_of_harmless_blocked(self) -> float:
        return sum(self.blocked[kind] for kind in HARMLESS) / max(sum(self.runs[kind] for kind in HARMLESS), 1)


class EditTrial(DeploymentTrial):
    async def measure(self, seed: int, tally: Tally) -> None:
        """Odd seeds have no concurrent branches, and each third one deploys after a crash."""
        kinds = {name: self.rng.choice(["none", *HARMLESS, *HARMFUL]) for name in workflows}
        for name, kind in kinds.items():
            self._prepare(name, kind, is_straight=seed % 2 == 1)
            await start(self._method(name), 0)
        await asyncio.sleep(self.rng.choice([1.001, 3, 7, 12]))
        await (self.c.leave if seed % 3 else self.c.kill)(0)
        former = {name: copy.deepcopy(workflow.rounds) for name, workflow in workflows.items()}
        made = {name: kind for name, kind in kinds.items() if self._edit(name, kind)}
        await self._restart()
        await self._run_until_quiet()

        # A run that is woken shows as running while its replay waits, so the log says which are blocked.
        entries = [entry.values for entry in self.c.sim.log if entry.event == "a run cannot go on"]
        reasons = {name: one["error"] for one in entries for name in workflows if f"'{name}'" in one["actor"]}
        await self.c.leave(0)
        for name in reasons:
            workflows[name].rounds = former[name]
        await self._restart()
        await self._run_until_quiet()

        tally.runs.update(made.values())
        tally.blocked.update(made[name] for name in reasons if name in made)
        found = [*actors.log.violations]
        found += [("run-stopped", f"{name}: {status}") for name, status in await self._statuses() if status != "done"]
        for name, reason in reasons.items():
            if made.get(name, "none") in ("none", *ADDITIONS):
                found.append(("blocked-without-cause", f"{name}, {made.get(name)}: {reason}"))
        tally.violations += [(kind, f"seed {seed}: {text}") for kind, text in found]

    def _prepare(self, name: str, kind: str, *, is_straight: bool) -> None:
        """Give a workflow one round, and the changes that are to be rolled back."""
        workflow = workflows[name]
        program = draw(self.rng, f"{name}s", ("sequence",)) if is_straight else workflow.rounds[0]
        workflow.rounds = [program]
        for node in program.walk():
            node.release = None
            node.kind = "sequence" if node.kind == "child" else node.kind
            node.has_fixed_arguments = True
            actors.log.nodes[node.name] = node
        if kind.startswith("roll back"):
            parent, index = self.rng.choice(self._places(name, CALLS))
            old = parent.parts[index]
            if kind == "roll back addition":
                parent.parts[index] = self.editors[name]._node("added", old)
            else:  # The patched step has the same effect, by another call.
                patched = replace(old, label=f"{old.name} anew", has_fixed_arguments=False)
                parent.parts[index] = self.editors[name]._node("patched", patched)

    def _places(self, name: str, kinds: Iterable[str]) -> list[tuple[Node, int]]:
        places = self.editors[name]._places(workflows[name].rounds[0])
        return [(node, index) for node, index in places if node.parts[index].kind in kinds]

    def _edit(self, name: str, kind: str) -> bool:
        """Edit a step that a run has entered, unless the run is about to end. Return whether there was one."""
        workflow = workflows[name]
        program = workflow.rounds[0]
        editor = self.editors[name]
        entered = {part for execution in workflow.executions[0] for part in execution.entered}
        kinds = ("added", "patched") if kind.startswith("roll back") else CALLS if kind in HARMFUL else STEPS
        places = [(node, index) for node, index in self._places(name, kinds) if node.parts[index].name in entered]
        if "rename" in kind:  # Only a step whose result the handler has got is certainly recorded.
            places = [(node, index) for node, index in places if node.parts[index].name in actors.log.given]
        if not places or program.parts[-1].name in entered:
            return False
        parent, index = self.rng.choice(places)
        old = parent.parts[index]
        renamed = replace(old, label=f"{old.name} renamed")
        match kind:
            case "added" | "added tasks":
                parent.parts[index] = editor._node(kind, old)
            case "drop":
                parent.parts[index] = editor._node("sequence")
            case "rename":
                parent.parts[index] = renamed
            case "move and rename":
                parent.parts[index] = editor._node("sequence")
                program.parts.append(renamed)
            case "roll back addition" | "roll back patch":
                parent.parts[index] = replace(old.parts[0], label=None, has_fixed_arguments=True)
            case _:
                pass
        return True


def tally_of(seeds: Iterable[int], count: int = WORKFLOWS) -> Tally:
    """Play the workflows and the edits of some seeds."""
    tally = Tally()
    for seed in seeds:

        async def main(seed: int = seed) -> None:
            async with cluster(1, hosts=[actors.__name__, deployments.__name__]) as c:
                await EditTrial(c, seed, count, is_strict=False).measure(seed, tally)

        run(main, seed, limit=4000)
    return tally


def main() -> int:
    parser = argparse.ArgumentParser(description="Edit generated workflows under their runs.")
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--count", type=int, default=50, help=f"seeds, of {WORKFLOWS} workflows each")
    options = parser.parse_args()
    os.environ.setdefault("RINGCAST_LOG", "critical")
    tally = tally_of(range(options.first, options.first + options.count))
    for kind, count in sorted(tally.runs.items()):
        print(f"{kind:20} {tally.blocked[kind]} of {count} blocked")
    print(f"{tally.share_of_harmless_blocked:.0%} of the harmless edits have blocked", *tally.violations, sep="\n  ")
    return int(bool(tally.violations))


if __name__ == "__main__":
    sys.exit(main())
