"""`ringcast restart`: stops one actor and starts it again."""

import sys
from time import monotonic

import click

from ringcast.security.audit import operator

from ..reports.names import parse_actor
from ..reports.why import explain
from .inquiry import Answer, Inquiry
from .options import QueryOptions, Seconds, print_json, query_options, raised_as, run
from .tables import print_line


@click.command()
@query_options
@click.argument("words", metavar="ACTOR", nargs=-1, required=True)
@click.option("--force", is_flag=True, help="Cancel running turns immediately, instead of after drain_timeout.")
@click.option("--wait", type=Seconds(min=0), default=60.0, show_default=True, help="Seconds to wait for the restart.")
def restart(options: QueryOptions, words: tuple[str, ...], force: bool, wait: float) -> None:
    """Stop an actor and start it again.

    Specify ACTOR as for `ringcast why`: `Cart c-7`, or "Mailer(/office/mailer)". The actor loses its in-memory state,
    but keeps its stored state and its queued messages. An actor that is in backoff after a failure starts immediately.

    Exits with code 1 if the actor does not exist, or does not restart in time. An inactive keyed actor is not affected.
    """
    name = " ".join(words)
    with raised_as(click.UsageError, ValueError):
        parse_actor(name)
    found, sentence = run(_restart(options.inquiry(), name, force, monotonic() + wait))
    is_bad = not found["restarted"] and found["state"] != "inactive"
    if options.as_json:
        print_json(found)
    else:
        print_line(sentence, bad=is_bad)
    if is_bad:
        sys.exit(1)


async def _restart(inquiry: Inquiry, name: str, is_forced: bool, end: float) -> tuple[Answer, str]:
    """Return the command's document, and the sentence that says the same."""
    found = await explain(inquiry, name)
    actor = found["actor"]
    address = found["address"]
    node = found["node"]
    result: Answer = {"actor": actor, "node": node, "restarted": False, "state": found["state"], "failure": None}
    if address is None or found["state"] in ("unknown", "absent", "nowhere", "inactive"):
        return result, found["headline"]
    answer = await inquiry.ask(address, "restart", actor=actor, force=is_forced, by=operator())
    while not answer["done"] and monotonic() < end:
        answer = await inquiry.ask(address, "restart outcome", actor=actor)
    if not answer["done"]:
        advice = "`ringcast why` shows what it waits for, and --force cancels a running turn"
        return result | {"state": "restarting"}, f"{actor} is not up yet, and its restart continues; {advice}"
    if (failure := answer["failure"]) is not None:
        return result | {"state": "failing", "failure": failure}, f"{actor} has not come up on node {node}: {failure}"
    return result | {"restarted": True, "state": "active"}, f"{actor} has restarted on node {node} ({address})"
