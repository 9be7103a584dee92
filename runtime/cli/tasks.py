"""`ringcast tasks`: lists the waiting and running tasks of a cluster."""

from __future__ import annotations

import sys

import click

from .inquiry import answered, unanswered
from .options import QueryOptions, print_json, query_options, run
from .tables import print_line, print_unanswered, show

_UNKNOWN_REQUEST = "it asks for 'tasks'"
"""Part of the answer of a release without tasks."""


@click.command()
@query_options
def tasks(options: QueryOptions) -> None:
    """List the waiting and running tasks.

    Shows one row for each function, state and node, with the age of its oldest task. Exits with code 1 if a member does
    not answer.
    """
    replies = run(options.inquiry().everywhere("tasks"))
    groups = [group | {"node": member["id"]} for member, answer in answered(replies) for group in answer["tasks"]]
    silent = [entry for entry in unanswered(replies) if _UNKNOWN_REQUEST not in entry["reason"]]
    groups.sort(key=lambda group: (group["function"], group["state"], group["node"]))
    if options.as_json:
        print_json({"tasks": groups, "silent": silent})
    else:
        columns = ("function", "state", "count", "node", "submitter")
        if groups:
            show((*columns, "age"), ([*map(group.get, columns), f"{group['age']:.1f} s"] for group in groups))
        elif not silent:
            print_line("no task is waiting or running")
        print_unanswered(silent)
    if silent:
        sys.exit(1)
