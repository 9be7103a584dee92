"""`ringcast plan`: watches a cluster's load, and predicts the effect of more nodes, fewer nodes or more messages."""

import asyncio
import math
import sys

import click

from ringcast.errors import ConfigError

from ...discovery.storage.archive import Archive
from ...discovery.storage.disk import Folder
from ..node.option_values import checked_data_dir
from ..reports.cluster import ask_all
from ..reports.planning import RATE_FACTOR_MAX, TURNS_LEAST, Observed, Plan, PlannedNode, make_plan
from ..reports.shapes import NodeReport
from ..reports.wording import counted, percent
from .inquiry import Inquiry, NoAnswerError
from .options import Number, QueryOptions, Seconds, print_json, query_options, run
from .tables import Figure, print_sentence, show

REPORTS_MAX = 60


@click.command()
@query_options
@click.option(
    "--seconds", type=Seconds(1, 3600), default=10.0, show_default=True, help="Seconds to sample the load for."
)
@click.option("--add", type=click.IntRange(0, 100), default=0, metavar="N", help="Predict the effect of N more nodes.")
@click.option(
    "--add-dir",
    multiple=True,
    metavar="DIR",
    help="Like --add 1, but exact for the node that will have this data_dir. Stores its id there. Repeatable.",
)
@click.option("--remove", multiple=True, metavar="NODE", help="Predict the effect of removing a node. Repeatable.")
@click.option("--rate", type=Number(1, 10**12), help="Count the nodes needed for this many messages per second.")
@click.option(
    "--busy", type=Number(0.01, 1), default=0.7, show_default=True, help="Target event loop utilization for --rate."
)
def plan(
    options: QueryOptions,
    seconds: float,
    add: int,
    add_dir: tuple[str, ...],
    remove: tuple[str, ...],
    rate: float | None,
    busy: float,
) -> None:
    """Predict the effect of adding or removing nodes.

    Samples the current load without changing the cluster, and lists what the prediction excludes, such as tasks. Exits
    with code 1 if a member does not report, or if there were too few messages for a prediction.

    It assumes a whole core for each node, the same mix of messages, and an even load over each class's keys. --rate is
    linear, and unreliable beyond four times the observed rate. A new node's share depends on its random id, so --add
    gives the mean and the range for 20 ids.
    """
    inquiry = options.inquiry()
    removed = {run(inquiry.member(wanted))["id"] for wanted in remove}
    added = {_node_id(options, folder): folder for folder in add_dir}
    observed = run(_observe(inquiry, seconds))
    for member, _ in observed:
        if folder := added.get(member["id"]):
            raise click.UsageError(f"--add-dir {folder} belongs to the member {member['id']}; name a new folder")
    found = make_plan(observed, add, removed, rate, busy, list(added))
    if options.as_json:
        print_json({"seconds": seconds, **found})
    else:
        _show(found, seconds, rate, busy)
    if not found["enough"]:
        sys.exit(1)


def _node_id(options: QueryOptions, data_dir: str) -> str:
    """Return the id of a node with the command's credentials and this folder, which is created if it is missing."""
    try:
        return options.trust(Archive(Folder(checked_data_dir(data_dir))).node_id).node_id
    except (OSError, ConfigError) as error:
        raise click.UsageError(f"--add-dir {data_dir}: {error}") from None


async def _observe(inquiry: Inquiry, seconds: float) -> Observed:
    members = await inquiry.roster()
    observed = [(member, list[NodeReport]()) for member in members]
    steps = min(math.floor(seconds), REPORTS_MAX)
    for step in range(steps + 1):
        await asyncio.sleep(seconds / steps if step else 0)
        answers = await ask_all(inquiry, members, NodeReport, "report")
        for (member, answer), (_, reports) in zip(answers, observed, strict=True):
            if isinstance(answer, NoAnswerError):
                raise NoAnswerError(f"a plan needs all members, but node {member['id']} gave no report: {answer}")
            reports.append(answer)
    return observed


def _busy_after(node: PlannedNode) -> str:
    """Return the predicted load of a loop: a figure, a range, or a lower bound."""
    if node["busy_after"] is None:
        return "-"
    low = percent(node["busy_after"])
    if node["busy_after_high"] is None:
        return f"{low} or more"
    high = percent(node["busy_after_high"])
    return low if low == high else f"{low} to {high}"


def _nodes_needed(found: Plan, rate: float, busy: float) -> str:
    """Return the answer to ``--rate``. A count from far away is given only as the rough guess that it is."""
    nodes = counted(found["nodes_needed"] or 0, "node")
    text = f"{rate:,.0f} messages a second need {nodes} with loops {busy:.0%} busy"
    if found["tasks"] is not None:
        text += ", not counting the tasks"
    if not found["rate_is_far"]:
        return f"{text}."
    return (
        f"The rate is {rate / found['rate']:,.0f} times the observed one, which is too far to predict: measure again "
        f"at {rate / RATE_FACTOR_MAX:,.0f} a second or more. By simple proportion, {text}."
    )


def _show(found: Plan, seconds: float, rate: float | None, busy: float) -> None:
    moves = found["moves"]
    columns = ("node", "msg/s", "keys", "loop busy", *(("keys after", "busy after") if moves else ()))
    rows: list[list[object]] = []
    for node in found["nodes"]:
        parts = (node["share"], node["busy"], node["share_after"])
        figures = (Figure("-" if part is None else percent(part)) for part in parts)
        messages = Figure("-" if node["rate"] is None else f"{node['rate']:,.0f}")
        rows.append([node["id"], messages, *figures, Figure(_busy_after(node))])
    show(columns, (row[: len(columns)] for row in rows))
    print_sentence("")
    if moves is not None:
        least, most = map(percent, moves["keys_range"])
        spread = "" if least == most else f" ({least} to {most} by node id; --add-dir is exact)"
        print_sentence(
            f"{percent(moves['keys'])} of the keys move{spread}, and {percent(moves['actors'])} of the actors."
        )
        for name in moves["unhosted"]:
            print_sentence(f"No remaining node hosts {name}.", "red")
    if rate is not None and found["nodes_needed"] is not None:
        print_sentence(_nodes_needed(found, rate, busy))
    for caveat in found["caveats"]:
        print_sentence(caveat, "yellow")
    for one in found["saturated"]:
        advice = "More nodes do not help it: divide its work among several keys."
        print_sentence(f"{one['actor']} is itself {percent(one['busy'])} busy. {advice}", "yellow")
    seen = f"{counted(found['turns'], 'message')} in {seconds:g} s"
    if found["enough"]:
        print_sentence(f"Based on {seen}.")
    else:
        print_sentence(
            f"{seen} is too little to plan by: at least {TURNS_LEAST:,} are needed. Add load, or raise --seconds.",
            "red",
        )
