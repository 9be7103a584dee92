"""Capacity planning: predicts from observed load what adding or removing nodes would change.

The model: a class's keyed actors, and their load, are spread evenly over the partitions of their node. Spawned actors
move only when their node is removed. A loop's time outside handlers is divided among the classes by their turns.

That is the best case. With more nodes, fewer calls find their actor on the caller's own node, and a remote call costs
several times as much as a local one. No node measures that price. So a plan also gives a high estimate, in which all
time outside handlers is due to the remote calls. `caveats_of` puts what a plan cannot know into words.
"""

import functools
import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from statistics import fmean
from typing import NamedTuple, TypedDict

from ...discovery.partitions.groups import owners_of
from ...discovery.partitions.table import PARTITIONS
from ...discovery.partitions.weights import Weights, applicable_weights, hundredths
from .rates import SPAN_LEAST, Load
from .shapes import BusyActor, MemberRow, NodeReport
from .usage import cluster_usage
from .wording import counted, percent

TURNS_LEAST = 1000
"""Fewer observed turns than this are too little to plan by."""
SATURATED = 0.8
RATE_FACTOR_MAX = 4.0
"""A rate above this multiple of the observed one is too far away to predict, as messages get cheaper under load."""
REMOTE_LEAST = 0.2
"""With a smaller fraction of remote messages, a loop's time says too little about their price."""
TRIALS = 20
"""A new node's partitions depend on its random id, so additions are averaged over this many ids."""

Observed = Sequence[tuple[MemberRow, Sequence[NodeReport]]]
"""Each member with its reports, oldest first."""


NOTABLE_CHANGE = 0.02
"""A smaller change in the fraction of remote messages is ignored."""

_REMOTE_PRICE = "A remote call costs several times as much as a local one"


class PlannedNode(TypedDict):
    """A node now and after the change. None means that it is not a member at that time."""

    id: str
    rate: float | None
    share: float | None
    busy: float | None
    share_after: float | None
    busy_after: float | None
    busy_after_high: float | None
    """The estimate if remote calls are expensive. Also None if there is nothing to base it on."""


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


class PlannedTasks(TypedDict):
    """The cluster's tasks at the end of the observation. The slots are None if no node has reported them."""

    running: int
    waiting: int
    items_left: int
    slots: int | None
    slots_used: int | None
    slots_after: int | None


class Plan(TypedDict):
    """The result of `ringcast plan`."""

    turns: int
    enough: bool
    rate: float
    nodes: list[PlannedNode]
    moves: Moves | None
    nodes_needed: int | None
    rate_is_far: bool
    """Whether `nodes_needed` is for a rate too far above the observed one to be relied on."""
    saturated: list[Saturated]
    remote: float | None
    remote_after: float | None
    """The fraction of messages that cross between nodes, now and after the change; None if there were no messages."""
    tasks: PlannedTasks | None
    caveats: list[str]


@dataclass(slots=True)
class Prediction:
    """The prediction for one set of node ids; see `Moves` and `PlannedNode`."""

    keys: float = 0.0
    actors: float = 0.0
    unhosted: set[str] = field(default_factory=set[str])
    share: defaultdict[str, float] = field(default_factory=lambda: defaultdict(float))
    busy: defaultdict[str, float] = field(default_factory=lambda: defaultdict(float))


class RingRule(NamedTuple):
    """The settings by which some members divide the partitions; see `owners_of`."""

    is_bounded: bool
    weights: Weights

    @classmethod
    def among(cls, members: Sequence[MemberRow]) -> RingRule:
        """Return the rule that holds while these are the members."""
        announced = {one["id"]: hundredths(one.get("weight", 1)) for one in members}
        return cls(all(member.get("even_loads") for member in members), applicable_weights(announced))

    def owners(self, hosts: tuple[str, ...]) -> tuple[str, ...]:
        """Return the owner of each partition of a class with these hosts."""
        return owners_of(hosts, self.is_bounded, self.weights)


def make_plan(
    observed: Observed, add: int, remove: Collection[str], rate: float | None, busy: float, add_ids: Sequence[str] = ()
) -> Plan:
    """Plan for `add` new nodes and those with `add_ids`, without the nodes `remove`; count those that `rate` needs."""
    loads = {member["id"]: Load(reports[0], reports[-1]) for member, reports in observed}
    members = [member for member, _ in observed]
    trials = [[f"new {number}/{trial}" for number in range(add)] for trial in range(TRIALS if add else 1)]
    now = predict(members, loads, [], [])
    outcomes = [predict(members, loads, [*ids, *add_ids], remove) for ids in trials]
    nodes: list[PlannedNode] = [
        {
            "id": node,
            "rate": load.rate,
            "share": now.share[node],
            "busy": load.busy,
            "share_after": None if node in remove else fmean(one.share[node] for one in outcomes),
            "busy_after": None if node in remove else fmean(one.busy[node] for one in outcomes),
            "busy_after_high": None,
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
    seen_rate = sum(load.rate for load in loads.values())
    loops = sum(load.busy for load in loads.values() if load.rate)
    remote = _remote_fraction(loads.values())
    remote_after = None if remote is None else _remote_fraction_after(remote, now, outcomes)
    if remote is not None and remote_after is not None:
        _add_high_estimates(nodes, loads.values(), remote, remote_after)
    plan: Plan = {
        "turns": turns,
        "enough": turns >= TURNS_LEAST,
        "rate": seen_rate,
        "nodes": nodes,
        "moves": moves if add or add_ids or remove else None,
        "nodes_needed": max(math.ceil(loops * rate / seen_rate / busy), 1) if rate and seen_rate else None,
        "rate_is_far": bool(rate and seen_rate and rate > RATE_FACTOR_MAX * seen_rate),
        "saturated": [one for member, reports in observed for one in saturated(member["id"], reports)],
        "remote": remote,
        "remote_after": remote_after,
        "tasks": _planned_tasks(loads, add + len(add_ids), remove),
        "caveats": [],
    }
    plan["caveats"] = list(caveats_of(plan, {node: load.report for node, load in loads.items()}, members))
    return plan


def _remote_fraction(loads: Collection[Load]) -> float | None:
    """Return the fraction of all messages that came from another node, if there were any."""
    rate = sum(load.rate for load in loads)
    if not rate:
        return None
    return sum(load.remote_rate for load in loads) / rate


def _remote_fraction_after(remote: float, now: Prediction, outcomes: Sequence[Prediction]) -> float:
    """Predict the fraction of remote messages, assuming that the callers are spread over the nodes as the keys are."""

    def chance_of_local(outcome: Prediction) -> float:
        return sum(share**2 for share in outcome.share.values())

    change = fmean(map(chance_of_local, outcomes)) / (chance_of_local(now) or 1.0)
    return max(1 - (1 - remote) * change, 0.0)


def _add_high_estimates(nodes: list[PlannedNode], loads: Collection[Load], remote: float, remote_after: float) -> None:
    """Set each node's `busy_after_high`, taking all time outside handlers to grow with the remote messages."""
    if remote_after - remote < NOTABLE_CHANGE:
        extra = 0.0
    elif remote >= REMOTE_LEAST:
        outside_handlers = sum(load.busy - load.handlers for load in loads)
        extra = outside_handlers * (remote_after / remote - 1)
    else:
        return
    total = sum(node["busy_after"] or 0.0 for node in nodes) or 1.0
    for node in nodes:
        if node["busy_after"] is not None:
            node["busy_after_high"] = node["busy_after"] * (1 + extra / total)


def _planned_tasks(loads: dict[str, Load], added: int, remove: Collection[str]) -> PlannedTasks | None:
    """Sum up the tasks, or return None if there are none. A new node is taken to have the mean number of slots."""
    rows = cluster_usage("tasks", [load.report for load in loads.values()])
    slots = {node: counts for node, load in loads.items() if (counts := load.report["task_slots"])}
    used = sum(counts["used"] + counts["lent"] for counts in slots.values())
    if not rows and not used:
        return None
    tasks: PlannedTasks = {
        "running": sum(row["running"] for row in rows),
        "waiting": sum(row["waiting"] for row in rows),
        "items_left": sum(row["items_left"] for row in rows),
        "slots": None,
        "slots_used": None,
        "slots_after": None,
    }
    if slots:
        total = sum(counts["total"] for counts in slots.values())
        removed = sum(counts["total"] for node, counts in slots.items() if node in remove)
        tasks["slots"] = total
        tasks["slots_used"] = used
        tasks["slots_after"] = total - removed + round(added * total / len(slots))
    return tasks


def _new_node(name: str, trials: list[tuple[Prediction, str]]) -> PlannedNode:
    """Average the outcomes of a new node. Each comes with the id that the node has in it."""
    share = fmean(one.share[node] for one, node in trials)
    busy = fmean(one.busy[node] for one, node in trials)
    return {
        "id": name,
        "rate": None,
        "share": None,
        "busy": None,
        "share_after": share,
        "busy_after": busy,
        "busy_after_high": None,
    }


def _sharing_keys(hosts: Sequence[MemberRow]) -> tuple[str, ...]:
    """Return the ids of those hosts of a class that get its keys."""
    serving = [member for member in hosts if not member.get("is_script")]
    return tuple(member["id"] for member in serving or hosts)


def predict(
    members: Sequence[MemberRow], loads: dict[str, Load], add: list[str], remove: Collection[str]
) -> Prediction:
    """Predict the effect of adding and removing the nodes with these ids. New nodes host every class."""
    outcome = Prediction()
    rings: Counter[tuple[str, ...]] = Counter()
    total = sum(one["actors"] for load in loads.values() for one in load.report["classes"])
    staying = sorted((member for member in members if not member["leaving"]), key=lambda member: member["id"])
    everyone = _sharing_keys([member for member in staying if member["hosts"]] or staying)
    # New nodes are taken to have the weight 1, and the `even_loads` of those that remain.
    remaining = [member for member in staying if member["id"] not in remove] or staying
    rule = RingRule.among(staying)
    rule_after = RingRule.among(remaining)

    def changed(hosts: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(sorted({*hosts, *add} - {*remove}))

    for node, load in loads.items():
        outcome.busy[node] += load.busy
        for found in load.report["classes"]:
            if not found["actors"]:
                continue
            name = found["name"]
            keyed = found["actors"] - found["spawned"]
            hosts = _sharing_keys([member for member in staying if name in member["hosts"]]) or everyone
            rings[hosts] += max(keyed, 0)
            if not changed(hosts):
                outcome.unhosted.add(name)
            overhead = (load.busy - load.handlers) * load.classes[name].rate / (load.rate or 1)
            each = (load.classes[name].loop + overhead) / found["actors"]
            heirs = _heirs(hosts, rule, changed(hosts), rule_after)
            for heir, part in heirs.get(node, {}).items():
                moving = part * (found["actors"] if node in remove else keyed)
                outcome.actors += moving / total
                outcome.busy[heir] += moving * each
                outcome.busy[node] -= moving * each
    rings = +rings or Counter([everyone])
    for hosts, actors in rings.items():
        weight = actors / rings.total() / PARTITIONS
        before = rule.owners(hosts)
        after = rule_after.owners(changed(hosts))
        outcome.keys += weight * sum(old != new for old, new in zip(before, after, strict=False))
        for node, partitions in Counter(after).items():
            outcome.share[node] += weight * partitions
    return outcome


@functools.lru_cache(maxsize=64)
def _heirs(
    hosts: tuple[str, ...], rule: RingRule, hosts_after: tuple[str, ...], rule_after: RingRule
) -> dict[str, dict[str, float]]:
    """Return, for each node, the fraction of its partitions that goes to each other node."""
    before = rule.owners(hosts)
    after = rule_after.owners(hosts_after)
    owned = Counter(before)
    heirs: dict[str, dict[str, float]] = {}
    for (old, new), partitions in Counter(zip(before, after, strict=False)).items():
        if old != new:
            heirs.setdefault(old, {})[new] = partitions / owned[old]
    return heirs


def saturated(node: str, reports: Sequence[NodeReport]) -> list[Saturated]:
    """Find the actors whose turns fill most of the time, or that had a running turn and a queue in every report."""
    samples: dict[str, list[tuple[float, BusyActor]]] = {}
    for report in reports:
        for one in report["busiest"]:
            samples.setdefault(one["actor"], []).append((report["clock"], one))
    busy: dict[str, float] = {}
    for actor, seen in samples.items():
        began, first = seen[0]
        ended, last = seen[-1]
        if ended - began >= SPAN_LEAST:
            turn_seconds = fmean(one["turn_seconds"] for _, one in seen)
            busy[actor] = min((last["turns"] - first["turns"]) * turn_seconds / (ended - began), 1.0)
    queued = Counter(row["actor"] for one in reports for row in one["actors"] if row["mailbox"] and row["running"])
    busy |= {actor: 1.0 for actor, times in queued.items() if times == len(reports)}
    return [{"actor": actor, "node": node, "busy": part} for actor, part in busy.items() if part > SATURATED]


def caveats_of(plan: Plan, reports: Mapping[str, NodeReport], members: Sequence[MemberRow]) -> Iterator[str]:
    """Yield the caveats of a plan. `reports` has the last report of each node, by its id."""
    if plan["moves"] is not None:
        yield from _about_remote_calls(plan)
    if plan["nodes_needed"] is not None:
        yield from _about_rate(plan)
    is_prediction = plan["moves"] is not None or plan["nodes_needed"] is not None
    if is_prediction and any(member.get("weight", 1) != 1 for member in members):
        yield (
            "Some nodes have a weight. The plan gives a new node the weight 1, and assumes that an actor takes as much "
            "time on another machine as on its present one."
        )
    if plan["tasks"] is not None:
        yield _about_tasks(plan["tasks"])
    limits = [limit for report in reports.values() if 0 < (limit := report["cpu_limit"]) < 1]
    if limits:
        yield (
            f"The plan assumes a whole core for each node, but {counted(len(limits), 'node has', 'nodes have')} a "
            f"lower CPU limit. Such a loop can be full when it is {percent(min(limits))} busy: set --busy below that."
        )


def _about_remote_calls(plan: Plan) -> Iterator[str]:
    remote = plan["remote"]
    remote_after = plan["remote_after"]
    if remote is None or remote_after is None:
        return
    if abs(remote_after - remote) < NOTABLE_CHANGE:
        return
    change = f"{percent(remote)} of the messages cross between nodes now, and about {percent(remote_after)} will."
    if remote_after < remote:
        yield f"{change} {_REMOTE_PRICE}. With short handlers, the loops may be far less busy than predicted."
    elif any(node["busy_after_high"] is not None for node in plan["nodes"]):
        yield f"{change} {_REMOTE_PRICE}. With short handlers, expect the higher figure, or a little more."
    else:
        yield (
            f"{change} {_REMOTE_PRICE}, and too few were seen to estimate their cost. "
            "With short handlers, each loop may be as busy as now, or busier."
        )


def _about_rate(plan: Plan) -> Iterator[str]:
    if plan["rate_is_far"]:
        yield (
            "Part of a loop's time does not grow with the load, and messages get cheaper under load. "
            "So a count of nodes from a light load can be many times too high."
        )
    remote = plan["remote"]
    if remote is not None and 1 - remote >= NOTABLE_CHANGE and (plan["nodes_needed"] or 0) > _members(plan):
        yield f"{_REMOTE_PRICE}. The count of nodes leaves out that more nodes have more remote calls."


def _members(plan: Plan) -> int:
    return sum(node["busy"] is not None for node in plan["nodes"])


def _about_tasks(tasks: PlannedTasks) -> str:
    facts = [counted(tasks["running"], "task runs", "tasks run"), counted(tasks["waiting"], "waits", "wait")]
    if tasks["items_left"]:
        facts.append(f"maps have {counted(tasks['items_left'], 'item')} left")
    text = f"The plan is for actors and leaves tasks out: {', '.join(facts)}."
    if tasks["slots"] is not None:
        text += f" Of {counted(tasks['slots'], 'slot')}, {counted(tasks['slots_used'] or 0, 'is', 'are')} in use."
    if tasks["slots_after"] != tasks["slots"]:
        text += f" The change leaves about {counted(tasks['slots_after'] or 0, 'slot')}."
    return text
