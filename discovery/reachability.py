"""The feature by which a member says that it checks its network paths, and what it has found. No I/O.

A call goes from the caller's node straight to the key's owner. So every member must be able to connect to every member
that hosts actors, at the address which that member advertises. Three state machines keep this true:

* `agreement/entry_check.py`: a node checks its paths before it is admitted.
* `agreement/path_watch.py`: a member notices that it cannot connect to a host, and tells the voters.
* `agreement/broken_paths.py`: a voter removes one end of a path that stays broken.

Releases up to 0.4 know none of the messages, so these rules admit and remove nobody in a view with such a member.

References:
    docs/internals/agreement.md, "Broken paths".
"""

from __future__ import annotations

import enum
from dataclasses import replace

from .member import Member, View, once_per_view

__all__ = ["PATHS", "Paths", "checks_paths", "hosts_actors", "is_unreached", "with_paths", "without_keys"]

PATHS = "paths"
"""The name of the feature. Members that have it also take `RenewByDigest`."""


class Paths(enum.StrEnum):
    """The values of the feature `PATHS`."""

    CHECKED = ""
    """Nothing speaks against giving keys to the member."""
    UNCHECKED = "unchecked"
    """The applicant does not want to be admitted yet."""
    UNREACHED = "unreached"
    """Some member has not reached this one, which therefore hosts nothing."""


@once_per_view
def checks_paths(view: View) -> bool:
    """Return whether all members of a view have the feature `PATHS`."""
    return all(PATHS in member.features for member in view.members)


def hosts_actors(member: Member) -> bool:
    """Return whether a member offers to host actors, so that the others must be able to connect to it."""
    return bool(member.hosts) or member.hosts_by_value


def is_unreached(member: Member) -> bool:
    """Return whether a member hosts nothing because another has not reached it."""
    return member.features.get(PATHS) == Paths.UNREACHED


def with_paths(member: Member, paths: Paths) -> Member:
    """Return a copy of a member's record with this value of the feature."""
    return replace(member, features={**member.features, PATHS: paths.value})


def without_keys(member: Member) -> Member:
    """Return the record with which a node takes part while another member has not reached it."""
    return replace(with_paths(member, Paths.UNREACHED), hosts=frozenset(), hosts_by_value=False)
