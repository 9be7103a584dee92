"""The warnings of a starting node about settings that are valid, but probably not what was meant."""

from __future__ import annotations

import difflib
import os
import re
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

from ringcast.security.secret import REMOVED_BY_PARENT, was_removed_by_parent
from ringcast.security.variables import KNOWN, variable

from ...actors.naming import main_module_name

if TYPE_CHECKING:
    from .options import Options

_PREFIX = "RINGCAST_"

_SERVICE_LINK = re.compile(r"_SERVICE_(HOST|PORT)|_PORT_\d+_")
"""Kubernetes sets such variables for each Service, whose name may begin with ``ringcast``."""


def start_warnings(options: Options) -> Iterator[str]:
    """Yield the text of each warning."""
    if options.lacks_listen:
        yield (
            "this node has a secret but no listen, so it meets only nodes of this machine: for several machines "
            "give listen='0.0.0.0:7400' (RINGCAST_LISTEN), and for one, listen='127.0.0.1:0' ends this warning"
        )
    if not options.trust.is_named and was_removed_by_parent():
        yield f"this node uses the user's local secret instead of the cluster's: {REMOVED_BY_PARENT}"
    for module in options.hosts or ():
        if module not in sys.modules and module != main_module_name():
            yield (
                f"{module!r} is in hosts, but is not imported, so this node runs none of its actors or jobs: "
                "hosts= and RINGCAST_HOSTS only select among imported modules. Import it before the node starts"
            )
    for name in sorted(os.environ):
        if name.startswith(_PREFIX) and name not in KNOWN and variable(name) and not _is_service_link(name):
            yield f"{name} is not a ringcast variable, and is ignored: {_advice(name)}"


def _is_service_link(name: str) -> bool:
    is_port_of_service = f"{name.removesuffix('_PORT')}_SERVICE_HOST" in os.environ
    return is_port_of_service or _SERVICE_LINK.search(name) is not None


def _advice(name: str) -> str:
    # With their common prefix, all names would be similar.
    endings = [known.removeprefix(_PREFIX) for known in KNOWN]
    similar = difflib.get_close_matches(name.removeprefix(_PREFIX).upper(), endings, 1)
    return f"did you mean {_PREFIX}{similar[0]}?" if similar else "`ringcast doctor` lists the known ones"
