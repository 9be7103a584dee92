"""`ringcast stop`: stops one actor."""

import sys
from time import monotonic

import click

from ...actors.ref import is_spawned
from ..reports.names import parse_actor
from ..reports.why import Why, explain
from .inquiry import Answer, Inquiry
from .long_requests import request_to_end
from .options import QueryOptions, Seconds, print_json, query_options, raised_as, run
from .tables import print_line


@click.command()
@query_options
@click.argument("words", metavar="ACTOR", nargs=-1, required=True)
@click.option("--force", is_flag=True, help="Cancel running turns immediately.")
@click.option("--wait", type=Seconds(min=0), default=60.0, show_default=True, help="Seconds to wait for the stop.")
def stop(options: QueryOptions, words: tuple[str, ...], force: bool, wait: float) -> None:
    """Stop a spawned actor permanently.

    Specify ACTOR as for `ringcast why`: `Model model`, or "Mailer(/office/mailer)". Its children stop too, its waiting
    messages become dead letters, and its device becomes free. A keyed actor is only deactivated: its next message
    starts it again.

    Exits with code 1 if the actor does not exist, or does not stop in time. An inactive keyed actor is not affected.
    """
    name = " ".join(words)
    with raised_as(click.UsageError, ValueError):
        parse_actor(name)
    found, sentence = run(_stop(options.inquiry(), name, force, monotonic() + wait))
    is_bad = not found["stopped"] and found["state"] != "inactive"
    if options.as_json:
        print_json(found)
    else:
        print_line(sentence, bad=is_bad)
    if is_bad:
        sys.exit(1)


async def _stop(inquiry: Inquiry, name: str, is_forced: bool, end: float) -> tuple[Answer, str]:
    """Return the command's document, and the sentence that says the same."""
    found = await explain(inquiry, name)
    actor = found["actor"]
    _, (key, *_) = parse_actor(actor)
    is_keyed = not is_spawned(key)
    result: Answer = {"actor": actor, "node": found["node"], "stopped": False, "state": found["state"]}
    # A spawned actor that waits for a node does exist.
    if found["state"] in ("unknown", "absent", "inactive") or (is_keyed and found["state"] == "nowhere"):
        return result, found["headline"]

    answer = await _request_stop(inquiry, found, is_forced, end)
    if answer.get("is_pending"):
        advice = "`ringcast why` shows what it waits for, and --force cancels a running turn"
        return result | {"state": "stopping"}, f"{actor} has not ended yet, and its stop continues; {advice}"
    if is_keyed:
        return result | {"stopped": True, "state": "inactive"}, f"{actor} has stopped; its next message starts it again"
    return result | {"stopped": True, "state": "absent"}, f"{actor} has stopped"


async def _request_stop(inquiry: Inquiry, found: Why, is_forced: bool, end: float) -> Answer:
    """Ask the actor's node, or any member if it has none."""
    members = await inquiry.roster()
    member = next((one for one in members if one["id"] == found["node"]), members[0])
    return await request_to_end(inquiry, member, "stop", {"actor": found["actor"], "force": is_forced}, until=end)
