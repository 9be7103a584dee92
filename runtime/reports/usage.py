"""Counts of tasks and shared objects: bounded in a node's report, and summed by name in the overview."""

import heapq
from collections.abc import Iterable, Mapping
from typing import Any, Final

from .shapes import QUEUES_MAX, NodeReport, Usage
from .wording import clipped

COUNTS: Final = {
    "tasks": ("waiting", "running", "items_left"),
    "queues": ("waiting", "taken", "failed"),
    "topics": ("buffered", "missed", "published", "received", "subscribers"),
    "locks": ("waiting", "held"),
    "followed_lists": ("readers",),
    "presences": ("unsent", "entries", "subscribers"),
}
"""The counts of each kind. Rows are ranked by them in this order."""

Rows = Iterable[Mapping[str, Any]]


def node_usage(tasks: Rows, shared: Mapping[str, Rows]) -> dict[str, list[Usage]]:
    """Condense the snapshots of a node's task service and shared objects."""
    task_counts = [
        {"name": row["function"], row["state"]: row["count"], "items_left": row["items_left"] or 0} for row in tasks
    ]
    snapshots = {**shared, "tasks": task_counts}
    return {kind: _summed(kind, snapshots.get(kind, ()), QUEUES_MAX) for kind in COUNTS}


def cluster_usage(kind: str, reports: Iterable[NodeReport]) -> list[dict[str, Any]]:
    """Return a row with the ``name`` and the `COUNTS` of each object of a kind."""
    rows = [{**one["counts"], "name": one["name"]} for report in reports for one in report["usage"].get(kind, ())]
    return [{"name": one["name"], **one["counts"]} for one in _summed(kind, rows, len(rows))]


def _summed(kind: str, rows: Rows, limit: int) -> list[Usage]:
    sums: dict[str, dict[str, int]] = {}
    for row in rows:
        counts = sums.setdefault(row["name"], dict.fromkeys(COUNTS[kind], 0))
        for name in counts:
            counts[name] += row.get(name, 0)
    largest = heapq.nlargest(limit, sums.items(), key=lambda item: list(item[1].values()))
    return [{"name": clipped(name), "counts": counts} for name, counts in largest]
