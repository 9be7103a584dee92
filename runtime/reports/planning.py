"""Capacity planning: predicts from observed load what adding or removing nodes would change.

The model: a class's keyed actors, and their load, are spread evenly over the partitions of their node. Spawned actors
move only when their node is removed. A loop's time outside handlers is divided among the classes by their turns.
"""

from __future__ import annotations

import functools
import math
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from statistics import fmean
from typing import TypedDict

from ...discovery.partitions.groups import owners_of
from ...discovery.partitions.table import PARTITIONS
from .rates import SPAN_LEAST, Load
from .shapes import BusyActor, MemberRow, Report

TURNS_LEAST = 1000
"""Fewer observed turns than this are too little to plan by."""
SATURATED = 0.8
TRIALS = 20
"""A new node's partitions depend on its random id, so additions are averaged over this many ids."""

Observed = Sequence[tuple[MemberRow, Sequence[Report]]]
"""Each member with its reports, oldest first."""


class PlannedNode(TypedDict):
    """A node now and after the change. None means that it is not a member at that time."""

    id: str
    rate: float | None
    share: float | None
    busy: float | None
    share_after: float | None
    busy_after: float | None


class Moves(TypedDict):
    """The fractions of keys and of active actors that change their node, and the classes left without a host."""

    keys: float
    keys_range: list[float]
    actors: float
    unhosted: list[str]


class Saturated(TypedDict):
    """An actor that is in a turn for the fraction `busy` of the time."""

    actor: str
    node: str
    busy: float


class Plan(TypedDict):
    """The result of `ringcast plan`."""

    turns: int
    enough: bool
    rate: float
    nodes: list[PlannedNode]
    moves: Moves | None
    nodes_needed: int | None
    saturated: list[Saturated]


@dataclass(slots=True)
class Outcome:
    """The prediction for one set of node ids; see `Moves` and `PlannedNode`."""

    keys: float = 0.0
    actors: float = 0.0
    unhosted: set[str] = field(default_factory=set[str])
    share: defaultdict[str, float] = field(default_factory=lambda: defaultdict(float))
    busy: defaultdict[str, float] = field(default_factory=lambda: defaultdict(float))


def make_plan(
    observed: Observed, add: int, remove: Collection[str], rate: float | None, busy: float, add_ids: Sequence[str] = ()
) -> Plan:
    """Plan for `add` new nodes and those with `add_ids`, without the nodes `remove`; count those that `rate` needs."""
    loads = {member["id"]: Load(reports[0], reports[-1]) for member, reports in observed}
    members = [member for member, _ in observed]
    trials = [[f"new {number}/{trial}" for number in range(add)] for trial in range(TRIALS if add else 1)]
    now, outcomes = (
        predict(members, loads, [], []),
        [predict(members, loads, [*ids, *add_ids], remove) for ids in trials],
    )
    nodes: list[PlannedNode] = [
        {
            "id": node,
            "rate": load.rate,
            "share": now.share[node],
            "busy": load.busy,
            "share_after": None if node in remove else fmean(one.share[node] for one in outcomes),
            "busy_after": None if node in remove else fmean(one.busy[node] for one in outcomes),
        }
        for node, load in loads.items()
    ]
    added = [(one, node) for one, ids in zip(outcomes, trials, strict=True) for node in ids]
    nodes += [_new_node(node, [(one, node) for one in outcomes]) for node in add_ids]
    nodes += [_new_node("new", added) for _ in range(add)]
    keys = [one.keys for one in outcomes]
    moves: Moves = {
        "keys": fmean(keys),
        "keys_range": [min(keys), max(keys)],
        "actors": fmean(one.actors for one in outcomes),
        "unhosted": sorted(outcomes[0].unhosted),
    }
    turns = sum(one.turns for load in loads.values() for one in load.classes.values())
    seen_rate, loops = sum(load.rate for load in loads.values()), sum(load.busy for load in loads.values() if load.rate)
    return {
        "turns": turns,
        "enough": turns >= TURNS_LEAST,
        "rate": seen_rate,
        "nodes": nodes,
        "moves": moves if add or add_ids or remove else None,
        "nodes_needed": max(math.ceil(loops * rate / seen_rate / busy), 1) if rate and seen_rate else None,
        "saturated": [one for member, reports in observed for one in saturated(member["id"], reports)],
    }


def _new_node(name: str, trials: list[tuple[Outcome, str]]) -> PlannedNode:
    """Average the outcomes of a new node. Each comes with the id that the node has in it."""
    share, busy = fmean(one.share[node] for one, node in trials), fmean(one.busy[node] for one, node in trials)
    return {"id": name, "rate": None, "share": None, "busy": None, "share_after": share, "busy_after": busy}


def predict(members: Sequence[MemberRow], loads: dict[str, Load], add: list[str], remove: Collection[str]) -> Outcome:
    """Predict the effect of adding and removing the nodes with these ids. New nodes host every class."""
    outcome = Outcome()
    rings: Counter[tuple[str, ...]] = Counter()
    total = sum(one["actors"] for load in loads.values() for one in load.report["classes"])
    staying = sorted((member for member in members if not member["leaving"]), key=lambda member: member["id"])
    everyone = tuple(member["id"] for member in staying if member["hosts"]) or tuple(one["id"] for one in staying)

    def changed(hosts: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(sorted({*hosts, *add} - {*remove}))

    for node, load in loads.items():
        outcome.busy[node] += load.busy
        for found in load.report["classes"]:
            if not found["actors"]:
                continue
            name, keyed = found["name"], found["actors"] - found["spawned"]
            hosts = tuple(member["id"] for member in staying if name in member["hosts"]) or everyone
            rings[hosts] += max(keyed, 0)
            if not changed(hosts):
                outcome.unhosted.add(name)
            overhead = (load.busy - load.handlers) * load.classes[name].rate / (load.rate or 1)
            each = (load.classes[name].loop + overhead) / found["actors"]
            for heir, part in _heirs(hosts, changed(hosts)).get(node, {}).items():
                moving = part * (found["actors"] if node in remove else keyed)
                outcome.actors += moving / total
                outcome.busy[heir] += moving * each
                outcome.busy[node] -= moving * each
    rings = +rings or Counter([everyone])
    for hosts, actors in rings.items():
        weight, after = actors / rings.total() / PARTITIONS, owners_of(changed(hosts))
        outcome.keys += weight * sum(old != new for old, new in zip(owners_of(hosts), after, strict=False))
        for node, partitions in Counter(after).items():
            outcome.share[node] += weight * partitions
    return outcome


@functools.lru_cache(maxsize=64)
def _heirs(before: tuple[str, ...], after: tuple[str, ...]) -> dict[str, dict[str, float]]:
    """Return, for each node, the fraction of its partitions that goes to each other node."""
    owned = Counter(owners_of(before))
    heirs: dict[str, dict[str, float]] = {}
    for (old, new), partitions in Counter(zip(owners_of(before), owners_of(after), strict=False)).items():
        if old != new:
            heirs.setdefault(old, {})[new] = partitions / owned[old]
    return heirs


def saturated(node: str, reports: Sequence[Report]) -> list[Saturated]:
    """Find the actors whose turns fill most of the time, or that had a running turn and a queue in every report."""
    samples: dict[str, list[tuple[float, BusyActor]]] = {}
    for report in reports:
        for one in report["busiest"]:
            samples.setdefault(one["actor"], []).append((report["clock"], one))
    busy: dict[str, float] = {}
    for actor, seen in samples.items():
        (began, first), (ended, last) = seen[0], seen[-1]
        if ended - began >= SPAN_LEAST:
            turn_seconds = fmean(one["turn_seconds"] for _, one in seen)
            busy[actor] = min((last["turns"] - first["turns"]) * turn_seconds / (ended - began), 1.0)
    queued = Counter(row["actor"] for one in reports for row in one["actors"] if row["mailbox"] and row["running"])
    busy |= {actor: 1.0 for actor, times in queued.items() if times == len(reports)}
    return [{"actor": actor, "node": node, "busy": part} for actor, part in busy.items() if part > SATURATED]
