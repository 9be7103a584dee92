"""`ringcast state`: shows and deletes the stored state of a durable actor, through the node that owns it."""

from __future__ import annotations

import json
import sys
import time

import click

from ...security.audit import operator
from ..logs.printable import on_one_line
from .inquiry import Answer, ask
from .keyed_actor import actor_arguments, checked_kind
from .options import QueryOptions, print_json, query_options, run
from .tables import print_line


@click.group()
def state() -> None:
    """Show or delete the stored state of a durable actor."""


@state.command()
@query_options
@actor_arguments
def show(options: QueryOptions, wanted: str, key: str, kind: str | None) -> None:
    """Print an actor's saved state and reminders, without activating it.

    Exits with code 1 if nothing is stored.
    """
    found = _ask_owner(options, "state", wanted, key, kind)
    found |= json.loads(found.pop("content", "{}"))
    if options.as_json:
        print_json(found)
    elif not found["stored"]:
        print_line(f"{found['actor']} has no stored state", bad=True)
    else:
        print_line(f"{found['actor']}: schema {found['schema']}, {found['bytes']} bytes")
        click.echo("\n".join(map(on_one_line, json.dumps(found["state"], indent=2, ensure_ascii=False).split("\n"))))
        for reminder in found["reminders"]:
            due = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(reminder["due"]))
            print_line(f"reminder {reminder['name']!r} calls {reminder['method']} at {due}")
    if not found["stored"]:
        sys.exit(1)


@state.command()
@query_options
@actor_arguments
@click.option("--yes", is_flag=True, help="Do not ask for confirmation on a terminal.")
def delete(options: QueryOptions, wanted: str, key: str, kind: str | None, yes: bool) -> None:
    """Stop an actor, and delete its state and reminders.

    Its next message finds the initial state. Exits with code 1 if nothing was stored.
    """
    if not yes and sys.stdin.isatty():
        click.confirm(f"Delete the state of {wanted} {key!r}? This cannot be undone.", abort=True, err=True)
    found = _ask_owner(options, "delete state", wanted, key, kind)
    if options.as_json:
        print_json(found)
    else:
        print_line(f"{found['actor']}{': state deleted' if found['deleted'] else ' has no stored state'}")
    if not found["deleted"]:
        sys.exit(1)


def _ask_owner(options: QueryOptions, what: str, wanted: str, key: str, kind: str | None) -> Answer:
    kind = checked_kind(kind, key)
    place = run(options.inquiry().locate(wanted, kind, key))
    request = {"what": what, "class": place["class"], "kind": kind, "key": key, "by": operator()}
    answer = run(ask(options.trust(), place["address"], options.timeout, request, place["id"]))
    return {"actor": place["actor"], "class": place["class"], "node": place["id"]} | answer
