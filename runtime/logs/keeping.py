"""Finds out to which node, actor and run a line belongs, and gives it to that node's `RecentLog`.

`logging` and structlog belong to the process, which may have several nodes. A line is kept once: by the node that it
names or whose actor has written it, else by a node on the running event loop, else by the oldest node.
"""

import contextlib
import re
from collections.abc import Generator, Mapping
from contextvars import ContextVar
from typing import Any, NamedTuple

from ringcast.interpreter.event_loop import running_loop
from ringcast.logger import event_fields
from ringcast.system.forks import notify_after_fork

from ...actors.turn import Turn, running_turn
from .recent import LineOrigin, RecentLog

_UNIQUE_ID = re.compile("[0-9a-f]{32}")


class LineKeeper(NamedTuple):
    """A log, and the origin with which lines are added to it."""

    log: RecentLog
    origin: LineOrigin

    def keep(self, level: int, text: str) -> None:
        """Add a record."""
        self.log.add(self.origin, level, text)


class _OpenLogs:
    """The logs of this process's running nodes, with their event loops, by node id and oldest first."""

    def __init__(self) -> None:
        self.by_node: dict[str, tuple[RecentLog, object]] = {}

    def forked(self) -> None:
        self.by_node = {}


_open = _OpenLogs()
notify_after_fork(_open)

_FROM_CONTEXT = object()
_chosen: ContextVar[Any] = ContextVar("ringcast_line_keeper", default=_FROM_CONTEXT)


@contextlib.contextmanager
def keeping_lines(node: str, log: RecentLog) -> Generator[None]:
    """Let a node on the running loop keep lines during the block."""
    opened = _open.by_node[node] = log, running_loop()
    try:
        yield
    finally:
        if _open.by_node.get(node) is opened:
            del _open.by_node[node]


@contextlib.contextmanager
def kept_by(keeper: LineKeeper | None) -> Generator[None]:
    """Give all that the block logs to this keeper, or to none."""
    token = _chosen.set(keeper)
    try:
        yield
    finally:
        _chosen.reset(token)


def is_keeping() -> bool:
    """Return whether a node runs in this process."""
    return bool(_open.by_node)


def origin_of(turn: Turn) -> LineOrigin:
    """Return the origin of the lines that a turn writes."""
    run = getattr(getattr(turn.envelope, "reply_to", None), "run_id", None)
    return LineOrigin(turn.cell.host.node_id, turn.cell.name, run)


def current_keeper(fields: Mapping[str, Any] | None = None) -> LineKeeper | None:
    """Return who keeps what the running code logs. `fields` are those of the event, if it is structlog's."""
    chosen = _chosen.get()
    if chosen is not _FROM_CONTEXT:
        keeper: LineKeeper | None = chosen
        return keeper
    logs = _open.by_node.copy()
    if not logs:
        return None

    origin = _origin_of_event({**(fields or {}), **event_fields.get()})
    if origin.node not in logs:
        loop = running_loop()
        node = next((node for node, (_, its_loop) in logs.items() if its_loop is loop), next(iter(logs)))
        origin = origin._replace(node=node)
    return LineKeeper(logs[origin.node][0], origin)


def _origin_of_event(fields: Mapping[str, Any]) -> LineOrigin:
    turn = running_turn()
    actor = str(fields["actor"]) if fields.get("actor") else None
    is_by_node = "node" in fields and "trace" not in fields
    if not is_by_node:
        return origin_of(turn) if turn is not None else LineOrigin(str(fields.get("node")), actor)

    # The node's own code inherits the turns of actors that it has nothing to do with.
    if turn is not None and turn.cell.name == actor and (origin := origin_of(turn)).run is not None:
        return origin
    id = str(fields.get("id"))
    is_message = "target" in fields
    is_run = ("actor" in fields or "row" in fields) and not is_message and _UNIQUE_ID.fullmatch(id)
    return LineOrigin(str(fields["node"]), actor, id if is_run else None)
