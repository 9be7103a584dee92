"""`ringcast runs`: lists, shows, cancels and retries the runs of workflows (resumable handlers)."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, get_args

import click

from ringcast.errors import EXECUTED, CallError

from ...actors.run_handle import RunStatus
from ...security.audit import operator
from ..reports.errors import RefusedError
from ..reports.run_search import Row, RunSearch
from ..reports.runs import date_text, run_row, run_text, step_text
from ..reports.wording import counted
from .inquiry import Answer
from .options import QueryOptions, print_json, query_options, run
from .tables import print_line, show

PAGE = 200

_INTERNAL = ("row", "place", "now", "failure")


@click.group()
def runs() -> None:
    """List, show, cancel or retry the runs of workflows (resumable handlers), and answer their approvals."""


@runs.command("list")
@query_options
@click.argument("wanted", metavar="[CLASS]", required=False)
@click.option("--status", type=click.Choice(get_args(RunStatus)), help="Only the runs with this status.")
@click.option("--after", metavar="CURSOR", help="Continue after the run with this cursor.")
@click.option("--limit", type=click.IntRange(1), default=50, show_default=True, help="Print at most this many.")
def list_runs(options: QueryOptions, wanted: str | None, status: str | None, after: str | None, limit: int) -> None:
    """List workflow runs, newest first, without activating their actors."""

    async def ask() -> list[Row]:
        search = RunSearch(options.inquiry())
        found = list[Row]()
        hosts = await search.hosts(wanted)
        while len(found) <= limit:
            size = min(limit + 1 - len(found), PAGE)
            found += (page := await search.page(hosts, status, found[-1]["place"] if found else after, size))
            if len(page) < size:
                break
        return found

    found = run(ask())
    cursor = found[limit - 1]["place"] if len(found) > limit else None
    if options.as_json:
        print_json({"runs": [_public(one) | {"cursor": one["place"]} for one in found[:limit]], "after": cursor})
    elif not found:
        print_line(f"There is no {status or ''}{' ' * bool(status)}run.")
    else:
        rows = [
            (*map(one.get, ("id", "actor", "method", "status")), date_text(one["began"]), one["error"]) for one in found
        ]
        show(("id", "actor", "handler", "status", "began", "error"), rows[:limit], ("error", "began"))
        if cursor is not None:
            print_line(f"More follow with --after {cursor}")


def _names_run(command: Callable[..., None]) -> Callable[..., None]:
    of_class = click.option("--class", "wanted", metavar="CLASS", help="Search only among the runs of this class.")
    return click.argument("id")(of_class(command))


@runs.command("show")
@query_options
@_names_run
def show_run(options: QueryOptions, id: str, wanted: str | None) -> None:
    """Print a workflow run with its steps, values and traceback, without activating its actor.

    ID is the run's id, or the unique id that logs show. Exits with code 1 if it does not match exactly one run.
    """

    async def ask() -> Row:
        search = RunSearch(options.inquiry())
        return await search.shown(await search.with_id(id, wanted), values=True, by=operator())

    found = run(ask())
    if options.as_json:
        print_json(_public(found) | {"error": found["failure"]})
        return
    print_line(f"{_title(found)}: {found['status']}, began {date_text(found['began'])}")
    if found["failure"] is not None:
        print_line(" ".join(found["failure"].splitlines()), bad=True)
    if len(found["steps"]) < found["step_count"]:
        print_line(f"{counted(found['step_count'], 'step')}, the last {len(found['steps'])} shown")
    if found["steps"]:
        show(("after", "took", "step"), [(*_times(step, found), _step_line(step)) for step in found["steps"]])
    for approval in found.get("approvals", ()):  # a node of release 0.4 has none
        print_line(f"The approval {approval['name']!r} asks: {approval['request']}")
    _print_values(found)


def _step_line(step: Any) -> str:
    """Describe a step with its child or its decision. Nodes before release 0.6 send neither."""
    text = step_text(step)
    if "child" in step:
        return f"{text} ({_title(step['child'])})"
    if "decision" in step:
        return f"{text}, {step['decision']}" + ("" if step["by"] is None else f" by {step['by']!r}")
    return text


def _print_values(found: Row) -> None:
    values = [("Arguments: ", found.get("arguments"))]
    for step in found["steps"]:
        name = step["name"]
        if "decision" in step:  # The request of a waiting approval is printed already.
            values.append((f"Request of {name!r}: ", step.get("request")))
        values += [(f"Result of {name!r}: ", step.get("result")), (f"Traceback of {name!r}:\n", step.get("traceback"))]
    values += [("Result: ", found.get("result")), ("Traceback:\n", found.get("traceback"))]
    for label, text in values:
        if text:
            print_line(label + text)


@runs.command()
@query_options
@_names_run
@click.option("--children", is_flag=True, help="Also cancel its child workflows, recursively.")
@click.option("--force", is_flag=True, help="End it immediately, in any status, and skip its compensation.")
def cancel(options: QueryOptions, id: str, wanted: str | None, children: bool, force: bool) -> None:
    """Cancel one run of a workflow. Its handler gets RunCancelled, and may still compensate.

    Exits with code 1 if the run is not found, or has ended.
    """
    done = "is ended by force" if force else "is cancelled"
    _act(options, id, wanted, "cancel run", done, {"children": children, "force": force})


@runs.command()
@query_options
@_names_run
@click.option("--from", "step", metavar="STEP", help="Repeat this step and all later ones, even those that succeeded.")
def retry(options: QueryOptions, id: str, wanted: str | None, step: str | None) -> None:
    """Resume a failed workflow run, and repeat the steps that made it fail.

    With --from it also accepts a run that is done or cancelled, if its handler has keep=.
    Exits with code 1 if the run is not found, or cannot be retried.
    """
    _act(options, id, wanted, "retry run", "is resumed", {"from": step})


def _answers(command: Callable[..., None]) -> Callable[..., None]:
    value = click.option("--value", metavar="JSON", help="What the workflow gets as the value of its decision.")
    return _names_run(click.argument("name", required=False)(value(command)))


@runs.command()
@query_options
@_answers
def approve(options: QueryOptions, id: str, wanted: str | None, name: str | None, value: str | None) -> None:
    """Grant a pending approval. NAME may be omitted if the run has only one.

    Exits with code 1 if the run is not found, or the approval is neither pending nor already answered in the same way.
    """
    _answer(options, id, wanted, "approve", name, value)


@runs.command()
@query_options
@_answers
def deny(options: QueryOptions, id: str, wanted: str | None, name: str | None, value: str | None) -> None:
    """Deny a pending approval. NAME may be omitted if the run has only one.

    Exits with code 1 if the run is not found, or the approval is neither pending nor already answered in the same way.
    """
    _answer(options, id, wanted, "deny", name, value)


def _answer(options: QueryOptions, id: str, wanted: str | None, what: str, name: str | None, value: str | None) -> None:
    try:
        parsed = None if value is None else json.loads(value)
    except (ValueError, RecursionError) as error:
        raise click.BadParameter(f"it is no JSON, in which a text has quotes: {error}", param_hint="--value") from None

    async def only_waiting() -> str:
        search = RunSearch(options.inquiry())
        found = await search.shown(await search.with_id(id, wanted))
        names = [approval["name"] for approval in found.get("approvals", ())]
        if len(names) != 1:
            raise RefusedError(f"name the approval, because {_title(found)} waits for {names or 'none'}")
        return str(names[0])

    name = run(only_waiting()) if name is None else name
    done = f"has its approval {name!r} {'granted' if what == 'approve' else 'denied'}"
    _act(options, id, wanted, what, done, {"name": name, "value": parsed})


def _act(options: QueryOptions, id: str, wanted: str | None, what: str, done: str, details: dict[str, Any]) -> None:
    async def ask() -> Row:
        search = RunSearch(options.inquiry())
        found = await search.with_id(id, wanted)
        answer = await search.ask_owner(found, what, by=operator(), **details)
        if details.get("force") and not answer.get("is_forced"):
            raise CallError(
                f"{_title(found)} is cancelled, but not by force: its node runs ringcast 0.4. Replace that node first",
                certainty=EXECUTED,
            )
        return found

    found = run(ask())
    if options.as_json:
        print_json({name: found[name] for name in ("class", "actor", "method", "id", "unique_id")})
    else:
        print_line(f"{_title(found)} {done}")


def _title(found: Row) -> str:
    return f"run {found['id']!r} of {found['actor']}.{found['method']}"


def _public(found: Row) -> Row:
    return {name: value for name, value in found.items() if name not in _INTERNAL}


def _times(step: Row, of: Row) -> tuple[str, str]:
    if step["began"] is None:
        return "", ""
    end = step["ended"] or (of["now"] if step["status"] in ("running", "waiting") else None)
    return f"{max(step['began'] - of['began'], 0):.3f} s", "" if end is None else f"{end - step['began']:.3f} s"


def print_runs(found: Answer) -> None:
    """Print the runs in what is stored of an actor, each with its steps, for `ringcast state`."""
    if (stored := found.get("runs")) is None:
        return
    part = f", the oldest {len(stored['first'])}" if len(stored["first"]) < stored["count"] else ""
    print_line(f"{counted(stored['count'], 'run')}{part}")
    for one in map(run_row, stored["first"]):
        print_line(f"  {run_text(one)}")
        for step in one["steps"]:
            print_line(f"    {step_text(step)}")
