"""The `ringcast` command group, and the inspection commands `status`, `members`, `actors` and `locate`.

Exit codes: 0 for success, 1 if the cluster is unhealthy or unreachable, 2 for a usage error. With ``--json`` a listing
is one JSON document on stdout. Errors go to stderr.

References:
    docs/cli.md: every option, and the format of the JSON documents.
"""

from __future__ import annotations

import asyncio
import sys
from datetime import datetime

import click

import ringcast

from ..node.control import KEY_KINDS
from ..reports.reports import MAX_LISTED
from .doctor import doctor
from .drain import dissolve, drain
from .environment import normalise_environment
from .inquiry import Answer, NoAnswerError
from .options import QueryOptions, print_json, query_options, run
from .secret import secret
from .tables import print_line, show
from .tasks import tasks
from .up import up

VIEW_PROPAGATION = 0.5
"""Seconds to let a new view reach all members before differing views are reported."""


@click.group(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.version_option(ringcast.__version__, prog_name="ringcast")
@click.pass_context
def cli(context: click.Context) -> None:
    """Run and manage clusters of ringcast, a distributed actor runtime for Python."""
    normalise_environment(context)


cli.add_command(up)
cli.add_command(secret)
cli.add_command(doctor)
cli.add_command(tasks)
cli.add_command(drain)
cli.add_command(dissolve)


@cli.command()
@query_options
def status(options: QueryOptions) -> None:
    """Check the health of the cluster.

    Shows whether each member responds and is ready, and whether all members agree on the membership. Exits with code 1
    if the cluster is unhealthy or unreachable.
    """

    async def ask() -> Answer:
        inquiry = options.inquiry()
        found = _status(await inquiry.everywhere("status"))
        if not found["agreed"]:
            await asyncio.sleep(VIEW_PROPAGATION)
            found = _status(await inquiry.everywhere("status"))
        return found

    found = run(ask())
    if options.as_json:
        print_json(found)
    else:
        _show_status(found)
    if not found["healthy"]:
        sys.exit(1)


def _status(replies: list[tuple[Answer, Answer | NoAnswerError]]) -> Answer:
    nodes: list[Answer] = []
    for member, answer in replies:
        entry: Answer = {"id": member["id"], "address": member["address"], "leaving": member["leaving"]}
        if isinstance(answer, NoAnswerError):
            entry |= {"answers": False, "reason": str(answer)}
        else:
            shown = {name: answer[name] for name in ("cluster", "pid", "ready", "view", "secret", "versions", "stats")}
            shown["waits_for"] = answer.get("waits_for") or None  # earlier releases omit this field
            entry |= {"answers": True, **shown, "members": len(answer["members"])}
        nodes.append(entry)
    answering = [entry for entry in nodes if entry["answers"]]
    agreed = len({(entry["view"]["lineage"], entry["view"]["number"]) for entry in answering}) <= 1
    return {
        "cluster": answering[0]["cluster"] if answering else None,
        "healthy": agreed and all(entry["answers"] and (entry["ready"] or entry["leaving"]) for entry in nodes),
        "agreed": agreed,
        "nodes": nodes,
    }


def _show_status(found: Answer) -> None:
    columns = ("node", "address", "answers", "view", "members", "actors", "calls", "links", "dead letters")
    rows: list[tuple[object, ...]] = []
    for entry in found["nodes"]:
        row: tuple[object, ...] = (entry["id"], entry["address"])
        if entry["answers"]:
            counts = (entry["stats"].get(name) for name in ("actors", "calls", "links_up", "dead_letters"))
            row += (_answers(entry), entry["view"]["number"], entry["members"], *counts)
        else:
            row += (False,)
        rows.append(row + (None,) * (len(columns) - len(row)))
    show(columns, rows)
    silent = [entry for entry in found["nodes"] if not entry["answers"]]
    views = sorted({f"{e['view']['lineage']}/{e['view']['number']}" for e in found["nodes"] if e["answers"]})
    for entry in silent:
        print_line(f"{entry['id']} ({entry['address']}): {entry['reason']}", bad=True)
    for entry in found["nodes"]:
        if entry["answers"] and entry["waits_for"]:
            print_line(f"{entry['id']} ({entry['address']}) waits for {entry['waits_for']}", bad=True)
    if not found["agreed"]:
        print_line(f"the members do not agree: they are in the views {', '.join(views)}", bad=True)
    elif views:
        count = len(found["nodes"])
        what = "1 member, in" if count == 1 else f"{count} members, agreed on"
        print_line(f"cluster {found['cluster']}: {what} view {views[0]}")


def _answers(entry: Answer) -> bool | str:
    return entry["ready"] or ("leaving" if entry["leaving"] else "not ready")


@cli.command()
@query_options
def members(options: QueryOptions) -> None:
    """List the members of the cluster.

    Shows the membership as one node sees it, most senior member first.
    """
    seen = run(options.inquiry().first())
    if options.as_json:
        by = {"id": seen["id"], "address": seen["address"]}
        print_json({"cluster": seen["cluster"], "seen_by": by} | {k: seen[k] for k in ("view", "members")})
        return
    show(
        ("node", "address", "since", "state", "labels", "classes"),
        (
            (
                member["id"],
                member["address"],
                datetime.fromtimestamp(member["started_ms"] / 1000).strftime("%Y-%m-%d %H:%M:%S"),
                "leaving" if member["leaving"] else "up",
                ", ".join(f"{name}={value}" for name, value in sorted(member["labels"].items())),
                ", ".join(member["hosts"]),
            )
            for member in seen["members"]
        ),
    )
    print_line(f"cluster {seen['cluster']}, view {seen['view']['number']}, as seen by {seen['id']}")


@cli.command()
@query_options
@click.option("--class", "wanted", metavar="CLASS", help="List only actors of this class (full or short name).")
@click.option(
    "--limit",
    type=click.IntRange(1, MAX_LISTED),
    default=1000,
    show_default=True,
    help="Maximum number of actors to list.",
)
def actors(options: QueryOptions, wanted: str | None, limit: int) -> None:
    """List the active actors on all members.

    Also lists actors that are waiting for a node to run on. Exits with code 1 if a member does not respond.
    """
    inquiry = options.inquiry()
    total, listed, silent = 0, list[Answer](), list[Answer]()
    for member, answer in run(inquiry.everywhere("actors", limit=limit, **{"class": wanted})):
        where = {"node": member["id"], "address": member["address"]}
        if isinstance(answer, NoAnswerError):
            silent.append(where | {"reason": str(answer)})
        else:
            total += answer["total"]
            nowhere = {"node": None, "address": None, "keeper": member["id"]}  # for an actor that has no node yet
            listed += [actor | (nowhere if actor.get("waits_for") else where) for actor in answer["actors"]]
    listed = sorted(listed, key=lambda actor: (actor["class"], actor["actor"]))[:limit]
    if options.as_json:
        print_json({"total": total, "actors": listed, "silent": silent})
    else:
        show(
            ("actor", "class", "node", "state", "mailbox", "running", "supervisor", "restarts", "failures"),
            (
                (
                    actor["actor"],
                    actor["class"],
                    actor["node"] or "-",
                    actor["state"],
                    actor["mailbox"],
                    ", ".join(f"{turn['method']} {turn['seconds']:.1f} s" for turn in actor["running"]),
                    actor.get("supervisor") or "",
                    actor.get("restarts", 0),
                    actor["failures"],
                )
                for actor in listed
            ),
        )
        print_line(f"{len(listed)} of {total} actors" if len(listed) < total else f"{total} actors")
        for entry in silent:
            print_line(f"{entry['node']} ({entry['address']}): {entry['reason']}", bad=True)
    if silent:
        sys.exit(1)


@cli.command()
@query_options
@click.argument("wanted", metavar="CLASS")
@click.argument("key")
@click.option("--int", "kind", flag_value="int", help="KEY is an integer. Put `--` before a negative KEY.")
@click.option("--bytes", "kind", flag_value="bytes", help="KEY is bytes, in hexadecimal.")
@click.option("--uuid", "kind", flag_value="uuid", help="KEY is a UUID.")
def locate(options: QueryOptions, wanted: str, key: str, kind: str | None) -> None:
    """Show which node owns an actor.

    Looks up the actor with the given CLASS and KEY on the hash ring, and shows whether it is active on that node. KEY
    is a string unless --int, --bytes or --uuid is given.
    """
    kind = kind or "str"
    try:
        KEY_KINDS[kind](key)
    except ValueError as error:
        raise click.UsageError(f"KEY {key!r} cannot be read as {kind}: {error}") from None
    place = run(options.inquiry().locate(wanted, kind, key))
    if options.as_json:
        print_json({"node" if name == "id" else name: value for name, value in place.items()})
    else:
        state = {True: "active", False: "not active", None: "the node does not answer"}[place["active"]]
        print_line(f"{place['actor']}: node {place['id']} ({place['address']}), {state}", bad=place["active"] is None)
    if place["active"] is None:
        sys.exit(1)
