"""The ``CLASS KEY`` arguments of commands that name one keyed actor."""

from collections.abc import Callable
from typing import Any

import click

from ..node.actor_requests import KEY_KINDS


def actor_arguments(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the parameters `wanted`, `key` and `kind` to a command."""
    for parameter in (
        click.option("--uuid", "kind", flag_value="uuid", help="KEY is a UUID."),
        click.option("--bytes", "kind", flag_value="bytes", help="KEY is bytes, in hexadecimal."),
        click.option("--int", "kind", flag_value="int", help="KEY is an integer. Put `--` before a negative KEY."),
        click.option("--tuple", "kind", flag_value="tuple", help='KEY is a tuple, as a JSON array: ["eu", 7].'),
        click.argument("key"),
        click.argument("wanted", metavar="CLASS"),
    ):
        command = parameter(command)
    return command


def checked_kind(kind: str | None, key: str) -> str:
    """Return the key's kind, or raise `UsageError` if the key cannot be read as that."""
    kind = kind or "str"
    try:
        KEY_KINDS[kind](key)
    except ValueError as error:
        raise click.UsageError(f"KEY {key!r} cannot be read as {kind}: {error}") from None
    return kind
