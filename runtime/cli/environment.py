"""The environment of one command, read once, before any option is.

The command line's options take their defaults from variables, and nobody but `variable` is to say what those mean. So
they are put into the environment as it reads them; what is empty is taken out, and the secret, too.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import cast

import click

from ringcast.errors import ConfigError

from ...security.secret import take_secret
from ...security.variables import variable
from ..logs.setup import set_up_logs

__all__ = ["as_found", "settle"]

_FOUND = "ringcast.environment"


def settle(context: click.Context) -> None:
    """Put the variables into order; `as_found` knows how they were.

    Raises:
        UsageError: If there is a secret to warn about, and ``RINGCAST_LOG`` is no level.
    """
    context.meta[_FOUND] = dict(os.environ)
    if "RINGCAST_SECRET" in os.environ:
        try:
            set_up_logs()  # the warning goes where logs go
        except ConfigError as error:
            raise click.UsageError(str(error)) from None
        finally:
            take_secret()
    for name in [name for name in os.environ if name.startswith("RINGCAST_")]:
        value = variable(name)
        if value is None:
            del os.environ[name]
        elif value != os.environ[name]:
            os.environ[name] = value


def as_found() -> Mapping[str, str]:
    """Return the environment as the command has found it, with the secret, if one stood there."""
    context = click.get_current_context(silent=True)
    found = None if context is None else context.meta.get(_FOUND)
    return os.environ if found is None else cast("Mapping[str, str]", found)
