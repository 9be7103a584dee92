"""The latency of an honest client while another one sends its worst frames; see `hostile_client`.

In the second row the attack goes to another node on the same machine. That slowdown is not the asked node's doing.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import replace

from benchmarks.comparison import Comparison
from benchmarks.hostile_client import Plan, storm
from ringcast import run

SECONDS = 6.0
"""The length of each attack. A quiet period is half as long."""


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    os.environ.setdefault("RINGCAST_LOG", "error")
    seconds = max(SECONDS * scale, 0.2)
    nice = 19 if scale >= 0.1 else 0  # a quick look must not wait for an idle core
    plan = Plan(rounds=rounds, quiet=seconds / 2, longest=rounds * seconds, nice=nice, is_client=True)
    quiet, attacked = run(storm(plan)).middle
    yield Comparison("a client beside a hostile one, p99", "ms", attacked * 1e3, "alone", quiet * 1e3, at_most=1.5)
    quiet, attacked = run(storm(replace(plan, longest=plan.longest / 2, is_control=True))).middle
    yield Comparison("the same, another node attacked", "ms", attacked * 1e3, "alone", quiet * 1e3)
