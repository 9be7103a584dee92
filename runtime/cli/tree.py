"""`ringcast tree`: the supervision tree, with states and restarts."""

import sys
from collections.abc import Sequence

import click

from ..reports.cluster import ask_all
from ..reports.shapes import MemberRow
from ..reports.tree import TreePart, TreeRow, build_tree
from ..reports.wording import counted
from .inquiry import NoAnswerError, unanswered
from .options import QueryOptions, print_json, query_options, run
from .tables import print_line, print_unanswered, show, state_cell


@click.command()
@query_options
def tree(options: QueryOptions) -> None:
    """Show the supervision tree, with restarts.

    More than 20 children of one class are shown as one line; `ringcast actors --class` lists them. Exits with code 1 if
    a member does not respond.
    """
    inquiry = options.inquiry()

    async def ask() -> list[tuple[MemberRow, TreePart | NoAnswerError]]:
        return await ask_all(inquiry, await inquiry.roster(), TreePart, "tree")

    answers = run(ask())
    parts = {member["id"]: part for member, part in answers if not isinstance(part, NoAnswerError)}
    rows = build_tree({node: part["supervised"] for node, part in parts.items()})
    total = sum(part["total"] for part in parts.values())
    silent = unanswered(answers)
    if options.as_json:
        print_json({"total": total, "tree": rows, "silent": silent})
    else:
        lines = [
            (branch + _name(row), state_cell(row["state"]), row["restarts"], row["node"])
            for branch, row in zip(_branches(rows), rows, strict=True)
        ]
        if lines:
            show(("actor", "state", "restarts", "node"), lines, optional=["node"])
        print_line(counted(total, "supervised actor"))
        print_unanswered(silent)
    if silent:
        sys.exit(1)


def _name(row: TreeRow) -> str:
    return row["actor"] or f"{row['class_name']} ({counted(row['count'], 'actor')})"


def _branches(rows: Sequence[TreeRow]) -> list[str]:
    """Return the connecting lines to draw before each row."""
    branches: list[str] = []
    continued: set[int] = set()  # the depths at which a later sibling follows
    for row in reversed(rows):
        depth = row["depth"]
        trunk = "".join("│  " if level in continued else "   " for level in range(1, depth))
        branches.append(trunk + ("├─ " if depth in continued else "└─ ") if depth else "")
        continued = {level for level in continued if level < depth} | {depth}
    return branches[::-1]
