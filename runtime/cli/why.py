"""`ringcast why`: where an actor is, why there, and what it waits for."""

import sys

import click

from ..reports.names import parse_actor
from ..reports.why import explain
from .options import QueryOptions, print_json, query_options, raised_as, run
from .tables import print_sentence, show_labelled


@click.command()
@query_options
@click.argument("words", metavar="ACTOR", nargs=-1, required=True)
def why(options: QueryOptions, words: tuple[str, ...]) -> None:
    """Explain where an actor is and what it waits for.

    ACTOR is a class and a key, such as `Cart c-7`, or a name as other commands print it, such as "shop:Cart['c-7']" or
    "shop:Mailer(/office/mailer)". Follows the calls that the actor waits for across nodes, and activates nothing.

    Exits with code 1 if the actor does not exist or has no node, or if a node on the way does not respond.
    """
    name = " ".join(words)
    with raised_as(click.UsageError, ValueError):
        parse_actor(name)
    found = run(explain(options.inquiry(), name))
    is_bad = bool(found["silent"]) or found["state"] in ("unknown", "absent", "nowhere")
    if options.as_json:
        print_json(found)
    else:
        print_sentence(found["headline"], "red" if is_bad else "bold")
        show_labelled(found["lines"])
    if is_bad:
        sys.exit(1)
