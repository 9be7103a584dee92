"""`ringcast restart` and `ringcast stop`: stop one actor, and either start it again or not."""

import sys
from time import monotonic

import click

from ringcast.security.audit import operator

from ...actors.ref import is_spawned
from ..reports.names import parse_actor
from ..reports.why import Why, explain
from .inquiry import Answer, Inquiry
from .long_requests import request_to_end
from .options import ACTOR, QueryOptions, print_json, query_options, run, wait_option
from .tables import print_line

_ADVICE = "`ringcast why` shows what it waits for, and --force cancels a running turn"


@click.command()
@query_options
@ACTOR
@click.option("--force", is_flag=True, help="Cancel running turns immediately, instead of after drain_timeout.")
@wait_option("Seconds to wait for the restart.")
def restart(options: QueryOptions, name: str, force: bool, wait: float) -> None:
    """Stop an actor and start it again.

    Specify ACTOR as for `ringcast why`: `Cart c-7`, or "Mailer(/office/mailer)". The actor loses its in-memory state,
    but keeps its stored state and its queued messages. An actor that is in backoff after a failure starts immediately.

    Exits with code 1 if the actor does not exist, or does not restart in time. An inactive keyed actor is not affected.
    """
    found, sentence = run(_restart(options.inquiry(), name, force, monotonic() + wait))
    _conclude(options, found, sentence, is_done=found["restarted"])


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
        return result | {"state": "restarting"}, f"{actor} is not up yet, and its restart continues; {_ADVICE}"
    if (failure := answer["failure"]) is not None:
        return result | {"state": "failing", "failure": failure}, f"{actor} has not come up on node {node}: {failure}"
    return result | {"restarted": True, "state": "active"}, f"{actor} has restarted on node {node} ({address})"


@click.command()
@query_options
@ACTOR
@click.option("--force", is_flag=True, help="Cancel running turns immediately.")
@wait_option("Seconds to wait for the stop.")
def stop(options: QueryOptions, name: str, force: bool, wait: float) -> None:
    """Stop a spawned actor permanently.

    Specify ACTOR as for `ringcast why`: `Model model`, or "Mailer(/office/mailer)". Its children stop too, its waiting
    messages become dead letters, and its device becomes free. A keyed actor is only deactivated: its next message
    starts it again.

    Exits with code 1 if the actor does not exist, or does not stop in time. An inactive keyed actor is not affected.
    """
    found, sentence = run(_stop(options.inquiry(), name, force, monotonic() + wait))
    _conclude(options, found, sentence, is_done=found["stopped"])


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
        return result | {"state": "stopping"}, f"{actor} has not ended yet, and its stop continues; {_ADVICE}"
    if is_keyed:
        return result | {"stopped": True, "state": "inactive"}, f"{actor} has stopped; its next message starts it again"
    return result | {"stopped": True, "state": "absent"}, f"{actor} has stopped"


async def _request_stop(inquiry: Inquiry, found: Why, is_forced: bool, end: float) -> Answer:
    """Ask the actor's node, or any member if it has none."""
    members = await inquiry.roster()
    member = next((one for one in members if one["id"] == found["node"]), members[0])
    return await request_to_end(inquiry, member, "stop", {"actor": found["actor"], "force": is_forced}, until=end)


def _conclude(options: QueryOptions, found: Answer, sentence: str, *, is_done: bool) -> None:
    """Print the result. Exit with code 1 if it is not done, unless the actor was inactive anyway."""
    is_bad = not is_done and found["state"] != "inactive"
    if options.as_json:
        print_json(found)
    else:
        print_line(sentence, bad=is_bad)
    if is_bad:
        sys.exit(1)
