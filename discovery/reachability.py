"""The feature by which a member says what it has found out about its network paths. No I/O.

A call goes from the caller's node straight to the key's owner. So every member needs a connection with every member
that hosts actors. Usually the caller dials the address which the host advertises. If only the other direction works,
as behind NAT, the host dials and keeps the connection open. Three state machines look after this:

* `agreement/entry_check.py`: a node checks its paths before it is admitted.
* `agreement/path_watch.py`: a member notices that it cannot connect to a host, and tells the voters.
* `agreement/broken_paths.py`: a voter removes one end of a path that stays broken.

References:
    discovery/README.md, "Broken paths".
"""

from dataclasses import replace

from .features import PATHS, Paths
from .member import Member, View, once_per_view


def hosts_actors(member: Member) -> bool:
    """Return whether a member offers to host actors."""
    return bool(member.hosts) or member.hosts_by_value


def is_reached_host(member: Member) -> bool:
    """Return whether a member gets its full share of the keys, so that the others must be able to connect to it."""
    return hosts_actors(member) and not _is_unreached(member)


@once_per_view
def unreached_ids(view: View) -> frozenset[str]:
    """Return the ids of the members that host only what no other can."""
    return frozenset(member.id for member in view.members if _is_unreached(member))


def must_dial(member: Member, other: Member) -> bool:
    """Return whether `member` has to keep a connection to `other` open, because `other` may be unable to dial it."""
    return _is_unreached(member) or other.features.get(PATHS) == Paths.CALLED_BACK


def with_paths(member: Member, paths: Paths) -> Member:
    """Return a copy of a member's record with this value of the feature."""
    return replace(member, features={**member.features, PATHS: paths.value})


def _is_unreached(member: Member) -> bool:
    return member.features.get(PATHS) == Paths.UNREACHED
