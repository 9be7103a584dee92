"""Run a range of simulation seeds; an interrupted run can be resumed.

    python -m tests.simulation.run --first 1000 --count 1000 --log build/seeds.txt
    python -m tests.simulation.run --first 0 --count 20 --story planned
    python -m tests.simulation.run --first 0 --count 3000 --cores
    python -m tests.simulation.run --first 0 --count 1000 --story moved

Each seed adds a line to the log, and seeds that have passed are skipped. The exit code is 0 if all pass.
tests/simulation/README.md describes the scenarios.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time
import traceback
from pathlib import Path

from ringcast.runtime.simulation import Simulation

from . import core_stories, moved_stories, roll_call_stories, row_stories, task_stories, twin_stories
from .stories import STORIES, story_of

CORE_STORIES = {
    "cores": core_stories.run_story,
    "row": row_stories.run_row_story,
    "moved": moved_stories.run_story,
    "tasks": task_stories.run_story,
    "twins": twin_stories.run_story,
    "locks": roll_call_stories.run_locks,
    "limiters": roll_call_stories.run_limiters,
}
"""The stories that set up their own world, by name."""


def run_story(story: str, seed: int) -> Simulation:
    """Run a scenario with real nodes, and return the finished simulation."""
    sim = Simulation(seed)
    try:
        sim.run(STORIES[story])
    except BaseException as error:
        error.add_note(f"replay it with: make simulate SEED={seed} SEEDS=1 STORY={story}")
        raise
    return sim


def _passed_seeds(log: Path | None, what: str) -> set[int]:
    """Return the seeds that have passed according to the log."""
    if log is None or not log.exists():
        return set()
    lines = (line.split() for line in log.read_text().splitlines())
    return {int(parts[1]) for parts in lines if len(parts) > 2 and parts[0] == what and parts[2] == "well"}


def _share(arguments: list[str], first: int, count: int, jobs: int) -> int:
    """Divide the seeds among several processes; return how many failed."""
    command = [sys.executable, "-m", "tests.simulation.run", *arguments, "--jobs", "1", "--step", str(jobs)]
    parts = [
        subprocess.Popen([*command, "--first", str(first + job), "--count", str(max(count - job, 0))])
        for job in range(jobs)
    ]
    return min(sum(part.wait() for part in parts), 100)


def main(arguments: list[str] | None = None) -> int:
    """Run the selected seeds; return how many failed, 100 at most."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=100, help="how many seeds")
    parser.add_argument(
        "--story",
        choices=["usual", *STORIES, *CORE_STORIES],
        default="usual",
        help="the scenario; with 'usual', the seed chooses",
    )
    parser.add_argument("--cores", action="store_true", help="the same as --story cores")
    parser.add_argument("--log", type=Path, help="a file to which each seed adds a line")
    parser.add_argument("--step", type=int, default=1, help="run every Nth seed")
    parser.add_argument("--jobs", type=int, default=1, help="processes that share the seeds")
    options = parser.parse_args(arguments)
    if options.jobs > 1:
        return _share(sys.argv[1:] if arguments is None else arguments, options.first, options.count, options.jobs)
    what = "cores" if options.cores else options.story
    known = _passed_seeds(options.log, what)
    failed: list[int] = []
    virtual, begun = 0.0, time.process_time()
    for seed in range(options.first, options.first + options.count, options.step):
        if seed in known:
            continue
        try:
            if what in CORE_STORIES:
                CORE_STORIES[what](seed)
            else:
                virtual += run_story(story_of(seed) if what == "usual" else what, seed).now
            outcome = "well"
        except Exception as error:
            failed.append(seed)
            traceback.print_exc()
            outcome = f"{type(error).__name__} {str(error)[:200]!r}"
        if options.log is not None:
            with options.log.open("a") as log:
                log.write(f"{what} {seed} {outcome}\n")
    taken = time.process_time() - begun
    print(f"{what} {options.first}-{options.first + options.count - 1}: failed {failed}", end="")
    print(f"; {virtual:.0f} virtual seconds in {taken:.1f} s, {1000 * taken / max(virtual, 1):.1f} ms each")
    return min(len(failed), 100)


if __name__ == "__main__":
    sys.exit(main())
