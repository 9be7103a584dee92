"""`ringcast profile`: which handlers, jobs and tasks use the processor."""

import asyncio
import contextlib
import sys
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from time import monotonic
from typing import TypedDict

import click

from ..profiles.attribution import SampledStack
from ..profiles.flame_graph import flame_graph
from ..profiles.node_profile import SECONDS_MAX
from ..reports.errors import NoAnswerError, RefusedError
from ..reports.wording import percent
from .inquiry import Answer, Inquiry, answered, unanswered
from .long_requests import patient_inquiry, request_to_end
from .options import QueryOptions, Seconds, print_json, query_options, run
from .progress import ProgressLine
from .tables import Figure, print_line, print_sentence, print_unanswered, show

ROWS_SHOWN = 20
ABANDON_SECONDS = 2.0


class WorkRow(TypedDict):
    """The processor time of one handler, job or task on all nodes, and the share of that which its hottest line has."""

    kind: str
    name: str
    seconds: float
    line: str
    line_share: float


@click.command()
@query_options
@click.argument("members", metavar="[MEMBER]...", nargs=-1)
@click.option(
    "--seconds",
    type=Seconds(min=0, max=SECONDS_MAX, min_open=True),
    default=10.0,
    show_default=True,
    help="For how long to sample.",
)
@click.option(
    "--output",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    metavar="FILE",
    help="Also write a flame graph, as one HTML page.",
)
def profile(options: QueryOptions, members: tuple[str, ...], seconds: float, output: Path | None) -> None:
    """Show which handlers, jobs and tasks use the most processor time.

    Samples all threads of each member and of its worker processes. A MEMBER is an address or the start of an id, and
    the default is all. The nodes need Linux and Python 3.15. Only names and line numbers are shown, and no values.

    Time in a library counts for the line of yours that has called it. A thread, or a task that a handler has created,
    is listed by its own function, as `other`. Subprocesses that your code starts are left out.

    Exits with code 1 if a member does not respond, or cannot be sampled.
    """
    if output is not None and not output.parent.is_dir():
        raise click.BadParameter(f"there is no folder {str(output.parent)!r}", param_hint="--output")
    replies = run(_sample(patient_inquiry(options), members, seconds))
    stacks = [(_title(member), stack) for member, answer in answered(replies) for stack in answer["stacks"]]
    rows = _work_rows([stack for _, stack in stacks])
    silent = unanswered(replies)
    missing = [
        {"node": one["id"], "reason": answer["missing"]} for one, answer in answered(replies) if answer["missing"]
    ]
    if output is not None and stacks:
        output.write_text(flame_graph(stacks), encoding="utf-8")

    if options.as_json:
        print_json({"seconds": seconds, "work": rows, "missing": missing, "silent": silent})
    else:
        if rows:
            _show_rows(rows, seconds)
        elif answered(replies):
            print_line("no work was seen")
        if output is not None and stacks:
            print_line(f"The flame graph is in {output}.")
        for one in missing:
            print_sentence(f"Node {one['node']}: {one['reason']}.", "red")
        print_unanswered(silent)
    if silent or missing:
        sys.exit(1)


async def _sample(
    inquiry: Inquiry, wanted: Sequence[str], seconds: float
) -> list[tuple[Answer, Answer | NoAnswerError]]:
    named = [await inquiry.member(one) for one in wanted]
    members = {member["id"]: member for member in named} or await inquiry.members()
    progress = ProgressLine()
    began = monotonic()

    def show_progress(_: int) -> None:
        progress.show("sampling", f"{min(monotonic() - began, seconds):.0f} of {seconds:g} s")

    async def sample(member: Answer) -> tuple[Answer, Answer | NoAnswerError]:
        try:
            return member, await request_to_end(inquiry, member, "profile", {"seconds": seconds}, show_progress)
        except asyncio.CancelledError:  # Otherwise the node would sample on, and refuse other profiles meanwhile.
            with contextlib.suppress(NoAnswerError, TimeoutError):
                async with asyncio.timeout(ABANDON_SECONDS):
                    await inquiry.request(member, "abandon profile", {})
            raise
        except NoAnswerError as error:
            if "it asks for 'profile'" in str(error):  # Until 0.14.
                return member, RefusedError("it runs ringcast 0.12, which cannot be profiled; upgrade it")
            return member, error

    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(sample(member)) for member in members.values()]
        return [task.result() for task in tasks]
    finally:
        progress.close()


def _title(member: Answer) -> str:
    return f"node {member['id']} on {member['host']}" if member.get("host") else f"node {member['id']}"


def _work_rows(stacks: Sequence[SampledStack]) -> list[WorkRow]:
    """Sum up the stacks of each handler, job and task. The busiest comes first."""
    by_work = defaultdict[tuple[str, str], defaultdict[str, float]](lambda: defaultdict(float))
    for stack in stacks:
        by_work[stack["kind"], stack["name"]][stack["line"]] += stack["seconds"]
    rows: list[WorkRow] = []
    for (kind, name), by_line in by_work.items():
        seconds = sum(by_line.values())
        line = max(by_line, key=by_line.__getitem__)
        rows.append(WorkRow(kind=kind, name=name, seconds=seconds, line=line, line_share=by_line[line] / seconds))
    return sorted(rows, key=lambda row: -row["seconds"])


def _show_rows(rows: Sequence[WorkRow], seconds: float) -> None:
    total = sum(row["seconds"] for row in rows)
    show(
        ("kind", "name", "time", "share", "hottest line"),
        (
            (
                row["kind"],
                row["name"],
                Figure(f"{row['seconds']:.2f} s"),
                Figure(percent(row["seconds"] / total)),
                row["line"] and f"{row['line']} ({percent(row['line_share'])})",
            )
            for row in rows[:ROWS_SHOWN]
        ),
    )
    rest = f"; {len(rows) - ROWS_SHOWN} smaller rows are in --json" if len(rows) > ROWS_SHOWN else ""
    print_line(f"{total:.1f} s of processor time in {seconds:g} s{rest}")
