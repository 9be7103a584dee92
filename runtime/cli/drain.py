"""`ringcast drain` and `ringcast dissolve`: commands that change a running node's membership."""

import asyncio
import sys
from time import monotonic

import click

from ringcast.security.audit import operator

from .inquiry import Answer, Inquiry, NoAnswerError
from .options import QueryOptions, print_json, query_options, run, wait_option
from .tables import print_line

POLL = 0.1
"""Seconds between checks whether the node has left."""


@click.command()
@query_options
@click.argument("wanted", metavar="NODE")
@wait_option("Seconds to wait for the node to leave; 0 returns immediately.")
def drain(options: QueryOptions, wanted: str, wait: float) -> None:
    """Make a node hand over its actors and leave the cluster.

    NODE is a node id, a unique prefix of an id, or an address.

    A `ringcast up` process exits when its node has left. With --workers, the supervisor starts a replacement.
    """

    async def tell() -> Answer:
        inquiry = options.inquiry()
        member = await inquiry.member(wanted)
        await inquiry.ask(member["address"], "leave", node=member["id"], by=operator())
        return member | {"gone": await _gone(inquiry, member, wait)}

    found = run(tell())
    if options.as_json:
        print_json({"node": found["id"], "address": found["address"], "gone": found["gone"]})
    else:
        state = "has left" if found["gone"] else "is leaving; `ringcast members` shows when it has left"
        print_line(f"node {found['id']} ({found['address']}) {state}", bad=bool(wait) and not found["gone"])
    if wait and not found["gone"]:
        sys.exit(1)


async def _gone(inquiry: Inquiry, member: Answer, wait: float) -> bool:
    end = monotonic() + wait
    while monotonic() < end:
        try:
            status = await inquiry.ask(member["address"], "status")
        except NoAnswerError:
            return True
        if status["id"] != member["id"]:
            return True
        await asyncio.sleep(POLL)
    return False


@click.command()
@query_options
@click.argument("wanted", metavar="NODE")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
def dissolve(options: QueryOptions, wanted: str, yes: bool) -> None:
    """Force a node to abandon a lost quorum (unsafe).

    Use this only when so many members were lost at once that a majority can never respond again. The node discards its
    membership view, then forms or joins a new cluster with the same name. If the missing members are still running,
    both sides serve calls until they reconnect (split brain).

    This is not needed when the store is the arbiter (split_brain="store"), because a node then takes over
    automatically.

    NODE is a node id, a unique prefix of an id, or an address.
    """
    inquiry = options.inquiry()
    member = run(inquiry.member(wanted))
    if not yes:
        click.confirm(
            f"Node {member['id']} ({member['address']}) will forget its view and act without the missing members. "
            f"Are they certainly gone?",
            abort=True,
            err=True,
        )
    run(inquiry.ask(member["address"], "dissolve", node=member["id"], by=operator()))
    if options.as_json:
        print_json({"node": member["id"], "address": member["address"]})
    else:
        print_line(f"node {member['id']} ({member['address']}) starts over; `ringcast status` shows the result")
