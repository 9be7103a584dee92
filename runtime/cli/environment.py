"""Normalises the ``RINGCAST_*`` variables before a command's options are parsed.

Click reads option defaults directly from the environment, but must see the same values as `variable` returns. So those
values are written back. Empty variables and ``RINGCAST_SECRET`` are removed.
"""

import os
from collections.abc import Mapping
from typing import cast

import click

from ringcast._typed_text import unquoted
from ringcast.errors import ConfigError
from ringcast.security.secret import take_secret

from ..logs.setup import set_up_logs

_ORIGINAL = "ringcast.environment"


def normalise_environment(context: click.Context) -> None:
    """Normalise the variables, and save the originals for `original_environment`.

    Raises:
        UsageError: If ``RINGCAST_SECRET`` is set and ``RINGCAST_LOG`` is not a log level.
    """
    context.meta[_ORIGINAL] = dict(os.environ)
    if "RINGCAST_SECRET" in os.environ:
        try:
            set_up_logs()  # `take_secret` logs a warning
        except ConfigError as error:
            raise click.UsageError(str(error)) from None
        finally:
            take_secret()
    for name in [name for name in os.environ if name.startswith("RINGCAST_")]:
        value = unquoted(os.environ[name])
        if not value:
            del os.environ[name]
        elif name != "RINGCAST_CLUSTER":  # `cluster_option` refuses its quotes
            os.environ[name] = value


def original_environment() -> Mapping[str, str]:
    """Return the environment as it was before normalisation, including ``RINGCAST_SECRET``."""
    context = click.get_current_context(silent=True)
    found = None if context is None else context.meta.get(_ORIGINAL)
    return os.environ if found is None else cast("Mapping[str, str]", found)
