"""The host name of a member's machine, which is shown to people beside the node's id. No I/O.

It is a listed feature, so that it takes none of a record's entries from the labels. Nothing may depend on it: two
machines can have one name, and a member can announce any text. So a name is cleaned both where it is announced and
where it is read.
"""

import re

from .features import HOST_NAME, listed_value
from .member import Member

HOST_NAME_MAX = 64
"""The most characters of a host name. A longer one is cut."""

_NOT_IN_A_NAME = re.compile(r"[^\w.-]")


def clean_host(name: str) -> str:
    """Return a host name with only letters, digits, dots, hyphens and underscores."""
    return _NOT_IN_A_NAME.sub("_", name[:HOST_NAME_MAX])


def host_feature(name: str) -> str:
    """Return the listed feature that announces a host name."""
    return f"{HOST_NAME}={clean_host(name)}"


def host_of(member: Member | None) -> str:
    """Return a member's host name. It is empty for None, and if the member announces none."""
    if member is None:
        return ""
    return clean_host(listed_value(member.features, HOST_NAME) or "")


def with_host(node_id: str, host: str | None) -> str:
    """Return how messages name a node: ``3fa9c1 on gpu-1``, or only its id if the host is unknown."""
    return f"{node_id} on {clean_host(host)}" if host else node_id
