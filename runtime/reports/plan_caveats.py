"""Says in sentences what a capacity plan leaves out or cannot know."""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from .wording import counted, percent

if TYPE_CHECKING:
    from .planning import Plan, PlannedTasks
    from .shapes import MemberRow, NodeReport

NOTABLE_CHANGE = 0.02
"""A smaller change in the fraction of remote messages is ignored."""

_REMOTE_PRICE = "A remote call costs several times as much as a local one"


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
