"""Lists the commands and the routes, from the product itself. So a new one cannot escape the large application."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, cast
from unittest import mock

import click

from ringcast.runtime.cli.commands import cli
from ringcast.runtime.http.operations import operations_app


def commands(group: click.Group = cli) -> Iterator[str]:
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from (f"{name} {inner}" for inner in commands(command))
        else:
            yield name


def routes() -> list[str]:
    """Return the paths that a node serves. They include those of `ringcast dashboard`."""
    app = operations_app(mock.Mock(), mock.Mock())
    return [cast("Any", route).path for route in app.routes]
