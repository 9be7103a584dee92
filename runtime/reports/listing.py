"""Filters, sorts and counts the actors of one node, for `ringcast actors`."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from ringcast._timing.clock import monotonic

from ..activation.cell import Cell
from ..activation.placement.hosted_classes import HostedClasses
from ..supervision.supervision import Supervision
from . import rows
from .census import Largest
from .names import is_named
from .reports import MAX_LISTED
from .shapes import ActorRow
from .walk import Slices

STATES: Final = ("active", "starting", "restarting", "failing", "ending", "waiting")


def _running_seconds(cell: Cell) -> float:
    return monotonic() - min(since for _, since in rows.turns(cell)) if cell.current or cell.side else 0.0


SORTS: Final[Mapping[str, tuple[Callable[[Cell], float], Callable[[Mapping[str, Any]], float]]]] = {
    "waiting": (rows.waiting, lambda row: row["mailbox"]),
    "running": (_running_seconds, lambda row: max((turn["seconds"] for turn in row["running"]), default=0.0)),
    "restarts": (
        lambda cell: rows.restarts(cell) or cell.life.failures,
        lambda row: row["restarts"] or row["failures"],
    ),
}
"""The score of a cell, and of its row, for each order. A keyed actor restarts once for each failure."""


def matches(row: Mapping[str, Any], state: str | None, waiting: int) -> bool:
    """Return whether a row has this state, if one is given, and at least `waiting` waiting messages."""
    return state in (None, row["state"].partition(":")[0]) and row["mailbox"] >= waiting


def _has_state(cell: Cell, supervision: Supervision, state: str) -> bool:
    return rows.state(cell, supervision) == state or (state == "failing" and bool(rows.failing_reminders(cell)))


async def list_actors(classes: HostedClasses, supervision: Supervision, request: Mapping[str, Any]) -> dict[str, Any]:
    """Answer an ``actors`` request with the number of matching actors, and up to ``limit`` rows."""
    wanted = request.get("class")
    state = request.get("state")
    sort = request.get("sort")
    least = int(request.get("waiting", 0))
    limit = min(int(request.get("limit", MAX_LISTED)), MAX_LISTED)
    score = None if sort is None else SORTS[sort][0]
    slices = Slices()
    best = Largest["Cell"](limit)
    first = list["Cell"]()
    counts: dict[str, int] = {}
    for actor_class in list(classes.by_name.values()):
        if wanted is not None and not is_named(actor_class.name, wanted):
            continue
        async for batch in slices.over(actor_class.pages.walk()):
            cells = [cell for cell in batch if cell.queue and rows.waiting(cell) >= least] if least else batch
            if state is not None:
                cells = [cell for cell in cells if _has_state(cell, supervision, state)]
            counts[actor_class.name] = counts.get(actor_class.name, 0) + len(cells)
            first += cells[: max(limit - len(first), 0)]
            if score is not None:
                for cell in cells:
                    if cell.queue or cell.current or cell.side or cell.life.failures or cell.spawn_state:
                        best.add(score(cell), cell)
    listed: list[ActorRow] = []
    for cell in list(dict.fromkeys(best.items() + first))[:limit]:
        listed.append(rows.describe_cell(cell, supervision))
        await slices.pause()
    for entry in supervision.unplaced_actors():
        row = rows.describe_row(*entry)
        if (wanted is None or is_named(row["class"], wanted)) and matches(row, state, least):
            counts[row["class"]] = counts.get(row["class"], 0) + 1
            if len(listed) < limit:
                listed.append(row)
        await slices.pause()
    by_class = {"classes": {name: count for name, count in counts.items() if count}} if request.get("count") else {}
    return {"total": sum(counts.values()), "actors": listed, **by_class}
