"""`ringcast queue`: lists a cluster's queues, and shows, retries and deletes their items."""

import json
import sys
from collections.abc import Callable, Iterator
from typing import Any

import click

from ringcast.security.audit import operator

from ...actors.shared import checked_name
from ..reports.wording import counted
from .inquiry import Answer, answered, unanswered
from .options import QueryOptions, print_json, query_options, raised_as, run
from .tables import print_line, print_unanswered, show

IDS_AT_ONCE = 256
"""The ids in one request."""

CELL_MAX = 200
"""Characters of an item or an error that a table shows."""


@click.group()
def queue() -> None:
    """List queues, and show, retry or delete their items."""


def _checked_name(context: click.Context, option: click.Parameter, name: str) -> str:
    with raised_as(click.BadParameter, ValueError):
        return checked_name("queue", name)


def _one_queue[F: Callable[..., Any]](command: F) -> F:
    memory = click.option("--memory", is_flag=True, help="Use the queue that was opened with durable=False.")
    return click.argument("name", callback=_checked_name)(memory(command))


def _some_items[F: Callable[..., Any]](command: F) -> F:
    every = click.option("--all", "every", is_flag=True, help="Select all failed items in the queue.")
    return click.argument("ids", nargs=-1, metavar="[ID]...")(every(command))


_YES = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")


class _Queue:
    """Sends the requests about one queue to one node, which passes them on to the queue's owner."""

    def __init__(self, options: QueryOptions, name: str, *, in_memory: bool) -> None:
        self.name = name
        self._inquiry = options.inquiry()
        self._address = run(self._inquiry.first())["address"]
        self._details = {"queue": name, "durable": not in_memory, "by": operator()}

    def ask(self, what: str, **details: object) -> Answer:
        return run(self._inquiry.ask(self._address, what, **self._details, **details))

    def failed(self) -> Iterator[Answer]:
        after = ""
        while after is not None:
            page = self.ask("failed items", after=after)
            yield from page["items"]
            after = page["after"]


@queue.command("list")
@query_options
def list_queues(options: QueryOptions) -> None:
    """List the queues that hold items or are in use.

    Exits with code 1 if a node does not respond, because the list then omits its queues.
    """
    replies = run(options.inquiry().everywhere("queues"))
    rows = [row | {"node": member["id"]} for member, answer in answered(replies) for row in answer["queues"]]
    rows.sort(key=lambda row: (row["name"], not row["durable"]))
    silent = unanswered(replies)
    if options.as_json:
        print_json({"queues": rows, "silent": silent})
    else:
        columns = "waiting", "taken", "failed", "node"
        cells = ((row["name"], "store" if row["durable"] else "memory", *map(row.get, columns)) for row in rows)
        if rows:
            show(("queue", "kept in", *columns), cells, optional=["node"])
        else:
            print_line("no queue holds items or is in use")
        print_unanswered(silent)
    if silent:
        sys.exit(1)


@queue.command()
@query_options
@_one_queue
@click.option(
    "--limit", type=click.IntRange(min=1), default=100, show_default=True, help="Maximum number of items to show."
)
def failed(options: QueryOptions, name: str, memory: bool, limit: int) -> None:
    """List dead-lettered items, oldest first.

    These are the items that failed on their last attempt, which logs describe as "put aside".
    """
    items: list[Answer] = []
    has_more = False
    for item in _Queue(options, name, in_memory=memory).failed():
        if has_more := len(items) == limit:
            break
        items.append(item | {"item": json.loads(item["item"])})
    if options.as_json:
        print_json({"queue": name, "items": items, "more": has_more})
    elif not items:
        print_line(f"queue {name!r} has no failed items")
    else:
        texts = ((one["id"], one["tries"], one["error"], json.dumps(one["item"], ensure_ascii=False)) for one in items)
        show(("id", "tries", "error", "item"), ((id, tries, _cut(why), _cut(item)) for id, tries, why, item in texts))
        if has_more:
            print_line("there are more: raise --limit")


@queue.command()
@query_options
@_one_queue
@_some_items
def retry(options: QueryOptions, name: str, memory: bool, ids: tuple[str, ...], every: bool) -> None:
    """Requeue failed items, and reset their attempts.

    Exits with code 1 if an ID does not match a failed item.
    """
    _check_choice(ids, every)
    target = _Queue(options, name, in_memory=memory)
    _apply_to_failed(options, target, "retry items", "retried", _chosen(target, ids))


@queue.command()
@query_options
@_one_queue
@_some_items
@_YES
def drop(options: QueryOptions, name: str, memory: bool, ids: tuple[str, ...], every: bool, yes: bool) -> None:
    """Delete failed items.

    Exits with code 1 if an ID does not match a failed item.
    """
    _check_choice(ids, every)
    target = _Queue(options, name, in_memory=memory)
    if (chosen := _chosen(target, ids)) and not yes:
        _confirm(f"Delete {counted(len(chosen), 'failed item')} of queue {name!r}?")
    _apply_to_failed(options, target, "drop items", "dropped", chosen)


@queue.command()
@query_options
@_one_queue
@_YES
def clear(options: QueryOptions, name: str, memory: bool, yes: bool) -> None:
    """Delete all waiting items, including delayed ones.

    Items that are in progress or have failed are kept.
    """
    target = _Queue(options, name, in_memory=memory)
    if not yes:
        _confirm(f"Delete all waiting items of queue {name!r}?")
    page = target.ask("clear queue", start=None)
    count = page["count"]
    while page["start"] is not None:
        page = target.ask("clear queue", start=page["start"])
        count += page["count"]
    if options.as_json:
        print_json({"queue": name, "deleted": count})
    else:
        print_line(f"queue {name!r}: {counted(count, 'waiting item')} deleted")


def _cut(text: str) -> str:
    return text if len(text) <= CELL_MAX else f"{text[: CELL_MAX - 1]}…"


def _confirm(question: str) -> None:
    if not sys.stdin.isatty():
        raise click.UsageError("this deletes items, and there is no terminal to confirm that on: add --yes")
    click.confirm(f"{question} This cannot be undone.", abort=True, err=True)


def _check_choice(ids: tuple[str, ...], every: bool) -> None:
    if bool(ids) == every:
        raise click.UsageError("give either the ids that `ringcast queue failed` shows, or --all")
    if wrong := [id for id in ids if not (id.isascii() and id.isalnum() and len(id) <= 100)]:
        raise click.UsageError(f"{wrong[0]!r:.100} is not an id that `ringcast queue failed` shows")


def _chosen(target: _Queue, ids: tuple[str, ...]) -> list[str]:
    """Return the given ids, or else all. They are read first, so that an item which fails again is retried once."""
    return list(dict.fromkeys(ids or (item["id"] for item in target.failed())))


def _apply_to_failed(options: QueryOptions, target: _Queue, what: str, done: str, ids: list[str]) -> None:
    found: set[str] = set()
    seen = 0
    while seen < len(ids):
        page = target.ask(what, ids=ids[seen : seen + IDS_AT_ONCE])
        found.update(page["found"])
        seen += page["seen"]
    missing = [id for id in ids if id not in found]
    if options.as_json:
        print_json({"queue": target.name, done: len(found), "not_found": missing})
    else:
        print_line(f"queue {target.name!r}: {counted(len(found), 'failed item')} {done}")
        for id in missing:
            print_line(f"{id} is not among the failed items", bad=True)
    if missing:
        sys.exit(1)
