"""The variables of the environment that ringcast reads, as people and platforms write them.

A variable that is set and empty means the same as none: a compose file has ``RINGCAST_STORE: ${STORE}``, or a chart a
value that is not filled in. Quotes around a value are taken away, for ``docker run --env-file`` leaves them there, and
so is the ``\\r`` of a file with Windows line ends.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from .text_files import unquoted

__all__ = ["variable"]


def variable(name: str, environment: Mapping[str, str] = os.environ) -> str | None:
    """Return the value of a variable; None if it is not set, or there is nothing in it."""
    value = environment.get(name, "")
    if name == "RINGCAST_CLUSTER" and value.strip("\r\n \t\"'"):
        # Nodes compare the name letter by letter: those of earlier releases take it as it is written.
        return value.strip("\r\n")
    return unquoted(value) or None
