"""`ringcast logs`: the options and the output. `log_reader` gets the lines."""

import asyncio
import contextlib
import logging
import sys
from collections.abc import Iterator
from datetime import UTC, datetime

import click

from ..logs.printable import as_json, on_one_line
from ..reports.errors import NoAnswerError
from ..reports.run_search import RunSearch
from .inquiry import Inquiry
from .log_reader import LogReader, TimedRow
from .options import QueryOptions, Seconds, query_options, run

LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
    "critical": logging.CRITICAL,
}


@click.command()
@query_options
@click.option("--follow", "-f", is_flag=True, help="Go on printing new lines, until interrupted.")
@click.option("--since", type=Seconds(min=0), metavar="AGE", help="Only the lines of this last time: 10m, 1h30m.")
@click.option(
    "--level",
    type=click.Choice(list(LEVELS), case_sensitive=False),
    help="Only the lines of this level and above. Printed lines have the level info.",
)
@click.option("--run", "run_id", metavar="ID", help="Only the lines of this job or workflow run.")
def logs(options: QueryOptions, follow: bool, since: float | None, level: str | None, run_id: str | None) -> None:
    """Print the recent log of all members, in the order of time.

    It has the nodes' own events, the application's logging, and what jobs, tasks and isolated objects print. With
    --json, prints one object per line.

    Times are those of this machine's clock: local in text, and UTC in JSON. A printed line belongs to the job that its
    worker process runs at that moment. A line is broken after 65,536 characters, and of a progress bar only the last
    frame is kept. The records of a QueueHandler whose listener is in another process are left out.

    Says on stderr what is missing. Exits with code 1 if a member does not respond.
    """
    if run_id == "":
        raise click.BadParameter("it is empty", param_hint="--run")
    with contextlib.suppress(KeyboardInterrupt):
        sys.exit(run(_print_logs(options, follow, since, LEVELS[level] if level else 0, run_id)))


async def _print_logs(options: QueryOptions, follow: bool, age: float | None, level: int, run_id: str | None) -> int:
    inquiry = options.inquiry()
    stored_ids = None if run_id is None else await _stored_ids(inquiry, run_id, options.timeout)
    runs = set[str]() if run_id is None else {run_id, *(stored_ids or ())}
    is_unknown = stored_ids == set()
    reader = LogReader(inquiry, _notify, level=level, age=age, runs=runs)
    if follow:
        async for rows in reader.follow():
            _print_rows(rows, options)
            if is_unknown and not rows:
                _notify(_no_such_run(run_id))
            is_unknown = False  # It is said once, and the run may yet begin.
    rows = await reader.read()
    _print_rows(rows, options)
    if not rows and is_unknown:
        _notify(_no_such_run(run_id))
    elif not rows and run_id is not None:
        _notify(
            f"found no matching line of the run {run_id}. A node loses its lines when it restarts, as in a deployment, "
            f"so look in that machine's own log. `ringcast runs show {run_id}` prints the stored run."
        )
    return 0 if reader.is_complete else 1


async def _stored_ids(inquiry: Inquiry, id: str, seconds: float) -> set[str] | None:
    """Return the ids of the runs that have this one; with an idempotency key, a run has two.

    Return None if the cluster cannot tell that in time.
    """
    search = RunSearch(inquiry)
    try:
        async with asyncio.timeout(seconds):
            found = await search.all_with_id(await search.hosts(None), id)
    except NoAnswerError, TimeoutError:
        return None
    if not found and search.unsearched:
        return None
    return {row[name] for row in found for name in ("id", "unique_id")}


def _no_such_run(id: str | None) -> str:
    return (
        f"there is no run {id!r:.100}, or it is not kept any more. "
        "--run takes a whole id, as `ringcast runs list` prints it."
    )


def _notify(text: str) -> None:
    click.echo(on_one_line(text), err=True)


def _print_rows(rows: list[TimedRow], options: QueryOptions) -> None:
    for row in rows:
        text = "\n".join(_as_objects(row) if options.as_json else _as_lines(row))
        encoding = sys.stdout.encoding or "utf-8"
        click.echo(text.encode(encoding, "backslashreplace").decode(encoding))


def _as_objects(timed: TimedRow) -> Iterator[str]:
    """Yield an object for each printed line, or one for a record, whose text may have several."""
    row = timed.row
    fields = {
        "time": datetime.fromtimestamp(timed.time, UTC).isoformat(timespec="microseconds"),
        "host": timed.host,
        "node": on_one_line(row["node"]),
        "level": _name_of_level(row["level"]),
        "actor": row["actor"] and on_one_line(row["actor"]),
        "run": row["run"] and on_one_line(row["run"]),
    }
    lines = _escaped_lines(row["text"])
    for text in lines if row["is_printed"] else ["\n".join(lines)]:
        yield as_json(fields | {"text": text})


def _as_lines(timed: TimedRow) -> Iterator[str]:
    """Yield the lines for people. Each has the whole origin, so that a text cannot pass for another's line."""
    row = timed.row
    time = datetime.fromtimestamp(timed.time).isoformat(" ", timespec="milliseconds")
    lead = f"{time} {timed.host or '-'} {row['node']} {_name_of_level(row['level']):7}"
    actor, run_id = row["actor"], row["run"]
    if run_id is not None and run_id not in (actor or ""):  # The name of a job's actor has its id.
        actor = f"{actor or ''} run {run_id}".lstrip()
    lead = on_one_line(lead if actor is None else f"{lead} {actor}")
    for line in _escaped_lines(row["text"]):
        yield f"{lead} | {line}"


def _escaped_lines(text: str) -> list[str]:
    return [on_one_line(line.removesuffix("\r")) for line in text.split("\n")]


def _name_of_level(level: int) -> str:
    """Return the name of the highest standard level that this one reaches."""
    return next((name for name, lowest in reversed(LEVELS.items()) if level >= lowest), "debug")
