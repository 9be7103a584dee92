"""`ringcast why`: where an actor is, why there, and what it waits for."""

import sys

import click

from ..reports.why import explain
from .options import ACTOR, QueryOptions, print_json, query_options, run
from .tables import print_sentence, show_labelled


@click.command()
@query_options
@ACTOR
def why(options: QueryOptions, name: str) -> None:
    """Explain where an actor is and what it waits for.

    ACTOR is a class and a key, such as `Cart c-7`, or a name as other commands print it, such as "shop:Cart['c-7']" or
    "shop:Mailer(/office/mailer)". Follows the calls that the actor waits for across nodes, and activates nothing.

    Exits with code 1 if the actor does not exist or has no node, or if a node on the way does not respond.
    """
    found = run(explain(options.inquiry(), name))
    is_bad = bool(found["silent"]) or found["state"] in ("unknown", "absent", "nowhere")
    if options.as_json:
        print_json(found)
    else:
        print_sentence(found["headline"], "red" if is_bad else "bold")
        show_labelled(found["lines"])
    if is_bad:
        sys.exit(1)
