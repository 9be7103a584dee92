"""Swarm testing: each seed turns on some features and faults, and checks the manual's promises.

python -m tests.swarm --first 0 --count 50      # exits with 1 if a promise is broken
python -m tests.swarm --first 7 --count 1 --log # replays a seed, with its faults and the nodes' log
python -m tests.swarm --first 7 --shrink order  # finds the fewest switches with which this kind remains
python -m tests.swarm --on trees --off clients,reset
python -m tests.swarm --only asks,tells,leave
"""

from __future__ import annotations

import argparse
import functools
import gc
import itertools
import multiprocessing
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from unittest import mock

from .checks.promises import PROMISES
from .record import record
from .story import Verdict, play
from .switches import SWITCHES, drawn


def shrink(seed: int, on: frozenset[str], kind: str) -> frozenset[str]:
    """Turn off ever smaller groups of switches, as long as a violation that begins with `kind` remains."""
    for size in (4, 1):
        names = [name for name in SWITCHES if name in on]
        for start in range(0, len(names), size):
            fewer = on - set(names[start : start + size])
            if any(found.startswith(kind) for found in play(seed, fewer)):
                on = fewer
    return on


def _play(seed: int, on: frozenset[str], shows_log: bool) -> Verdict:
    with mock.patch.object(gc, "unfreeze"):  # so that the next run need not scan the imported modules again
        verdict = play(seed, on)
    if shows_log:
        lines = [(entry.now, str(entry)) for entry in record.cluster.sim.log]
        lines += [
            (fault.at, f"{fault.at:10.6f} FAULT {' '.join(str(it) for it in fault[1:] if it)}")
            for fault in record.faults
        ]
        print(*(line for _, line in sorted(lines) + sorted(record.bare_lan_log)), sep="\n")
    return verdict


def _verdicts(runs: dict[int, frozenset[str]], jobs: int, shows_log: bool) -> Iterator[Verdict]:
    one = functools.partial(_play, shows_log=shows_log)
    if len(runs) == 1:
        yield from itertools.starmap(one, runs.items())
    else:
        # A process for each seed, as in its replay: earlier runs would change message numbers, and so the timing.
        with multiprocessing.get_context("fork").Pool(jobs, maxtasksperchild=1) as pool:
            for result in [pool.apply_async(one, run) for run in runs.items()]:
                yield result.get()


def _switches(text: str) -> frozenset[str]:
    names = frozenset(text.split(",")) - {""}
    if unknown := sorted(names - set(SWITCHES)):
        raise argparse.ArgumentTypeError(f"no switch is called {unknown[0]}; there are: {', '.join(SWITCHES)}")
    return names


def main(words: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.swarm", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=20, help="the number of seeds")
    parser.add_argument("--jobs", type=int, default=1, help="the number of processes")
    parser.add_argument("--on", type=_switches, default="", help="switches to turn on in every seed")
    parser.add_argument("--off", type=_switches, default="", help="switches to turn off in every seed")
    parser.add_argument("--only", type=_switches, help="the switches, instead of those that the seed draws")
    parser.add_argument("--shrink", metavar="KIND", help="shrink the first seed")
    parser.add_argument("--log", action="store_true", help="print the faults and the nodes' log")
    options = parser.parse_args(words)
    began = time.monotonic()
    seeds = range(options.first, options.first + (1 if options.shrink else options.count))
    runs = {seed: (drawn(seed) | options.on) - options.off if options.only is None else options.only for seed in seeds}
    if options.shrink:
        runs = {seed: shrink(seed, on, options.shrink) for seed, on in runs.items()}
    kinds: Counter[str] = Counter()
    failed = 0
    for (seed, on), verdict in zip(runs.items(), _verdicts(runs, options.jobs, options.log), strict=True):
        if verdict:
            only = ",".join(name for name in SWITCHES if name in on)
            print(f"seed {seed}: python -m tests.swarm --first {seed} --count 1 --only={only}")
        for kind, evidence in verdict.items():
            print(f"  {kind}, {len(evidence)} times. {PROMISES[kind.partition(':')[0]]}")
            print(f"    {evidence[0][:1500]}", flush=True)
        kinds.update(verdict.keys())
        failed += bool(verdict)
    by_kind = "".join(f"; {count} {kind}" for kind, count in kinds.most_common())
    print(f"{len(runs)} seeds in {time.monotonic() - began:.0f} s, {failed} with violations{by_kind}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
