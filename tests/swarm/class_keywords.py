"""Gives the workload's classes ``rebalance=True`` and ``max_active``, for the switches of those names."""

from __future__ import annotations

import contextlib
from collections.abc import Generator
from typing import Any
from unittest import mock

from ringcast import Actor
from ringcast.actors.actor import imported_types
from ringcast.actors.job_target import is_job_class
from ringcast.runtime.supervision.rebalancing import rebalancer
from ringcast.runtime.supervision.rebalancing.transfers import ActorTransfers

from . import workload
from .record import record
from .workload import actors, pools


@contextlib.contextmanager
def class_keywords() -> Generator[None]:
    """Set the keywords for one run."""
    with contextlib.ExitStack() as stack:
        if "rebalance" in record.on:
            stack.enter_context(_frequent_moves())
            for cls in (actors.Child, actors.Watched, pools.Predictor):
                stack.enter_context(_keyword(cls, "rebalance", True))
        if "max_active" in record.on:
            rng = record.random("max_active")
            for actor in imported_types(lambda cls: cls.__module__.startswith(workload.__name__)):
                if not is_job_class(actor.cls):
                    stack.enter_context(_keyword(actor.cls, "max_active", rng.choice([1, 1, 3])))
        yield


@contextlib.contextmanager
def _keyword(cls: type[Actor], name: str, value: object) -> Generator[None]:
    """Change a keyword in place. A subclass would have another name, by which the checks know their actors."""
    options = cls.__class_options__
    original = getattr(options, name)
    object.__setattr__(options, name, value)
    try:
        yield
    finally:
        object.__setattr__(options, name, original)


@contextlib.contextmanager
def _frequent_moves() -> Generator[None]:
    """Shorten the quiet period, so that moves meet the load and the faults. Some children fail on their new node."""
    send = ActorTransfers.send
    on_start = actors.Child.on_start
    rng = record.random("failed moves")
    doomed: set[tuple[str, str]] = set()
    # If its former node has left, a child cannot return, and its failed start rightly fails calls.
    may_fail = "crashes" in record.on and "leave" not in record.on

    def note_move(transfers: ActorTransfers, cell: Any, target: tuple[str, int]) -> None:
        record.rebalanced.append((record.now, cell.actor.context.key))
        if may_fail and rng.random() < 0.3:
            doomed.add((cell.actor.context.key, target[0]))
        send(transfers, cell, target)

    async def start_unless_doomed(child: actors.Child) -> None:
        start = str(child.context.key), child.context.node_id
        if start in doomed:
            doomed.remove(start)
            raise actors.Planned("no device on this node")
        await on_start(child)

    with (
        mock.patch.object(rebalancer, "QUIET", 1.0),
        mock.patch.object(rebalancer, "STEP_PAUSE", 0.2),
        mock.patch.object(ActorTransfers, "send", note_move),
        mock.patch.object(actors.Child, "on_start", start_unless_doomed),
    ):
        yield
