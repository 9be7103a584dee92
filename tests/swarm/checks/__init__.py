"""Judges the record of a run by the promises of the manual. No check calls the cluster."""

from __future__ import annotations

from collections.abc import Iterator

from . import calls, cluster, shared, supervision
from .promises import Violation


def at_rest() -> Iterator[Violation]:
    """Check the record after the survey, while the nodes still run."""
    for check in (*calls.CHECKS, *supervision.CHECKS, *shared.CHECKS, cluster.rest):
        yield from check()


def after_leaving() -> Iterator[Violation]:
    """Check for errors, which the last leave of the nodes may add to."""
    return cluster.errors()
