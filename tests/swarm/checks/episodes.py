"""Checks of the episodes."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from ringcast import MAYBE_EXECUTED, Unreachable

from ..record import record
from .promises import Violation

LOST_NODES_MAX = 2
REFUSAL = "does not load"


def pool_restarts() -> Iterator[Violation]:
    for restart in record.pool_restarts:
        fewest = min((restart.after[host] for host in restart.hosts), default=None)
        gainers = restart.after - restart.before
        if fewest is not None and any(restart.after[process] > fewest + 1 for process in gainers):
            yield Violation("pool-uneven", restart)


def notes() -> Iterator[Violation]:
    for note in record.notes:
        if len(note.arrivals) > 1:
            yield Violation("ran-twice:moved", note)
        if not note.arrivals or (note.due is not None and note.arrivals[0][1] > note.due):
            yield Violation("tell-detour", note)
    for first, second in itertools.pairwise(note for note in record.notes if note.arrivals):
        if second.arrivals[0] < first.arrivals[0]:
            yield Violation("order:moved", f"{first}, overtaken by {second}")


def crashing_read() -> Iterator[Violation]:
    read = record.crashing_read
    if read is None:
        return
    crashed = [process for process in read.processes[: read.crashes] if process != read.process]
    if len(crashed) < LOST_NODES_MAX:
        if not read.is_ok:
            yield Violation("read-retries:given-up", read)
    elif len(read.processes) > LOST_NODES_MAX:
        yield Violation("read-retries:third-node", read)
    elif not isinstance(read.outcome, Unreachable) or read.outcome.certainty is not MAYBE_EXECUTED:
        yield Violation("read-retries:error", read)


def retypings() -> Iterator[Violation]:
    for retyping in record.retypings:
        if retyping.is_ok and retyping.found != retyping.expected:
            yield Violation("stored-type:wrong-value", retyping)
        is_rightly_refused = retyping.expected is None and REFUSAL in str(retyping.outcome)
        if not retyping.is_ok and not is_rightly_refused:
            yield Violation("stored-type:refused", retyping)


CHECKS = (pool_restarts, notes, crashing_read, retypings)
