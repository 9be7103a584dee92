"""The comparisons of the calls benchmark, and their goals."""

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import NamedTuple

from benchmarks.harness.comparison import duration, rate

RELEASE = "8e773a15"
"""The commit of release 0.7, with which plain calls and tells must keep up."""
STREAMS = 5_000
KEYS = 10_000


class Work(NamedTuple):
    """One load on one system. All works of a setting take turns in the same rounds."""

    setting: str
    load: str
    system: str = "ringcast"


class Cost(NamedTuple):
    """Microseconds for each call: elapsed, and of the CPU time of the caller and its servers together."""

    elapsed: float
    cpu: float


type Costs = Mapping[Work, Sequence[Cost]]
"""The cost of each work in each round."""

MEMORY = Work("streams", "open")
"""The one work that is not timed. Both fields of its cost hold kilobytes."""


@dataclass(frozen=True)
class Row:
    """A comparison.

    Attributes:
        name: Selects the row on the command line, whole or by any of its words.
        beside: The baseline is the quickest of these. Without any, the goal bounds the figure itself.
        plus: A work of which 1.5 times the cost is added to the baseline. The row then compares CPU time.
        is_time: Whether times are compared, rather than rates.
        at_most: The goal for ringcast's time, divided by the baseline's.
        at_least: The goal for ringcast's rate, divided by the baseline's.
        unit: That of a figure without a baseline.
        rounds: The most rounds, for a work that takes long.
    """

    name: str
    work: Work
    baseline: str = ""
    beside: tuple[Work, ...] = ()
    plus: Work | None = None
    is_time: bool = False
    at_most: float | None = None
    at_least: float | None = None
    unit: str = "KB"
    rounds: int | None = None

    @property
    def works(self) -> tuple[Work, ...]:
        return (self.work, *self.beside, *([self.plus] if self.plus else []))

    def is_chosen_by(self, word: str) -> bool:
        return f"-{word}-" in f"-{self.name}-"

    def cells(self, costs: Costs, *, is_cpu: bool = False) -> list[str]:
        """Return the name, the result, the baseline, the ratio, the goal and whether it is met."""
        goal = f"≥ {self.at_least:g}" if self.at_least else f"≤ {self.at_most:g}" if self.at_most else ""
        if any(work not in costs for work in self.works):
            return [self.name, "", self.baseline, "", goal, "not measured"]
        is_cpu = bool(self.plus) or (is_cpu and bool(self.beside))
        own, *others = ([cost.cpu if is_cpu else cost.elapsed for cost in costs[work]] for work in self.works)
        ours = median(own)
        if not others:
            return [self.name, f"{ours:.1f} {self.unit}", "", "", f"{goal} {self.unit}", self._verdict(round(ours, 6))]
        if self.plus:
            others = [[plain + 1.5 * more for plain, more in zip(*others, strict=True)]]
        best, is_rate = min(others, key=median), not self.is_time
        theirs = median(best)
        # Within a round, because a machine's speed can change by half from one second to the next.
        ratio = median(other / one if is_rate else one / other for one, other in zip(own, best, strict=True))
        show, unit = rate if is_rate else duration, " of CPU" if is_cpu else ""
        baseline = self.baseline or self.beside[others.index(best)].system
        return [self.name, show(ours) + unit, f"{baseline}: {show(theirs)}", f"{ratio:.2f}", goal, self._verdict(ratio)]

    def _verdict(self, figure: float) -> str:
        if self.at_most:
            return "yes" if figure <= self.at_most else "NO"
        return ("yes" if figure >= self.at_least else "NO") if self.at_least else ""


def elapsed(rounds: Sequence[Cost]) -> float:
    return median(cost.elapsed for cost in rounds)


def _peers(setting: str, load: str) -> tuple[Work, ...]:
    return Work(setting, load, "casty"), Work(setting, load, "xoscar")


def _beside_release(setting: str, load: str, *, at_most: float) -> Row:
    released = Work(setting, load, RELEASE)
    return Row(f"{setting}-{load}", Work(setting, load), "0.7", (released,), is_time=True, at_most=at_most)


def _rows() -> list[Row]:
    options = ("keyword", "using", "timeout", "read_only")
    rows: list[Row] = []
    timed = partial(Row, is_time=True)
    for web, load in itertools.product(("web", "web-far"), ("hot", "many")):
        ours, locked = Work(web, load), (Work(web, load, "for-update"),)
        rows += [
            Row(f"{web}-{load}", ours, "FOR UPDATE", locked),
            Row(f"{web}-{load}-elsewhere", Work(web, load, "elsewhere"), "FOR UPDATE", locked),
            Row(f"{web}-{load}-update", ours, "one UPDATE", (Work(web, load, "update"),)),
        ]
    for setting in ("local", "remote"):
        plain = (Work(setting, "plain"),)
        rows += [
            _beside_release(setting, "plain", at_most=1.05),
            _beside_release(setting, "tell", at_most=1.05),
            *(timed(f"{setting}-{load}", Work(setting, load), "plain", plain) for load in options),
            timed(f"{setting}-second", Work(setting, "second"), "plain", plain),
            timed(f"{setting}-model", Work(setting, "model"), "allowed", plain, Work(setting, "pydantic")),
        ]
        if setting == "local":
            rows.append(_beside_release("local", "tell-chain", at_most=0.4))
            rows.append(_beside_release("local", "spawn-local", at_most=0.8))
            rows.append(timed("local-suspends", Work("local", "suspends"), "a task", (Work("local", "task"),)))
            rows.append(timed("local-unsampled", Work("local", "plain", "unsampled"), "plain", plain, at_most=2))
    for name, load in (("hooked", "plain"), ("hooked-single", "single")):
        rows.append(
            timed(f"remote-{name}", Work("remote", load, "hooked"), "without", (Work("remote", load),), at_most=1.25)
        )
    for load in ("plain", *options, "second", "suspends", "model"):
        theirs = _peers("remote", "plain" if load in options else load)  # their quickest call stands for the options
        rows.append(Row(f"peers-{load}", Work("remote", load), beside=theirs))
    for name, setting, load in (("single", "remote", "single"), ("here", "local", "plain"), ("first", "new", "first")):
        rows.append(Row(f"peers-{name}", Work(setting, load), beside=_peers(setting, load)))
    return [*rows, Row("streams", MEMORY, at_most=20)]


ROWS = _rows()

LEGEND = f"""\
web: a FastAPI route commits to PostgreSQL for 64 callers, on one hot key or on many ({KEYS:,}).
  elsewhere: the actor is on another node than the route. update: beside one statement that needs no lock.
  far: the database is 1 ms away.
local: one call at a time, in one process. remote: 256 in flight, to another process, over TLS.
  plain: a handler with an `if` and a call. keyword: charge(cents=7). using: using(ref, timeout=30) on each call.
  tell: a hundred tells and an ask. tell-chain: a hundred tells between two idle actors.
  spawn-local: spawn, call and stop an unnamed Local() child. unsampled: with tracing, in an unsampled trace.
  timeout, read_only: options of @handler. second: through a second actor. suspends: the handler sleeps for 0 s.
  model: ten pydantic fields there and back; allowed is plain plus 1.5 x pydantic's dump and validate, both ways.
  hooked: with one carried variable and one empty middleware. single: one call at a time.
peers: remote, beside the quicker of casty and xoscar. here: local. first: the first local call to an actor.
streams: the server's memory for each of {STREAMS:,} open background streams, with its actor."""
