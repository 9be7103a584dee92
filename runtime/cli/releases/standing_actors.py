"""Counts the *standing* actors, which start by themselves after a restart, such as a pool's copy of a model.

A deployment restarts the next worker only when these are back. They may come back on another worker and under another
name, so they are counted by class. Some never do, because the release has dropped them, or another member has them now.
"""

import asyncio
from collections import Counter
from collections.abc import Collection
from typing import TypedDict

from ....discovery.partitions.groups import BUILT_IN
from ...activation.cell import Cell
from ...activation.host import Host
from ...supervision.spawn_state import spawn_state_of

CELLS_PER_SLICE = 2000


class ActorCensus(TypedDict):
    """The standing actors of one worker, by class.

    Attributes:
        started: How many have started.
        loading: How many are in their first attempt to start.
        unstarted: One actor that is loading or has failed to start, described for people.
    """

    started: dict[str, int]
    loading: dict[str, int]
    unstarted: dict[str, str]


async def take_census(host: Host) -> ActorCensus:
    """Count a node's standing actors."""
    census = ActorCensus(started=Counter(), loading=Counter(), unstarted={})
    for number, cell in enumerate(host.walk(), 1):
        if number % CELLS_PER_SLICE == 0:
            await asyncio.sleep(0)
        name = cell.actor_class.name
        if name.startswith(BUILT_IN) or not cell.is_registered or not _is_standing(cell):
            continue
        if cell.life.last_failure is not None:
            census["unstarted"][name] = f"{cell.name} ({cell.life.last_failure})"
        elif _has_started(cell):
            census["started"][name] += 1
        else:
            census["loading"][name] += 1
            census["unstarted"].setdefault(name, cell.name)
    return census


def _is_standing(cell: Cell) -> bool:
    state = spawn_state_of(cell)
    if state is None:
        return cell.is_always_on
    return state.outlives_its_node or state.pool is not None


def _has_started(cell: Cell) -> bool:
    state = spawn_state_of(cell)
    if state is not None:
        return state.started_at > 0
    return cell.actor is not None and not cell.is_in_on_start


def expected_after_restart(own: ActorCensus, all_workers: Collection[ActorCensus]) -> Counter[str]:
    """Return how many actors of each class of one worker should run on all workers, once that one is back."""
    loading = Counter(own["loading"])
    started = _started_on(all_workers)
    return Counter({name: started[name] + loading[name] for name in (*own["started"], *loading)})


def missing_classes(expected: Counter[str], all_workers: Collection[ActorCensus]) -> set[str]:
    """Return the classes of which fewer actors have started than were expected."""
    return set(expected - _started_on(all_workers))


def _started_on(workers: Collection[ActorCensus]) -> Counter[str]:
    return sum((Counter(census["started"]) for census in workers), Counter[str]())
