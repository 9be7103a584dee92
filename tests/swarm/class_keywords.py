"""Changes classes and limits for the switches ``rebalance``, ``max_active``, ``dropped_parts`` and ``watch_logs``."""

from __future__ import annotations

import contextlib
from collections.abc import Generator
from unittest import mock

from . import workload
from .probes import actor_classes_in, class_keyword, frequent_rebalancing
from .record import record
from .workload import actors, pools

_UNUSED_SECONDS = "ringcast.runtime.durable.workflows.actor_workflows.UNUSED_SECONDS"
_WHOLE_WATCHES_MAX = "ringcast.runtime.supervision.spawn_state.WHOLE_MAX"


@contextlib.contextmanager
def class_keywords() -> Generator[None]:
    """Set the keywords for one run."""
    with contextlib.ExitStack() as stack:
        if "rebalance" in record.on:
            stack.enter_context(_frequent_moves())
            for spawned in (actors.Child, actors.Watched, pools.Predictor):
                stack.enter_context(class_keyword(spawned, "rebalance", True))
        if "max_active" in record.on:
            rng = record.random("max_active")
            for cls in actor_classes_in(workload.__name__):
                stack.enter_context(class_keyword(cls, "max_active", rng.choice([1, 1, 3])))
        if "dropped_parts" in record.on:  # By default, these actors go idle before they would drop their workflows.
            seconds = record.random("dropped_parts").choice([0.002, 0.05])
            stack.enter_context(mock.patch(_UNUSED_SECONDS, seconds))
        if "watch_logs" in record.on:
            stack.enter_context(mock.patch(_WHOLE_WATCHES_MAX, 0))
        yield


@contextlib.contextmanager
def _frequent_moves() -> Generator[None]:
    """Shorten the quiet period, so that moves meet the load and the faults. Some children fail on their new node."""
    on_start = actors.Child.on_start
    rng = record.random("failed moves")
    doomed: set[tuple[str, str]] = set()
    # If its former node has left, a child cannot return, and its failed start rightly fails calls.
    may_fail = "crashes" in record.on and "leave" not in record.on

    def note_move(key: str, node: str) -> None:
        record.rebalanced.append((record.now, key))
        if may_fail and rng.random() < 0.3:
            doomed.add((key, node))

    async def start_unless_doomed(child: actors.Child) -> None:
        start = str(child.context.key), child.context.node_id
        if start in doomed:
            doomed.remove(start)
            raise actors.Planned("no device on this node")
        await on_start(child)

    with frequent_rebalancing(note_move), mock.patch.object(actors.Child, "on_start", start_unless_doomed):
        yield
