"""Judges the record of a run by the promises of the manual. No check calls the cluster."""

from __future__ import annotations

from collections.abc import Iterator

from . import (
    accounts,
    activations,
    beacons,
    callouts,
    calls,
    checkpoints,
    cluster,
    devices,
    ends,
    enqueued,
    episodes,
    isolated,
    jobs,
    pools,
    rooms,
    runs,
    shared,
    supervision,
    surges,
    tables,
    tallies,
    tasks,
    traces,
)
from .promises import Violation


def at_rest() -> Iterator[Violation]:
    """Check the record after the survey, while the nodes still run."""
    for part in (
        calls,
        accounts,
        activations,
        beacons,
        checkpoints,
        pools,
        rooms,
        runs,
        tables,
        tallies,
        ends,
        enqueued,
        episodes,
        jobs,
        supervision,
        surges,
        shared,
        tasks,
        isolated,
        callouts,
        devices,
        traces,
    ):
        for check in part.CHECKS:
            yield from check()
    yield from cluster.rest()
    yield from cluster.chores()
    yield from cluster.scripts()


def after_leaving() -> Iterator[Violation]:
    """Check for errors, which the last leave of the nodes may add to."""
    yield from activations.dependencies()
    yield from traces.ends()
    yield from cluster.errors()
